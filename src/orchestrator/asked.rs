//! A request as it was written: the parts of its path, and its query.

use super::group::Failed;

/// One request: `WORD/PART/PART?name=value`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asked {
    /// Its first part, by its newest name.
    pub word: String,
    /// The parts behind it.
    pub parts: Vec<String>,
    query: Vec<(String, String)>,
}

impl Asked {
    /// Reads what stands behind `/api/`: each part for itself, so that a reason may hold a slash.
    pub fn read(path: &str, query: Vec<(String, String)>) -> Result<Self, Failed> {
        let parts: Vec<&str> = path.trim_end_matches('/').split('/').collect();
        let parts: Option<Vec<String>> = parts.into_iter().map(decode).collect();
        let mut parts = parts.ok_or_else(|| Failed::invalid("the address is no text"))?;
        let word = newest(&parts.remove(0));
        Ok(Self { word, parts, query })
    }

    /// What was said by this name in the query.
    pub fn said(&self, name: &str) -> &str {
        let mut pairs = self.query.iter().filter(|(known, _)| known == name);
        pairs.next().map_or("", |(_, value)| value.trim())
    }

    /// Returns the names and values of the query parameters.
    pub fn parameters(&self) -> impl Iterator<Item = (&str, &str)> {
        self.query.iter().map(|(name, value)| (name.as_str(), value.trim()))
    }

    /// The word and its parts, to be matched.
    pub fn route(&self) -> (&str, Vec<&str>) {
        (&self.word, self.parts.iter().map(String::as_str).collect())
    }
}

/// The word by which a request is known here: orchestrator has old and new ones for many.
pub fn newest(word: &str) -> String {
    let same = match word {
        "enslave-siblings" => "take-siblings",
        "enslave-master" => "take-master",
        "relocate-below" => "relocate",
        "move-below-gtid" => "move-gtid",
        "match-below" => "match",
        other => return other.replace("slave", "replica").replace("semi-sync-source", "semi-sync-master"),
    };
    same.to_owned()
}

/// `%20` and the like as what they stand for. The client ends some values with a new line.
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
    fn each_part_stands_for_itself() {
        let read = |path: &str| Asked::read(path, vec![("tag".into(), " a=b ".into())]);
        let asked = read("begin-downtime/db1/3306/anna%0A/disk%2Fraid%20%C3%A4/2h/").unwrap();
        assert_eq!(asked.route(), ("begin-downtime", vec!["db1", "3306", "anna", "disk/raid ä", "2h"]));
        assert_eq!((asked.said("tag"), asked.said("owner")), ("a=b", ""));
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
