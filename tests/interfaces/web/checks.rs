//! Load balancer checks, health checks and metrics.

use crate::{
    api_grpc::{
        fake::Fake,
        world::{Log, cluster_id, server},
    },
    web::port::{get, serve, serve_as},
};

#[tokio::test]
async fn one_server_is_the_primary_and_the_others_are_not() {
    let fake = Fake::leading(Log::after_failover());
    let (http, _) = serve(&fake, Default::default()).await;
    for (path, code, part) in [
        ("/primary/orders/db2:3306", 200, "epoch 2"),
        ("/primary/c1/db2:3306", 200, "epoch 2"),
        ("/primary/orders/db1:3306", 503, "the primary is db2:3306"),
        ("/primary/orders/db9:3306", 404, "no server db9:3306"),
        ("/primary/ordres/db2:3306", 404, "orders"),
        ("/primary/orders/db2", 404, "HOST:PORT"),
        ("/primary/orders/db2:3306?max_lag=5s", 400, "no parameters"),
        ("/replica/orders/db2:3306", 503, "the primary"),
        ("/replica/orders/db1:3306?max_lag=5s", 503, ""),
        ("/replica/orders/db3:3306?max_lag=soon", 400, "max_lag"),
        ("/health/live", 200, "alive"),
        ("/health/ready", 200, "node 1 is the leader"),
        ("/health/leader", 200, "this node is the leader"),
    ] {
        let answer = get(http, path).await;
        assert_eq!(answer.code, code, "{path}: {}", answer.body);
        assert!(answer.body.contains(part), "{path}: {}", answer.body);
    }
}

#[tokio::test]
async fn checks_name_the_epoch_of_a_cluster_that_the_node_knows() {
    let fake = Fake::leading(Log::after_failover());
    let (http, _) = serve(&fake, Default::default()).await;
    for path in ["/primary/orders/db1:3306", "/primary/orders/db9:3306", "/replica/orders/db3:3306"] {
        assert!(get(http, path).await.head.contains("quorate-epoch: 2"), "{path}");
    }
    assert!(!get(http, "/primary/ordres/db2:3306").await.head.contains("quorate-epoch"));
}

#[tokio::test]
async fn a_replica_is_no_fresher_than_its_intermediate_source() {
    // db2 has no lag, db3 has lost its source, and db4 is 12 s behind.
    for (source, code, part) in
        [(1, 200, "a replica"), (3, 503, "its source db3:3306"), (4, 503, "12 s behind")]
    {
        let mut log = Log::with_orders();
        let members = &mut log.state.clusters.get_mut(&cluster_id()).unwrap().members;
        members.get_mut(&server(2)).unwrap().source = Some(server(source));
        let (http, _) = serve(&Fake::leading(log), Default::default()).await;
        let answer = get(http, "/replica/orders/db2:3306?max_lag=5s").await;
        assert!(answer.code == code && answer.body.contains(part), "below db{source}: {}", answer.body);
    }
}

#[tokio::test]
async fn without_a_leader_checks_use_the_last_primary_or_fail_as_configured() {
    let fake = Fake::leading(Log::after_failover());
    let (lenient, _) = serve(&fake, Default::default()).await;
    let (strict, _) = serve_as(&fake, Default::default(), false).await;
    assert_eq!(get(strict, "/primary/orders/db2:3306").await.code, 200);
    fake.leader.send_replace(None);
    assert_eq!(get(lenient, "/primary/orders/db2:3306").await.code, 200);
    assert_eq!(get(strict, "/primary/orders/db2:3306").await.code, 503);
    assert_eq!(get(lenient, "/health/ready").await.code, 503);
    assert_eq!(get(lenient, "/health/live").await.code, 200);
    fake.leader.send_replace(Some(2));
    assert_eq!(get(lenient, "/health/leader").await.code, 503);
}

#[tokio::test]
async fn metrics_have_the_expected_series_and_pass_promtool() {
    let fake = Fake::leading(Log::after_failover());
    let (http, _) = serve(&fake, Default::default()).await;
    let metrics = get(http, "/metrics").await;
    assert_eq!(metrics.code, 200);
    for line in [
        "quorate_raft_term 7",
        "quorate_node_is_leader 1",
        "quorate_cluster_primary_epoch{cluster=\"orders\"} 2",
        "quorate_cluster_blocked{cluster=\"orders\"} 1",
        "# TYPE quorate_cluster_problems gauge",
        "# TYPE quorate_recoveries_ended_total counter",
        // These exist before the first failover that this process sees.
        "quorate_recoveries_ended_total{cluster=\"orders\",kind=\"failover\",ending=\"succeeded\"} 0",
        "quorate_recovery_phase_seconds_bucket{cluster=\"orders\",phase=\"open\",le=\"1\"} 0",
    ] {
        assert!(metrics.body.lines().any(|l| l == line), "{line} is not in\n{}", metrics.body);
    }
    crate::web::deploy_files::promtool(&["check", "metrics"], &metrics.body);
}

#[tokio::test]
async fn the_age_of_the_last_good_drill_is_exported_once_there_is_one() {
    let mut log = Log::with_orders();
    let (http, _) = serve(&Fake::leading(Log::with_orders()), Default::default()).await;
    assert!(!get(http, "/metrics").await.body.contains("drill"));
    let day_ago = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 86_400;
    log.state.drills.finished.entry(cluster_id()).or_default().last_passed_wall_ms = Some(day_ago * 1_000);
    let (http, _) = serve(&Fake::leading(log), Default::default()).await;
    let body = get(http, "/metrics").await.body;
    let age = body
        .lines()
        .find_map(|line| line.strip_prefix("quorate_cluster_drill_age_seconds{cluster=\"orders\"} "));
    assert!(age.is_some_and(|age| (86_400.0..90_000.0).contains(&age.parse::<f64>().unwrap())), "{body}");
}
