//! Cuts lists into pages. A token holds the sort key of the last entry of its page, so any node can continue
//! the list, and entries that are added or removed meanwhile do not shift the others.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Serialize, de::DeserializeOwned};
use tonic::Status;

use super::status::bad_field;

/// The page that a request selects from a list with sort keys of type `K`.
pub struct PageRequest<K> {
    /// The name of the list, which keeps the tokens of different lists apart.
    list: &'static str,
    size: usize,
    after: Option<K>,
}

/// One page of a list.
pub struct Page<T> {
    pub entries: Vec<T>,
    /// The token of the next page. Empty on the last page.
    pub next_token: String,
    /// The number of entries on all pages.
    pub total: u32,
}

impl<K: Ord + Serialize + DeserializeOwned> PageRequest<K> {
    /// Parses the paging fields of a request. A size of 0 selects all remaining entries.
    pub fn parse(list: &'static str, size: u32, token: &str) -> Result<Self, Status> {
        let decode = || {
            let bytes = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
            let (name, key): (String, K) = rmp_serde::from_slice(&bytes).ok()?;
            (name == list).then_some(key)
        };
        let invalid = || bad_field("page_token", format!("is not a token of the list of {list}"));
        let after = if token.is_empty() { None } else { Some(decode().ok_or_else(invalid)?) };
        Ok(Self { list, size: if size == 0 { usize::MAX } else { size as usize }, after })
    }

    /// Sorts the entries and returns the selected page. Entries with the same key stay on one page, which may
    /// then exceed its size.
    pub fn select<T>(&self, entries: Vec<T>, key: impl Fn(&T) -> K) -> Page<T> {
        let total = entries.len() as u32;
        let mut rest: Vec<(K, T)> = entries.into_iter().map(|entry| (key(&entry), entry)).collect();
        rest.retain(|(key, _)| self.after.as_ref().is_none_or(|after| key > after));
        rest.sort_by(|(left, _), (right, _)| left.cmp(right));
        let mut next_token = String::new();
        if let Some((last, _)) = rest.get(self.size - 1) {
            let end = rest.partition_point(|(key, _)| key <= last);
            if end < rest.len() {
                let bytes = rmp_serde::to_vec(&(self.list, last)).expect("a sort key can be serialized");
                next_token = BASE64_URL_SAFE_NO_PAD.encode(bytes);
            }
            rest.truncate(end);
        }
        Page { entries: rest.into_iter().map(|(_, entry)| entry).collect(), next_token, total }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_with_one_key_are_not_split_across_pages() {
        let page = |token: &str| {
            PageRequest::parse("numbers", 2, token).unwrap().select(vec![31, 10, 21, 22, 32], |n| n / 10)
        };
        let first = page("");
        let second = page(&first.next_token);
        assert_eq!((first.entries, first.total), (vec![10, 21, 22], 5));
        assert_eq!((second.entries, second.next_token.as_str()), (vec![31, 32], ""));
    }
}
