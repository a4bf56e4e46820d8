//! A hash map that the actors may use. It cannot be iterated and has no random state, so simulated runs stay
//! reproducible.

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, DefaultHasher, Hash},
};

/// A map for lookups only. With thousands of string keys, it is much faster than an ordered map.
pub(crate) struct LookupTable<K, V>(HashMap<K, V, BuildHasherDefault<DefaultHasher>>);

impl<K: Hash + Eq, V> LookupTable<K, V> {
    pub(crate) fn new() -> Self {
        Self(HashMap::default())
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key)
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.0.insert(key, value)
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        self.0.remove(key)
    }
}
