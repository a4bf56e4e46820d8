//! Parses a server's general log to find the changes that the account `quorate` sent, from which node, and
//! when.
//!
//! MySQL prefixes each line with a time in microseconds. MariaDB logs whole seconds, and not on every line,
//! so there a statement's time is bounded by the harness's own polls, each of which carries its send time in
//! a comment (`stamped`). A poll is logged before the next one on the same connection is sent.

use crate::{check::evidence::Statement, sql::QUORATE};
use std::collections::BTreeMap;

/// Start of the comment in each poll of the harness: `/* rig 1763800000123.456 */`.
const STAMP: &str = "/* rig ";
/// The comment appended to a `KILL` of another session of Quorate's account.
pub const OWN_SESSION_COMMENT: &str = "/* Quorate's own */";

/// Statements that change a server or its data.
const CHANGING: [&str; 22] = [
    "SET GLOBAL",
    "SET PERSIST",
    "SET PERSIST_ONLY",
    "SET @@GLOBAL",
    "START SLAVE",
    "START REPLICA",
    "STOP",
    "RESET",
    "CHANGE",
    "KILL",
    "INSERT",
    "UPDATE",
    "DELETE",
    "REPLACE",
    "CREATE",
    "DROP",
    "ALTER",
    "GRANT",
    "FLUSH",
    "PURGE",
    "INSTALL",
    "CLONE",
];

/// Appends the send time to a query, so that neighboring lines of the general log can be dated.
pub fn stamped(query: &str, wall_ms: f64) -> String {
    format!("{query} {STAMP}{wall_ms:.3} */")
}

/// Returns the changing statements of Quorate's account, in the order in which `server` logged them.
pub fn changing_statements(log: &str, server: usize) -> Vec<Statement> {
    let mut parser = GeneralLogParser { server, ..GeneralLogParser::default() };
    for (number, line) in log.lines().enumerate() {
        if is_start(line) {
            // Connection ids restart, so the id of a Quorate session may now belong to the replication
            // applier.
            parser.quorate_sessions.clear();
            parser.last_polls.clear();
        }
        if let Some(entry) = Entry::read(line) {
            parser.parse_entry(number, &entry);
        }
    }
    parser.found.into_iter().map(|(_, statement)| statement).collect()
}

/// Returns whether this is the first line that a server logs at startup (`PROGRAM, Version: ... started
/// with:`).
fn is_start(line: &str) -> bool {
    line.contains(", Version: ") && line.trim_end().ends_with("started with:")
}

/// Returns whether a single statement changes anything.
pub fn is_changing(statement: &str) -> bool {
    let mut text = statement.trim_start();
    while let Some(rest) = text.strip_prefix("/*") {
        text = rest.split_once("*/").map_or("", |(_, after)| after).trim_start();
    }
    // The lock ends with its session.
    if text.trim_end().eq_ignore_ascii_case("FLUSH TABLES WITH READ LOCK") {
        return false;
    }
    let words: Vec<String> = text.split_whitespace().take(2).map(str::to_uppercase).collect();
    let head = words.join(" ");
    CHANGING
        .iter()
        .any(|c| head == *c || head.starts_with(&format!("{c} ")) || head.starts_with(&format!("{c}.")))
}

/// One log line. Both flavors write `ID COMMAND<tab>ARGUMENT` after an optional time.
struct Entry<'a> {
    /// The line's time, on MySQL only.
    at_ms: Option<f64>,
    thread: u64,
    command: &'a str,
    argument: &'a str,
}

impl<'a> Entry<'a> {
    fn read(line: &'a str) -> Option<Entry<'a>> {
        line.match_indices('\t').find_map(|(tab, _)| {
            let mut words = line[..tab].split_whitespace().rev();
            let command = words.next().filter(|c| ["Connect", "Query", "Execute", "Quit"].contains(c))?;
            let thread = words.next()?.parse().ok()?;
            let at_ms = words.next().and_then(utc_ms);
            Some(Entry { at_ms, thread, command, argument: &line[tab + 1..] })
        })
    }
}

#[derive(Default)]
struct GeneralLogParser {
    server: usize,
    /// Quorate's connections, each with the node whose session lock it holds.
    quorate_sessions: BTreeMap<u64, Option<u64>>,
    /// For each connection of the harness, the line number of its last poll.
    last_polls: BTreeMap<u64, usize>,
    /// Lower bound for the time of all later lines.
    floor_ms: f64,
    /// The statements found, with their line numbers.
    found: Vec<(usize, Statement)>,
    /// Number of leading statements in `found` that already have an upper bound.
    bounded: usize,
}

impl GeneralLogParser {
    fn parse_entry(&mut self, line: usize, entry: &Entry<'_>) {
        match entry.command {
            "Connect" if entry.argument.starts_with(&format!("{}@", QUORATE.user)) => {
                self.quorate_sessions.insert(entry.thread, None);
            }
            "Connect" | "Quit" => {
                self.quorate_sessions.remove(&entry.thread);
                self.last_polls.remove(&entry.thread);
            }
            _ => match self.quorate_sessions.contains_key(&entry.thread) {
                true => self.parse_quorate_statement(line, entry),
                false => self.parse_poll(line, entry),
            },
        }
    }

    fn parse_quorate_statement(&mut self, line: usize, entry: &Entry<'_>) {
        if let Some(node) = session_lock_node(entry.argument) {
            self.quorate_sessions.insert(entry.thread, Some(node));
        }
        let parts: Vec<&str> = entry.argument.split(';').filter(|part| is_changing(part)).collect();
        if parts.is_empty() {
            return;
        }
        // Cut the text off before any password.
        let sql = parts.iter().map(|part| self.annotate_kill(part.trim())).collect::<Vec<_>>().join("; ");
        let end = ["PASSWORD", "IDENTIFIED"].iter().filter_map(|word| sql.find(word)).min();
        let sql = sql[..end.unwrap_or(sql.len())].to_owned();
        let statement = Statement {
            server: self.server,
            thread: entry.thread,
            node: self.quorate_sessions.get(&entry.thread).copied().flatten(),
            from_ms: entry.at_ms.unwrap_or(self.floor_ms),
            to_ms: entry.at_ms.unwrap_or(f64::INFINITY),
            sql,
        };
        // The server logs what CLONE does, such as dropping every table, as statements of the same session.
        if statement.sql.starts_with("CLONE ") {
            self.quorate_sessions.remove(&entry.thread);
        }
        self.found.push((line, statement));
    }

    /// Returns the statement, with [`OWN_SESSION_COMMENT`] appended if it kills a session of Quorate.
    fn annotate_kill(&self, part: &str) -> String {
        let victim = part.strip_prefix("KILL CONNECTION ").and_then(|id| id.trim().parse().ok());
        match victim.is_some_and(|id: u64| self.quorate_sessions.contains_key(&id)) {
            true => format!("{part} {OWN_SESSION_COMMENT}"),
            false => part.to_owned(),
        }
    }

    fn parse_poll(&mut self, line: usize, entry: &Entry<'_>) {
        let Some(sent_ms) = stamp(entry.argument) else { return };
        self.floor_ms = self.floor_ms.max(sent_ms);
        let Some(before) = self.last_polls.insert(entry.thread, line) else { return };
        while let Some((line, statement)) =
            self.found.get_mut(self.bounded).filter(|(line, _)| *line < before)
        {
            debug_assert!(*line < before);
            statement.to_ms = statement.to_ms.min(sent_ms).max(statement.from_ms);
            self.bounded += 1;
        }
    }
}

/// Returns the node that acquires its session lock with this statement.
fn session_lock_node(sql: &str) -> Option<u64> {
    let (_, lock_name) = sql.split_once("GET_LOCK('quorate/exec/")?;
    let (name, _) = lock_name.split_once('\'')?;
    name.rsplit('/').next()?.parse().ok()
}

fn stamp(sql: &str) -> Option<f64> {
    let (_, stamp) = sql.split_once(STAMP)?;
    stamp.split(' ').next()?.parse().ok()
}

/// Parses a time such as `2026-01-01T00:00:00.000000Z` into Unix milliseconds.
fn utc_ms(text: &str) -> Option<f64> {
    let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
    let mut date = date.split('-').map(|part| part.parse::<i64>().ok());
    let (year, month, day) = (date.next()??, date.next()??, date.next()??);
    let mut time = time.split(':').map(|part| part.parse::<f64>().ok());
    let (hour, minute, second) = (time.next()??, time.next()??, time.next()??);
    let days = days_since_1970(year, month, day);
    Some(((days as f64 * 24.0 + hour) * 60.0 + minute) * 60_000.0 + second * 1000.0)
}

/// Converts a proleptic Gregorian date to days since 1970. Internally, years start in March.
fn days_since_1970(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let (era, of_era) = (year.div_euclid(400), year.rem_euclid(400));
    let of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changing_statements_of_our_account_are_found() {
        let mysql = "2026-01-01T00:00:00.000000Z\t   12 Connect\tquorate@127.0.0.1 on  using TCP/IP\n\
                     2026-01-01T00:00:00.000000Z\t   12 Query\tSELECT GET_LOCK('quorate/exec/chaos/3',0) AS got\n\
                     2026-01-01T00:00:00.000000Z\t   12 Query\tSELECT 1\n\
                     2026-01-01T00:00:00.000000Z\t   13 Connect\troot@localhost on  using Socket\n\
                     2026-01-01T00:00:00.000000Z\t   13 Query\tSET GLOBAL read_only=1\n\
                     2026-01-01T00:00:01.500250Z\t   12 Query\t/* q */ SET GLOBAL super_read_only=1\n\
                     2026-01-01T00:00:02.000000Z\t   12 Quit\t\n\
                     2026-01-01T00:00:02.000000Z\t   12 Query\tSTOP REPLICA\n";
        let found = changing_statements(mysql, 2);
        assert_eq!(found.len(), 1);
        let Statement { server, thread, node, from_ms, to_ms, sql } = found[0].clone();
        assert_eq!(
            (server, thread, node, sql.as_str()),
            (2, 12, Some(3), "/* q */ SET GLOBAL super_read_only=1")
        );
        assert_eq!((from_ms, to_ms), (1_767_225_601_500.25, 1_767_225_601_500.25));
    }

    #[test]
    fn mariadb_statements_are_dated_by_the_surrounding_polls() {
        let poll = |thread: u64, at: f64| {
            format!("\t\t    {thread:2} Query\t{}\n", stamped("SELECT @@read_only", at))
        };
        let log = "260101  0:00:00\t     7 Connect\tquorate@127.0.0.1 on  using TCP/IP\n".to_owned()
            + &poll(9, 100.0)
            + "\t\t     7 Query\tSHOW SLAVE STATUS\n"
            + "\t\t     7 Query\tSET SESSION lock_wait_timeout=1; STOP SLAVE; SELECT 1\n"
            + &poll(9, 105.0)
            // This poll was sent before the server was frozen and logged afterwards, so it is no upper bound.
            + &poll(8, 50.0)
            + "\t\t     7 Query\tCHANGE MASTER '' TO MASTER_HOST='h', MASTER_PASSWORD='secret'\n"
            + &poll(9, 110.0);
        let found = changing_statements(&log, 1);
        let seen: Vec<_> = found.iter().map(|s| (s.sql.as_str(), s.from_ms, s.to_ms)).collect();
        assert_eq!(seen[0], ("STOP SLAVE", 100.0, 110.0));
        assert_eq!(seen[1], ("CHANGE MASTER '' TO MASTER_HOST='h', MASTER_", 105.0, f64::INFINITY));
    }

    /// After a restart, MariaDB's applier can have the connection id of an earlier Quorate session.
    #[test]
    fn connection_ids_are_forgotten_at_a_restart() {
        let log = "260101  0:00:00\t     7 Connect\tquorate@127.0.0.1 on  using TCP/IP\n\
                   /usr/sbin/mariadbd, Version: 10.11.14-MariaDB-log (Debian 12). started with:\n\
                   Tcp port: 3306  Unix socket: /s\n\
                   Time\t\t    Id Command\tArgument\n\
                   260101  0:00:09\t     7 Query\tCREATE DATABASE IF NOT EXISTS quorate\n";
        assert_eq!(changing_statements(log, 1).len(), 0);
        let without = log.replace("started with:", "");
        assert_eq!(
            changing_statements(&without, 1).len(),
            1,
            "only the startup line should reset the connections"
        );
    }

    #[test]
    fn utc_times_are_parsed() {
        assert_eq!(utc_ms("1970-01-01T00:00:00.000000Z"), Some(0.0));
        assert_eq!(utc_ms("2000-03-01T12:30:00.5Z"), Some(951_913_800_500.0));
        assert_eq!(utc_ms("260101"), None);
    }
}
