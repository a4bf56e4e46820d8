//! Reads from the text of a request what it may do to its session.
//!
//! The server's state tracker says only that something has changed, and misses locks and some assignments to
//! user variables. The text fills those gaps. It is not parsed in full, so each rule errs towards more state.

use std::ops::{BitOr, BitOrAssign};

use super::{
    Reason, builtins,
    lexer::{Lexer, Token, Word},
};

/// The maximum number of system variables that a session may set.
pub const VARIABLES_MAX: usize = 128;

/// A set of values that earlier statements leave behind, and that a later statement may ask for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Results(u8);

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
    /// The results that the proxy's own queries overwrite.
    pub const DIAGNOSTICS: Self = Self(Self::WARNINGS.0 | Self::ROW_COUNT.0 | Self::FOUND_ROWS.0);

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

/// What a request may do to its session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Effects {
    pub statements: u32,
    /// State that cannot be moved, and that stays until the session is reset.
    pub obstacle: Option<Reason>,
    /// The session variables that the request sets, other than those that every snapshot has.
    pub variables: Vec<String>,
    /// The request changes something that a snapshot holds.
    pub changes_settings: bool,
    /// The request changes the schema, `sql_mode` or the character set, which apply when a statement is prepared.
    pub changes_context: bool,
    /// The request changes the schema or the role, which outlast a reset of the session.
    pub changes_schema_or_role: bool,
    /// The number of statements for which the server's state tracker may report a change.
    pub expected_changes: u32,
    /// `true` after `LOCK TABLES`, and `false` after `UNLOCK TABLES`.
    pub locks_tables: Option<bool>,
    /// The request ends with characteristics set for the next transaction only.
    pub sets_next_transaction: bool,
    pub takes_named_locks: bool,
    pub uses_user_variables: bool,
    pub runs_stored_programs: bool,
    /// The request may use a table, and thus a trigger, a view or a sequence.
    pub uses_tables: bool,
    pub inserts: bool,
    /// The request calls `LAST_INSERT_ID` with an argument.
    pub sets_insert_id: bool,
    pub calculates_found_rows: bool,
    /// The results of earlier requests that this request asks for.
    pub reads: Results,
    /// The results that this request replaces.
    pub replaces: Results,
    pub kill: Option<Kill>,
    /// The text ends inside a string or a comment, so the server must reject it.
    pub is_unterminated: bool,
    /// The text may have been misread if its character set is GBK or a similar one.
    pub depends_on_charset: bool,
}

impl Effects {
    /// Returns the effects of `USE` and of `COM_INIT_DB`.
    pub fn of_schema_change() -> Self {
        let mut effects = Self { statements: 1, ..Self::default() };
        effects.change_schema();
        effects
    }

    fn change_schema(&mut self) {
        (self.changes_settings, self.changes_context, self.changes_schema_or_role) = (true, true, true);
        self.expected_changes = self.expected_changes.saturating_add(1);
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
        Self { lexer: Lexer::new(backslash_escapes), parser: Parser::default() }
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
        Effects {
            is_unterminated: !is_terminated,
            depends_on_charset: self.lexer.depends_on_charset,
            ..effects
        }
    }
}

/// The kind of a statement, as far as its later tokens matter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Verb {
    #[default]
    Missing,
    Select,
    Insert,
    /// `CALL`, `LOAD DATA` and `GET DIAGNOSTICS`, which assign to the user variables that they name.
    Assigning,
    Set(SetPosition),
    Create,
    Drop,
    Show,
    Begin,
    Lock,
    Unlock,
    Flush,
    Kill {
        query: bool,
        soft: bool,
    },
    /// A statement that defines objects or accounts. It evaluates nothing.
    Definition,
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetPosition {
    /// Before the name of a variable.
    Target,
    Value,
    /// Inside MariaDB's `SET STATEMENT ... FOR`.
    Prefix,
    /// Inside a form that names no variable, such as `SET ROLE`.
    Clause,
    /// After a comma in such a form. MariaDB allows further assignments there.
    AfterClause,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Scope {
    #[default]
    Unnamed,
    Session,
    Global,
}

/// The token before the current one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Previous {
    #[default]
    Other,
    Word,
    /// A name that is quoted or has a schema, and therefore is not built in.
    UserName,
    Dot,
    SystemVariable,
    /// `LAST_INSERT_ID(`.
    InsertIdCall,
}

/// What is known about the current statement.
#[derive(Debug, Default)]
struct Statement {
    verb: Verb,
    words: u32,
    depth: u32,
    previous: Previous,
    /// The last word, if `previous` is a word.
    word: Word,
    /// The last name follows a word such as `INTO`, so a parenthesis after it holds columns.
    is_table_name: bool,
    has_select: bool,
    has_user_variable: bool,
    assigns_user_variable: bool,
    /// The scope that a keyword of `SET` gave. It also applies to the following variables.
    keyword_scope: Scope,
    /// The scope of the current variable, if it is written with `@@`.
    prefix_scope: Option<Scope>,
}

impl Statement {
    fn evaluates(&self) -> bool {
        match self.verb {
            Verb::Create => self.has_select,
            Verb::Drop | Verb::Definition | Verb::Set(SetPosition::Clause | SetPosition::AfterClause) => {
                false
            }
            _ => true,
        }
    }

    fn follows(&self, word: &[u8]) -> bool {
        self.previous == Previous::Word && self.word.as_bytes() == word
    }
}

#[derive(Debug, Default)]
struct Parser {
    effects: Effects,
    statement: Statement,
}

impl Parser {
    fn on_token(&mut self, token: Token<'_>) {
        if matches!(token, Token::Symbol(b';')) {
            return self.end_statement();
        }
        if let Verb::Kill { query, soft } = self.statement.verb {
            self.on_kill_token(token, query, soft);
        }
        if self.statement.previous == Previous::InsertIdCall && !matches!(token, Token::Symbol(b')')) {
            self.effects.sets_insert_id = true;
        }
        self.statement.previous = match token {
            Token::Word(word) => self.on_name(word, false),
            Token::Quoted(word) => self.on_name(word, true),
            // Under `ANSI_QUOTES`, the text may be the name of a function or a table.
            Token::Text if self.statement.verb != Verb::Missing => self.on_name(&Word::default(), true),
            Token::Text => Previous::Other,
            Token::UserVariable => self.on_user_variable(),
            Token::SystemVariable => {
                self.statement.prefix_scope = Some(Scope::Unnamed);
                Previous::SystemVariable
            }
            Token::Symbol(symbol) => self.on_symbol(symbol),
        };
    }

    fn on_name(&mut self, word: &Word, is_quoted: bool) -> Previous {
        let name = word.as_bytes();
        let is_qualified = self.statement.previous == Previous::Dot;
        self.statement.words = self.statement.words.saturating_add(1);
        match self.statement.verb {
            Verb::Missing => self.on_verb(name),
            Verb::Set(SetPosition::Target) => self.on_set_target(name),
            Verb::Set(SetPosition::Prefix) if name == b"for" && self.statement.depth == 0 => {
                self.statement = Statement::default();
                return Previous::Other;
            }
            _ if !is_quoted => self.on_keyword(name),
            _ => {}
        }
        self.on_function_or_variable(name);
        let statement = &mut self.statement;
        if !is_qualified {
            statement.is_table_name = statement.previous == Previous::Word
                && matches!(
                    statement.word.as_bytes(),
                    b"into" | b"insert" | b"replace" | b"ignore" | b"table" | b"with" | b"recursive" | b"as"
                );
        }
        statement.word = *word;
        if is_quoted || is_qualified { Previous::UserName } else { Previous::Word }
    }

    fn on_verb(&mut self, word: &[u8]) {
        let effects = &mut self.effects;
        effects.statements = effects.statements.saturating_add(1);
        effects.uses_tables |= !matches!(
            word,
            b"select" | b"set" | b"do" | b"use" | b"show" | b"begin" | b"start" | b"commit" | b"rollback"
        );
        let mut obstruct = |reason| {
            effects.obstruct(reason);
            Verb::Other
        };
        self.statement.verb = match word {
            b"select" | b"with" => Verb::Select,
            b"insert" | b"replace" => Verb::Insert,
            b"set" => {
                effects.expected_changes = effects.expected_changes.saturating_add(1);
                Verb::Set(SetPosition::Target)
            }
            b"use" => {
                effects.change_schema();
                Verb::Other
            }
            b"call" => {
                effects.runs_stored_programs = true;
                Verb::Assigning
            }
            b"load" => {
                effects.inserts = true;
                Verb::Assigning
            }
            b"get" => {
                effects.read(Results::WARNINGS | Results::ROW_COUNT);
                Verb::Assigning
            }
            b"begin" | b"start" => {
                effects.sets_next_transaction = false;
                if word == b"begin" { Verb::Begin } else { Verb::Other }
            }
            b"create" => Verb::Create,
            b"drop" => Verb::Drop,
            b"show" => Verb::Show,
            b"lock" => Verb::Lock,
            b"unlock" => Verb::Unlock,
            b"flush" => Verb::Flush,
            b"kill" => Verb::Kill { query: false, soft: false },
            b"alter" | b"grant" | b"revoke" | b"rename" => Verb::Definition,
            b"prepare" | b"execute" => obstruct(Reason::PreparedStatements),
            b"handler" | b"backup" => obstruct(Reason::Locks),
            // MariaDB runs compound statements outside of stored programs.
            b"if" | b"case" | b"loop" | b"while" | b"repeat" | b"for" | b"declare" | b"binlog" => {
                obstruct(Reason::UnknownState)
            }
            _ => Verb::Other,
        };
    }

    /// Handles an unquoted word after the first.
    fn on_keyword(&mut self, word: &[u8]) {
        let (effects, statement) = (&mut self.effects, &mut self.statement);
        let is_second = statement.words == 2;
        match (statement.verb, word) {
            (Verb::Begin, _) if word != b"work" => effects.obstruct(Reason::UnknownState),
            (Verb::Lock, b"table" | b"tables") if is_second => effects.locks_tables = Some(true),
            (Verb::Lock, _) if is_second => effects.obstruct(Reason::Locks),
            (Verb::Unlock, b"table" | b"tables") => effects.locks_tables = Some(false),
            (Verb::Flush, b"lock" | b"export") => effects.locks_tables = Some(true),
            (Verb::Create, b"temporary") if statement.words <= 4 => effects.obstruct(Reason::TemporaryTables),
            (Verb::Drop, b"database" | b"schema") if is_second => effects.change_schema(),
            (Verb::Show, b"warnings" | b"errors") => effects.read(Results::WARNINGS),
            (_, b"from" | b"table") => effects.uses_tables = true,
            (_, b"select") => statement.has_select = true,
            (_, b"sql_calc_found_rows") => effects.calculates_found_rows = true,
            (_, b"value") if statement.follows(b"next") => effects.uses_tables = true,
            (_, b"value") if statement.follows(b"previous") => effects.read(Results::SEQUENCES),
            _ => {}
        }
    }

    /// Handles the names that count wherever they stand.
    fn on_function_or_variable(&mut self, name: &[u8]) {
        let is_variable = self.statement.prefix_scope.is_some();
        match name {
            b"get_lock" => {
                self.effects.takes_named_locks = true;
                self.effects.replaces |= Results::NAMED_LOCKS;
            }
            b"release_lock" | b"release_all_locks" => self.effects.read(Results::NAMED_LOCKS),
            b"nextval" => self.effects.uses_tables = true,
            b"currval" if self.statement.previous == Previous::Dot => self.effects.read(Results::SEQUENCES),
            b"warning_count" | b"error_count" if is_variable => self.effects.read(Results::WARNINGS),
            _ => {}
        }
    }

    fn on_call(&mut self) -> Previous {
        let (effects, statement) = (&mut self.effects, &self.statement);
        match statement.word.as_bytes() {
            _ if statement.is_table_name || !statement.evaluates() => {}
            b"row_count" => effects.read(Results::ROW_COUNT),
            b"found_rows" => effects.read(Results::FOUND_ROWS),
            b"lastval" => effects.read(Results::SEQUENCES),
            b"last_insert_id" => return Previous::InsertIdCall,
            name => {
                effects.runs_stored_programs |=
                    statement.previous != Previous::Word || !builtins::contains(name);
            }
        }
        Previous::Other
    }

    fn on_symbol(&mut self, symbol: u8) -> Previous {
        let statement = &mut self.statement;
        match symbol {
            b'(' => {
                statement.depth = statement.depth.saturating_add(1);
                if matches!(statement.previous, Previous::Word | Previous::UserName) {
                    return self.on_call();
                }
            }
            b')' => statement.depth = statement.depth.saturating_sub(1),
            b'.' => return Previous::Dot,
            b',' if statement.verb == Verb::Set(SetPosition::Clause) => {
                statement.verb = Verb::Set(SetPosition::AfterClause);
            }
            b'=' if statement.verb == Verb::Set(SetPosition::AfterClause) => {
                self.effects.obstruct(Reason::UnknownState)
            }
            b':' => statement.assigns_user_variable = true,
            b',' if statement.depth == 0 && statement.verb == Verb::Set(SetPosition::Value) => {
                (statement.verb, statement.prefix_scope) = (Verb::Set(SetPosition::Target), None);
            }
            _ => {}
        }
        Previous::Other
    }

    fn on_user_variable(&mut self) -> Previous {
        let statement = &mut self.statement;
        // In definitions and in `SHOW GRANTS`, the sign separates a user from a host.
        if statement.evaluates() && (statement.verb != Verb::Show || statement.previous != Previous::UserName)
        {
            statement.has_user_variable = true;
            statement.assigns_user_variable |=
                statement.follows(b"into") || statement.verb == Verb::Assigning;
        }
        if statement.verb == Verb::Set(SetPosition::Target) {
            (statement.verb, statement.assigns_user_variable) = (Verb::Set(SetPosition::Value), true);
        }
        Previous::Other
    }

    fn on_set_target(&mut self, name: &[u8]) {
        let (effects, statement) = (&mut self.effects, &mut self.statement);
        let named_scope = match name {
            b"session" | b"local" => Some(Scope::Session),
            b"global" | b"persist" | b"persist_only" => Some(Scope::Global),
            _ => None,
        };
        if let Some(scope) = named_scope {
            *statement.prefix_scope.as_mut().unwrap_or(&mut statement.keyword_scope) = scope;
            return;
        }
        let scope = statement.prefix_scope.unwrap_or(statement.keyword_scope);
        statement.verb = match name {
            b"statement" => Verb::Set(SetPosition::Prefix),
            b"transaction" | b"role" | b"default" | b"password" => Verb::Set(SetPosition::Clause),
            _ => Verb::Set(SetPosition::Value),
        };
        match name {
            b"names" | b"charset" | b"character" | b"char" => {
                (effects.changes_settings, effects.changes_context) = (true, true);
            }
            _ if scope == Scope::Global => {}
            // The status flags of each response have `autocommit`.
            b"statement" | b"default" | b"password" | b"autocommit" => {}
            b"role" => (effects.changes_settings, effects.changes_schema_or_role) = (true, true),
            b"transaction" if scope == Scope::Unnamed => effects.sets_next_transaction = true,
            b"transaction" => effects.changes_settings = true,
            _ => self.on_set_variable(name),
        }
    }

    fn on_set_variable(&mut self, name: &[u8]) {
        let effects = &mut self.effects;
        effects.changes_settings = true;
        let carried: &[u8] = match name {
            b"sql_mode" | b"character_set_client" | b"character_set_connection" | b"collation_connection" => {
                effects.changes_context = true;
                return;
            }
            b"transaction_isolation" | b"tx_isolation" | b"transaction_read_only" | b"tx_read_only" => {
                effects.sets_next_transaction |= self.statement.prefix_scope == Some(Scope::Unnamed);
                return;
            }
            b"character_set_results" | b"time_zone" | b"last_insert_id" | b"identity" => return,
            // A collation implies its character set, and setting the character set would reset the collation.
            b"character_set_server" => b"collation_server",
            b"character_set_database" => b"collation_database",
            // These cannot be read back, belong to one server, or stand for data that stays behind.
            b"timestamp"
            | b"insert_id"
            | b"rand_seed1"
            | b"rand_seed2"
            | b"gtid_next"
            | b"gtid_seq_no"
            | b"server_id"
            | b"debug"
            | b"debug_sync"
            | b"profiling"
            | b"optimizer_trace"
            | b"resource"
            | b"authorization"
            | b"session_track_state_change" => return effects.obstruct(Reason::UnknownState),
            _ if name.starts_with(b"pseudo_") => return effects.obstruct(Reason::UnknownState),
            _ => name,
        };
        let is_plain = !carried.is_empty() && carried.iter().all(|c| c.is_ascii_alphanumeric() || *c == b'_');
        match is_plain && effects.variables.len() < VARIABLES_MAX {
            true => effects.variables.push(String::from_utf8_lossy(carried).into_owned()),
            false => effects.obstruct(Reason::UnknownState),
        }
    }

    fn on_kill_token(&mut self, token: Token<'_>, query: bool, soft: bool) {
        let word = match token {
            Token::Word(word) if self.effects.kill.is_none() => word.as_bytes(),
            _ => &[],
        };
        match word {
            b"connection" | b"hard" => {}
            b"query" => self.statement.verb = Verb::Kill { query: true, soft },
            b"soft" => self.statement.verb = Verb::Kill { query, soft: true },
            // MariaDB also kills by user and by query id.
            b"user" | b"id" => self.statement.verb = Verb::Definition,
            _ => {
                let id = str::from_utf8(word).ok().and_then(|digits| digits.parse().ok());
                self.effects.kill = Some(id.map_or(Kill::Computed, |id| Kill::Id { id, query, soft }));
            }
        }
    }

    fn end_statement(&mut self) {
        let (effects, statement) = (&mut self.effects, std::mem::take(&mut self.statement));
        if statement.verb == Verb::Missing {
            return;
        }
        effects.uses_user_variables |= statement.has_user_variable;
        effects.read(
            Results::USER_VARIABLES.when(statement.has_user_variable && !statement.assigns_user_variable),
        );
        effects.inserts |= statement.verb == Verb::Insert;
        effects.replaces |= Results::WARNINGS
            | Results::ROW_COUNT
            | Results::FOUND_ROWS.when(statement.verb == Verb::Select)
            | Results::USER_VARIABLES.when(statement.has_user_variable);
    }
}

#[cfg(test)]
mod tests;
