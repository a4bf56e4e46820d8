//! The macro for the released twin of an enum. Two crates compile this file.

/// Defines a released enum, and converts it to and from the living one, variant by variant.
///
/// `wrap` turns a living variant that was never released into a released one, and `unwrap` turns that back. So a new
/// variant needs no change here, unless the living enum has no `wrap` yet.
macro_rules! twin {
    (
        $(#[$meta:meta])*
        pub enum $name:ident {
            $($variant:ident $({ $($(#[$field_meta:meta])* $field:ident: $field_type:ty),* $(,)? })? $(($($part:ident: $part_type:ty),*))?,)*
        }
        living: $living:path, $(wrap: $wrap:path,)? $(unwrap: $unwrap:path,)?
    ) => {
        $(#[$meta])*
        pub enum $name {
            $($variant $({ $($(#[$field_meta])* $field: $field_type),* })? $(($($part_type),*))?,)*
        }

        const _: () = {
            use $living as Living;

            #[allow(unreachable_patterns, clippy::useless_conversion)] // every field is converted, and `wrap` may be idle
            impl From<Living> for $name {
                fn from(living: Living) -> Self {
                    match living {
                        $(Living::$variant $({ $($field),* })? $(($($part),*))? => {
                            Self::$variant $({ $($field: $field.into()),* })? $(($($part.into()),*))?
                        })*
                        $(other => $wrap(other),)?
                    }
                }
            }

            #[allow(clippy::useless_conversion)]
            impl From<$name> for Living {
                fn from(released: $name) -> Self {
                    let living = match released {
                        $($name::$variant $({ $($field),* })? $(($($part),*))? => {
                            Self::$variant $({ $($field: $field.into()),* })? $(($($part.into()),*))?
                        })*
                    };
                    $(let living = $unwrap(living);)?
                    living
                }
            }
        };
    };
}
