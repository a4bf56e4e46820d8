//! Replicas that differ from the primary: by errant transactions, or by what the primary cannot send.

use super::*;
use crate::replicated::{
    Ending,
    divergence::{ErrantRecord, Unsent, Update},
};
use quorate_model::errant::{Effect, Examination, ExaminedTransaction, HarmlessRun};

const DUMP: &str = "aaaaaaaa-1111-2222-3333-bbbbbbbbbbbb:1-5000";
const KINDS: [RecoveryKind; 3] = [RecoveryKind::Failover, RecoveryKind::Forced, RecoveryKind::Switchover];

impl Case {
    fn update(&mut self, update: Update) {
        self.state.update_divergence(&self.recovery.cluster, update);
    }

    fn record(&mut self, n: u32, seen: GtidSet, examination: Examination) {
        let mut record = ErrantRecord { seen: seen.clone(), ..ErrantRecord::new(seen.flavor()) };
        record.add(examination);
        self.update(Update::Errant(id(n), Some(Box::new(record))));
    }

    /// Gives server `n` errant transactions that have been examined.
    pub(super) fn examined(&mut self, n: u32, effects: &[Effect]) {
        let transaction = |(number, effect): (u32, &Effect)| ExaminedTransaction {
            gtid: set(&format!("{}:{number}", id(n))),
            after: set(""),
            effect: *effect,
        };
        let transactions = (1..).zip(effects).map(transaction).collect();
        let own = set(&format!("{}:1-{}", id(n), effects.len()));
        self.facts(n).executed.merge(&own);
        self.record(n, own, Examination { transactions, missing: set("") });
    }

    fn refusal(&self) -> String {
        self.decide().unwrap_err().to_string()
    }
}

#[test]
fn errant_changes_of_data_need_a_waiver() {
    for kind in KINDS {
        let mut case = Case::with_kind(kind);
        case.examined(2, &[Effect::Nothing, Effect::Data]);
        case.examined(3, &[Effect::Nothing]);
        case.examined(4, &[Effect::Data]);
        assert_eq!(case.chosen(), id(3), "{kind:?}");
        assert!(case.reason_for(2).contains(&format!("of which {}:2 may change rows", id(2))), "{kind:?}");
        case.recovery.to = Some(id(2));
        assert!(case.decide().is_err(), "{kind:?}: naming a server is no waiver");
        case.recovery.waived = vec![Waiver::Loss];
        assert_eq!(case.decide().is_ok(), kind != RecoveryKind::Switchover, "{kind:?}");
        case.recovery.to = None;
        assert_eq!(case.chosen(), id(3), "{kind:?}: a waiver is used only if it is needed");
    }
}

#[test]
fn a_harmless_errant_server_is_a_last_resort() {
    let mut case = Case::new();
    case.examined(2, &[Effect::Nothing]);
    assert_eq!(case.chosen(), id(3));
}

#[test]
fn what_has_not_been_read_is_not_harmless() {
    let mut case = Case::new();
    (2..=4).for_each(|n| case.examined(n, &[Effect::Nothing]));
    for n in 2..=4 {
        case.facts(n).executed.merge(&set(&format!("{}:2", id(n))));
    }
    assert!(case.refusal().contains("have not been examined yet"), "{}", case.refusal());
    let purged = set(&format!("{}:1", id(2)));
    case.record(2, purged.clone(), Examination { transactions: Vec::new(), missing: purged });
    assert!(case.reason_for(2).contains("cannot be read from its binlogs"), "{}", case.reason_for(2));
}

#[test]
fn the_other_replicas_skip_account_statements() {
    let mut case = Case::new();
    (2..=4).for_each(|n| case.examined(n, &[Effect::Nothing, Effect::Accounts]));
    case.semi_sync(1, &[2, 3, 4]);
    assert_eq!(case.decide().unwrap().special.skipped_errant, Some(set(&format!("{}:2", id(2)))));

    let mut case = Case::mariadb([(2, "0-1-9,7-2-2", "0-1-9"), (3, "0-1-8", "0-1-8"), (4, "0-1-8", "0-1-8")]);
    case.inputs.old_primary = Some(maria("0-1-9"));
    let transactions = [("", "7-2-1"), ("7-2-1", "7-2-2")].map(|(after, gtid)| ExaminedTransaction {
        gtid: maria(gtid),
        after: maria(after),
        effect: Effect::Accounts,
    });
    case.record(2, maria("7-2-2"), Examination { transactions: transactions.into(), missing: maria("") });
    let run = HarmlessRun { after: maria(""), last: maria("7-2-2") };
    assert_eq!(case.decide().unwrap().special.harmless_runs, [run]);
}

#[test]
fn inherited_and_foreign_transactions_are_errant_too() {
    for foreign in [format!("{}:1", id(4)), DUMP.to_owned()] {
        let mut case = Case::new();
        case.read(2..=3);
        case.semi_sync(1, &[2, 3]);
        case.facts(2).executed.merge(&set(&foreign));
        let decision = case.decide().unwrap();
        assert!(decision.candidate.server == id(3) && decision.lost.is_empty(), "{decision:?}");
        // If both have them, only the record tells them from transactions that came through the primary.
        case.facts(3).executed.merge(&set(&foreign));
        (case.inputs.old_primary, _) = (None, case.inputs.facts.remove(&id(4)));
        for n in 2..=3 {
            case.record(n, set(&foreign), Examination { transactions: Vec::new(), missing: set(&foreign) });
        }
        assert_eq!(case.decide().unwrap_err().reason(), "NO_SAFE_CANDIDATE", "{foreign}");
    }
}

#[test]
fn without_a_reading_of_the_primary_the_record_tells_earlier_primaries_from_errant_replicas() {
    let mut case = Case::new();
    case.inputs.old_primary = None;
    case.inputs.facts.retain(|server, _| *server == id(3));
    let own = set(&format!("{THIRD}:1-7"));
    case.facts(3).executed.merge(&own);
    assert!(case.decide().is_err());
    case.update(Update::Shared(Some(own)));
    assert_eq!(case.chosen(), id(3));
}

#[test]
fn a_donor_passes_on_no_errant_change_and_stays_errant_afterwards() {
    for is_read in [true, false] {
        let mut case = Case::new();
        case.inputs.old_primary.take_if(|_| !is_read);
        case.semi_sync(1, &[2, 3, 4]);
        case.set_applied(3, 12);
        case.examined(3, &[Effect::Data]);
        let decision = case.decide().unwrap();
        assert_eq!(decision.catch_up().unwrap().skipped, set(&format!("{THIRD}:1")));

        let all = decision.must_hold.clone();
        let earlier =
            Recovery { ending: Some(Ending::Succeeded), decision: Some(decision), ..case.recovery.clone() };
        case.state.recoveries.insert(earlier.id, earlier);
        (2..=4).for_each(|n| case.facts(n).executed = all.clone());
        (case.inputs.old_primary, case.recovery.to) = (Some(all), Some(id(3)));
        assert!(case.reason_for(3).contains("may change rows"), "{}", case.reason_for(3));
        case.state.confirmed.insert(id(3), u64::MAX);
        assert_eq!(case.chosen(), id(3));
    }
}

#[test]
fn heartbeats_need_no_waiver() {
    let mut case = Case::new();
    (2..=4).for_each(|n| case.examined(n, &[Effect::Data]));
    case.inputs.beside_heartbeats = [(id(2), set(&format!("{}:1", id(2)))), (id(3), set(""))].into();
    assert_eq!(case.chosen(), id(3));
}

#[test]
fn a_writable_replica_without_gtids_is_not_promoted_beside_read_only_ones() {
    let mut case = Case::new();
    case.facts(2).gtid_on = false;
    let cluster = case.state.clusters.values_mut().next().unwrap();
    cluster.starts.servers.entry(id(2)).or_default().found_writable = true;
    case.state.policy.failover_by_position = true;
    (2..=4).for_each(|n| case.channel(n).by_gtid = false);
    assert_eq!(case.chosen(), id(3));
    assert!(case.reason_for(2).contains("may have errant transactions"), "{}", case.reason_for(2));
}

#[test]
fn what_the_primary_cannot_send_is_not_dropped_without_a_waiver() {
    for (kind, is_on_record) in KINDS.into_iter().flat_map(|kind| [(kind, true), (kind, false)]) {
        let mut case = Case::with_kind(kind);
        case.semi_sync(1, &[2, 3, 4]);
        if is_on_record {
            case.inputs.old_primary = None;
            let epoch = case.state.clusters[&case.recovery.cluster].epoch;
            case.update(Update::Unsent(Some(Unsent { epoch, gtids: set(DUMP) })));
        } else {
            case.inputs.old_primary.as_mut().unwrap().merge(&set(DUMP));
            case.inputs.purged = Some(set(&format!("{PRIMARY}:1-5,{DUMP}")));
        }
        assert!(case.refusal().contains(&format!("lacks {DUMP}")), "{kind:?}: {}", case.refusal());
        case.recovery.waived = vec![Waiver::Loss];
        let lost = case.decide().ok().map(|decision| decision.lost);
        assert_eq!(lost, (kind != RecoveryKind::Switchover).then(|| set(DUMP)), "{kind:?}");
        case.recovery.waived.clear();
        case.facts(4).executed.merge(&set(DUMP));
        assert_eq!(case.chosen(), id(4), "{kind:?}");
    }
}
