//! Tests the plans that depend on how a server applies its relay log.

use super::*;
use crate::samples::id;

#[test]
fn an_acker_that_is_briefly_behind_can_be_reset() {
    let (cluster, mut facts) = random_topology(&mut 1, 2);
    for (lag_s, is_planned) in [(2, true), (30, false)] {
        let acker = facts.get_mut(&id(2)).unwrap();
        acker.semi_sync.replica_enabled = Some(true);
        acker.channels[0].received = samples::set(&format!("{}:1-9000", id(1)));
        acker.channels[0].lag_s = Some(lag_s);
        let (topology, reset) = (ClusterTopology::new(&cluster, &facts), ServerRequest::ReceiveAnew);
        assert_eq!(server_request::plan(&samples::state(), &topology, &id(2), &reset).is_ok(), is_planned);
    }
}

#[test]
fn only_a_replica_that_is_below_a_delayed_server_already_may_follow_it() {
    for (source_of_3, is_planned) in [(2, true), (1, false)] {
        let (mut cluster, mut facts) = random_topology(&mut 1, 4);
        follow(&mut cluster, &mut facts, 3, source_of_3);
        follow(&mut cluster, &mut facts, 4, 3);
        facts.get_mut(&id(2)).unwrap().channels[0].delay_s = 3;
        assert_eq!(planned(&cluster, &facts, &Edges::from([(id(4), id(2))])).is_ok(), is_planned);
    }
}

#[test]
fn no_marker_leads_to_a_source_that_reorders_commits() {
    let (mut cluster, mut facts) = random_topology(&mut 1, 3);
    follow(&mut cluster, &mut facts, 3, 1);
    facts.get_mut(&id(3)).unwrap().channels[0].by_gtid = false;
    let (source, requested) = (id(2), Edges::from([(id(3), id(2))]));
    let mut topology = ClusterTopology::new(&cluster, &facts);
    topology.marked = true;
    assert!(plan(&topology, &requested).is_ok());
    topology.reordering.insert(&source);
    assert!(plan(&topology, &requested).unwrap_err().to_string().contains("in any order"));
}

#[test]
fn the_start_of_a_failed_applier_comes_with_a_warning() {
    for error in [Some((1062, "Duplicate entry".to_owned())), None] {
        let (cluster, mut facts) = random_topology(&mut 1, 2);
        let channel = &mut facts.get_mut(&id(2)).unwrap().channels[0];
        (channel.applier_running, channel.applier_error) = (false, error.clone());
        let topology = ClusterTopology::new(&cluster, &facts);
        let (plan, _) =
            server_request::plan(&samples::state(), &topology, &id(2), &ServerRequest::Start).unwrap();
        let notes = notes::for_plan(&topology, &plan);
        assert_eq!(notes.iter().any(|note| note.contains("error 1062")), error.is_some(), "{notes:?}");
    }
}

#[test]
fn the_rollback_of_a_stop_starts_only_a_channel_that_was_started() {
    for (receiver, is_rolled_back) in [(Receiver::Running, true), (Receiver::Stopped, false)] {
        let (cluster, mut facts) = random_topology(&mut 0, 2);
        facts.get_mut(&samples::id(2)).unwrap().channels[0].receiver = receiver;
        let topology = ClusterTopology::new(&cluster, &facts);
        let (plan, _) =
            server_request::plan(&samples::state(), &topology, &samples::id(2), &ServerRequest::Stop)
                .unwrap();
        assert_eq!(plan.stages[0][0].rollback_job().is_some(), is_rolled_back);
    }
}

#[test]
fn a_mariadb_replica_keeps_the_relay_log_that_its_dead_source_cannot_send_again() {
    let (state, cluster) = (samples::state(), samples::cluster(Flavor::MariaDb, 2));
    for (receiver, request, is_refused) in [
        (Receiver::Connecting, ServerRequest::Start, false),
        (Receiver::Connecting, ServerRequest::Stop, true),
        (Receiver::Connecting, ServerRequest::Restart, true),
        (Receiver::Stopped, ServerRequest::Start, true),
        (Receiver::Stopped, ServerRequest::Stop, false),
        (Receiver::Stopped, ServerRequest::Restart, true),
        (Receiver::Stopped, ServerRequest::Delay(0), true),
        (Receiver::Connecting, ServerRequest::Skip, true),
    ] {
        let mut replica = samples::facts(Flavor::MariaDb, 2);
        let channel = &mut replica.channels[0];
        (channel.receiver, channel.applier_running) = (receiver, false);
        channel.received = GtidSet::parse(Flavor::MariaDb, "0-1-999999").unwrap();
        channel.applier_error = (request == ServerRequest::Skip).then(|| (1062, "duplicate".into()));
        let mut facts = BTreeMap::from([(samples::id(2), replica)]);
        let plan = |facts: &_| {
            server_request::plan(&state, &ClusterTopology::new(&cluster, facts), &samples::id(2), &request)
        };
        assert_eq!(plan(&facts).is_err(), is_refused, "{request:?} while {receiver:?}");
        facts.insert(samples::id(1), samples::facts(Flavor::MariaDb, 1));
        let (allowed, _) = plan(&facts).expect("its source is alive");
        let has_rollback = allowed.stages[0][0].rollback_job().is_some();
        assert!(request != ServerRequest::Stop || !has_rollback, "a rollback would start the SQL thread");
    }
}

#[test]
fn a_restarted_mariadb_replica_keeps_relay_log_that_it_no_longer_lists() {
    let (state, cluster) = (samples::state(), samples::cluster(Flavor::MariaDb, 2));
    for (applied, is_refused) in [(400, true), (900, false)] {
        let mut replica = samples::facts(Flavor::MariaDb, 2);
        let channel = &mut replica.channels[0];
        (channel.receiver, channel.applier_running) = (Receiver::Stopped, false);
        channel.received = GtidSet::empty(Flavor::MariaDb);
        channel.read_position = ("binlog.000001".into(), 900);
        channel.executed_position = ("binlog.000001".into(), applied);
        let facts = BTreeMap::from([(samples::id(2), replica)]);
        let topology = ClusterTopology::new(&cluster, &facts);
        let plan = server_request::plan(&state, &topology, &samples::id(2), &ServerRequest::Start);
        assert_eq!(plan.is_err(), is_refused, "applied up to {applied}");
    }
}

#[test]
fn no_request_leaves_a_receiving_mariadb_replica_stopped() {
    let (state, cluster) = (samples::state(), samples::cluster(Flavor::MariaDb, 2));
    let plan = |facts: &_, request| {
        server_request::plan(&state, &ClusterTopology::new(&cluster, facts), &samples::id(2), &request)
    };
    let mut delayed = samples::facts(Flavor::MariaDb, 2);
    delayed.channels[0].delay_s = 60;
    delayed.channels[0].received = GtidSet::parse(Flavor::MariaDb, "0-1-999999").unwrap();
    let mut facts = BTreeMap::from([(samples::id(2), delayed)]);
    assert!(plan(&facts, ServerRequest::Restart).is_err(), "its source is unreachable");
    facts.insert(samples::id(1), samples::facts(Flavor::MariaDb, 1));
    assert!(plan(&facts, ServerRequest::Restart).is_ok() && plan(&facts, ServerRequest::Delay(5)).is_ok());
    facts.get_mut(&samples::id(2)).unwrap().channels[0].applier_running = false;
    assert!(plan(&facts, ServerRequest::Delay(5)).is_err(), "its SQL thread is stopped");
}
