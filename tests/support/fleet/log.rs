//! A server's persistent data: its binlog, its GTID sets, and the rows that clients can read.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_model::{gtid::GtidSet, server::Flavor};

use super::{
    binlog::{Binlogs, Position},
    spec::ServerSpec,
};

/// The identity of a transaction. Unlike a GTID, it is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TxnId {
    server_id: u32,
    at_ms: u64,
    /// The number of transactions that the server had written before, including those that it has lost.
    serial: u64,
}

/// One transaction. Replicas share it.
#[derive(Debug, PartialEq)]
pub struct Txn {
    pub id: TxnId,
    /// `server_id` of the server that wrote it.
    pub server_id: u32,
    /// Sequence number within the originating server (MySQL) or the domain (MariaDB).
    pub sequence: u64,
    /// The transaction's GTID, as a set of one.
    pub gtid: GtidSet,
    pub payload: Payload,
    /// When the originating server wrote it.
    pub at_ms: u64,
    /// Whether the originating server was a replica then.
    pub is_local: bool,
    /// The transaction before it on the originating server, apart from local ones.
    pub previous: Option<TxnId>,
}

/// What a transaction changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// Client rows.
    Rows(Vec<u64>),
    /// An UPDATE whose result is never read.
    Update,
    /// `CREATE USER`.
    User,
    /// Creates part of the schema for the test write.
    Proof(ProofPart),
    /// The test write after a promotion: recovery and epoch.
    Verified(String, u64),
    /// The statement of a Pseudo-GTID marker.
    Marker(String),
}

/// A part of the schema for the test write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProofPart {
    Database,
    Table,
}

/// A transaction in one server's history.
#[derive(Debug, Clone)]
pub struct Entry {
    pub txn: Arc<Txn>,
    /// Whether the transaction is in this server's binlog.
    pub logged: bool,
    /// When it was written here.
    pub written_ms: u64,
    /// Whether the storage engine has committed it. A transaction that waits for an acknowledgement is only
    /// in the binlog.
    pub committed: bool,
}

/// Why a transaction could not be applied or written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Conflict {
    /// Error 1062.
    Duplicate(u64),
    /// Error 1950.
    OutOfOrder(String),
}

/// Binlog, sets and rows.
#[derive(Debug, Clone)]
pub struct Log {
    flavor: Flavor,
    server_id: u32,
    uuid: String,
    strict: bool,
    has_gtids: bool,
    entries: Vec<Entry>,
    /// The files, if the server replicates by position.
    binlogs: Option<Binlogs>,
    /// The number of entries that survive any power failure.
    synced: usize,
    /// On MySQL `gtid_executed`. MariaDB: `gtid_binlog_state`.
    executed: GtidSet,
    /// MariaDB: `gtid_slave_pos`.
    slave_pos: GtidSet,
    purged: GtidSet,
    /// Number of entries whose binlog files were purged.
    first: usize,
    /// The last sequence number of this server (MySQL) or of the domain (MariaDB).
    sequence: u64,
    /// The number of transactions that this server has ever written.
    written: u64,
    rows: BTreeSet<u64>,
    unlogged: BTreeSet<u64>,
    test_writes: BTreeMap<String, u64>,
    has_test_write_schema: bool,
    /// The marks of rewinds.
    marks: BTreeSet<String>,
    /// The GTID state that a rewind has left, and the number of entries for which it stands.
    rewound: Option<(GtidSet, usize)>,
}

impl Log {
    /// Creates an empty log.
    pub fn new(spec: &ServerSpec) -> Self {
        let none = GtidSet::empty(spec.flavor);
        Self {
            flavor: spec.flavor,
            server_id: spec.server_id,
            uuid: spec.uuid.clone().unwrap_or_default(),
            strict: spec.gtid_strict,
            has_gtids: spec.has_gtids(),
            entries: Vec::new(),
            binlogs: Binlogs::new(spec),
            synced: 0,
            executed: none.clone(),
            slave_pos: none.clone(),
            purged: none,
            first: 0,
            sequence: 0,
            written: 0,
            rows: BTreeSet::new(),
            unlogged: BTreeSet::new(),
            test_writes: BTreeMap::new(),
            has_test_write_schema: false,
            marks: BTreeSet::new(),
            rewound: None,
        }
    }

    /// Returns a copy for another server, as a restored backup or a clone would have.
    pub fn restored_on(&self, spec: &ServerSpec) -> Self {
        Self {
            server_id: spec.server_id,
            uuid: spec.uuid.clone().unwrap_or_default(),
            strict: spec.gtid_strict,
            slave_pos: self.executed_as_read().position(),
            ..self.clone()
        }
    }

    /// Returns the log of a server whose data has been erased.
    pub fn erased(&self, spec: &ServerSpec) -> Self {
        Self { written: self.written, ..Self::new(spec) }
    }

    /// Returns the result of a CLONE onto another server: the committed transactions, without binlogs.
    pub fn cloned_on(&self, spec: &ServerSpec) -> Self {
        let mut copy = self.restored_on(spec);
        copy.entries.retain(|entry| entry.committed);
        copy.rebuild();
        copy.purge();
        copy
    }

    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub fn binlogs(&self) -> Option<&Binlogs> {
        self.binlogs.as_ref()
    }

    /// Writes everything to disk.
    pub fn sync(&mut self) {
        self.synced = self.entries.len();
    }

    fn push(&mut self, entry: Entry) {
        self.entries.push(entry);
        self.binlogs.iter_mut().for_each(|files| files.rotate_if_full(self.entries.len(), &self.executed));
    }

    /// `gtid_executed`, or `gtid_binlog_state`.
    pub fn executed(&self) -> &GtidSet {
        &self.executed
    }

    /// Returns the executed set as the product reads it, which includes `gtid_slave_pos` on MariaDB.
    pub fn executed_as_read(&self) -> GtidSet {
        let mut all = self.executed.clone();
        all.merge(&self.slave_pos);
        all
    }

    /// Returns the transactions that the storage engine has committed.
    pub fn committed(&self) -> GtidSet {
        let mut all = self.purged().clone();
        self.entries.iter().filter(|entry| entry.committed).for_each(|entry| all.merge(&entry.txn.gtid));
        all
    }

    /// `gtid_slave_pos` (MariaDB).
    pub fn slave_pos(&self) -> &GtidSet {
        &self.slave_pos
    }

    /// `gtid_purged`.
    pub fn purged(&self) -> &GtidSet {
        &self.purged
    }

    /// Returns the index of the first entry that was not purged.
    pub fn first(&self) -> usize {
        self.first
    }

    /// Returns the rows visible to readers.
    pub fn rows(&self) -> &BTreeSet<u64> {
        &self.rows
    }

    /// Returns the epoch in this recovery's test write.
    pub fn test_write(&self, recovery: &str) -> Option<u64> {
        self.test_writes.get(recovery).copied()
    }

    /// Returns whether the table for the test write exists.
    pub fn has_test_write_schema(&self) -> bool {
        self.has_test_write_schema
    }

    /// Returns whether a row exists or is being committed.
    pub fn holds(&self, row: u64) -> bool {
        self.rows.contains(&row)
            || self
                .entries
                .iter()
                .rev()
                .take_while(|entry| !entry.committed)
                .any(|entry| matches!(&entry.txn.payload, Payload::Rows(rows) if rows.contains(&row)))
    }

    /// Writes a local transaction to the binlog without committing it, and returns its index.
    pub fn write(&mut self, payload: Payload, is_local: bool, at_ms: u64) -> usize {
        self.sequence += 1;
        let gtid = self.single(self.server_id, self.sequence);
        let id = TxnId { server_id: self.server_id, at_ms, serial: self.written };
        self.written += 1;
        let previous = self.entries.iter().rev().find(|entry| !entry.txn.is_local).map(|entry| entry.txn.id);
        let (server_id, sequence) = (self.server_id, self.sequence);
        let txn = Txn { id, server_id, sequence, gtid, payload, at_ms, is_local, previous };
        if self.flavor == Flavor::MariaDb {
            // MariaDB's binlog state advances at the binlog write, MySQL's gtid_executed at the engine
            // commit.
            self.executed.merge(&txn.gtid);
        }
        self.push(Entry { txn: Arc::new(txn), logged: true, written_ms: at_ms, committed: false });
        self.entries.len() - 1
    }

    /// Commits an empty transaction with a GTID of another MySQL server, unless that is executed already.
    pub fn skip(&mut self, gtid: &GtidSet, at_ms: u64) {
        let id = TxnId { server_id: self.server_id, at_ms, serial: self.written };
        self.written += 1;
        let (server_id, gtid, payload) = (self.server_id, gtid.clone(), Payload::Update);
        let txn = Txn { id, server_id, sequence: 0, gtid, payload, at_ms, is_local: true, previous: None };
        self.apply(&Arc::new(txn), true, at_ms).expect("an empty transaction has no conflict");
    }

    fn single(&self, server_id: u32, sequence: u64) -> GtidSet {
        let text = match self.flavor {
            Flavor::MySql => format!("{}:{sequence}", self.uuid),
            Flavor::MariaDb => format!("0-{server_id}-{sequence}"),
        };
        GtidSet::parse(self.flavor, &text).expect("made of numbers")
    }

    /// Commits an entry in the storage engine, which makes its rows visible.
    pub fn commit(&mut self, index: usize) {
        let entry = &mut self.entries[index];
        if entry.committed {
            return;
        }
        entry.committed = true;
        let txn = entry.txn.clone();
        self.executed.merge(&txn.gtid);
        self.apply_payload(&txn.payload);
    }

    fn apply_payload(&mut self, payload: &Payload) {
        match payload {
            Payload::Rows(rows) => self.rows.extend(rows),
            Payload::Proof(part) => self.has_test_write_schema |= *part == ProofPart::Table,
            Payload::Verified(recovery, epoch) => {
                self.has_test_write_schema = true;
                self.test_writes.insert(recovery.clone(), *epoch);
            }
            Payload::Update | Payload::User | Payload::Marker(_) => {}
        }
    }

    /// Returns whether the server skips a transaction, because it has executed its GTID.
    pub fn skips(&self, txn: &Txn) -> bool {
        self.flavor == Flavor::MySql && self.has_gtids && self.executed.contains(&txn.gtid)
    }

    /// Applies a replicated transaction.
    pub fn apply(&mut self, txn: &Arc<Txn>, logged: bool, now_ms: u64) -> Result<(), Conflict> {
        if self.skips(txn) {
            return Ok(());
        }
        if let Payload::Rows(rows) = &txn.payload
            && let Some(row) = rows.iter().find(|row| self.rows.contains(row))
        {
            return Err(Conflict::Duplicate(*row));
        }
        if self.flavor == Flavor::MariaDb {
            if self.strict && logged && self.sequence >= txn.sequence {
                return Err(Conflict::OutOfOrder(txn.gtid.to_string()));
            }
            self.sequence = self.sequence.max(txn.sequence);
            self.raise_slave_pos(&txn.gtid);
        }
        if self.flavor == Flavor::MySql || logged {
            self.executed.merge(&txn.gtid);
        }
        self.apply_payload(&txn.payload);
        self.push(Entry { txn: txn.clone(), logged, written_ms: now_ms, committed: true });
        Ok(())
    }

    fn raise_slave_pos(&mut self, gtid: &GtidSet) {
        // There is one position per domain, and only one domain.
        self.slave_pos = gtid.clone();
    }

    /// `SET GLOBAL gtid_slave_pos`. Returns the server's error text if the position conflicts with the
    /// binlog.
    pub fn set_slave_pos(&mut self, position: &str) -> Result<(), String> {
        let set = GtidSet::parse(self.flavor, position).map_err(|error| error.to_string())?;
        let newest = self.entries.iter().rev().find(|entry| entry.logged).map(|entry| entry.txn.clone());
        if let Some(own) = newest.filter(|txn| self.strict && txn.server_id == self.server_id)
            && sequence_of(&set).is_none_or(|sequence| sequence < own.sequence)
        {
            return Err(format!(
                "Specified GTID {position} conflicts with the binary log which contains a more recent GTID {}",
                own.gtid
            ));
        }
        self.sequence = self.sequence.max(sequence_of(&set).unwrap_or(0));
        self.slave_pos = set;
        Ok(())
    }

    /// Writes a row without logging it.
    pub fn write_unlogged(&mut self, row: u64) {
        self.unlogged.insert(row);
        self.rows.insert(row);
    }

    /// Discards what was written after `since_ms`, as a power failure does.
    pub fn lose_after(&mut self, since_ms: u64) {
        let kept = self.entries.partition_point(|entry| entry.written_ms <= since_ms);
        let closed = self.binlogs.as_ref().map_or(0, Binlogs::closed_entries);
        self.entries.truncate(kept.max(self.first).max(self.synced).max(closed));
        self.rebuild();
        if self.flavor == Flavor::MariaDb {
            let foreign = self.entries.iter().rev().find(|entry| entry.txn.server_id != self.server_id);
            self.slave_pos = foreign.map_or_else(|| GtidSet::empty(self.flavor), |e| e.txn.gtid.clone());
        }
    }

    /// Purges all binlog files.
    pub fn purge(&mut self) {
        self.first = self.entries.len();
        self.purged = self.executed.clone();
    }

    pub fn has_mark(&self, mark: &str) -> bool {
        self.marks.contains(mark)
    }

    pub fn drop_marks(&mut self) {
        self.marks.clear();
    }

    /// Undoes the entries from an index on, and returns them. Their GTIDs stay until the binlogs are reset.
    pub fn undo(&mut self, from: usize, mark: String) -> Vec<Entry> {
        let undone = self.entries.split_off(from);
        self.marks.insert(mark);
        self.rewound = Some((self.executed.clone(), from));
        self.sync();
        self.rebuild();
        undone
    }

    /// Deletes the binlogs, and sets the GTID state. The rows stay as they are.
    pub fn reset_to(&mut self, state: GtidSet) {
        self.rewound = Some((state, self.entries.len()));
        self.sync();
        self.rebuild();
        self.purge();
    }

    /// Runs crash recovery, which commits everything in the binlog.
    pub fn recover(&mut self) {
        for index in 0..self.entries.len() {
            self.commit(index);
        }
        self.binlogs.iter_mut().for_each(|files| files.begin_file(self.entries.len(), &self.executed));
    }

    /// Recomputes the GTID sets and the rows from the entries.
    fn rebuild(&mut self) {
        let (state, covered) = self.rewound.clone().unwrap_or_else(|| (self.purged.clone(), 0));
        self.executed = state;
        self.sequence = 0;
        self.rows = self.unlogged.clone();
        self.test_writes.clear();
        self.has_test_write_schema = false;
        for (index, Entry { txn, logged, .. }) in self.entries.clone().into_iter().enumerate() {
            if index >= covered && (self.flavor == Flavor::MySql || logged) {
                self.executed.merge(&txn.gtid);
            }
            if self.flavor == Flavor::MariaDb || txn.server_id == self.server_id {
                self.sequence = self.sequence.max(txn.sequence);
            }
            self.apply_payload(&txn.payload);
        }
    }

    /// Returns the first entry to send to a replica that has `known`, or the source's fatal error.
    pub fn start_of(&self, known: &GtidSet) -> Result<usize, String> {
        match self.flavor {
            Flavor::MySql => self.start_of_mysql(known),
            Flavor::MariaDb => self.start_of_mariadb(known),
        }
    }

    /// Returns the entry at a position, or the source's fatal error.
    pub fn start_at(&self, position: Position) -> Result<usize, String> {
        let index = self.binlogs.as_ref().and_then(|files| files.index_of(position, self.entries.len()));
        index.ok_or_else(|| fatal("Client requested source to start replication from an impossible position"))
    }

    fn start_of_mysql(&self, known: &GtidSet) -> Result<usize, String> {
        let GtidSet::MySql(theirs) = known else { return Ok(0) };
        let own = GtidSet::MySql(theirs.written_by(&self.uuid));
        // Uncommitted binlog entries count too.
        let mut has = self.executed.clone();
        self.entries.iter().filter(|e| !e.committed).for_each(|e| has.merge(&e.txn.gtid));
        if !has.contains(&own) {
            return Err(
                "Got fatal error 1236 from source when reading data from binary log: 'Replica has more \
                        GTIDs than the source has, using the source's SERVER_UUID.'"
                    .to_owned(),
            );
        }
        let unlogged = self.entries[self.first..].iter().filter(|entry| !entry.logged);
        let lost =
            !known.contains(&self.purged) || unlogged.into_iter().any(|e| !known.contains(&e.txn.gtid));
        if lost {
            return Err(
                "Got fatal error 1236 from source when reading data from binary log: 'Cannot replicate \
                        because the source purged required binary logs.'"
                    .to_owned(),
            );
        }
        let missing = |entry: &Entry| entry.logged && !known.contains(&entry.txn.gtid);
        let from = self.entries[self.first..].iter().position(missing);
        Ok(from.map_or(self.entries.len(), |at| self.first + at))
    }

    fn start_of_mariadb(&self, known: &GtidSet) -> Result<usize, String> {
        if known.is_empty() {
            return match self.first {
                0 => Ok(0),
                _ => Err(fatal(
                    "Could not find GTID state requested by slave in any binlog files. Probably the \
                                slave state is too old and required binlog files have been purged.",
                )),
            };
        }
        let at = self.entries.iter().rposition(|entry| entry.logged && entry.txn.gtid == *known);
        match at {
            Some(at) if at + 1 >= self.first => Ok(at + 1),
            Some(_) => Err(fatal("the requested position was purged")),
            // The source has nothing in that domain yet, so the position may appear later.
            None if self.executed.is_empty() => Ok(self.entries.len()),
            None => Err(fatal(&format!(
                "Error: connecting slave requested to start from GTID {known}, which is not in the master's binlog"
            ))),
        }
    }
}

fn fatal(message: &str) -> String {
    format!("Got fatal error 1236 from master when reading data from binary log: '{message}'")
}

/// The highest sequence number in a MariaDB position of one domain.
fn sequence_of(set: &GtidSet) -> Option<u64> {
    let text = set.position().to_string();
    text.rsplit('-').next()?.parse().ok()
}
