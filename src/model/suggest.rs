//! Finds similar names for "did you mean" suggestions.

/// The longest name that gets suggestions. A comparison costs the product of both lengths.
const NAME_MAX: usize = 100;
/// The most names that are compared in full.
const COMPARED_MAX: usize = 500;

/// Returns up to three of `names` that contain `name` or are within a small edit distance of it, closest
/// first. A very long name gets no suggestions.
pub fn similar_names(name: &str, names: impl Iterator<Item = String>) -> Vec<String> {
    if name.len() > NAME_MAX {
        return Vec::new();
    }
    let limit = (name.len() / 3).clamp(1, 4);
    let mut close: Vec<(usize, String)> = names
        .filter(|n| n.len() <= 4 * NAME_MAX)
        .filter(|n| n.contains(name) || unshared_bytes(name, n) <= 2 * limit)
        .take(COMPARED_MAX)
        .map(|n| (if n.contains(name) { 0 } else { strsim::osa_distance(name, &n) }, n))
        .filter(|(d, _)| *d <= limit)
        .collect();
    close.sort();
    close.dedup();
    close.into_iter().take(3).map(|(_, n)| n).collect()
}

/// Returns how many bytes of the two texts have no partner in the other. An edit of ASCII text changes that by at most two.
fn unshared_bytes(one: &str, other: &str) -> usize {
    let mut surplus = [0_i16; 256];
    one.bytes().for_each(|byte| surplus[usize::from(byte)] += 1);
    other.bytes().for_each(|byte| surplus[usize::from(byte)] -= 1);
    surplus.iter().map(|count| usize::from(count.unsigned_abs())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_names_are_suggested() {
        let names = || ["orders".to_owned(), "order-items".to_owned(), "users".to_owned()].into_iter();
        assert_eq!(similar_names("ordes", names()), ["orders"]);
        assert_eq!(similar_names("order", names()), ["order-items", "orders"]);
        assert!(similar_names("zzz", names()).is_empty());
        assert_eq!(similar_names("tsl", ["tls".to_owned()].into_iter()), ["tls"]);
    }
}
