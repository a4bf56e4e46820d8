//! Reads which transactions a MySQL server is applying or receiving.
//!
//! A replica's GTID sets list only complete transactions. If its source died while it was sending one, the sets
//! look fully applied, although the applier is inside that transaction and waits for the rest.

use quorate_model::{gtid::GtidSet, server::Flavor};
use quorate_session::{BatchResult, Profile, ResultSet};

const OWNED_COLUMN: &str = "quorate_owned";

/// The transactions that a server has begun and not finished.
#[derive(Debug, Clone, Default)]
pub(super) struct OpenTransactions {
    /// The GTIDs that threads are executing.
    owned: Vec<GtidSet>,
    /// The channels' names, each with the GTID that its receiver has written only in part.
    queueing: Vec<(String, GtidSet)>,
}

/// Returns the query, to be appended to the query for the facts. The receiver's side matters because the
/// applier may not have reached the transaction yet.
pub(super) fn query(profile: &Profile) -> String {
    let owned = format!("SELECT @@GLOBAL.gtid_owned AS {OWNED_COLUMN}");
    match profile.shows_queueing_transaction() {
        true => format!(
            "{owned}, CHANNEL_NAME AS channel_name, QUEUEING_TRANSACTION AS queueing \
             FROM performance_schema.replication_connection_status"
        ),
        false => owned,
    }
}

impl OpenTransactions {
    /// Removes the result of [`query`], which is the last one, from a successful `response`.
    pub(super) fn take_from(response: &mut BatchResult) -> Option<Self> {
        response.error.is_none().then(|| response.sets.pop()).flatten().map(|set| Self::parse(&set))
    }

    fn parse(set: &ResultSet) -> Self {
        // Anonymous transactions have no GTID and are left out.
        let gtids = |text: &str| GtidSet::parse(Flavor::MySql, text).ok().filter(|set| !set.is_empty());
        let owned = set.first().and_then(|row| row.get(OWNED_COLUMN)).unwrap_or_default();
        let queueing = set
            .rows()
            .filter_map(|row| Some((row.get("channel_name")?.to_owned(), gtids(row.get("queueing")?)?)));
        Self {
            owned: owned.split(',').filter_map(|entry| gtids(&without_threads(entry))).collect(),
            queueing: queueing.collect(),
        }
    }

    /// Returns the GTIDs that threads are executing, on any channel.
    pub(super) fn owned(&self) -> GtidSet {
        union(self.owned.iter())
    }

    /// Returns the GTID that the channel's receiver has written only in part, or an empty set.
    pub(super) fn queueing(&self, channel: &str) -> GtidSet {
        union(self.queueing.iter().filter(|(name, _)| name.eq_ignore_ascii_case(channel)).map(|(_, set)| set))
    }
}

/// Removes the thread ids from an entry of `gtid_owned`, such as `UUID:7#12:8#13`.
fn without_threads(entry: &str) -> String {
    let parts = entry.trim().split(':').map(|part| part.split_once('#').map_or(part, |(number, _)| number));
    parts.collect::<Vec<_>>().join(":")
}

fn union<'a>(sets: impl Iterator<Item = &'a GtidSet>) -> GtidSet {
    let mut all = GtidSet::empty(Flavor::MySql);
    sets.for_each(|set| all.merge(set));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "00000000-0000-0000-0000-000000000001";
    const TWO: &str = "00000000-0000-0000-0000-000000000002";

    #[test]
    fn owned_and_queueing_gtids_are_parsed() {
        let owned = format!("{ONE}:7#12:8#13,\n{TWO}:3#14");
        let row = |channel: &str, queueing: &str| {
            [&owned, channel, queueing].map(|value| Some(value.to_owned())).to_vec()
        };
        let columns = [OWNED_COLUMN, "channel_name", "queueing"].map(str::to_owned).to_vec();
        let rows = vec![row("", &format!("{ONE}:9")), row("east", "ANONYMOUS"), row("west", "")];
        let open = OpenTransactions::parse(&ResultSet::new(columns, rows));
        let set = |text: String| GtidSet::parse(Flavor::MySql, &text).unwrap();
        assert_eq!(open.owned(), set(format!("{ONE}:7-8,{TWO}:3")));
        assert_eq!(open.queueing(""), set(format!("{ONE}:9")));
        assert!(open.queueing("east").is_empty() && open.queueing("west").is_empty());
    }
}
