//! Cluster states for the unit tests of `facts` and `route`.

use super::facts::{ClusterSnapshot, ClusterView, Duty, Replica};
use quorate_model::address::Address;

pub fn db(port: u16) -> Address {
    Address::new("db", port)
}

/// Returns a replicating server under a policy that allows 10 s of lag.
pub fn replica(port: u16, datacenter: &str, lag_s: u64) -> Replica {
    Replica {
        address: db(port),
        datacenter: datacenter.to_owned(),
        in_service: true,
        is_reachable: true,
        at_max_connections: false,
        replicates: true,
        lag_within_limit: lag_s <= 10,
        lag_s: Some(lag_s),
    }
}

/// Returns a snapshot of an idle cluster with a reachable primary and no replicas.
pub fn snapshot(index: u64, epoch: u64, primary_port: u16) -> ClusterSnapshot {
    ClusterSnapshot {
        index,
        cluster: "c".to_owned(),
        epoch,
        primary: Some(db(primary_port)),
        duty: Duty::Required,
        idle: true,
        reaches_primary: true,
        replicas: Vec::new(),
    }
}

/// Returns a view at log index 10 and epoch 1, whose primary is `db(1)`.
pub(crate) fn view_with(replicas: Vec<Replica>) -> ClusterView {
    let mut view = ClusterView::default();
    view.apply_snapshot(ClusterSnapshot { replicas, ..snapshot(10, 1, 1) }, None);
    view
}
