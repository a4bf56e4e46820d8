//! Reports this node's own trouble with probing, as problems and as log lines.

use std::time::Duration;

use crate::base::context::NodeContext;
use quorate_api::backend::ProblemView;
use quorate_core::analysis::{Code, rows};
use quorate_probe::ProbeHealth;

/// Interval at which the log is brought up to date.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the current problems of this node.
pub fn problems(context: &NodeContext) -> Vec<ProblemView> {
    let node = context.node_id();
    let view = |(code, text)| {
        let rows::CodeInfo { class, severity, .. } = rows::code_info(code);
        let nodes = vec![node];
        ProblemView {
            code,
            class,
            severity,
            repair: "nothing",
            orchestrator: None,
            server: None,
            text,
            nodes,
        }
    };
    describe(node, context.ports.servers.probe_health()).into_iter().map(view).collect()
}

fn describe(node: u64, health: ProbeHealth) -> Vec<(Code, String)> {
    let factor = health.replica_interval_factor;
    let overloaded = (factor > 1).then(|| {
        let text =
            format!("node {node} is overloaded, and probes replicas at {factor} times the usual interval");
        (Code::NodeOverloaded, text)
    });
    let exhausted = health.exhausted.map(|shortage| {
        (Code::NodeOutOfResources, format!("node {node} is {shortage}; {}", shortage.resource.remedy()))
    });
    exhausted.into_iter().chain(overloaded).collect()
}

/// Logs each problem when it begins and when it ends.
pub(crate) async fn log_changes(context: NodeContext) {
    let mut logged: Vec<Code> = Vec::new();
    loop {
        context.sleep(CHECK_INTERVAL).await;
        let current = describe(context.node_id(), context.ports.servers.probe_health());
        for (code, text) in current.iter().filter(|(code, _)| !logged.contains(code)) {
            tracing::warn!(problem = %code, "{text}");
        }
        let before = std::mem::replace(&mut logged, current.into_iter().map(|(code, _)| code).collect());
        for code in before.iter().filter(|code| !logged.contains(code)) {
            tracing::info!(problem = %code, "a problem of this node has ended");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_probe::Exhaustion;
    use quorate_session::Resource;

    #[test]
    fn shedding_and_a_shortage_are_problems_of_the_node() {
        assert_eq!(describe(2, ProbeHealth::default()), []);
        let shortage = Exhaustion { resource: Resource::Files, session_files: 990, file_limit: 1_024 };
        let mut health = ProbeHealth::default();
        (health.replica_interval_factor, health.exhausted) = (3, Some(shortage));
        let problems = describe(2, health);
        let [(Code::NodeOutOfResources, files), (Code::NodeOverloaded, load)] = &problems[..] else {
            panic!("unexpected problems: {problems:?}");
        };
        assert!(files.contains("990 of 1024") && files.contains("ulimit -n"), "{files}");
        assert_eq!(load, "node 2 is overloaded, and probes replicas at 3 times the usual interval");
    }
}
