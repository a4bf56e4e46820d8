//! Validation of the user-defined SQL queries in the policy.

/// The longest query, in bytes. The error message calls them characters, which is exact for ASCII.
const QUERY_MAX: usize = 1_000;

/// Checks that `sql` is one short `SELECT`. The error completes a sentence whose subject is the query.
pub fn check(sql: &str) -> Result<(), &'static str> {
    match sql.split_whitespace().next() {
        _ if sql.len() > QUERY_MAX => Err("is longer than 1000 bytes"),
        verb if verb.is_none_or(|verb| !verb.eq_ignore_ascii_case("select")) => Err("is not a SELECT"),
        _ if sql.contains(';') => Err("must be one statement, without `;`"),
        _ => Ok(()),
    }
}
