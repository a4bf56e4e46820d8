//! A parsed request to the orchestrator API: its path segments and query parameters.

use super::group::ApiError;

/// A request of the form `ENDPOINT/SEGMENT/SEGMENT?name=value`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiRequest {
    /// The endpoint: the first path segment, with aliases replaced by the canonical name.
    pub word: String,
    /// The remaining path segments, percent-decoded.
    pub parts: Vec<String>,
    query: Vec<(String, String)>,
}

impl ApiRequest {
    /// Parses the path after `/api/`. Segments are decoded after splitting, so that a reason may contain an
    /// encoded slash.
    pub fn parse(path: &str, query: Vec<(String, String)>) -> Result<Self, ApiError> {
        let parts: Vec<&str> = path.trim_end_matches('/').split('/').collect();
        let parts: Option<Vec<String>> = parts.into_iter().map(decode).collect();
        let mut parts =
            parts.ok_or_else(|| ApiError::invalid("the URL path is not valid percent-encoded UTF-8"))?;
        let word = canonical_endpoint(&parts.remove(0));
        Ok(Self { word, parts, query })
    }

    /// Returns the trimmed value of a query parameter, or an empty string if it is absent.
    pub fn parameter(&self, name: &str) -> &str {
        let mut pairs = self.query.iter().filter(|(known, _)| known == name);
        pairs.next().map_or("", |(_, value)| value.trim())
    }

    /// Returns the names and values of the query parameters.
    pub fn parameters(&self) -> impl Iterator<Item = (&str, &str)> {
        self.query.iter().map(|(name, value)| (name.as_str(), value.trim()))
    }

    /// Returns the endpoint and the remaining segments, for pattern matching.
    pub fn route(&self) -> (&str, Vec<&str>) {
        (&self.word, self.parts.iter().map(String::as_str).collect())
    }
}

/// Returns the canonical name of an endpoint. orchestrator has both an old and a new name for many.
pub fn canonical_endpoint(endpoint: &str) -> String {
    let canonical = match endpoint {
        "enslave-siblings" => "take-siblings",
        "enslave-master" => "take-master",
        "relocate-below" => "relocate",
        "move-below-gtid" => "move-gtid",
        "match-below" => "match",
        other => return other.replace("slave", "replica").replace("semi-sync-source", "semi-sync-master"),
    };
    canonical.to_owned()
}

/// Percent-decodes a segment and trims it, because orchestrator-client appends a newline to some values.
pub fn decode(part: &str) -> Option<String> {
    let (mut bytes, mut rest) = (Vec::with_capacity(part.len()), part);
    while let Some((before, coded)) = rest.split_once('%') {
        bytes.extend_from_slice(before.as_bytes());
        bytes.push(u8::from_str_radix(coded.get(..2)?, 16).ok()?);
        rest = &coded[2..];
    }
    bytes.extend_from_slice(rest.as_bytes());
    String::from_utf8(bytes).ok().map(|text| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_decoded_separately_and_aliases_resolved() {
        let read = |path: &str| ApiRequest::parse(path, vec![("tag".into(), " a=b ".into())]);
        let asked = read("begin-downtime/db1/3306/anna%0A/disk%2Fraid%20%C3%A4/2h/").unwrap();
        assert_eq!(asked.route(), ("begin-downtime", vec!["db1", "3306", "anna", "disk/raid ä", "2h"]));
        assert_eq!((asked.parameter("tag"), asked.parameter("owner")), ("a=b", ""));
        for (old, new) in [
            ("start-slave", "start-replica"),
            ("detach-slave-master-host", "detach-replica-master-host"),
            ("enslave-master", "take-master"),
            ("clusters", "clusters"),
        ] {
            assert_eq!(read(old).unwrap().word, new);
        }
        for broken in ["a/%", "a/%4", "a/%zz", "a/%ff", "a/%é"] {
            assert!(read(broken).is_err(), "{broken}");
        }
    }
}
