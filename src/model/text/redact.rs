//! Removes passwords from SQL statements and from server messages that quote them.
//!
//! Such texts are often truncated, and a statement quoted in a message is not escaped, so the end of a
//! literal cannot be found reliably. Everything from the first value that may be a password to the end of the
//! text is therefore dropped.

/// The text that replaces what was dropped.
const REDACTED: &str = "<redacted>";

/// Endings of the keywords, options, columns and functions that are followed by a password or a key.
const KEYWORDS: [&str; 9] = [
    "identified",
    "password",
    "password_hash",
    "passwd",
    "pwd",
    "authentication_string",
    "sst_auth",
    "aes_encrypt",
    "aes_decrypt",
];

/// Words that end like a keyword and appear in the errors of a replica that cannot log in.
const AUTHENTICATION_PLUGINS: [&str; 5] = [
    "caching_sha2_password",
    "sha256_password",
    "mysql_native_password",
    "mysql_clear_password",
    "mysql_old_password",
];

/// Phrases with which a server quotes a piece of a statement before it names the keyword (errors 1064 and
/// 1470).
const ECHOES: [&str; 2] = ["near '", "string '"];

/// Returns `text` up to the first value that may be a password, followed by `<redacted>`. Other texts are
/// returned unchanged.
pub fn redact_passwords(text: &str) -> String {
    // Only ASCII letters change, so offsets are the same in both texts.
    let lower = text.to_ascii_lowercase();
    match password_start(&lower).into_iter().chain(url_secret_start(&lower)).min() {
        Some(start) => format!("{}{REDACTED}", &text[..start]),
        None => text.to_owned(),
    }
}

fn password_start(text: &str) -> Option<usize> {
    let end = keyword_end(text)?;
    let echo = ECHOES.iter().filter_map(|echo| Some(text[..end].find(echo)? + echo.len() - 1)).min();
    let rest = &text[end..];
    let value = [rest.find(['\'', '"']), rest.find('=').map(|at| at + 1), rest.find("0x")];
    echo.or(value.into_iter().flatten().min().map(|at| end + at))
}

/// Returns the offset just after the first keyword.
fn keyword_end(text: &str) -> Option<usize> {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let mut start = 0;
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let is_keyword = KEYWORDS.iter().any(|keyword| word.ends_with(keyword))
            && !AUTHENTICATION_PLUGINS.contains(&word)
            && !text[..start].ends_with("column '");
        if is_keyword {
            return Some(start + word.len());
        }
        start += piece.len();
    }
    None
}

/// Returns the offset after `://` in the first URL that has a user or a query, or that may have been cut off
/// before them.
fn url_secret_start(text: &str) -> Option<usize> {
    text.match_indices("://").map(|(at, separator)| at + separator.len()).find(|start| {
        let rest = &text[*start..];
        rest.find([' ', '\'', '"']).is_none_or(|end| rest[..end].contains(['@', '?']))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_dropped_wherever_the_text_is_cut_off() {
        for text in [
            "CREATE USER 'bi'@'%' IDENTIFIED BY 'hunter2'",
            "create user a identified/* it's */by\n\"hunter2\", b identified by 'hunter2'",
            "GRANT ALL ON *.* TO ä IDENTIFIED VIA ed25519 USING PASSWORD('a''b\\'hunter2')",
            "ALTER USER a IDENTIFIED WITH caching_sha2_password AS 0xhunter2",
            "SET PASSWORD FOR a = 'hunter2'",
            "CHANGE MASTER TO MASTER_PASSWORD='hunter2'",
            "CREATE SERVER s FOREIGN DATA WRAPPER mysql OPTIONS (PASSWORD'hunter2')",
            "CREATE TABLE t (a INT) CONNECTION='mysql://app:hunter2@db/s/t'",
            "CREATE TABLE t (a INT) CONNECTION='DSN=x;PWD=hunter2'",
            "INSERT INTO users (name, password) VALUES ('a', 'hunter2')",
            "Error 'Operation CREATE USER failed for 'bi'@'%'' on query. Query: 'CREATE USER 'bi'@'%' IDENTIFIED BY 'hunter2''",
        ] {
            for end in (0..=text.len()).filter(|end| text.is_char_boundary(*end)) {
                let redacted = redact_passwords(&text[..end]);
                assert!(!redacted.contains("hunt"), "{redacted}");
            }
        }
        for text in [
            "String 'hunter2' is too long for MASTER_PASSWORD (should be no longer than 96)",
            "Error 'syntax to use near 'hunter2'' at line 1' on query. Query: 'CREATE USER a IDENTIFIED AS 'hunter2''",
        ] {
            assert!(!redact_passwords(text).contains("hunt"), "{text}");
        }
        assert_eq!(
            redact_passwords("CREATE USER 'bi' IDENTIFIED BY 'x'"),
            "CREATE USER 'bi' IDENTIFIED BY <redacted>"
        );
    }

    #[test]
    fn texts_without_a_password_are_kept() {
        for text in [
            "Access denied for user 'repl'@'db1' (using password: YES)",
            "Authentication plugin 'caching_sha2_password' reported error: Authentication requires secure connection.",
            "Unknown column 'password' in 'field list'",
            "Could not execute Write_rows event on table app.password_resets; Duplicate entry '5' for key 'PRIMARY'",
            "UPDATE t SET v = 'x' WHERE id = 3",
        ] {
            assert_eq!(redact_passwords(text), text);
        }
    }
}
