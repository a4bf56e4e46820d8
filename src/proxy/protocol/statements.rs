//! A session's prepared statements. The client knows them by the proxy's ids, which outlast a move.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Reason, command,
    effects::Effects,
    snapshot::{Context, Request, Snapshot, restore_context},
};

/// The longest statement that is kept.
pub const TEXT_MAX: usize = 1 << 20;
/// The most text that is kept for one session.
const TOTAL_TEXT_MAX: usize = 16 << 20;
/// MariaDB's id for the statement that was prepared last.
const LAST_PREPARED: u32 = u32::MAX;
/// The offset of the null bitmap in `COM_STMT_EXECUTE`.
const BITMAP_AT: usize = 10;

type IdAndText<'a> = (u32, &'a [u8]);

#[derive(Debug)]
pub struct Statement {
    pub server_id: u32,
    pub effects: Arc<Effects>,
    parameters: u16,
    /// `None` if the text exceeded a limit.
    text: Option<Vec<u8>>,
    /// The settings under which it was prepared. `None` means the current ones, which have not been read yet.
    prepared_under: Option<Arc<Snapshot>>,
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

    /// Returns whether the server switches to another schema to execute the statement. Its state tracker
    /// reports that as a change.
    pub fn may_switch_schema(&self, current: Option<&Arc<Snapshot>>) -> bool {
        let schema = current.map(|snapshot| snapshot.context().0);
        self.prepared_under.as_ref().is_some_and(|snapshot| Some(snapshot.context().0) != schema)
    }
}

#[derive(Debug, Default)]
pub struct Statements {
    open: BTreeMap<u32, Statement>,
    last_id: u32,
    text_bytes: usize,
    /// Some statement may have no `prepared_under`.
    needs_context: bool,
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
        if id == LAST_PREPARED { self.last_id } else { id }
    }

    pub fn insert(
        &mut self,
        id: u32,
        (server_id, parameters): (u32, u16),
        text: Option<Vec<u8>>,
        effects: Arc<Effects>,
        prepared_under: Option<Arc<Snapshot>>,
    ) {
        let text = text.filter(|text| self.text_bytes + text.len() <= TOTAL_TEXT_MAX);
        self.text_bytes += text.as_ref().map_or(0, Vec::len);
        self.needs_context |= prepared_under.is_none();
        let (types, server_has_types, is_unfinished) = Default::default();
        let statement = Statement {
            server_id,
            effects,
            parameters,
            text,
            prepared_under,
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
        self.needs_context &= !self.open.is_empty();
    }

    pub fn clear(&mut self) {
        *self = Self { last_id: self.last_id, ..Self::default() };
    }

    /// Returns whether the current settings must be read before they change.
    pub fn needs_context(&self) -> bool {
        self.needs_context
    }

    /// Records the current settings for the statements that were prepared under them.
    pub fn set_context(&mut self, snapshot: &Arc<Snapshot>) {
        if std::mem::take(&mut self.needs_context) {
            for statement in self.open.values_mut() {
                statement.prepared_under.get_or_insert_with(|| snapshot.clone());
            }
        }
    }

    pub fn has_unfinished(&self) -> bool {
        self.open.values().any(|statement| statement.is_unfinished)
    }

    /// Returns the statements by the context in which they were prepared.
    fn by_context(&self) -> Result<BTreeMap<Context<'_>, Vec<IdAndText<'_>>>, Reason> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, statement) in &self.open {
            let known = statement.prepared_under.as_ref().zip(statement.text.as_deref());
            let (snapshot, text) = known.ok_or(Reason::PreparedStatements)?;
            groups.entry(snapshot.context()).or_default().push((*id, text));
        }
        Ok(groups)
    }

    /// Appends the commands that prepare all statements again, and returns their ids in the same order.
    pub fn restore(&self, requests: &mut Vec<Request>) -> Result<Vec<u32>, Reason> {
        let mut ids = Vec::new();
        for (context, statements) in self.by_context()? {
            requests.extend(restore_context(context));
            for (id, text) in statements {
                requests.push(Request { code: command::PREPARE, body: text.to_vec() });
                ids.push(id);
            }
        }
        Ok(ids)
    }

    /// Records a statement's id on the new server. Returns whether it has as many parameters as before.
    pub fn on_restored(&mut self, id: u32, (server_id, parameters): (u32, u16)) -> bool {
        self.open.get_mut(&id).is_some_and(|statement| {
            (statement.server_id, statement.server_has_types) = (server_id, false);
            statement.parameters == parameters
        })
    }
}
