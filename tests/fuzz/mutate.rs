//! Puts extreme numbers and strings into well-formed values, to test the code behind the decoders.

use proptest::prelude::*;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::corrupt::{edge_case_number, edge_case_text};

/// A replacement for one leaf of a serialized value: the leaf's index (modulo the number of leaves) and its
/// new value.
#[derive(Debug, Clone)]
pub struct LeafMutation(usize, Value);

/// Generates one mutation.
pub fn leaf_mutation() -> impl Strategy<Value = LeafMutation> {
    let leaf = prop_oneof![
        3 => edge_case_number().prop_map(Value::from),
        3 => edge_case_text().prop_map(Value::from),
        1 => any::<i64>().prop_map(Value::from),
        1 => any::<bool>().prop_map(Value::from),
        1 => Just(Value::Null),
    ];
    (any::<usize>(), leaf).prop_map(|(at, leaf)| LeafMutation(at, leaf))
}

/// Generates one to three mutations.
pub fn leaf_mutations() -> impl Strategy<Value = Vec<LeafMutation>> {
    prop::collection::vec(leaf_mutation(), 1..4)
}

/// Applies the mutations to `value`. Returns `None` if the result no longer deserializes as `T`.
pub fn mutated<T: Serialize + DeserializeOwned>(value: &T, mutations: &[LeafMutation]) -> Option<T> {
    let mut value = serde_json::to_value(value).unwrap();
    for LeafMutation(at, leaf) in mutations {
        let mut count = 0;
        each_leaf(&mut value, &mut |_| count += 1);
        let (mut number, target) = (0, at % count.max(1));
        each_leaf(&mut value, &mut |current| {
            // Keep the leaf's JSON type. The decoder would reject most other types, and other tests cover
            // that.
            if number == target && std::mem::discriminant(current) == std::mem::discriminant(leaf) {
                current.clone_from(leaf);
            }
            number += 1;
        });
    }
    serde_json::from_value(value).ok()
}

fn each_leaf(value: &mut Value, visit: &mut impl FnMut(&mut Value)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| each_leaf(item, visit)),
        Value::Object(fields) => fields.values_mut().for_each(|field| each_leaf(field, visit)),
        leaf => visit(leaf),
    }
}
