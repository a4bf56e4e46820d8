//! Regression seeds: seeds that once found a bug, each with the expected behaviour. Every batch runs them
//! first. A seed reproduces its run only while `generate` is unchanged. After changing it, find a new seed
//! that fails without the fix.

use super::real::Tier;

/// Returns the regression seeds of a tier, with their descriptions.
pub fn regression_seeds(tier: Tier) -> Vec<(u64, &'static str)> {
    match tier {
        Tier::A => [BARE, FULL, COMPLETE].concat(),
        Tier::B => RAFT.to_vec(),
    }
}

/// Returns whether the seed is a regression seed that runs without procedures and varied configuration files.
pub fn is_known(seed: u64) -> bool {
    [BARE, FULL, RAFT].concat().iter().any(|(known, _)| *known == seed)
}

/// Returns whether the seed found its bug in a group at the current feature level.
pub fn needs_current_level(seed: u64) -> bool {
    is_known(seed) || COMPLETE.iter().any(|(known, _)| *known == seed)
}

/// Returns the seeds that every batch of a tier runs in a group that holds the previous feature level.
pub fn held_seeds(tier: Tier) -> &'static [(u64, &'static str)] {
    match tier {
        Tier::A => HELD,
        Tier::B => &[(4, "a held group promotes on the real Raft")],
    }
}

/// Returns the seeds that every batch of a tier runs with a second fault during a recovery.
pub fn second_fault_seeds(tier: Tier) -> &'static [(u64, &'static str)] {
    match tier {
        Tier::A => SECOND_FAULT,
        Tier::B => &[],
    }
}

/// Returns the seeds that every batch of a tier runs with reboots of the hosts.
pub fn reboot_seeds(tier: Tier) -> &'static [(u64, &'static str)] {
    match tier {
        Tier::A => &[(8702108, "a step waited for a session that the primary's reboot had ended silently")],
        Tier::B => &[],
    }
}

/// Returns the seeds that every batch of a tier runs with a flapping network.
pub fn flap_seeds(tier: Tier) -> &'static [(u64, &'static str)] {
    match tier {
        Tier::A => &[
            (5200073, "a former primary is rewound"),
            (5200139, "a former primary is rewound with five nodes"),
        ],
        Tier::B => &[],
    }
}

/// Returns the seeds that every batch of a tier runs in a cluster that replicates by position.
pub fn by_position_seeds(tier: Tier) -> &'static [(u64, &'static str)] {
    match tier {
        Tier::A => BY_POSITION,
        Tier::B => &[],
    }
}

/// Returns whether this regression seed runs without added backups, topology changes and fault combinations.
pub fn is_bare(seed: u64) -> bool {
    BARE.iter().any(|(known, _)| *known == seed)
}

/// Tier A seeds that run with `--kind held`.
const HELD: &[(u64, &str)] = &[
    (3708353, "other replicas are reconnected while the canary is unreachable"),
    (2606111, "an operator opens a primary that has lost a transaction, and it reuses the GTID"),
    (2306611, "replicas that a rollback could not reach are reported, although they get no rejoin task"),
    (5, "a held group replaces its primary twice"),
    (6, "a held group fails over with semi-sync"),
];

/// Tier A seeds that run with `--kind by-position`.
const BY_POSITION: &[(u64, &str)] = &[
    (9507268, "an acker that has half a transaction is reconnected to its rebooted primary"),
    (8700395, "a replica that an unsynced primary has rejected is not moved past the writes that it lacks"),
    (3503880, "a candidate is replaced when its drain shows that a second-tier replica has more"),
    (3706592, "an errant candidate is replaced when its lead was only a part of a transaction"),
    (2705233, "a power failure erases the errant write of a fenced replica"),
    (2602251, "a writable replica of a former primary is made read-only first, and quarantined then"),
    (2605170, "a replica at the start of a rotated binlog is preferred to one in the previous file"),
    (2506596, "a move does not wait for a source that is too far ahead to be matched"),
    (2501252, "a move does not take the first writes of a new primary for local ones"),
    (2307235, "replicas without GTIDs reconnect to a primary that stays read-only until they do"),
    (2306779, "a move gives up relay log that a quarantined old primary still has"),
    (2309999, "by position, a second-tier replica that must not be promoted has the most"),
    (2303860, "a move by marker fetches its unapplied relay log again"),
    (2101470, "positions on both sides of a restart without synced binlogs are not compared"),
    (2102335, "a replica is not matched by a binlog that a power failure may have shortened"),
    (2103427, "a move that continues after a failover keeps the relay log from the old primary"),
    (2104651, "a promotion that an operator has allowed without semi-sync is resumed"),
    (1301410, "an operator's stop holds for an applier that had failed before"),
    (1302488, "a move by position gives up at once if its replica has passed the target"),
    (1302814, "a replica cannot stop at a position that a crash has cut off its source's binlog"),
    (1304027, "a replica by position whose relay log held more than the primary has is quarantined"),
    (1207653, "a failover by position waits for the canary replica, which may have received the most"),
    (1206264, "a replica below a broken one has a problem of its own"),
    (1206771, "a write between the comparison and the rejoin counts as one on a replica"),
    (1206816, "a primary without GTIDs that died with its intermediate source is quarantined"),
    (1204139, "a former primary is not matched across a write that was made on a replica"),
    (1201660, "a primary that died with its intermediate source rejoins if its GTIDs show nothing more"),
    (1103393, "a replica that has no marker yet is left stopped and named"),
    (1101638, "a MariaDB replica by position can be stopped inside a transaction"),
    (
        1003488,
        "a rollback does not unfence a primary without GTIDs whose binlog a power failure has shortened",
    ),
    (1006182, "a restarted primary without GTIDs stays read-only while a replica stands beyond its binlog"),
    (1004022, "a replica in a later binlog does not outrank one that has what the primary has lost"),
    (1003763, "a replica is not moved below one whose source is out of service"),
    (1003328, "a rollback does not switch a replica that it has not read to GTIDs"),
    (1000879, "the same after a change of leader"),
    (1003124, "a MariaDB replica whose applier has failed is started again, because it keeps its relay log"),
    (4, "a replica with a write of its own is matched by a marker"),
    (157, "two failovers and a switchover under semi-sync, without GTIDs"),
    (229, "a replica is promoted in the middle of its own move"),
];

/// Tier A seeds that run with `--kind second-fault`.
const SECOND_FAULT: &[(u64, &str)] = &[
    (2609575, "no late fence reaches a candidate whose promotion is resumed"),
    (531551, "a slow replica that a rollback left in place stops acknowledging beside the primary"),
    (808077, "replicas that an earlier decision has pointed at a failed candidate return to the primary"),
    (531559, "a failed promotion is completed if the old primary restarts writable and cannot commit"),
    (531685, "the ackers of a candidate that has died do not wait for it"),
    (532672, "the old primary is the acker of a resumed switchover, if no other replica can be"),
    (601474, "the receivers that a failed failover has stopped are started for the old primary"),
    (534526, "a failover is completed although a restarted replica has the old primary's last commit"),
];

/// Tier A seeds that run like any other seed, but always at the current feature level. New regression seeds belong here.
const COMPLETE: &[(u64, &str)] = &[
    (11009760, "a return ends the hanging attempt to connect of the replica that it waits for"),
    (11000317, "the reseed of a silent server is refused after two timeouts"),
    (11006031, "the acker of a cancelled failover does not vouch for its candidate's errant write"),
    (9951699, "a resumed failover reports what its old primary confirmed without semi-sync after a restart"),
    (8706993, "a full primary that has just started is not probed in a tight loop"),
    (8704335, "a queued drain does not forbid the promotion of the only server that has every write"),
    (4101379, "the reconciler does not reconnect a canary during its test"),
    (3904765, "a fence that an incomplete transaction blocks is completed when MySQL gives that up"),
    (3705883, "an acker that restarts during the test write acknowledges again"),
    (3703908, "a rollback leaves the ackers of a failed candidate below it"),
    (3704651, "a failover waits for the canary instead of promoting an errant replica"),
    (3505234, "a second restart that no failed probe shows is not taken for an operator's change"),
    (3505519, "a fence that arrives after its recovery has failed is not taken for an operator's change"),
    (3509262, "a candidate that restarts during its test write does not reuse the GTIDs that it has lost"),
    (3509214, "a replica skips an errant transaction that its new source has purged"),
    (3207344, "a former primary's last write is not errant if its successor fails before the next probe"),
    (3304652, "a failed stop does not start the old channel of a new primary"),
    (3107461, "an old primary that loses writes during a switchover does not become an acker"),
    (2902584, "a reseed saves a write that reused a lost GTID in quarantine"),
    (2802212, "a stop is refused during a reseed, which would undo it"),
    (2901936, "an errant write on a failed candidate that has rejoined does not keep the primary read-only"),
    (
        2800127,
        "a new leader does not reopen a candidate that has lost acknowledged writes in a power failure",
    ),
    (2709131, "a reseed that ends before its copy attaches the replica again, also with rejoin=false"),
    (2604065, "a reseed saves reused GTIDs beyond the recorded loss"),
    (2601654, "a failed candidate rejoins a primary that its fence has left in offline mode"),
    (2601752, "that primary takes writes again, although it never became read-only"),
    (2602292, "a rollback does not unfence a primary whose loss of transactions is on record"),
    (2501621, "reused GTIDs are noticed although the primary has restarted a second time"),
    (2107568, "a former primary that has reused a GTID is not promoted without an operator"),
    (2107951, "a frozen acker is pointed at a candidate that has been abandoned meanwhile"),
    (2300287, "a write between the fence and the comparison prevents an automatic reseed"),
    (2300108, "no move waits for a source below a stopped replica"),
    (2300159, "replicas reconnect to a primary that has lost power"),
    (2307451, "the record of a stopped replica ends just after a failover has started"),
    (2306178, "a failed candidate whose old channel has fetched a second history waits for an operator"),
    (2109197, "a MySQL primary whose commits had stalled is not reseeded automatically"),
    (1300272, "semi-sync stays off while it would depend on a drained replica"),
    (1102800, "the only acker is started again although its applier failed during a cancelled failover"),
    (1100642, "a history loss that holds up a rollback is recorded before the primary dies again"),
    (
        1000605,
        "a cancelled switchover does not make Quorate forget the receivers that a failed failover stopped",
    ),
    (807006, "the old primary keeps its role if its ackers were taken back and have its later writes"),
    (900368, "a replica that is first probed after it has restarted writable is reported and left alone"),
    (904293, "neither of two servers with commits of their own opens if no loss is allowed"),
    (900773, "an acker that restarts after it was pointed back does not keep the old primary read-only"),
    (807742, "the same after a failover in which only the candidate's datacenter could be reached"),
    (803599, "a fence that arrives after a failed failover does not leave the primary read-only"),
    (804480, "a failover is completed although its candidate's acker has restarted"),
    (533208, "a failed candidate that has rejoined no longer keeps the primary read-only"),
    (702171, "a hung write that should release commits does not keep the leader from unfencing"),
    (703474, "a replica below a quarantined server is reported"),
    (703833, "a replica that was added beside the primary acknowledges for a candidate elsewhere"),
    (705534, "a leader that started while the primary was down notices its reused GTIDs"),
    (608471, "no failover leaves the only acker stopped because its applier has failed"),
    (517, "a replica's errant transactions are shown while an operation on it waits"),
    (409014, "a probe from the millisecond of an operator's stop does not undo its record"),
    (408750, "a replica that has lost its own transactions is named by a problem of the primary"),
    (406623, "a replica that is writable at its first probe is reported, and left to an operator"),
    (307308, "a stalled primary stays if the replica to catch up from only seems to be connected"),
    (308031, "commits that a dead connection has missed are not taken for MariaDB's waiting ones"),
    (306948, "an old primary that has reused a GTID after the failover is not shown as healthy"),
    (307637, "a cancelled step is not blamed for a reseed's copy"),
    (308658, "a failover leaves a replica alone whose stop is still on record"),
    (306219, "two probes that are answered out of order are not taken for a history loss"),
    (305667, "a node that first reads a stalled primary does not assume that its commits are listed"),
    (107798, "the verdicts of a node count although it restarted with an old log and an earlier wall clock"),
    (
        107235,
        "a history loss is noticed although only a replica with a dead connection shows the lost transactions",
    ),
    (102868, "a reseed saves the transactions with which a replaced primary has reused GTIDs"),
    (101667, "a resumed rollback does not start a replica that an operator has stopped"),
    (108102, "a reading from before a very short operation does not undo the record of an operator's stop"),
    (104109, "a new leader does not take the fence of a switchover for an operator's read-only"),
    (108729, "the leader's death during a change of semi-sync does not leave the receiver stopped"),
    (101902, "receivers that a rollback could not reach are started later"),
    (104485, "MariaDB commits that began after the last GTID do not explain why a candidate lacks it"),
    (104267, "a reseed that is too old for its first copy fails at once"),
];

/// Tier A seeds that run with backups, topology changes and fault combinations.
const FULL: &[(u64, &str)] = &[
    (374352, "a primary that the leader never reached after its adoption is made writable after a restart"),
    (371405, "a move does not wait for a new source that has lost its own transactions"),
    (372784, "a cluster counts as protected only once its ackers hold the writes from before semi-sync"),
    (36001882, "a replica is not quarantined for commits that wait on the primary for its acknowledgement"),
    (36005833, "a replica that an operator moved below another is not expected to acknowledge (checker bug)"),
    (36011943, "a primary that dies before its first record is made writable after a cancelled failover"),
    (36018477, "a primary that restarts twice within three seconds is made writable again"),
    (34001179, "a primary that dies right after its adoption and restarts read-only is made writable"),
    (34008546, "a restarted primary is made writable while a move waits for a lagging replica"),
    (34008570, "a second failure is refused again although only a minority saw the primary come back"),
    (23030847, "an unresponsive semi-sync replica is waited for while the old primary is seen to be back"),
    (
        23063093,
        "a primary that is partitioned and then dies counts as one failure, and needs only one refusal",
    ),
    (22078930, "a server that is shutting down when the faults end is restarted"),
    (22085962, "a machine that lost power does not retransmit what a partition had held up"),
    (
        21076592,
        "an old primary that returns while the candidate's disk stalls is fenced before a restarted \
         semi-sync replica reconnects to it",
    ),
    (21056549, "no semi-sync replica is moved below a replica that came back writable"),
    (21010942, "a primary that was demoted as semi-sync ended can be promoted again"),
    (21093489, "two concurrent moves leave the primary enough semi-sync replicas"),
    (
        21026676,
        "a move that is rolled back after a failover ends below the new primary, even if the old one \
         is back",
    ),
    (
        21097226,
        "a replica that was left behind, rejoined and then moved by an operator stays where it was moved",
    ),
    (22027883, "a replica whose fence has only set offline_mode is not reported as read-only"),
    (
        22074190,
        "an old primary that was unfenced, accepted writes and lost power is not unfenced a second time",
    ),
    (22059587, "a second-tier replica is pointed back to its own source"),
    (
        22078013,
        "a demoted primary that boots writable is made read-only, although a replica in doubt still \
         replicates from it",
    ),
    (22037079, "a topology change is not planned from facts read before a failover"),
    (22031577, "a semi-sync replica that an operator stops after the point of no return is repointed again"),
    (21094670, "a primary and its lost source are not probed in an endless loop"),
];

/// Tier B seeds.
const RAFT: &[(u64, &str)] = &[
    (22000972, "a snapshot that arrives is read on the simulation's one thread"),
    (22000667, "a store whose sync has failed accepts no vote, even after its disk has recovered"),
    (
        51,
        "a node killed during a sync makes the surviving entries durable before acknowledging them, \
         so a power loss keeps them",
    ),
    (2634, "a leader whose leadership transfer is not taken up steps down, and the group elects a leader"),
    (
        2717,
        "a candidate that lost to another in its term starts after a crash, whatever vote its \
         high-water mark records",
    ),
    (
        44177,
        "an operator's request fails when the node serving it is killed, instead of waiting forever \
         (harness bug)",
    ),
    (
        21828,
        "replicas that a superseded recovery pointed to its candidate are pointed back when the next \
         recovery aborts too",
    ),
    (45893, "a request sent twice fails when the node serving it is killed (harness bug)"),
];

/// Tier A seeds that run without added backups, topology changes and fault combinations.
const BARE: &[(u64, &str)] = &[
    (737, "a leader without a quorum does not propose a takeover in an endless loop"),
    (
        6751,
        "a follower that receives an outdated snapshot keeps the later entries that it acknowledged \
         (model log bug)",
    ),
    (816, "a follower keeps its acknowledged entries after an outdated snapshot during a one-way partition"),
    (
        2001415,
        "statements that a former leader sends over a session killed by its successor have no \
         effect, although its permit is valid",
    ),
    (
        2133113,
        "a former leader's statements over a killed session have no effect, twelve seconds into a \
         step with a delayed response",
    ),
    (
        1171,
        "a candidate that becomes writable only after its recovery has failed is fenced, and only \
         the next candidate accepts writes",
    ),
    (
        117064,
        "a voter that lacks the latest membership votes for a candidate that this membership added \
         (model log bug)",
    ),
    (
        408969,
        "if the primary is replaced during a rejoin, the rejoining server is compared with the new \
         primary and pointed to it",
    ),
    (
        2106587,
        "transactions that only one semi-sync replica has are not lost when it is unrecorded because \
         an impostor had its address",
    ),
    (
        2164100,
        "a semi-sync replica that restarts twice within two seconds is not assumed to have what it \
         had before the first restart",
    ),
    (
        3000084,
        "a failover aborts when the primary is back and a majority reports it healthy, however long \
         the catch-up may take",
    ),
    (
        3003285,
        "a node that takes its session lock after its successor has checked for sessions sends \
         nothing under an earlier permit",
    ),
    (
        4001501,
        "a MariaDB replica that has received but not applied a switchover does not appear to lack \
         earlier transactions",
    ),
    (
        4069206,
        "a candidate that was never detached receives nothing after the comparison that decides its \
         rejoin",
    ),
    (6059625, "a node whose machine was suspended does not report what it observed before the suspension"),
    (
        6066591,
        "after a catch-up of four seconds, a primary that has been back long enough aborts the \
         failover even without new verdicts",
    ),
    (
        9065165,
        "a MariaDB primary that lost all its writes since its promotion is not unfenced when the \
         failover aborts",
    ),
    (
        9219343,
        "a leader whose machine was suspended counts the suspension towards the age of earlier verdicts",
    ),
    (
        9204433,
        "a MariaDB replica that received rows after a switchover that it has not applied is not \
         reported as having lost data",
    ),
    (
        6054130,
        "an urgent probe round on a primary that is replaced meanwhile does not count for the next primary",
    ),
    (
        23338,
        "on MariaDB a replica whose applier stops again at once is re-pointed without stopping its receiver",
    ),
    (4403430, "a replica by position has not rejoined while its source was left behind too"),
    (4402793, "a move does not lock the cluster while it waits for the primary to get an errant write"),
    (9506496, "a rollback does not wait for a source that can catch up only after the rollback"),
    (9503717, "a response that a partition has held back does not show that writes work"),
    (4509120, "an automatic reseed erases nothing if a write arrives just before its copy"),
];
