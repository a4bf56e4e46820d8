//! A server's location, as returned by the policy's `datacenter_query`.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::text::sanitize_text;

/// The longest name of a datacenter or region.
const NAME_MAX: usize = 100;

/// A server's result for policy `datacenter_query`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// The first column.
    pub datacenter: String,
    /// The second column, if there is one.
    pub region: Option<String>,
}

impl Site {
    /// Parses the first row of the result.
    pub fn read(row: &[Option<String>]) -> Result<Self, String> {
        let name = |at: usize| {
            Some(sanitize_text(row.get(at)?.as_deref()?.trim(), NAME_MAX)).filter(|name| !name.is_empty())
        };
        Ok(Self { datacenter: name(0).ok_or("the query returned no datacenter")?, region: name(1) })
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.datacenter)?;
        self.region.iter().try_for_each(|region| write!(f, " (region {region})"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_and_null_names_are_ignored() {
        let read = |row: &[Option<&str>]| {
            let row: Vec<_> = row.iter().map(|value| value.map(str::to_owned)).collect();
            Site::read(&row).ok().map(|site| site.to_string())
        };
        assert_eq!(read(&[Some(" dc1 "), Some("eu")]).unwrap(), "dc1 (region eu)");
        assert_eq!(read(&[Some("dc1"), None]).unwrap(), "dc1");
        assert_eq!([read(&[]), read(&[None, Some("eu")]), read(&[Some(" ")])], [None, None, None]);
    }
}
