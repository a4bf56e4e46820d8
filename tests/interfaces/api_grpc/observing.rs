//! Tests observe mode: a failure is recorded with what Quorate would have done, and with what another tool
//! did.

use std::{sync::Arc, time::Duration};

use quorate_api::backend::Backend;
use quorate_core::replicated::{Change, observation::Observation};
use quorate_daemon::serve::observe_mode::observe;
use tokio::time::{sleep, timeout};

use super::{
    fake::Fake,
    world::{Log, cluster_id, dead, server, verdict},
};

async fn wait_for_observation(fake: &Fake, condition: impl Fn(&Observation) -> bool) -> Observation {
    let seen = async {
        loop {
            let known = fake.log().state.observations.values().next().cloned();
            match known.filter(|known| condition(known)) {
                Some(known) => return known,
                None => sleep(Duration::from_millis(5)).await,
            }
        }
    };
    timeout(Duration::from_secs(10), seen).await.unwrap()
}

#[tokio::test]
async fn an_observation_records_the_plan_and_the_actual_outcome() {
    let fake = Fake::leading(Log::with_orders());
    *fake.node_2_verdict_age_ms.lock().unwrap() = 20;
    let node: Arc<dyn Backend> = fake.clone();
    let observing = tokio::spawn(observe(node, false));
    fake.apply(Change::ObserveRecoveries { cluster: Some(cluster_id()), why: "a trial".into() });
    for node in 1..=2 {
        fake.apply(Change::ReportVerdict { verdict: verdict(node, 1, dead()) });
    }
    let open = wait_for_observation(&fake, |_| true).await;
    assert_eq!((open.seen.candidate.as_deref(), open.outcome), (Some("db2:3306"), None));

    let generation = fake.log().state.clusters[&cluster_id()].generation;
    let (cluster, primary, why) = (cluster_id(), server(4), "another tool did it".to_owned());
    fake.apply(Change::FollowPrimary { cluster, generation, primary, why });
    let over = wait_for_observation(&fake, |known| known.outcome.is_some()).await;
    assert_eq!((over.id, over.outcome.unwrap().primary.as_deref()), (open.id, Some("db4:3306")));
    assert_eq!(fake.log().state.observations.len(), 1);
    observing.abort();
}
