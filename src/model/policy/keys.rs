//! Turns the declaration of the policy's keys into the type, its defaults and its table of keys.

use serde_json::{Map, Value};

use super::Policy;
use crate::text::sanitize_text;

/// The most characters of a value that the description of a change shows. The audit log keeps thousands of them.
const SHOWN_MAX: usize = 500;

/// The scope of a key: the whole group, or also a single cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The key describes the group of nodes or the whole fleet.
    Group,
    /// A cluster can override the group's value.
    Cluster,
}

/// The declaration of one key.
#[derive(Debug)]
pub struct Key {
    pub name: &'static str,
    /// The heading under which the manual lists the key.
    pub topic: &'static str,
    pub description: &'static str,
    pub type_name: &'static str,
    pub scope: Scope,
    /// The feature level that a value other than the default needs. `None` if every supported level has the key.
    pub level: Option<u32>,
}

macro_rules! declare {
    (@level) => { None };
    (@level $level:literal) => { Some($level) };
    ($($topic:literal {$(
        $(#[doc = $doc:literal])+
        $name:ident: $type:ty = $default:expr, $limits:expr, $scope:ident $(, since $level:literal)?;
    )+})+) => {
        /// The value of every policy key.
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct Policy {
            $($($(#[doc = $doc])+ pub $name: $type,)+)+
        }

        impl Default for Policy {
            fn default() -> Self {
                Self { $($($name: $default,)+)+ }
            }
        }

        impl Policy {
            /// Every key, in the order of the manual.
            pub const KEYS: &[Key] = &[$($(Key {
                name: stringify!($name),
                topic: $topic,
                description: concat!($($doc),+).trim_ascii(),
                type_name: stringify!($type),
                scope: Scope::$scope,
                level: keys::declare!(@level $($level)?),
            },)+)+];

            /// Returns the names of the keys whose values differ in `other`.
            pub fn differences(&self, other: &Self) -> Vec<&'static str> {
                let all = [$($((stringify!($name), self.$name != other.$name),)+)+];
                all.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect()
            }

            /// Sets one key. Checks the value's type, but not its limits.
            pub fn set(&mut self, key: &str, value: serde_json::Value) -> Result<(), serde_json::Error> {
                match key {
                    $($(stringify!($name) => self.$name = serde_json::from_value(value)?,)+)+
                    _ => return Err(serde::de::Error::custom("there is no such key")),
                }
                Ok(())
            }

            /// Writes one key with its value as an entry of `map`.
            pub fn write<M: serde::ser::SerializeMap>(&self, key: &str, map: &mut M) -> Result<(), M::Error> {
                match key {
                    $($(stringify!($name) => map.serialize_entry(key, &self.$name),)+)+
                    _ => Err(serde::ser::Error::custom(format!("there is no policy key `{key}`"))),
                }
            }

            /// Validates each value, and the values against each other, but compiles no filter. The error names the key.
            pub fn check(&self) -> Result<(), String> {
                $($($limits(stringify!($name), &self.$name)?;)+)+
                limits::between_keys(self)
            }
        }
    };
}
pub(super) use declare;

impl Policy {
    /// Returns the declaration of a key.
    pub fn key(name: &str) -> Option<&'static Key> {
        Self::KEYS.iter().find(|key| key.name == name)
    }

    /// Returns whether `name` is a key that no cluster can override.
    pub fn is_group_wide(name: &str) -> bool {
        Self::key(name).is_some_and(|key| key.scope == Scope::Group)
    }

    /// Parses keys with their values. A missing key has its default.
    pub fn from_keys(keys: Map<String, Value>) -> Result<Self, serde_json::Error> {
        serde_json::from_value(keys.into())
    }

    /// Returns every key with its value.
    pub fn keys(&self) -> Map<String, Value> {
        let Ok(Value::Object(keys)) = serde_json::to_value(self) else {
            unreachable!("a policy is a plain struct")
        };
        keys
    }

    /// Describes each key whose value differs in `to`, such as `lag_s 10 -> 30`.
    pub fn changes(&self, to: &Self) -> Vec<String> {
        let (before, after) = (self.keys(), to.keys());
        let changed = after.iter().filter(|(key, value)| before[*key] != **value);
        let shown = |value: &Value| sanitize_text(&value.to_string(), SHOWN_MAX);
        changed.map(|(key, value)| format!("{key} {} -> {}", shown(&before[key]), shown(value))).collect()
    }
}
