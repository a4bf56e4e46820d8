//! Readiness agrees with real failovers. Each case describes a cluster. Readiness is evaluated on probes of its
//! living servers. Then the primary or its datacenter dies, and the analysis, the count of the verdicts, `apply`
//! and the state machine run on what the servers show afterwards.

use proptest::{prelude::*, strategy::ValueTree as _, test_runner::TestRunner};

use super::*;
use crate::{
    agreement::{self, DatedVerdict},
    analysis::{
        Verdict,
        observation::{Observation, ProbeResult},
        problem::{self, NO_SERVERS, View},
    },
    plan::{
        preview::start_command,
        readiness::{
            self,
            fixture::{Fixture, NOW_MS, written},
        },
    },
    replicated::state::{Cooldown, Rule},
    structure::Suspension,
};
use quorate_model::policy::{PromotionRule, TooFewAckers};

const CASES: usize = 3_000;
/// The number of transactions that the primary has when it dies.
const WRITTEN: u64 = 20;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Condition {
    Healthy,
    Dead,
    Stopped,
    Broken,
    Filtered,
    Delayed,
    Lagging,
    WithoutGtid,
    JustRestarted,
    Quarantined,
    MustNot,
    InDowntime,
    SecondTier,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Setting {
    None,
    Disabled,
    Maintenance,
    PrimaryInDowntime,
    Cooldown,
    Backoff,
    Breaker,
    NoKnownLoss,
    LagLimit,
    NeedsAckers,
    SameDatacenter,
}

#[derive(Debug, Clone)]
struct Replica {
    condition: Condition,
    is_acker: bool,
    is_remote: bool,
    /// The number of transactions that the last probe of a connected replica shows.
    probed: u64,
}

#[derive(Debug, Clone)]
struct Case {
    flavor: Flavor,
    replicas: [Replica; 3],
    acks: u32,
    settings: [Setting; 2],
    /// The number of nodes in the primary's datacenter.
    local_nodes: u64,
}

fn cases() -> impl Strategy<Value = Case> {
    use Condition::*;
    let faults = vec![
        Dead,
        Dead,
        Stopped,
        Broken,
        Filtered,
        Delayed,
        Lagging,
        WithoutGtid,
        JustRestarted,
        Quarantined,
        MustNot,
        InDowntime,
        SecondTier,
    ];
    let condition = prop_oneof![1 => Just(Healthy), 3 => prop::sample::select(faults)];
    let replica = (condition, any::<bool>(), any::<bool>(), 10..=WRITTEN).prop_map(
        |(condition, is_acker, is_remote, probed)| Replica { condition, is_acker, is_remote, probed },
    );
    let suspending = vec![
        Setting::Disabled,
        Setting::Maintenance,
        Setting::PrimaryInDowntime,
        Setting::Cooldown,
        Setting::Backoff,
        Setting::Breaker,
    ];
    let suspending = prop_oneof![6 => Just(Setting::None), 1 => prop::sample::select(suspending)];
    let strict = vec![
        Setting::None,
        Setting::NoKnownLoss,
        Setting::LagLimit,
        Setting::NeedsAckers,
        Setting::SameDatacenter,
    ];
    let flavor = prop::sample::select(vec![Flavor::MySql, Flavor::MariaDb]);
    (flavor, prop::array::uniform3(replica), 0..=2_u32, suspending, prop::sample::select(strict), 0..=2_u64)
        .prop_map(|(flavor, replicas, acks, suspending, strict, local_nodes)| Case {
            flavor,
            replicas,
            acks,
            settings: [suspending, strict],
            local_nodes,
        })
}

impl Case {
    fn replicas(&self) -> impl Iterator<Item = (u32, &Replica)> {
        (2..).zip(&self.replicas)
    }

    /// Returns the source of replica `n`. Server 2 is the only intermediate source.
    fn source(&self, n: u32) -> u32 {
        if n > 2 && self.replicas[n as usize - 2].condition == Condition::SecondTier { 2 } else { 1 }
    }

    /// Returns whether the primary's transactions reach replica `n`.
    fn receives(&self, n: u32) -> bool {
        use Condition::*;
        let passes_on = !matches!(self.replicas[0].condition, Broken | Delayed) && self.source(n) == 2;
        !matches!(self.replicas[n as usize - 2].condition, Dead | Stopped | Quarantined)
            && (self.source(n) == 1 || passes_on && self.receives(2))
    }

    /// Returns the cluster before the failure. `position` gives the transactions of a connected replica.
    fn build(&self, position: impl Fn(&Replica) -> u64) -> Fixture {
        let mut fixture = Fixture::new(self.flavor, 4);
        let suspension = Suspension { by: "anna".into(), why: "a test".into(), until_ms: u64::MAX };
        fixture.set_position(1, WRITTEN);
        for (n, replica) in self.replicas() {
            fixture.set_position(n, if self.receives(n) { position(replica) } else { 5 });
            fixture.cluster_mut().members.get_mut(&id(n)).unwrap().source = Some(id(self.source(n)));
            let facts = fixture.facts(n);
            let received = facts.executed.clone();
            facts.channels[0] = Channel { received, ..samples::channel(self.flavor, self.source(n)) };
            if matches!(replica.condition, Condition::Broken | Condition::Delayed | Condition::Lagging) {
                facts.executed = written(self.flavor, 5);
            }
            let channel = &mut facts.channels[0];
            match replica.condition {
                Condition::Healthy | Condition::SecondTier => {}
                Condition::Dead => fixture.kill(n),
                Condition::Stopped => channel.receiver = Receiver::Stopped,
                Condition::Broken => {
                    (channel.applier_running, channel.applier_error) = (false, Some((1062, "".into())))
                }
                Condition::Filtered => channel.filtered = true,
                Condition::Delayed => channel.delay_s = 3_600,
                Condition::Lagging => channel.lag_s = Some(100),
                Condition::WithoutGtid => channel.by_gtid = false,
                Condition::JustRestarted => facts.started_at_s = Some(500),
                Condition::Quarantined => {
                    channel.receiver = Receiver::Stopped;
                    let state = MemberState::Quarantined { errant: String::new(), why: "a test".into() };
                    fixture.cluster_mut().members.get_mut(&id(n)).unwrap().state = state;
                }
                Condition::MustNot => {
                    let rule = Rule { rule: PromotionRule::MustNot, by: "anna".into(), until_ms: None };
                    fixture.state.rules.insert(id(n), rule);
                }
                Condition::InDowntime => drop(fixture.state.downtimes.insert(id(n), suspension.clone())),
            }
        }
        let remote = self.replicas.iter().map(|replica| if replica.is_remote { "west" } else { "east" });
        fixture.place(&["east"].into_iter().chain(remote).collect::<Vec<_>>());
        fixture.probes.node_datacenters = (1..=self.local_nodes).map(|node| (node, "east".into())).collect();
        let ackers = self.replicas().filter(|(n, replica)| replica.is_acker && self.source(*n) == 1);
        let ackers: Vec<ServerId> = ackers.map(|(n, _)| id(n)).collect();
        if (1..=ackers.len()).contains(&(self.acks as usize)) {
            fixture.cluster_mut().durability = Durability::SemiSync { acks: self.acks, ackers };
        }
        let cluster = fixture.cluster().id.clone();
        for setting in self.settings {
            let state = &mut fixture.state;
            match setting {
                Setting::None => {}
                Setting::Disabled => state.recoveries_switch.enabled = false,
                Setting::Maintenance => drop(state.maintenance.insert(cluster.clone(), suspension.clone())),
                Setting::PrimaryInDowntime => drop(state.downtimes.insert(id(1), suspension.clone())),
                Setting::Cooldown => {
                    let (cluster, class) = (cluster.clone(), Class::Primary);
                    state.cooldowns.insert(
                        1,
                        Cooldown { recovery: 1, cluster, class, until_ms: u64::MAX, lifted: None },
                    );
                }
                Setting::Backoff => fixture.cluster_mut().retry_not_before_ms = u64::MAX,
                Setting::Breaker => state.starts = [0; 5].into(),
                Setting::NoKnownLoss => state.policy.allow_known_loss = false,
                Setting::LagLimit => state.policy.failover_lag_max_s = 10,
                Setting::NeedsAckers => state.policy.on_too_few_ackers = TooFewAckers::Refuse,
                Setting::SameDatacenter => state.policy.allow_other_datacenter = false,
            }
        }
        fixture
    }

    /// Kills the primary, or its datacenter, and returns whether a failover replaces it.
    fn fails_over(&self, loses_datacenter: bool) -> bool {
        let mut fixture = self.build(|_| WRITTEN);
        let dies = |n: u32| n == 1 || loses_datacenter && !self.replicas[n as usize - 2].is_remote;
        let is_up = |n: u32| !dies(n) && self.replicas[n as usize - 2].condition != Condition::Dead;
        let at_ms = NOW_MS + 2_000;
        for n in 1..=4 {
            if is_up(n) && dies(self.source(n)) && fixture.facts(n).channels[0].receiver == Receiver::Running
            {
                let channel = &mut fixture.facts(n).channels[0];
                (channel.receiver, channel.receiver_error) =
                    (Receiver::Connecting, Some((2013, "lost".into())));
            }
            let seen = fixture.probes.observations.get_mut(&id(n)).unwrap();
            *seen = match is_up(n) {
                true => Observation {
                    answered_ms: Some(at_ms),
                    last_attempt: Some((at_ms, ProbeResult::Answered)),
                    ..seen.clone()
                },
                false => Observation { last_attempt: Some((at_ms, ProbeResult::Refused)), ..seen.clone() },
            };
        }
        let (state, cluster) = (&fixture.state, fixture.cluster());
        let finding = problem::finding(&View {
            cluster,
            observations: &fixture.probes.observations,
            policy: &state.policy,
            downtimes: &state.downtimes,
            rejoin_tasks: &state.rejoin_tasks,
            now_ms: at_ms,
            urgent_round_done_ms: Some(at_ms),
            recoveries_running: false,
            moving: &NO_SERVERS,
        });
        let nodes = (1..=3).filter(|node| !loses_datacenter || *node > self.local_nodes);
        let verdict = |node| Verdict { finding: finding.clone(), ..dead(node).verdict };
        let evidence: Vec<_> = nodes.map(|node| DatedVerdict { verdict: verdict(node), age_ms: 1 }).collect();
        let Ok(agreed) = agreement::agree(&state.vote_context(&cluster.id, 1, &id(1)), &evidence) else {
            return false;
        };
        let start = start_command(cluster, &agreed, RecoveryKind::Failover, evidence);

        let mut world = World::new(RecoveryKind::Failover, None);
        world.facts = (1..=4).map(|n| (id(n), fixture.facts(n).clone())).collect();
        for n in (2..=4).filter(|n| !is_up(*n)) {
            for step in ["stop_receiver", "start_receiver", "read_facts", "point"] {
                world.ends.insert((step, id(n)), StepEnd::Refused { why: "connection refused".into() });
            }
        }
        (world.state, world.known, world.applier_runs_at_stop) = (fixture.state, fixture.probes.known, true);
        let Outcome::Done { id, .. } = world.commit(Change::StartRecovery(Box::new(start))) else {
            return false;
        };
        let (recovery, policy) = (world.state.recoveries[&id].clone(), world.state.policy.clone());
        world.machine = PromotionMachine::new(recovery, policy, world.now_ms);
        world.run(false);
        world.recovery().ending == Some(Ending::Succeeded)
    }
}

#[test]
fn readiness_agrees_with_the_real_failover() {
    let (mut runner, mut seen) = (TestRunner::deterministic(), BTreeMap::<&str, usize>::new());
    for _ in 0..CASES {
        let case = cases().new_tree(&mut runner).unwrap().current();
        let fixture = case.build(|replica| replica.probed);
        let readiness = readiness::evaluate(fixture.view());
        let of_datacenter = readiness.datacenter_loss.map(|(_, answer)| (true, answer));
        for (loses_datacenter, answer) in [(false, readiness.primary_loss)].into_iter().chain(of_datacenter) {
            assert_eq!(
                answer.is_ready(),
                case.fails_over(loses_datacenter),
                "{loses_datacenter} {answer:?} {case:?}"
            );
            *seen
                .entry(answer.obstacles.first().map_or("ready", |first| first.cause.reason()))
                .or_default() += 1;
        }
    }
    let expected = "BACK_OFF CLUSTER_BLOCKED DOWNTIME FLEET_BREAKER MAINTENANCE NO_MAJORITY_VERDICT \
                    NO_REACHABLE_REPLICA NO_SAFE_CANDIDATE POSSIBLE_DATA_LOSS RECOVERIES_DISABLED TOO_FEW_ACKERS";
    assert!(expected.split(' ').all(|reason| seen.contains_key(reason)), "{seen:?}");
    assert!(seen["ready"] > CASES / 4, "{seen:?}");
}

#[test]
fn only_a_failover_without_a_candidate_leaves_the_breaker_and_the_backoff() {
    let counts = |world: &World| {
        (world.state.starts.len(), world.state.clusters[&ClusterId("c".into())].retry_not_before_ms > 0)
    };
    let settle = |world: &mut World| {
        let recovery = world.recovery().id;
        world.commit(Change::RecordRefusal { recovery });
        world.commit(Change::LiftBackoff { recovery });
    };
    let mut refused = World::new(RecoveryKind::Failover, None);
    refused.state.policy.never_promote = vec!["^db".into()];
    settle(&mut refused);
    assert_eq!(counts(&refused), (1, false), "the failover is still running");
    refused.run(false);
    assert_eq!(counts(&refused), (1, true));
    settle(&mut refused);
    assert_eq!(counts(&refused), (0, false));

    let mut failed = World::new(RecoveryKind::Failover, None);
    failed.dies_before = Some("drain");
    failed.run(false);
    let recovery = failed.recovery().id;
    failed.commit(Change::BeginUndo { recovery, why: "too slow".into(), fence_unknown: false });
    settle(&mut failed);
    assert_eq!(counts(&failed), (1, true));
}
