//! The series of each replica.

use super::{CLUSTERS_PER_YIELD, MAX_CLUSTERS};
use quorate_api::backend::{Backend, read_state};
use quorate_core::analysis::observation::ProbeResult;
use quorate_model::{facts::Receiver, server::ClusterId};
use quorate_wire::metrics::Scrape;

/// Returns the lag and the threads of each replica that responds.
pub(super) async fn collect(node: &dyn Backend) -> Scrape {
    let (mut text, flag) = (Scrape::default(), |is: bool| f64::from(u8::from(is)));
    let ids: Vec<ClusterId> =
        read_state(node, |state| state.clusters.keys().take(MAX_CLUSTERS).cloned().collect());
    for chunk in ids.chunks(CLUSTERS_PER_YIELD) {
        for id in chunk {
            let live = node.live(id);
            read_state(node, |state| {
                let Some(cluster) = state.clusters.get(id) else { return };
                for member in cluster.members.values() {
                    let answered = live
                        .get(&member.server)
                        .filter(|it| matches!(it.last_attempt, Some((ProbeResult::Answered, _))));
                    let channel = answered.and_then(|it| cluster.channel_of(member, &it.facts.as_ref()?.0));
                    let Some(channel) = channel else { continue };
                    let address = member.address.to_string();
                    let labels = [("cluster", cluster.name()), ("server", address.as_str())];
                    let help = "Whether the replica's IO thread is connected to its source.";
                    text.gauge(
                        "quorate_server_io_thread_running",
                        help,
                        &labels,
                        flag(channel.receiver == Receiver::Running),
                    );
                    let help = "Whether the replica's SQL thread runs.";
                    text.gauge(
                        "quorate_server_sql_thread_running",
                        help,
                        &labels,
                        flag(channel.applier_running),
                    );
                    if let Some(lag_s) = channel.lag_s {
                        let help = "Replication lag of the replica. Absent while it is unknown.";
                        text.gauge("quorate_server_lag_seconds", help, &labels, lag_s as f64);
                    }
                }
            });
        }
        tokio::task::yield_now().await;
    }
    text
}
