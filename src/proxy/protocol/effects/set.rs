//! Follows the assignments of a `SET` statement.

use super::{
    VARIABLES_MAX,
    parser::{Parser, Verb},
};
use crate::protocol::{Reason, snapshot::may_apply_at_prepare};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetPosition {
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
pub enum Scope {
    #[default]
    Unnamed,
    Session,
    Global,
}

impl Parser {
    pub fn on_set_target(&mut self, name: &[u8]) {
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
        // MySQL has other counters for these forms. For MariaDB, too low a count only closes the session.
        statement.is_counted_as_set |= !matches!(name, b"statement" | b"default" | b"password" | b"resource")
            && (name != b"role" || self.is_mariadb);
        match name {
            b"names" | b"charset" | b"character" | b"char" => {
                effects.replay.reads_settings |= name != b"names";
                (effects.changes.settings, effects.changes.context) = (true, true);
            }
            _ if scope == Scope::Global => effects.replay.is_unrepeatable = true,
            b"statement" | b"default" | b"password" => effects.replay.is_unrepeatable = true,
            // The status flags of each response have `autocommit`.
            b"autocommit" => {}
            b"role" => {
                (effects.changes.settings, effects.changes.schema_or_role, effects.changes.role) =
                    (true, true, true);
            }
            b"transaction" if scope == Scope::Unnamed => effects.transaction.sets_next = true,
            b"transaction" => effects.changes.settings = true,
            _ => self.on_set_variable(name),
        }
    }

    fn on_set_variable(&mut self, name: &[u8]) {
        let effects = &mut self.effects;
        effects.changes.settings = true;
        effects.changes.context |= may_apply_at_prepare(name);
        let carried: &[u8] = match name {
            b"sql_mode" | b"character_set_client" | b"character_set_connection" | b"collation_connection" => {
                return;
            }
            b"transaction_isolation" | b"tx_isolation" | b"transaction_read_only" | b"tx_read_only" => {
                effects.transaction.sets_next |= self.statement.prefix_scope == Some(Scope::Unnamed);
                effects.replay.is_unrepeatable |= effects.transaction.sets_next;
                return;
            }
            b"character_set_results" | b"time_zone" => return,
            b"last_insert_id" | b"identity" => {
                effects.sets_insert_id = true;
                return;
            }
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
            | b"wsrep_gtid_seq_no"
            | b"original_commit_timestamp"
            | b"original_server_version"
            | b"immediate_server_version" => return effects.obstruct(Reason::UnknownState),
            _ if name.starts_with(b"pseudo_") => return effects.obstruct(Reason::UnknownState),
            _ => name,
        };
        let is_plain = !carried.is_empty() && carried.iter().all(|c| c.is_ascii_alphanumeric() || *c == b'_');
        match is_plain && effects.variables.len() < VARIABLES_MAX {
            true => effects.variables.push(String::from_utf8_lossy(carried).into_owned()),
            false => effects.obstruct(Reason::UnknownState),
        }
    }

    /// Handles a word in the value of an assignment. Only a value that any server computes alike can be repeated.
    pub fn on_set_value(&mut self, word: &[u8], is_variable: bool) {
        self.effects.replay.reads_settings |= is_variable;
        self.effects.replay.is_unrepeatable |= match is_variable {
            true => !matches!(word, b"session" | b"local" | b"global" | b"sql_mode"),
            false => ["current_", "utc_", "localtime", "sysdate"]
                .iter()
                .any(|start| word.starts_with(start.as_bytes())),
        };
    }
}
