//! Follows the tokens of a request, one statement at a time.

use super::{
    Access, Effects, Kill, Results,
    set::{Scope, SetPosition},
};
use crate::protocol::{
    Reason, builtins,
    catalog::{SYSTEM_SCHEMAS, TableName},
    lexer::{Token, Word},
};

/// The kind of a statement, as far as its later tokens matter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Verb {
    #[default]
    Missing,
    Select,
    Insert,
    /// `UPDATE` and `DELETE`.
    Change,
    /// `PREPARE` and `EXECUTE`, whose strings are statements.
    Dynamic,
    /// `CALL`, `LOAD DATA` and `GET DIAGNOSTICS`, which assign to the user variables that they name.
    Assigning,
    Set(SetPosition),
    Create,
    Drop,
    Show,
    Begin,
    /// `COMMIT` and `ROLLBACK`.
    End,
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

/// The variables that a `SHOW VARIABLES` statement may list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Listing {
    #[default]
    Nothing,
    All,
    /// Only variables that hold no result of an earlier statement.
    Settings,
    Results,
}

impl Listing {
    fn after(self, token: Token<'_>) -> Self {
        let only_names_settings = match token {
            _ if matches!(self, Self::Nothing | Self::Results) => return self,
            Token::Word(word) => {
                matches!(word.as_bytes(), b"like" | b"where" | b"variable_name" | b"in" | b"or")
            }
            Token::Text(text) => {
                let pattern = String::from_utf8_lossy(text).to_ascii_lowercase();
                let may_match = |name: &str| pattern.split(['%', '_', '\\']).all(|part| name.contains(part));
                !["last_insert_id", "identity", "last_gtid"].into_iter().any(may_match)
            }
            other => matches!(other, Token::Symbol(b'=' | b'(' | b')' | b',')),
        };
        if only_names_settings { Self::Settings } else { Self::Results }
    }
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
pub struct Statement {
    pub verb: Verb,
    words: u32,
    pub depth: u32,
    previous: Previous,
    /// The last word, if `previous` is a word.
    word: Word,
    /// The last name follows a word such as `INTO`, so a parenthesis after it holds columns.
    is_table_name: bool,
    has_select: bool,
    /// The last name is a system variable or its scope.
    is_variable: bool,
    /// The next name is the first table, or its schema.
    expects_table: bool,
    /// The last name is the first table, or its schema.
    is_first_table: bool,
    /// The statement starts with `WITH`, so a name need not be that of a table.
    has_common_tables: bool,
    table: Option<TableName>,
    listing: Listing,
    pub is_counted_as_set: bool,
    pub kills_itself: bool,
    has_user_variable: bool,
    assigns_user_variable: bool,
    /// The scope that a keyword of `SET` gave. It also applies to the following variables.
    pub keyword_scope: Scope,
    /// The scope of the current variable, if it is written with `@@`.
    pub prefix_scope: Option<Scope>,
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

    fn find_table(&mut self, name: &[u8], is_qualified: bool) {
        let is_after_schema = self.is_first_table && is_qualified;
        self.is_first_table = std::mem::take(&mut self.expects_table);
        if is_after_schema && SYSTEM_SCHEMAS.iter().any(|schema| schema.as_bytes() == self.word.as_bytes()) {
            self.table = None;
        } else if is_after_schema || self.is_first_table && name != b"dual" {
            self.table = Some(TableName::new(name));
        }
    }

    fn follows(&self, word: &[u8]) -> bool {
        self.previous == Previous::Word && self.word.as_bytes() == word
    }
}

#[derive(Debug, Default)]
pub struct Parser {
    pub effects: Effects,
    pub statement: Statement,
    pub is_mariadb: bool,
}

impl Parser {
    pub fn on_token(&mut self, token: Token<'_>) {
        if matches!(token, Token::Symbol(b';')) {
            return self.end_statement();
        }
        self.statement.listing = self.statement.listing.after(token);
        if let Verb::Kill { query, soft } = self.statement.verb {
            self.on_kill_token(token, query, soft);
        }
        if self.statement.previous == Previous::InsertIdCall {
            match token {
                Token::Symbol(b')') => self.effects.read(Results::INSERT_ID),
                _ => self.effects.sets_insert_id = true,
            }
        }
        self.statement.previous = match token {
            Token::Word(word) => self.on_name(word, false),
            Token::Quoted(word) => self.on_name(word, true),
            Token::Text(text) => self.on_text(text),
            Token::UserVariable => self.on_user_variable(),
            Token::SystemVariable => {
                self.statement.prefix_scope = Some(Scope::Unnamed);
                Previous::SystemVariable
            }
            Token::Symbol(symbol) => self.on_symbol(symbol),
        };
    }

    fn on_text(&mut self, text: &[u8]) -> Previous {
        match self.statement.verb {
            Verb::Missing => return Previous::Other,
            Verb::Dynamic if text.trim_ascii_start().to_ascii_lowercase().starts_with(b"kill") => {
                self.effects.kill = Some(Kill::Computed);
            }
            _ => {}
        }
        // Under `ANSI_QUOTES`, the text may be the name of a function or a table.
        self.on_name(&Word::default(), true)
    }

    fn on_name(&mut self, word: &Word, is_quoted: bool) -> Previous {
        let name = word.as_bytes();
        let is_qualified = self.statement.previous == Previous::Dot;
        self.statement.words = self.statement.words.saturating_add(1);
        self.statement.is_variable =
            self.statement.previous == Previous::SystemVariable || is_qualified && self.statement.is_variable;
        self.statement.find_table(name, is_qualified);
        match self.statement.verb {
            Verb::Set(SetPosition::Target) => {}
            _ => self.on_function_or_variable(name),
        }
        if self.statement.verb == Verb::Set(SetPosition::Value) {
            self.on_set_value(name, self.statement.is_variable);
        }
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
        effects.reach(match word {
            b"set" | b"use" | b"begin" | b"start" | b"commit" | b"rollback" | b"savepoint" | b"release" => {
                Access::Settings
            }
            b"select" | b"with" | b"do" | b"show" | b"kill" | b"unlock" => Access::Expressions,
            b"table" | b"explain" | b"describe" | b"desc" | b"lock" => Access::Reads,
            b"call" | b"execute" => Access::Calls,
            _ => Access::Writes,
        });
        effects.replay.is_unrepeatable |= !matches!(word, b"set" | b"use");
        (self.statement.has_common_tables, self.statement.expects_table) =
            (word == b"with", word == b"update");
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
            b"update" | b"delete" => Verb::Change,
            b"call" => Verb::Assigning,
            b"load" => {
                effects.inserts = true;
                Verb::Assigning
            }
            b"get" => {
                effects.read(Results::WARNINGS | Results::ROW_COUNT);
                Verb::Assigning
            }
            b"begin" => {
                (effects.transaction.sets_next, effects.transaction.begins) = (false, true);
                Verb::Begin
            }
            b"commit" | b"rollback" => Verb::End,
            b"savepoint" => {
                effects.counts.savepoints += 1;
                Verb::Other
            }
            b"create" => Verb::Create,
            b"drop" => Verb::Drop,
            b"show" => Verb::Show,
            b"lock" => Verb::Lock,
            b"unlock" => Verb::Unlock,
            b"flush" => Verb::Flush,
            b"kill" => Verb::Kill { query: false, soft: false },
            b"alter" | b"grant" | b"revoke" | b"rename" => Verb::Definition,
            b"prepare" | b"execute" => {
                obstruct(Reason::PreparedStatements);
                // The string may ask for anything.
                effects.read(
                    Results::DIAGNOSTICS | Results::SEQUENCES | Results::INSERT_ID | Results::LAST_GTID,
                );
                Verb::Dynamic
            }
            b"handler" | b"backup" => obstruct(Reason::Locks),
            b"do" | b"table" | b"values" | b"explain" | b"describe" | b"desc" | b"help" | b"start"
            | b"release" | b"xa" | b"signal" | b"truncate" | b"analyze" | b"check" | b"checksum"
            | b"optimize" | b"repair" => Verb::Other,
            _ => {
                effects.doubts.is_unknown = true;
                Verb::Other
            }
        };
    }

    /// Handles an unquoted word after the first.
    fn on_keyword(&mut self, word: &[u8]) {
        let (effects, statement) = (&mut self.effects, &mut self.statement);
        let is_second = statement.words == 2;
        match (statement.verb, word) {
            // MariaDB runs compound statements outside of stored programs.
            (Verb::Begin, _) if word != b"work" => {
                effects.obstruct(Reason::UnknownState);
                effects.read(
                    Results::DIAGNOSTICS | Results::SEQUENCES | Results::INSERT_ID | Results::LAST_GTID,
                );
            }
            (Verb::Lock, b"table" | b"tables") if is_second => effects.locks_tables = Some(true),
            (Verb::Lock, _) if is_second => effects.obstruct(Reason::Locks),
            (Verb::Unlock, b"table" | b"tables") => effects.locks_tables = Some(false),
            (Verb::Flush, b"lock" | b"export") => {
                (effects.locks_tables, effects.flushes_with_lock) = (Some(true), true)
            }
            (Verb::Other, b"transaction") if is_second && statement.follows(b"start") => {
                (effects.transaction.sets_next, effects.transaction.begins) = (false, true);
            }
            (Verb::End, b"to") => statement.verb = Verb::Other,
            (Verb::Create, b"table" | b"sequence") if is_second => effects.counts.created_tables += 1,
            (Verb::Show, b"variables") if !statement.follows(b"global") => statement.listing = Listing::All,
            (Verb::Insert, b"into") | (Verb::Select | Verb::Change, b"from") => {
                effects.reach(Access::Reads);
                statement.expects_table = statement.depth == 0
                    && statement.table.is_none()
                    && !statement.has_common_tables
                    && statement.previous != Previous::Dot;
            }
            (Verb::Select | Verb::Other, b"update" | b"delete") if !statement.follows(b"for") => {
                effects.reach(Access::Writes);
                statement.verb = Verb::Other;
            }
            (_, b"call") if effects.doubts.is_unknown => effects.reach(Access::Calls),
            (Verb::Create, b"temporary") if statement.words <= 4 => effects.obstruct(Reason::TemporaryTables),
            (Verb::Drop, b"database" | b"schema") if is_second => effects.change_schema(),
            (Verb::Show, b"warnings" | b"errors") => effects.read(Results::WARNINGS),
            (_, b"from" | b"table") => effects.reach(Access::Reads),
            (_, b"select") => {
                statement.has_select = true;
                effects.reach(Access::Expressions);
            }
            (_, b"sql_calc_found_rows") => effects.calculates_found_rows = true,
            (_, b"value") if statement.follows(b"next") => {
                (effects.uses.sequences, effects.replay.is_unrepeatable) = (true, true)
            }
            (_, b"value") if statement.follows(b"previous") => effects.read(Results::SEQUENCES),
            _ => {}
        }
    }

    /// Handles the names that count wherever they stand.
    fn on_function_or_variable(&mut self, name: &[u8]) {
        match name {
            b"get_lock" => {
                self.effects.uses.named_locks = true;
                self.effects.replaces |= Results::NAMED_LOCKS;
            }
            b"release_lock" | b"release_all_locks" => self.effects.read(Results::NAMED_LOCKS),
            b"service_get_read_locks"
            | b"service_get_write_locks"
            | b"version_tokens_lock_shared"
            | b"version_tokens_lock_exclusive" => self.effects.obstruct(Reason::Locks),
            b"nextval" => (self.effects.uses.sequences, self.effects.replay.is_unrepeatable) = (true, true),
            // The views of this schema call its functions.
            b"sys" => self.effects.reach(Access::Calls),
            b"lastval" => self.effects.read(Results::SEQUENCES),
            b"currval" if self.statement.previous == Previous::Dot => self.effects.read(Results::SEQUENCES),
            b"rowcount" if self.statement.word.as_bytes() == b"sql" => self.effects.read(Results::ROW_COUNT),
            _ if self.statement.is_variable => self.effects.read(Results::of_variable(name)),
            _ => self.effects.read(Results::of_table(name)),
        }
    }

    fn on_call(&mut self) -> Previous {
        let (effects, statement) = (&mut self.effects, &self.statement);
        if statement.is_table_name || !statement.evaluates() {
            return Previous::Other;
        }
        let name = statement.word.as_bytes();
        effects.replay.is_unrepeatable |= !matches!(name, b"concat" | b"replace");
        effects.reach(match name {
            _ if statement.previous != Previous::Word || !builtins::contains(name) => Access::Calls,
            b"default" => Access::Writes,
            _ => Access::Expressions,
        });
        if name == b"last_insert_id" {
            return Previous::InsertIdCall;
        }
        effects.read(Results::of_function(name));
        Previous::Other
    }

    fn on_symbol(&mut self, symbol: u8) -> Previous {
        let statement = &mut self.statement;
        statement.expects_table = false;
        match symbol {
            b'?' => self.effects.replay.is_unrepeatable = true,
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
                self.effects.replay.has_several_assignments = true;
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
            statement.is_counted_as_set = true;
        }
        Previous::Other
    }

    pub fn end_statement(&mut self) {
        let (effects, statement) = (&mut self.effects, std::mem::take(&mut self.statement));
        if statement.verb == Verb::Missing {
            return;
        }
        effects.uses.user_variables |= statement.has_user_variable;
        effects.read(
            Results::USER_VARIABLES.when(statement.has_user_variable && !statement.assigns_user_variable),
        );
        effects.read(
            (Results::INSERT_ID | Results::LAST_GTID)
                .when(matches!(statement.listing, Listing::All | Listing::Results)),
        );
        effects.replay.is_unrepeatable |= statement.has_user_variable || effects.reads != Results::NONE;
        effects.inserts |= statement.verb == Verb::Insert;
        effects.counts.sets += u64::from(statement.is_counted_as_set);
        effects.table = statement.table;
        if statement.verb == Verb::End {
            (effects.transaction.sets_next, effects.transaction.ends) = (false, true);
        }
        if statement.depth > 0 && effects.kill.is_some() {
            effects.kill = Some(Kill::Computed);
        }
        // MariaDB keeps its warnings until a statement uses a table.
        effects.replaces |= Results::WARNINGS.when(!self.is_mariadb || statement.table.is_some())
            | Results::ROW_COUNT
            | Results::FOUND_ROWS.when(statement.verb == Verb::Select)
            | Results::USER_VARIABLES.when(statement.has_user_variable);
    }
}
