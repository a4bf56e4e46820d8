//! The differences between server versions that matter for a session.

/// A server's flavour and version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Dialect {
    pub is_mariadb: bool,
    pub(super) version: (u16, u16),
    patch: u16,
}

impl Dialect {
    pub fn of_version(text: &str) -> Self {
        let mut numbers =
            text.trim_start_matches("5.5.5-").split(['.', '-']).map(|part| part.parse().unwrap_or(0));
        let [major, minor, patch] = [(); 3].map(|()| numbers.next().unwrap_or(0));
        Self { is_mariadb: text.to_ascii_lowercase().contains("mariadb"), version: (major, minor), patch }
    }

    /// Returns whether the manual's table of session state covers this version. A newer one may have more.
    pub(crate) fn is_covered(self) -> bool {
        if self.is_mariadb { (10, 5)..=(11, 8) } else { (8, 0)..=(9, 7) }.contains(&self.version)
    }

    /// Returns whether the server writes temporary tables to its binlog, with its default `binlog_format`.
    pub(super) fn logs_temporary_tables(self) -> bool {
        self.is_mariadb || self.version < (8, 0)
    }

    /// Returns whether the server runs the text of `/*!NUMBER ... */`, or of `/*M!NUMBER ... */`.
    pub(super) fn runs_comment(self, number: u32, is_for_mariadb: bool) -> bool {
        let own =
            u32::from(self.version.0) * 10_000 + u32::from(self.version.1) * 100 + u32::from(self.patch);
        let is_for_other_flavor = match self.is_mariadb {
            true => !is_for_mariadb && (50_700..100_000).contains(&number),
            false => is_for_mariadb,
        };
        own == 0 || number <= own && !is_for_other_flavor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_versions_are_covered() {
        let is_covered = |text| Dialect::of_version(text).is_covered();
        assert!(
            ["8.0.33", "9.7.4-2", "5.5.5-10.11.19-MariaDB-log", "11.8.6-MariaDB"].into_iter().all(is_covered)
        );
        assert!(!["5.7.44", "10.6.0", "12.0.1-MariaDB", "other"].into_iter().any(is_covered));
    }
}
