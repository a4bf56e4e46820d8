//! A session's prepared statements. The client knows them by its first server's ids, and after a move by ids that
//! the proxy translates.

use std::{collections::BTreeMap, sync::Arc};

use super::{Reason, command, effects::Effects, journal::Journal, snapshot::Request};

/// The longest statement that is kept.
pub const TEXT_MAX: usize = 1 << 20;
/// The most text that is kept for one session.
const TOTAL_TEXT_MAX: usize = 16 << 20;
/// MariaDB's id for the statement that was prepared last.
const LAST_PREPARED: u32 = u32::MAX;
/// The offset of the null bitmap in `COM_STMT_EXECUTE`.
const BITMAP_AT: usize = 10;

#[derive(Debug)]
pub struct Statement {
    pub server_id: u32,
    pub effects: Arc<Effects>,
    parameters: u16,
    /// `None` if the text exceeded a limit.
    text: Option<Vec<u8>>,
    /// The end of the journal when the statement was prepared.
    position: u64,
    /// The parameter types that the client sent last. A client need not repeat them.
    types: Vec<u8>,
    server_has_types: bool,
    /// The server holds an open cursor or long data for the statement.
    pub is_unfinished: bool,
}

impl Statement {
    /// Notes the parameter types in `COM_STMT_EXECUTE`. If the server needs them and the client has left them
    /// out, returns them with the offset of the flag that they must follow.
    pub fn missing_types(&mut self, payload: &[u8]) -> Option<(usize, &[u8])> {
        let count = usize::from(self.parameters);
        let flag_at = BITMAP_AT + count.div_ceil(8);
        let has_types = *payload.get(flag_at).filter(|_| count > 0)? != 0;
        if has_types {
            payload.get(flag_at + 1..flag_at + 1 + 2 * count)?.clone_into(&mut self.types);
        }
        let server_had_types = std::mem::replace(&mut self.server_has_types, true);
        (!has_types && !server_had_types && !self.types.is_empty()).then_some((flag_at, &self.types))
    }

    /// Records that an execution failed, perhaps before the server had read the types.
    pub fn on_failure(&mut self) {
        self.server_has_types = false;
    }
}

#[derive(Debug, Default)]
pub struct Statements {
    open: BTreeMap<u32, Statement>,
    /// The highest id that the client has been given.
    last_id: u32,
    /// The id from the last `COM_STMT_PREPARE`, or 0 if that failed.
    pub(super) last_prepared: u32,
    text_bytes: usize,
    /// The client has ids from an earlier server.
    pub(super) is_renumbered: bool,
}

impl Statements {
    /// Returns the id for the next statement.
    pub fn next_id(&mut self) -> u32 {
        loop {
            self.last_id = self.last_id % (LAST_PREPARED - 1) + 1;
            if !self.open.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }

    /// Returns the key of the statement that a client's command names.
    pub fn resolve(&self, id: u32) -> u32 {
        if id == LAST_PREPARED { self.last_prepared } else { id }
    }

    pub(super) fn add(
        &mut self,
        id: u32,
        (server_id, parameters): (u32, u16),
        text: Option<Vec<u8>>,
        effects: Arc<Effects>,
        position: u64,
    ) {
        let text = text.filter(|text| self.text_bytes + text.len() <= TOTAL_TEXT_MAX);
        self.text_bytes += text.as_ref().map_or(0, Vec::len);
        (self.last_id, self.last_prepared) = (self.last_id.max(id), id);
        let (types, server_has_types, is_unfinished) = Default::default();
        let statement = Statement {
            server_id,
            effects,
            parameters,
            text,
            position,
            types,
            server_has_types,
            is_unfinished,
        };
        self.open.insert(id, statement);
    }

    pub fn get(&mut self, id: u32) -> Option<&mut Statement> {
        self.open.get_mut(&id)
    }

    pub fn remove(&mut self, id: u32) {
        self.text_bytes -=
            self.open.remove(&id).and_then(|statement| statement.text).map_or(0, |text| text.len());
    }

    pub fn clear(&mut self) {
        *self = Self { last_id: self.last_id, is_renumbered: self.is_renumbered, ..Self::default() };
    }

    pub(crate) fn on_moved(&mut self) {
        self.is_renumbered = self.last_id != 0;
    }

    pub(super) fn positions(&mut self) -> impl Iterator<Item = &mut u64> {
        self.open.values_mut().map(|statement| &mut statement.position)
    }

    pub fn has_unfinished(&self) -> bool {
        self.open.values().any(|statement| statement.is_unfinished)
    }

    /// Returns the journal's commands with those that prepare each statement in its place, and the ids of the
    /// statements in the same order.
    pub fn restore_within(&self, journal: &Journal) -> Result<(Vec<Request>, Vec<u32>), Reason> {
        let mut statements: Vec<_> = self.open.iter().collect();
        statements.sort_by_key(|(_, statement)| statement.position);
        let mut requests = Vec::new();
        for (_, statement) in &statements {
            let body = statement.text.clone().ok_or(Reason::PreparedStatements)?;
            requests.push((statement.position, Request { code: command::PREPARE, body }));
        }
        requests.extend(journal.requests()?);
        requests.sort_by_key(|(position, _)| *position);
        let ids = statements.iter().map(|(id, _)| **id).collect();
        Ok((requests.into_iter().map(|(_, request)| request).collect(), ids))
    }

    /// Records a statement's id on the new server. Returns whether it has as many parameters as before.
    pub fn on_restored(&mut self, id: u32, (server_id, parameters): (u32, u16)) -> bool {
        self.open.get_mut(&id).is_some_and(|statement| {
            (statement.server_id, statement.server_has_types) = (server_id, false);
            statement.parameters == parameters
        })
    }
}
