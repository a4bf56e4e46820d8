//! Converts the records of drills to protobuf messages.

use super::alias_of;
use quorate_core::{
    plan::drill::DrillView,
    replicated::{
        State,
        drill::{Drill, PhaseResult},
    },
};
use quorate_model::server::ClusterId;
use quorate_proto::v1 as pb;

pub fn drill(state: &State, cluster: &ClusterId, drill: &Drill, now_ms: u64) -> pb::Drill {
    let end = drill.end.as_ref();
    let running = state.drills.running.get(cluster).filter(|_| end.is_none());
    let view =
        running.zip(state.clusters.get(cluster)).map(|(drill, cluster)| DrillView { state, cluster, drill });
    let check_ms = drill.phases.first().map_or(0, |check| check.took_ms);
    pb::Drill {
        id: drill.id,
        cluster: cluster.0.clone(),
        alias: alias_of(state, cluster),
        state: match end {
            None => "running",
            Some(_) if drill.has_failed() => "failed",
            Some(_) => "passed",
        }
        .into(),
        requested_by: drill.by.clone(),
        started_unix_ms: drill.started_wall_ms,
        took_ms: check_ms + end.map_or(now_ms, |end| end.at_ms).saturating_sub(drill.started_ms),
        primary: drill.primary.clone(),
        temporary_primary: drill.temporary_primary.clone(),
        phases: drill.phases.iter().map(phase).collect(),
        running_phase: view.and_then(|view| view.current_phase()).map_or("", |phase| phase.name()).into(),
        failure: end.and_then(|end| end.verdict.failure.clone()).unwrap_or_default(),
        final_primary: end.map(|end| end.primary.clone()).unwrap_or_default(),
        restore_commands: end.map(|end| end.verdict.restore_commands.clone()).unwrap_or_default(),
    }
}

fn phase(result: &PhaseResult) -> pb::DrillPhase {
    pb::DrillPhase {
        name: result.phase.name().into(),
        took_ms: result.took_ms,
        recovery: result.recovery,
        write_pause_ms: result.write_pause_ms,
        failure: result.failure.clone().unwrap_or_default(),
    }
}
