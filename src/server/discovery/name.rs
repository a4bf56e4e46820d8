//! Addresses that servers tell of each other, as anybody else would dial them.

pub use crate::core::structure::listing::{as_others_dial, is_loopback};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::address::Address;

    #[test]
    fn servers_on_loopback_addresses_of_their_own_keep_them() {
        for (told, by) in [("127.0.0.2", "127.0.0.1"), ("127.0.0.1", "127.10.0.5"), ("::1", "127.0.0.1")] {
            let told = Address::new(told, 3306);
            assert_eq!(as_others_dial(&told, &Address::new(by, 3306)), told);
        }
    }

    #[test]
    fn a_servers_own_machine_is_named_as_others_know_it() {
        let by = Address::new("db2", 3306);
        for told in [
            "localhost",
            "LocalHost",
            "127.0.0.1",
            "127.1.2.3",
            "::1",
            "::ffff:127.0.0.1",
            "localhost.localdomain",
        ] {
            let told = Address::new(told, 3307);
            assert_eq!(as_others_dial(&told, &by), Address::new("db2", 3307), "{told}");
        }
        for told in ["db1", "10.0.0.1", "localhost-7.example.com", "2001:db8::1"] {
            let told = Address::new(told, 3307);
            assert_eq!(as_others_dial(&told, &by), told);
        }
    }
}
