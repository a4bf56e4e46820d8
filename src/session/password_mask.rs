//! Keeps the password of a `CHANGE MASTER` out of MariaDB's general log, slow log and statement history. Unlike MySQL,
//! MariaDB logs statements as they were sent, and only `SUPER` may turn that off.
//!
//! Results are not logged, so the server draws a one-time pad and returns it. The password is sent under that pad, and the
//! server assembles the statement inside a compound statement, whose parts it does not log.

use super::{ResultSet, literal};

/// The text after which a statement is masked.
const PASSWORD_OPTION: &str = "MASTER_PASSWORD=";
/// One block of the pad. Versions without `RANDOM_BYTES` have only the seeds of `RAND` and `UUID`.
const RANDOM_BLOCK: &str = "SHA2(CONCAT(UUID(),RAND(),RAND() /*M!101000 ,HEX(RANDOM_BYTES(64)) */),512)";
const BLOCK_BYTES: usize = 64;

/// A statement with a password, for MariaDB.
pub struct MaskedStatement<'a> {
    /// The statement up to its password.
    head: &'a str,
    /// The rest, filled up with spaces to whole blocks.
    tail: Vec<u8>,
}

impl<'a> MaskedStatement<'a> {
    /// Returns `None` if the statement has no password.
    pub fn new(statement: &'a str) -> Option<Self> {
        let (head, tail) = statement.split_at(statement.find(PASSWORD_OPTION)?);
        let mut tail = tail.as_bytes().to_vec();
        tail.resize(tail.len().next_multiple_of(BLOCK_BYTES), b' ');
        Some(Self { head, tail })
    }

    /// Returns the query that draws the pad.
    pub fn pad_query(&self) -> String {
        let blocks = vec![RANDOM_BLOCK; self.tail.len() / BLOCK_BYTES].join(",");
        format!("SELECT HEX(@quorate_pad:=UNHEX(CONCAT({blocks}))) AS pad")
    }

    /// Returns the statement to send, given the result of [`Self::pad_query`] on the same session.
    pub fn under(&self, result: &ResultSet) -> Option<String> {
        let pad = result.first()?.get("pad")?;
        let masked = self.tail.iter().enumerate().map(|(at, byte)| {
            let key = u8::from_str_radix(pad.get(2 * at..2 * at + 2)?, 16).ok()?;
            Some(format!("{}^ASCII(SUBSTR(pad,{}))", byte ^ key, at + 1))
        });
        Some(format!(
            "BEGIN NOT ATOMIC DECLARE pad BLOB DEFAULT @quorate_pad; SET @quorate_pad=NULL; \
             EXECUTE IMMEDIATE CONCAT({},CHAR({} USING utf8mb4)); END",
            literal(self.head),
            masked.collect::<Option<Vec<_>>>()?.join(",")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_sent_only_under_a_whole_pad() {
        assert!(MaskedStatement::new("CHANGE MASTER TO MASTER_HOST='a'").is_none());
        let statement =
            MaskedStatement::new("CHANGE MASTER TO MASTER_HOST='a', MASTER_PASSWORD='s3cret'").unwrap();
        let pad = |hex: String| ResultSet::new(vec!["pad".into()], vec![vec![Some(hex)]]);
        let sql = statement.under(&pad("01".repeat(BLOCK_BYTES))).unwrap();
        assert!(
            !sql.contains("s3cret") && sql.contains(&format!("CHAR({}^ASCII(SUBSTR(pad,1)),", b'M' ^ 1)),
            "{sql}"
        );
        assert_eq!(statement.under(&pad("01".repeat(BLOCK_BYTES - 1))), None);
    }
}
