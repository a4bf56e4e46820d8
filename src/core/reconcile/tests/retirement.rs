//! The tables of the rules about ackers that cannot be reached.

use super::{
    NOTHING, Table,
    world::{NOW_MS, World, primary_gtids},
};
use crate::{
    analysis::{Code, observation::ProbeResult},
    samples::id,
    structure::{Durability, retirement::RetirementCause, starts::WriteMode},
};

/// Ends the process of server 3, which the primary notices.
fn stopped(w: &mut World) {
    w.kill(3);
    w.semi_sync_of(1).source_clients = Some(1);
}

/// Freezes server 3 at time 0. It stays connected to the primary, and no node reaches it.
fn frozen(w: &mut World) {
    w.kill(3);
    w.observation(3).last_attempt = Some((NOW_MS, ProbeResult::Silent { greeted: true }));
    w.peer_problems.insert((Code::UnreachableReplica, id(3)));
}

fn overdue(w: &mut World) {
    frozen(w);
    w.state.policy.retire_silent_ackers_ms = NOW_MS;
}

fn retired(w: &mut World, cause: RetirementCause) {
    w.cluster().durability = Durability::SemiSync { acks: 1, ackers: vec![id(2)] };
    w.cluster().retired.insert(id(3), cause);
}

/// Retires the frozen replica 3, and then forgets it.
fn forgotten(w: &mut World) {
    frozen(w);
    retired(w, RetirementCause::Silent);
    let change = crate::replicated::Change::ForgetServer { cluster: w.cluster().id.clone(), server: id(3) };
    w.apply(change);
    w.observations.remove(&id(3));
}

#[rustfmt::skip]
pub const TABLES: &[Table] = &[
    ("retire a semi-sync replica that has stopped", &[
        ("its process has ended", stopped, "cause: Stopped"),
        ("recoveries are disabled", |w| { stopped(w); w.cluster().recoveries.enabled = false; }, "cause: Stopped"),
        ("it is silent", |w| { frozen(w); w.semi_sync_of(1).source_clients = Some(1); }, NOTHING),
        ("a firewall rejects all its packets", |w| { stopped(w); w.history.hung_up.clear() }, NOTHING),
        ("the primary still counts it", |w| w.kill(3), NOTHING),
        ("a silent replica might explain that count", |w| {
            w.add(4); w.kill(4); w.kill(3);
            w.observation(4).last_attempt = Some((NOW_MS, ProbeResult::Silent { greeted: false }));
            w.cluster().retired.insert(id(4), RetirementCause::Silent);
            w.semi_sync_of(1).source_clients = Some(2);
        }, NOTHING),
        ("it starts with the replica side on", |w| { stopped(w); w.start(3).replica_side = Some(true); }, NOTHING),
        ("its start is not known", |w| { stopped(w); w.start(3).replica_side = None; }, NOTHING),
        ("the replica side is persisted as on", |w| { stopped(w); w.start(3).persisted_replica_side = Some(true); }, NOTHING),
        ("the other acker is behind", |w| { stopped(w); w.facts(2).executed = primary_gtids(9); }, NOTHING),
        ("without GTIDs, the other acker has the primary's binlog", |w| { w.without_gtids(); stopped(w); }, "cause: Stopped"),
        ("without GTIDs, the other acker is behind", |w| {
            w.without_gtids(); stopped(w); w.facts(2).channels[0].read_position.1 -= 1;
        }, NOTHING),
        ("the other acker is down too", |w| { stopped(w); w.kill(2); }, NOTHING),
        ("commits wait for both", |w| { stopped(w); w.cluster().durability = Durability::SemiSync { acks: 2, ackers: vec![id(2), id(3)] }; }, NOTHING),
        ("the primary is down too", |w| { stopped(w); w.kill(1); }, NOTHING),
        ("the primary has restarted", |w| {
            stopped(w); w.set_read_only(1, true);
            w.cluster().starts.primary.as_mut().unwrap().mode = WriteMode::LeftReadOnly;
        }, NOTHING),
    ]),
    ("retire a silent semi-sync replica", &[
        ("the policy's time is over", overdue, "cause: Silent"),
        ("the policy is off", frozen, NOTHING),
        ("the time is not over", |w| { overdue(w); w.state.policy.retire_silent_ackers_ms += 1; }, NOTHING),
        ("the other nodes reach it", |w| { overdue(w); w.peer_problems.clear(); }, NOTHING),
        ("the other acker is behind", |w| { overdue(w); w.facts(2).executed = primary_gtids(9); }, NOTHING),
    ]),
    ("end the retirement of a replica", &[
        ("it responds", |w| retired(w, RetirementCause::Silent), "EndRetirement"),
        ("it is still frozen", |w| { frozen(w); retired(w, RetirementCause::Silent); }, NOTHING),
        ("it was forgotten, and the primary still counts it", forgotten, NOTHING),
        ("the primary has dropped its connection", |w| { forgotten(w); w.semi_sync_of(1).source_clients = Some(1) }, "EndRetirement"),
    ]),
    ("count a forgotten replica that stays connected", &[
        ("the primary still counts it", forgotten, "EndRetirement"),
        ("it is still a member", |w| { frozen(w); retired(w, RetirementCause::Silent); }, NOTHING),
    ]),
    ("record the semi-sync replicas", &[
        ("a retired replica's host has gone off", |w| { stopped(w); frozen(w); retired(w, RetirementCause::Stopped); }, NOTHING),
        ("the primary still counts a forgotten one", forgotten, NOTHING),
        ("it counts another one too", |w| { forgotten(w); w.semi_sync_of(1).source_clients = Some(3) }, "unknown semi-sync replica 1"),
        ("the primary still counts a frozen one", |w| { frozen(w); retired(w, RetirementCause::Silent); }, NOTHING),
        ("the primary counts a stopped one again", |w| { frozen(w); retired(w, RetirementCause::Stopped); }, "unknown semi-sync replica 1"),
        ("a retired replica is back and acknowledges", |w| retired(w, RetirementCause::Silent), "000000000003"),
    ]),
    ("record an unknown semi-sync replica", &[
        ("the primary still counts a retired replica", |w| { frozen(w); retired(w, RetirementCause::Silent); }, NOTHING),
    ]),
];
