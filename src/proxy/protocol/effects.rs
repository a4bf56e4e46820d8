//! Reads from the text of a request what it may do to its session.
//!
//! The text is not parsed in full, so each rule errs towards more state, and an unknown kind of statement makes the
//! session unmovable. What the text cannot show is found by `catalog` and `counters`.

mod kill;
mod parser;
mod set;

use std::ops::{BitAnd, BitOr, BitOrAssign};

use self::parser::Parser;
use super::{Reason, catalog::TableName, counters::Counts, dialect::Dialect, lexer::Lexer};

/// The maximum number of system variables that a session may set.
pub const VARIABLES_MAX: usize = 128;

/// A set of values that earlier statements leave behind, and that a later statement may ask for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Results(u16);

impl Results {
    pub const NONE: Self = Self(0);
    pub const WARNINGS: Self = Self(1);
    pub const ROW_COUNT: Self = Self(2);
    pub const FOUND_ROWS: Self = Self(4);
    /// Named locks, which a trigger or a view may have taken unnoticed.
    pub const NAMED_LOCKS: Self = Self(8);
    /// The last values of MariaDB's sequences.
    pub const SEQUENCES: Self = Self(16);
    /// User variables, which a trigger may have assigned unnoticed.
    pub const USER_VARIABLES: Self = Self(32);
    pub(super) const INSERT_ID: Self = Self(64);
    /// MariaDB's `@@last_gtid`.
    pub(super) const LAST_GTID: Self = Self(128);
    /// The list of user variables, which also has those that are `NULL`.
    pub(super) const VARIABLE_LIST: Self = Self(256);
    /// The results that the proxy's own queries overwrite.
    pub const DIAGNOSTICS: Self = Self(Self::WARNINGS.0 | Self::ROW_COUNT.0 | Self::FOUND_ROWS.0);
    /// The results that a client asks for right after a statement, and that a move may lose.
    pub(super) const FOLLOW_UPS: Self = Self(Self::DIAGNOSTICS.0 | Self::LAST_GTID.0);

    /// Returns the result that a system variable holds.
    pub(super) fn of_variable(name: &[u8]) -> Self {
        match name {
            b"warning_count" | b"error_count" => Self::WARNINGS,
            b"last_insert_id" | b"identity" => Self::INSERT_ID,
            b"last_gtid" => Self::LAST_GTID,
            _ => Self::NONE,
        }
    }

    /// Returns the result that a function reads.
    pub(super) fn of_function(name: &[u8]) -> Self {
        match name {
            b"row_count" => Self::ROW_COUNT,
            b"found_rows" => Self::FOUND_ROWS,
            b"lastval" => Self::SEQUENCES,
            b"last_insert_id" => Self::INSERT_ID,
            _ => Self::NONE,
        }
    }

    /// Returns the results that a table of the server shows.
    pub(super) fn of_table(name: &[u8]) -> Self {
        match name {
            b"session_variables" | b"system_variables" | b"variables_by_thread" => {
                Self::INSERT_ID | Self::LAST_GTID
            }
            b"user_variables" | b"user_variables_by_thread" => Self::VARIABLE_LIST,
            _ => Self::NONE,
        }
    }

    pub fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns this set if the condition holds, and the empty set otherwise.
    pub fn when(self, condition: bool) -> Self {
        if condition { self } else { Self::NONE }
    }
}

impl BitOr for Results {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Results {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOrAssign for Results {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

/// The target of a `KILL` statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kill {
    /// The request is only `KILL [SOFT] [QUERY]` and this connection id.
    Id { id: u64, query: bool, soft: bool },
    /// The id is an expression, or the request has further statements.
    Computed,
}

/// How much of the code that is stored on the server a statement can run. Each level includes the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    #[default]
    Settings,
    /// Stored functions that have the name of another version's built-in function.
    Expressions,
    /// Views.
    Reads,
    /// Triggers and column defaults.
    Writes,
    Calls,
}

/// What a request may do to its session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Effects {
    pub statements: u32,
    /// State that cannot be moved, and that stays until the session is reset.
    pub obstacle: Option<Reason>,
    /// The session variables that the request sets, other than those that every snapshot has.
    pub variables: Vec<String>,
    /// The number of statements that change a setting or the schema.
    pub expected_changes: u32,
    /// `true` after `LOCK TABLES`, and `false` after `UNLOCK TABLES`.
    pub locks_tables: Option<bool>,
    pub inserts: bool,
    /// The request calls `LAST_INSERT_ID` with an argument.
    pub sets_insert_id: bool,
    pub calculates_found_rows: bool,
    /// The results of earlier requests that this request asks for.
    pub reads: Results,
    /// The results that this request replaces.
    pub replaces: Results,
    pub kill: Option<Kill>,
    pub access: Access,
    pub counts: Counts,
    /// The request takes a lock with `FLUSH`, which only `UNLOCK TABLES` releases.
    pub flushes_with_lock: bool,
    /// The first table that the last statement reads or changes.
    pub table: Option<TableName>,
    pub changes: Changes,
    pub uses: Uses,
    pub transaction: Transaction,
    pub doubts: Doubts,
    pub replay: Replay,
}

/// What a request changes in its session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Changes {
    /// The request changes something that a snapshot holds.
    pub settings: bool,
    /// The request changes the schema, or a variable that may apply when a statement is prepared.
    pub context: bool,
    /// The request changes the schema or the role, which outlast a reset of the session.
    pub schema_or_role: bool,
    pub schema: bool,
    pub role: bool,
}

/// What a request uses that may leave state behind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Uses {
    pub named_locks: bool,
    pub user_variables: bool,
    pub stored_programs: bool,
    /// The request may use a table, and thus a trigger, a view or a sequence.
    pub tables: bool,
    pub sequences: bool,
}

/// What a request does to the transaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The request ends with characteristics set for the next transaction only.
    pub sets_next: bool,
    /// The request has a `BEGIN`, which releases the locks of `LOCK TABLES`.
    pub begins: bool,
    pub ends: bool,
}

/// Why the text of a request may have been misread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Doubts {
    /// The text ends inside a string or a comment, so the server must reject it.
    pub is_unterminated: bool,
    /// The text may have been misread if its character set is GBK or a similar one.
    pub depends_on_charset: bool,
    /// The text may have been misread under `ANSI_QUOTES`.
    pub depends_on_quotes: bool,
    /// The request has a kind of statement that the proxy does not know.
    pub is_unknown: bool,
}

/// What matters if the request is run again on another server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Replay {
    /// Running the request again could give other settings, or have other effects.
    pub is_unrepeatable: bool,
    /// The new settings depend on the earlier ones.
    pub reads_settings: bool,
    pub has_several_assignments: bool,
}

impl Effects {
    /// Returns the effects of `USE` and of `COM_INIT_DB`.
    pub fn of_schema_change() -> Self {
        let mut effects = Self { statements: 1, ..Self::default() };
        effects.change_schema();
        effects
    }

    fn change_schema(&mut self) {
        (self.changes.settings, self.changes.context, self.changes.schema_or_role) = (true, true, true);
        self.changes.schema = true;
        self.expected_changes = self.expected_changes.saturating_add(1);
    }

    fn reach(&mut self, access: Access) {
        self.access = self.access.max(access);
    }

    fn obstruct(&mut self, reason: Reason) {
        self.obstacle.get_or_insert(reason);
    }

    fn read(&mut self, results: Results) {
        self.reads |= results.without(self.replaces);
    }
}

/// Computes the [`Effects`] of a text that arrives in pieces.
#[derive(Debug)]
pub struct Analyzer {
    lexer: Lexer,
    parser: Parser,
}

impl Analyzer {
    pub fn new(backslash_escapes: bool) -> Self {
        Self::for_server(backslash_escapes, Dialect::default())
    }

    pub(super) fn for_server(backslash_escapes: bool, dialect: Dialect) -> Self {
        let parser = Parser { is_mariadb: dialect.is_mariadb, ..Parser::default() };
        Self { lexer: Lexer::new(backslash_escapes, dialect), parser }
    }

    pub fn feed(&mut self, text: &[u8]) {
        self.lexer.feed(text, &mut |token| self.parser.on_token(token));
    }

    /// Returns the effects of the text so far.
    pub fn effects(&self) -> &Effects {
        &self.parser.effects
    }

    pub fn finish(mut self) -> Effects {
        let is_terminated = self.lexer.finish(&mut |token| self.parser.on_token(token));
        self.parser.end_statement();
        let mut effects = self.parser.effects;
        if effects.statements > 1 && effects.kill.is_some() {
            effects.kill = Some(Kill::Computed);
        }
        effects.doubts.is_unterminated = !is_terminated;
        effects.doubts.depends_on_charset = self.lexer.depends_on_charset;
        effects.doubts.depends_on_quotes = self.lexer.depends_on_quotes;
        effects.uses.tables = effects.access >= Access::Reads;
        effects.uses.stored_programs = effects.access == Access::Calls;
        effects.replay.is_unrepeatable |= effects.statements > 1 || effects.uses.tables;
        effects
    }
}

#[cfg(test)]
mod tests;
