//! Result sets with text values and normalized column names, and helpers that quote values for statements.

use std::{ops::Range, sync::Arc};

use mysql_async::{Column, Value};

use quorate_model::{
    server::Identity,
    text::{redact_passwords, sanitize_text},
};

/// One result set of a text query. Column names are normalized across versions: lower case, with `source` for
/// `master` and `replica` for `slave`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResultSet {
    columns: Arc<[String]>,
    values: Values,
}

/// The values of all rows, one after the other. A probe has about a hundred, so they share two allocations.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Values {
    text: String,
    /// Where each value is in `text`, or `None` for NULL.
    spans: Vec<Option<Range<usize>>>,
}

impl Values {
    pub(super) fn reserve(&mut self, count: usize, bytes: usize) {
        self.spans.reserve(count);
        self.text.reserve(bytes);
    }

    pub(super) fn push(&mut self, value: Option<&str>) {
        let start = self.text.len();
        self.text.push_str(value.unwrap_or_default());
        self.spans.push(value.map(|_| start..self.text.len()));
    }
}

/// Normalizes a column or variable name.
pub(crate) fn normalize_name(name: &str) -> String {
    let mut name = name.to_ascii_lowercase();
    for (old, new) in [("master", "source"), ("slave", "replica")] {
        // A probe has about a hundred names, and searching is cheaper than copying each.
        if name.contains(old) {
            name = name.replace(old, new);
        }
    }
    name
}

impl ResultSet {
    /// Creates a result set from column names as the server spells them. The values that a row lacks are NULL.
    pub fn new(columns: Vec<String>, rows: Vec<Vec<Option<String>>>) -> Self {
        let mut values = Values::default();
        for row in rows {
            (0..columns.len()).for_each(|at| values.push(row.get(at).and_then(Option::as_deref)));
        }
        Self { columns: columns.iter().map(|name| normalize_name(name)).collect(), values }
    }

    /// Creates a result set from column names that are already normalized.
    pub(super) fn with_columns(columns: Arc<[String]>, values: Values) -> Self {
        Self { columns, values }
    }

    /// Returns the number of columns.
    #[cfg(test)]
    pub(super) fn width(&self) -> usize {
        self.columns.len()
    }

    pub(super) fn from_driver(columns: &[Column], rows: Vec<mysql_async::Row>) -> Self {
        let columns = columns.iter().map(|column| column.name_str().into_owned()).collect();
        Self::new(columns, rows.into_iter().map(|row| row.unwrap().into_iter().map(text).collect()).collect())
    }

    pub fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        let Self { columns, values: Values { text, spans } } = self;
        spans.chunks_exact(columns.len().max(1)).map(|spans| Row { columns, text, spans })
    }

    pub fn first(&self) -> Option<Row<'_>> {
        self.rows().next()
    }
}

/// Converts a value to text. The text protocol sends only strings, so other types can come only from the
/// driver.
fn text(value: Value) -> Option<String> {
    match value {
        Value::NULL => None,
        Value::Bytes(bytes) => Some(match String::from_utf8(bytes) {
            Ok(text) => text,
            Err(error) => String::from_utf8_lossy(error.as_bytes()).into_owned(),
        }),
        other => Some(other.as_sql(true).trim_matches('\'').to_owned()),
    }
}

/// One row, read by column name.
#[derive(Debug, Clone, Copy)]
pub struct Row<'a> {
    columns: &'a [String],
    text: &'a str,
    spans: &'a [Option<Range<usize>>],
}

impl<'a> Row<'a> {
    /// Returns the value of the column with this normalized name, or `None` if it is NULL or the column does
    /// not exist.
    pub fn get(&self, name: &str) -> Option<&'a str> {
        self.at(self.columns.iter().position(|column| column == name)?)
    }

    fn at(&self, index: usize) -> Option<&'a str> {
        self.text.get(self.spans.get(index)?.clone()?)
    }

    /// Returns all values in column order.
    pub fn values(&self) -> Vec<Option<String>> {
        (0..self.spans.len()).map(|index| self.at(index).map(str::to_owned)).collect()
    }

    /// Returns the value of a single-column row, whatever the column's name.
    pub fn only(&self) -> Option<&'a str> {
        self.at(0).filter(|_| self.spans.len() == 1)
    }

    /// Returns the trimmed value of a column, or `None` if it is empty.
    pub fn non_empty(&self, name: &str) -> Option<&'a str> {
        self.get(name).map(str::trim).filter(|text| !text.is_empty())
    }

    /// Returns the value of a column, sanitized and limited to `max_chars` characters.
    pub fn sanitized(&self, name: &str, max_chars: usize) -> String {
        self.get(name).map(|text| sanitize_text(text, max_chars)).unwrap_or_default()
    }

    /// Returns a statement, or a message that may quote one, as [`Self::sanitized`] does but without passwords.
    pub fn redacted(&self, name: &str, max_chars: usize) -> String {
        self.get(name).map(|text| sanitize_text(&redact_passwords(text), max_chars)).unwrap_or_default()
    }

    /// Parses the value of a column as a number.
    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?.trim().parse().ok()
    }

    /// Parses the value of a column as a boolean: `1`, `ON`, `YES`, `TRUE`, or `0`, `OFF`, `NO`, `FALSE`.
    pub fn switch(&self, name: &str) -> Option<bool> {
        switch(self.get(name)?)
    }
}

pub(super) fn switch(text: &str) -> Option<bool> {
    let is_any = |words: [&str; 4]| words.iter().any(|word| text.trim().eq_ignore_ascii_case(word));
    match is_any(["1", "ON", "YES", "TRUE"]) {
        true => Some(true),
        false => is_any(["0", "OFF", "NO", "FALSE"]).then_some(false),
    }
}

/// Quotes a text as an SQL literal. Sessions run with an empty `sql_mode`, so backslash escapes work.
pub fn literal(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('\'');
    for c in text.chars() {
        match c {
            '\'' => quoted.push_str("\\'"),
            '\\' => quoted.push_str("\\\\"),
            '\0' => quoted.push_str("\\0"),
            c => quoted.push(c),
        }
    }
    quoted.push('\'');
    quoted
}

/// Returns an SQL condition that is true only on the server with this identity.
pub fn identity_condition(identity: &Identity) -> String {
    let mut condition = format!("@@server_id={}", identity.server_id);
    if let Some(uuid) = &identity.server_uuid {
        condition += &format!(" AND @@server_uuid={}", literal(uuid));
    }
    if let Some(uid) = &identity.server_uid {
        condition += &format!(" AND @@server_uid={}", literal(uid));
    }
    condition
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_column_names_are_normalized() {
        let set = ResultSet::new(
            vec!["Slave_IO_Running".into(), "Master_Host".into(), "Seconds_Behind_Master".into()],
            vec![vec![Some("Yes".into()), Some("db1".into()), None]],
        );
        let row = set.first().unwrap();
        assert_eq!(row.switch("replica_io_running"), Some(true));
        assert_eq!(row.get("source_host"), Some("db1"));
        assert_eq!(row.number::<u64>("seconds_behind_source"), None);
        assert_eq!(row.get("no_such_column"), None);
    }

    #[test]
    fn literals_escape_quotes_and_backslashes() {
        assert_eq!(literal("a'b\\c"), r"'a\'b\\c'");
        assert_eq!(literal(r"\'; DROP"), r"'\\\'; DROP'");
    }
}
