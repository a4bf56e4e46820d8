//! Checks that many requests at once cost a server few connections.

use futures::future::join_all;
use quorate_model::server::Flavor;
use quorate_proto::v1::{self as pb, recovery_client::RecoveryClient, topology_client::TopologyClient};
use tonic::{Code, transport::Endpoint};

use crate::{client::TestEnv, servers::one_at_a_time};
use test_support::node::until;

/// What docs/reference/sizing.md asks to reserve for three nodes, and this test's own connection.
const CONNECTIONS_MAX: u32 = 3 * 10 + 1 + 1;

#[tokio::test(flavor = "multi_thread")]
async fn three_hundred_plans_and_checks_at_once_stay_within_the_reserved_connections() {
    let _guard = one_at_a_time().await;
    let Some(env) = TestEnv::start(Flavor::MariaDb).await else { return };
    env.adopt();
    until("there is a plan", || env.group.at(1, &["plan", "orders"]).code == 0);
    let client = async |n: usize| {
        let address = format!("http://127.0.0.1:{}", env.group.nodes[n % 3].client_port);
        let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
        let mut answered = 0;
        for _ in 0..3 {
            let result = if n.is_multiple_of(2) {
                let request = pb::GetPlanRequest { cluster: "orders".into(), ..Default::default() };
                RecoveryClient::new(channel.clone()).get_plan(request).await.map(drop)
            } else {
                let request = pb::CheckRequest { target: "orders".into(), ..Default::default() };
                TopologyClient::new(channel.clone()).check(request).await.map(drop)
            };
            match result {
                Ok(()) => answered += 1,
                Err(status) => assert_eq!(status.code(), Code::ResourceExhausted, "{status}"),
            }
        }
        answered
    };
    assert!(join_all((0..300).map(client)).await.into_iter().sum::<u32>() >= 300);
    for server in &env.servers {
        let most = "SELECT variable_value FROM information_schema.global_status WHERE variable_name = 'Max_used_connections'";
        let most: u32 = server.value(most).await.unwrap().parse().unwrap();
        assert!(most <= CONNECTIONS_MAX, "server {} had {most} connections", server.number);
    }
}
