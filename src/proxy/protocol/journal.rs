//! The commands that have given a session its settings, in order.
//!
//! The proxy asks a server nothing before the primary changes. The journal therefore recreates the settings when the
//! old primary is dead, and the earlier settings under which statements were prepared.

use super::{
    Reason, command,
    effects::{Changes, Effects},
    snapshot::{Request, Snapshot},
};

const ENTRIES_MAX: usize = 128;
/// The longest command that is kept.
pub const COMMAND_MAX: usize = 2 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Schema,
    Role,
    /// A setting that applies when a statement is prepared.
    Context,
    Other,
    /// Any setting, including those that outlast a reset.
    Unknown,
}

#[derive(Debug)]
struct Entry {
    position: u64,
    kind: Kind,
    /// `None` if the change cannot be repeated.
    request: Option<Request>,
    depends_on_earlier: bool,
}

#[derive(Debug, Default)]
pub struct Journal {
    entries: Vec<Entry>,
    /// The position of the next entry.
    end: u64,
    /// The value of `end` when the last statement was prepared.
    last_prepare: u64,
    /// The client's last `SET ROLE`.
    role: Option<Request>,
    is_role_unknown: bool,
}

impl Journal {
    /// Returns the journal of a login with this schema, which may be empty.
    pub fn new(schema: &[u8]) -> Self {
        let mut journal = Self::default();
        if !schema.is_empty() {
            journal.push(Kind::Schema, Some(Request { code: command::INIT_DB, body: schema.into() }), false);
        }
        journal
    }

    /// Returns the position of a statement that has just been prepared.
    pub fn mark_prepare(&mut self) -> u64 {
        self.last_prepare = self.end;
        self.end
    }

    /// Returns the command that gives a new session the same role, if it needs one.
    pub fn role(&self) -> Result<Option<Request>, Reason> {
        if self.is_role_unknown { Err(Reason::UnknownState) } else { Ok(self.role.clone()) }
    }

    /// Records a request that has changed settings.
    pub fn record(&mut self, effects: &Effects, request: Option<Request>) {
        let request = request.filter(|_| !effects.replay.is_unrepeatable);
        if effects.changes.role {
            (self.role, self.is_role_unknown) = (request.clone(), request.is_none());
        }
        let kind = match effects.changes {
            Changes { schema_or_role: true, .. } if request.is_none() => Kind::Unknown,
            Changes { role: true, context: true, .. } => Kind::Unknown,
            Changes { schema: true, .. } => Kind::Schema,
            Changes { role: true, .. } => Kind::Role,
            Changes { context: true, .. } => Kind::Context,
            _ => Kind::Other,
        };
        self.push(kind, request, effects.replay.reads_settings || effects.changes.role);
    }

    /// Records that any setting may have changed.
    pub fn record_unknown(&mut self) {
        self.push(Kind::Unknown, None, false);
    }

    /// Records `COM_RESET_CONNECTION`, which keeps the schema and may keep the role.
    pub fn on_reset(&mut self) {
        let last = |kind| self.entries.iter().rfind(|entry| entry.kind == kind).map(|entry| entry.position);
        let kept = [Kind::Schema, Kind::Role, Kind::Unknown].map(last);
        self.entries.retain(|entry| kept.contains(&Some(entry.position)));
        for entry in &mut self.entries {
            entry.request.take_if(|request| !request.body.is_ascii() || entry.kind == Kind::Unknown);
        }
        self.last_prepare = 0;
        self.push(Kind::Context, Some(Request { code: command::RESET_CONNECTION, body: Vec::new() }), true);
    }

    /// Appends an entry, and drops the one that it makes needless. Pools repeat the same settings all day.
    fn push(&mut self, kind: Kind, request: Option<Request>, reads_settings: bool) {
        let depends_on_earlier = reads_settings || request.as_ref().is_some_and(|it| !it.body.is_ascii());
        let mut independent = self.entries.iter().enumerate().rev().take_while(|(_, entry)| {
            !depends_on_earlier
                && !entry.depends_on_earlier
                && (kind == Kind::Other || entry.position >= self.last_prepare)
        });
        let repeated =
            independent.find(|(_, it)| it.kind == kind && (kind == Kind::Schema || it.request == request));
        if let Some((at, _)) = repeated {
            self.entries.remove(at);
        }
        if self.entries.len() >= ENTRIES_MAX {
            let unknown =
                |position| Entry { position, kind: Kind::Unknown, request: None, depends_on_earlier: true };
            self.entries = [0].into_iter().chain(self.last_context_change()).map(unknown).collect();
        }
        self.entries.push(Entry { position: self.end, kind, request, depends_on_earlier });
        self.end += 1;
    }

    fn last_context_change(&self) -> Option<u64> {
        self.entries
            .iter()
            .rfind(|entry| !matches!(entry.kind, Kind::Role | Kind::Other))
            .map(|entry| entry.position)
    }

    /// Replaces the entries by the settings that the server has reported, and updates the positions of the prepared
    /// statements. Returns whether some of those need earlier entries, which are kept.
    pub fn rebase<'a>(
        &mut self,
        snapshot: &Snapshot,
        statements: impl Iterator<Item = &'a mut u64>,
    ) -> Result<bool, Reason> {
        let changed_at = self.last_context_change();
        let (earlier, current): (Vec<_>, Vec<_>) =
            statements.partition(|position| Some(**position) <= changed_at);
        let needed = earlier.iter().map(|position| **position).max();
        self.entries
            .retain(|it| Some(it.position) < needed && (it.kind != Kind::Other || it.request.is_some()));
        let mut role = snapshot.restore_role().ok_or(Reason::UnknownState)?.into_iter();
        for (kind, request) in [Kind::Context, Kind::Role].into_iter().zip(&mut role) {
            self.push(kind, Some(request), true);
        }
        for request in snapshot.restore_for_prepare() {
            self.push(
                if request.code == command::INIT_DB { Kind::Schema } else { Kind::Context },
                Some(request),
                true,
            );
        }
        // The other settings come last, because a read-only session cannot prepare an `INSERT`.
        current.into_iter().for_each(|position| *position = self.mark_prepare());
        self.push(Kind::Other, snapshot.restore_settings(true).pop(), true);
        Ok(needed.is_some())
    }

    /// Returns each command with its position, unless a change cannot be repeated.
    pub fn requests(&self) -> Result<Vec<(u64, Request)>, Reason> {
        let repeat = |entry: &Entry| Ok((entry.position, entry.request.clone().ok_or(Reason::UnknownState)?));
        self.entries.iter().map(repeat).collect()
    }
}
