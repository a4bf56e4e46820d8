//! A shop as a plain value, and the file in which it is saved.

use super::{
    blueprint::Blueprint,
    rows::{self, Row, Scope},
    story::Step,
};
use crate::flavor::Flavor;
use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;
use std::{fmt, str::FromStr};

/// The sizes that a shop's cluster may have.
pub const SERVERS: RangeInclusive<usize> = 2..=9;
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// A cluster with its settings and applications, and what happens to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shop {
    pub flavor: Flavor,
    /// The number of servers. Server 1 is the first primary.
    pub servers: usize,
    #[serde(default)]
    pub settings: Vec<Setting>,
    #[serde(default)]
    pub story: Vec<Step>,
}

impl Shop {
    pub fn read(file: &Path) -> Result<Shop> {
        let read = || {
            let mut bytes = Vec::new();
            std::fs::File::open(file)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
            ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "a shop's file may have up to 64 KiB");
            String::from_utf8(bytes).context("save the file as UTF-8")?.parse()
        };
        read().with_context(|| file.display().to_string())
    }
}

impl FromStr for Shop {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Shop> {
        let shop: Shop = toml::from_str(text)?;
        Blueprint::of(&shop)?;
        Ok(shop)
    }
}

impl fmt::Display for Shop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&toml::to_string_pretty(self).map_err(|_| fmt::Error)?)
    }
}

/// The servers to which a setting applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Servers {
    All,
    Only(usize),
    Except(usize),
}

impl Servers {
    pub fn contains(self, number: usize) -> bool {
        match self {
            Servers::All => true,
            Servers::Only(only) => number == only,
            Servers::Except(exception) => number != exception,
        }
    }

    /// Returns the server that is treated differently from the others.
    pub fn named(self) -> Option<usize> {
        match self {
            Servers::All => None,
            Servers::Only(number) | Servers::Except(number) => Some(number),
        }
    }
}

/// A row of the table of dimensions that a shop has turned on: `NAME`, `NAME on N` or `NAME except N`.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Setting {
    pub row: &'static Row,
    pub servers: Servers,
}

impl TryFrom<String> for Setting {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Setting> {
        let number = |word: &str| word.parse().with_context(|| format!("`{word}` is no server's number"));
        let (name, servers) = match text.split_whitespace().collect::<Vec<_>>()[..] {
            [name] => (name, Servers::All),
            [name, "on", server] => (name, Servers::Only(number(server)?)),
            [name, "except", server] => (name, Servers::Except(number(server)?)),
            _ => bail!("write a setting as `NAME`, `NAME on N` or `NAME except N`, not `{text}`"),
        };
        let row = rows::named(name)
            .with_context(|| format!("unknown setting `{name}`; see `cargo chaos shops --list`"))?;
        match (row.scope, servers) {
            (Scope::Cluster, Servers::All) | (Scope::Servers, _) | (Scope::Replica, Servers::Only(2..)) => {}
            (Scope::Cluster, _) => bail!("`{name}` applies to the whole cluster"),
            (Scope::Replica, _) => bail!("`{name}` needs a replica, as in `{name} on 2`"),
        }
        Ok(Setting { row, servers })
    }
}

impl From<Setting> for String {
    fn from(setting: Setting) -> String {
        setting.to_string()
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.servers {
            Servers::All => f.write_str(self.row.name),
            Servers::Only(number) => write!(f, "{} on {number}", self.row.name),
            Servers::Except(number) => write!(f, "{} except {number}", self.row.name),
        }
    }
}

impl fmt::Debug for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl PartialEq for Setting {
    fn eq(&self, other: &Setting) -> bool {
        (self.row.name, self.servers) == (other.row.name, other.servers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shops::draw;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    #[test]
    fn a_drawn_shop_is_read_back_from_its_file() {
        for seed in 0..300 {
            let shop = draw::shop(seed, None);
            assert_eq!(shop.to_string().parse::<Shop>().unwrap(), shop, "seed {seed}");
            let from_windows = format!("\u{feff}{}", shop.to_string().replace('\n', "\r\n"));
            assert_eq!(from_windows.parse::<Shop>().unwrap(), shop, "seed {seed}");
        }
    }

    #[test]
    fn a_mistake_is_refused_with_its_cause() {
        for (line, cause) in [
            (r#"settings = ["semisync"]"#, "unknown setting `semisync`"),
            (r#"settings = ["delayed"]"#, "needs a replica"),
            (r#"settings = ["delayed on 4"]"#, "has no server 4"),
            (r#"settings = ["semi-sync on 2"]"#, "whole cluster"),
            (r#"settings = ["source-bind"]"#, "only on mysql"),
            (r#"settings = ["statement-format on 2"]"#, "cannot replicate"),
            (r#"settings = ["delayed on 2", "delayed on 2"]"#, "twice"),
            (r#"story = ["kil primary"]"#, "unknown action `kil`"),
            (r#"story = ["kill"]"#, "needs a target"),
            (r#"story = ["power-cut"]"#, "needs a target"),
            (r#"story = ["reboot nodes"]"#, "does not apply to `nodes`"),
            (r#"story = ["kill primary; at decided: power-cut nodes"]"#, "only a fault"),
            (r#"story = ["freeze leader"]"#, "does not apply to `leader`"),
            (r#"story = ["at decided: kill candidate"]"#, "must follow"),
            (r#"story = ["kill primary; at last: kill candidate"]"#, "unknown moment"),
            ("stories = []", "unknown field `stories`"),
        ] {
            let error = format!("flavor = 'mariadb'\nservers = 3\n{line}").parse::<Shop>().unwrap_err();
            assert!(format!("{error:#}").contains(cause), "{line}: {error:#}");
        }
    }

    #[test]
    fn a_damaged_file_is_refused_or_read_consistently() {
        const REPLACEMENTS: &[u8] = b" ;:+-019\"a\n";
        let mut rng = StdRng::seed_from_u64(1);
        for seed in 0..2_000 {
            let mut bytes = draw::shop(seed % 50, None).to_string().into_bytes();
            let at = rng.random_range(0..bytes.len());
            bytes[at] = REPLACEMENTS[rng.random_range(0..REPLACEMENTS.len())];
            if let Ok(shop) = String::from_utf8(bytes).unwrap().parse::<Shop>() {
                assert_eq!(shop.to_string().parse::<Shop>().unwrap(), shop);
            }
        }
    }

    #[test]
    fn every_kept_shop_can_be_read() {
        let files = std::fs::read_dir(crate::paths::root().join("chaos/shops")).unwrap();
        let files = files.map(|file| file.unwrap().path());
        let shops: Vec<_> = files.filter(|file| file.extension() == Some("toml".as_ref())).collect();
        assert!(!shops.is_empty());
        shops.iter().for_each(|file| drop(Shop::read(file).unwrap()));
    }
}
