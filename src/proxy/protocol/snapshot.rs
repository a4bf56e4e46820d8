//! A session's settings, and the commands that read them from one server and recreate them on another.

use std::fmt::Write as _;

use mysql_common::{
    collations::{Collation, CollationId},
    io::ParseBuf,
};

use super::command;
pub use super::dialect::Dialect;

/// The largest `FOUND_ROWS()` that is recreated, by selecting that many rows.
pub const FOUND_ROWS_MAX: u64 = 1_000;
/// Counts the session's named locks. No account-level query counts them without releasing them.
pub const RELEASE_LOCKS: &str = "SELECT CAST(CONVERT(RELEASE_ALL_LOCKS() USING utf8mb4) AS BINARY) LIMIT 1";
/// Makes the results of the proxy's queries independent of the settings of a session that it is about to close.
pub(crate) const PLAIN_RESULTS: &str =
    "SET NAMES utf8mb4, sql_mode='', sql_select_limit=18446744073709551615, sql_big_selects=ON";
/// Lists the session's user variables on MySQL.
pub(crate) const LIST_USER_VARIABLES: &str = "SELECT VARIABLE_NAME FROM performance_schema.user_variables_by_thread \
                                              WHERE THREAD_ID = PS_CURRENT_THREAD_ID()";
/// The variables under which a statement's text is read.
const CONTEXT: [&str; 3] = ["character_set_client", "collation_connection", "sql_mode"];

/// The variables that drivers change often, and that only matter when a statement runs.
const EXECUTION_ONLY: &str = "character_set_results foreign_key_checks identity last_insert_id max_execution_time \
    max_statement_time sql_select_limit transaction_isolation transaction_read_only tx_isolation tx_read_only unique_checks";

/// Returns whether a prepared statement may keep the value that a variable had. MySQL does that with many, such as
/// `div_precision_increment`.
pub(super) fn may_apply_at_prepare(name: &[u8]) -> bool {
    !name.ends_with(b"_timeout") && !EXECUTION_ONLY.split(' ').any(|other| other.as_bytes() == name)
}

/// A command that the proxy sends for itself.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Request {
    pub code: u8,
    pub body: Vec<u8>,
}

impl Request {
    pub fn query(text: impl Into<Vec<u8>>) -> Self {
        Self { code: command::QUERY, body: text.into() }
    }

    pub fn ping() -> Self {
        Self { code: command::PING, body: Vec::new() }
    }
}

impl Dialect {
    /// Returns the query that counts the session's user variables. MySQL denies it to most accounts.
    pub fn count_user_variables(self) -> Request {
        Request::query(match self.is_mariadb {
            true => format!(
                "SELECT {} FROM information_schema.USER_VARIABLES LIMIT 1",
                as_bytes("COUNT(VARIABLE_VALUE)")
            ),
            // This table shows an empty string as `NULL`, so names are counted, except the proxy's own.
            false => format!(
                "SELECT {} FROM performance_schema.user_variables_by_thread \
                 WHERE THREAD_ID = PS_CURRENT_THREAD_ID() AND VARIABLE_NAME <> 'quorate_proxy' LIMIT 1",
                as_bytes("IF(PS_CURRENT_THREAD_ID() > 0, COUNT(*), NULL)")
            ),
        })
    }
}

/// Returns the query that counts which of these user variables have a value. One that was only read is `NULL`,
/// which is the same as none.
pub(crate) fn count_assigned(names: &[Row]) -> Request {
    let terms = names.iter().flatten().flatten().map(|name| format!("+(@{} IS NOT NULL)", quote_name(name)));
    Request::query(format!("SELECT 0{}", terms.collect::<String>()))
}

/// The values of a row in the text protocol.
pub(crate) type Row = Vec<Option<String>>;

/// Wraps an expression so that its value arrives in UTF-8, whatever the session's character sets are.
fn as_bytes(expression: &str) -> String {
    format!("CAST(CONVERT({expression} USING utf8mb4) AS BINARY)")
}

/// Returns the values of a row in the text protocol.
pub fn parse_row(payload: &[u8]) -> Option<Vec<Option<String>>> {
    let (mut rest, mut values) = (ParseBuf(payload), Vec::new());
    while let Some(first) = rest.0.first() {
        values.push(match first {
            0xfb => rest.checked_eat_u8().and(None),
            _ => Some(String::from_utf8(rest.checked_eat_lenenc_str()?.to_vec()).ok()?),
        });
    }
    Some(values)
}

/// The query that reads a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Question {
    dialect: Dialect,
    variables: Vec<String>,
}

impl Question {
    /// Asks for the variables that the client has set, and for those that drivers rely on without setting them.
    pub fn new(dialect: Dialect, set_by_client: &[String]) -> Self {
        let transaction = match dialect.is_mariadb && dialect.version < (11, 1) {
            true => ["tx_isolation", "tx_read_only"],
            false => ["transaction_isolation", "transaction_read_only"],
        };
        let always = CONTEXT.into_iter().chain(["character_set_results", "time_zone"]).chain(transaction);
        Self { dialect, variables: always.map(str::to_owned).chain(set_by_client.iter().cloned()).collect() }
    }

    fn has_roles(&self) -> bool {
        self.dialect.version >= (8, 0)
    }

    pub fn request(&self) -> Request {
        let role = if self.has_roles() { "CURRENT_ROLE()" } else { "NULL" };
        let functions =
            ["FOUND_ROWS()", "LAST_INSERT_ID()", "CURRENT_USER()", role, "DATABASE()"].map(as_bytes);
        let variables = self.variables.iter().map(|name| as_bytes(&format!("@@SESSION.{name}")));
        let last_gtid = if self.dialect.is_mariadb { "@@last_gtid" } else { "NULL" };
        let more = ["ROW_COUNT()", "@@warning_count", last_gtid, "@@sql_auto_is_null+0", "@@GLOBAL.sql_mode"];
        let columns: Vec<String> = functions
            .into_iter()
            .chain(variables)
            .chain(more.map(as_bytes))
            .map(|column| column + " v")
            .collect();
        // An explicit limit overrides `sql_select_limit`. The last column shows the collation of results.
        Request::query(format!("SELECT {},_ascii X'' LIMIT 1", columns.join(",")))
    }

    /// Returns the snapshot and `FOUND_ROWS()`.
    pub fn parse_answer(&self, row: &[Option<String>]) -> Option<(Snapshot, u64)> {
        let ([found_rows, insert_id, account, role, schema], values) = row.split_first_chunk()?;
        let (values, more) = values.split_at_checked(self.variables.len())?;
        let more = |at: usize| more.get(at).and_then(Option::as_deref).unwrap_or_default();
        let snapshot = Snapshot {
            row_count: more(0).parse().ok(),
            has_warnings: more(1) != "0",
            has_last_gtid: !more(2).is_empty(),
            finds_insert_id_by_null: more(3) != "0",
            results_collation: None,
            default_sql_mode: more(4).to_owned(),
            question: self.clone(),
            insert_id: insert_id.as_ref()?.parse().ok()?,
            account: account.clone()?,
            role: role.clone(),
            schema: schema.clone(),
            values: values.to_vec(),
        };
        Some((snapshot, found_rows.as_ref()?.parse().ok()?))
    }
}

/// A session's settings, and the results of its earlier statements, at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub question: Question,
    pub(super) insert_id: u64,
    pub(super) row_count: Option<i64>,
    pub(super) has_warnings: bool,
    pub(super) has_last_gtid: bool,
    /// `sql_auto_is_null` is on.
    pub(super) finds_insert_id_by_null: bool,
    pub(super) default_sql_mode: String,
    /// The id of the collation that `character_set_results` stands for. Only column definitions show it.
    pub(crate) results_collation: Option<u16>,
    account: String,
    role: Option<String>,
    schema: Option<String>,
    /// The values of the question's variables.
    values: Vec<Option<String>>,
}

/// The schema and the values of `CONTEXT`.
pub type Context<'a> = (Option<&'a str>, &'a [Option<String>]);

impl Snapshot {
    pub fn context(&self) -> Context<'_> {
        (self.schema.as_deref(), &self.values[..CONTEXT.len().min(self.values.len())])
    }

    pub fn is_of_mariadb(&self) -> bool {
        self.question.dialect.is_mariadb
    }

    /// Returns whether the client's character set has characters whose second byte is a backslash or a backtick.
    pub fn has_ambiguous_charset(&self) -> bool {
        let charset = self.values.first().and_then(Option::as_deref);
        matches!(charset, Some("big5" | "cp932" | "gb18030" | "gbk" | "sjis"))
    }

    pub(super) fn has_ansi_quotes(&self) -> bool {
        self.values.get(2).and_then(Option::as_deref).is_some_and(|mode| mode.contains("ANSI_QUOTES"))
    }

    /// Returns the commands that activate the roles, or `None` if the server's list of them is not understood.
    pub fn restore_role(&self) -> Option<Vec<Request>> {
        let roles = match (self.role.as_deref(), self.question.dialect.is_mariadb) {
            _ if !self.question.has_roles() => return Some(Vec::new()),
            (None, _) | (Some("NONE"), false) => "NONE".to_owned(),
            (Some(name), true) => quote_name(name),
            (Some(list), false) => quote_roles(list)?,
        };
        Some(vec![Request::query("SET NAMES utf8mb4"), Request::query(format!("SET ROLE {roles}"))])
    }

    /// Returns the commands that set the schema, and the variables under which a statement is prepared.
    pub(super) fn restore_for_prepare(&self) -> Vec<Request> {
        let all = self.question.variables.iter().map(String::as_str).zip(self.values.iter().cloned());
        let (names, values): (Vec<_>, Vec<_>) =
            all.filter(|(name, _)| may_apply_at_prepare(name.as_bytes())).unzip();
        restore(self.schema.as_deref(), names.into_iter(), &values, "")
    }

    /// Returns the commands that set the schema and every variable.
    pub fn restore_settings(&self, autocommit: bool) -> Vec<Request> {
        let names = self.question.variables.iter().map(String::as_str);
        let more = format!(
            ",autocommit={}{}",
            u8::from(autocommit),
            self.restore_results_collation().unwrap_or_default()
        );
        restore(self.schema.as_deref(), names, &self.values, &more)
    }

    fn restore_results_collation(&self) -> Option<String> {
        let [Some(client), Some(collation), _, Some(results), ..] = &self.values[..] else { return None };
        let id = self.results_collation?;
        let known = CollationId::from(id);
        // MariaDB accepts only the id of a character set's primary collation.
        if !self.is_of_mariadb()
            || known == CollationId::UTF8MB4_GENERAL_CI
            || Collation::from(known).is_default()
        {
            return Some(format!(",character_set_results={id}"));
        }
        (client == results)
            .then(|| format!(",NAMES {} COLLATE {}", quote_name(results), quote_name(collation)))
    }

    /// Returns the name of the first setting in which the snapshots differ.
    pub fn difference<'a>(&'a self, other: &Self) -> Option<&'a str> {
        let fixed = [
            ("the account", self.account == other.account),
            ("the role", self.role == other.role),
            ("the schema", self.schema == other.schema),
            ("the collation of results", self.results_collation == other.results_collation),
            ("the last insert id", self.insert_id == other.insert_id),
        ];
        let names = self.question.variables.iter().map(String::as_str);
        let variables = names.zip(self.values.iter().zip(&other.values).map(|(own, other)| own == other));
        fixed.into_iter().chain(variables).find(|(_, is_equal)| !is_equal).map(|(name, _)| name)
    }
}

fn restore<'a>(
    schema: Option<&str>,
    names: impl Iterator<Item = &'a str>,
    values: &[Option<String>],
    more: &str,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if let Some(schema) = schema {
        if !schema.is_ascii() {
            requests.push(Request::query("SET NAMES utf8mb4"));
        }
        requests.push(Request { code: command::INIT_DB, body: schema.into() });
    }
    let assignments: Vec<String> =
        names.zip(values).map(|(name, value)| format!("{name}={}", literal(value.as_deref()))).collect();
    requests.push(Request::query(format!("SET SESSION {}{more}", assignments.join(","))));
    requests
}

/// Returns a literal that has the same meaning in every character set and SQL mode.
fn literal(value: Option<&str>) -> String {
    let Some(value) = value else { return "NULL".to_owned() };
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if value.strip_prefix('-').unwrap_or(value).splitn(2, '.').all(is_digits) {
        return value.to_owned();
    }
    value.bytes().fold("_utf8mb4 X'".to_owned(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    }) + "'"
}

fn quote_name(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Rewrites MySQL's list of roles, such as `` `a`@`%`,`b`@`%` ``, with backticks. `ANSI_QUOTES` makes the server
/// use double quotes.
fn quote_roles(list: &str) -> Option<String> {
    let (mut quoted, mut chars) = (String::new(), list.chars().peekable());
    loop {
        let (quote, mut name) = (chars.next().filter(|c| matches!(c, '`' | '"'))?, String::new());
        loop {
            match chars.next()? {
                c if c == quote && chars.next_if_eq(&quote).is_none() => break,
                c => name.push(c),
            }
        }
        quoted += &quote_name(&name);
        match chars.next() {
            None => return Some(quoted),
            Some(separator @ ('@' | ',')) => quoted.push(separator),
            Some(_) => return None,
        }
    }
}

/// Returns a query after which `FOUND_ROWS()` is `count`, which is at most [`FOUND_ROWS_MAX`].
pub fn select_rows(count: u64) -> Request {
    Request::query(format!("SELECT 1 FROM {} LIMIT {count}", tables_with(count)))
}

/// Returns a query after which `ROW_COUNT()` is 1, and `FOUND_ROWS()` is `count`, which may be 0 only on MariaDB.
/// It changes no data, and a user variable that is `NULL` is the same as none.
pub(super) fn affect_one_row(count: u64) -> Request {
    let tables = tables_with(count);
    let Some(skipped) = count.checked_sub(1) else {
        return Request::query(format!(
            "SELECT COUNT(*)+NULL INTO @quorate_proxy FROM {tables} WHERE 0 LIMIT 1"
        ));
    };
    Request::query(format!("SELECT NULL INTO @quorate_proxy FROM {tables} LIMIT {skipped},1"))
}

/// Returns a join with at least `count` rows. MariaDB clears its warnings only for a statement that has a table.
fn tables_with(count: u64) -> String {
    let ten = format!("(SELECT 1{})", " UNION ALL SELECT 1".repeat(9));
    match count {
        0 | 1 => "(SELECT 1) a".to_owned(),
        2..=10 => format!("{ten} a"),
        11..=100 => format!("{ten} a,{ten} b"),
        _ => format!("{ten} a,{ten} b,{ten} c"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_from_the_server_stay_text() {
        assert_eq!(literal(None), "NULL");
        assert_eq!(literal(Some("-1.50")), "-1.50");
        assert_eq!(literal(Some("")), "_utf8mb4 X''");
        assert_eq!(literal(Some("1.';")), "_utf8mb4 X'312e273b'");
        assert_eq!(quote_roles("`a``b`@`%`,\"c`\"@\"h\"").unwrap(), "`a``b`@`%`,`c```@`h`");
        for list in ["", "a", "`a", "`a`@", "`a`; DO 1"] {
            assert_eq!(quote_roles(list), None, "{list}");
        }
    }

    #[test]
    fn the_question_fits_the_version() {
        let text =
            |version| String::from_utf8(Question::new(Dialect::of_version(version), &[]).request().body);
        assert!(text("5.5.5-10.11.19-MariaDB-log").unwrap().contains(".tx_isolation"));
        assert!(text("11.8.2-MariaDB").unwrap().contains(".transaction_isolation"));
        assert!(text("8.4.0").unwrap().contains("CURRENT_ROLE"));
        assert!(!text("5.7.44-log").unwrap().contains("CURRENT_ROLE"));
    }
}
