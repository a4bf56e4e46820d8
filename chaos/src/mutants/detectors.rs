//! The checks and tests that must catch each mutant.

use crate::flavor::Flavor;

/// A check that catches a mutant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum By {
    /// Any check of the simulation.
    Sim,
    Test {
        /// `lib`, or a target under `tests/`.
        target: &'static str,
        /// The full name of the test in that target.
        name: &'static str,
    },
}

/// A mutant and the checks that catch it.
#[derive(Debug)]
pub struct Way {
    pub mistake: &'static str,
    /// Every one of these must catch the mutant.
    pub by: &'static [By],
}

impl By {
    /// Returns the test target that must be built.
    pub fn target(&self) -> Option<&'static str> {
        match self {
            By::Sim => None,
            By::Test { target, .. } => Some(target),
        }
    }

    /// Returns the database servers that the check needs.
    pub fn servers(&self) -> &'static [Flavor] {
        match self.target() {
            Some(target) if target.starts_with("live") => &Flavor::ALL,
            _ => &[],
        }
    }
}

const fn lib(name: &'static str) -> By {
    By::Test { target: "lib", name }
}

const fn live_executor(name: &'static str) -> By {
    By::Test { target: "live_executor", name }
}

const fn way(mutant: &'static str, detectors: &'static [By]) -> Way {
    Way { mistake: mutant, by: detectors }
}

/// All mutants, in the order of `src/mutant.rs`.
pub const WAYS: &[Way] = &[
    way("permit-not-checked", &[live_executor("bounds::mysql::an_expired_permit_sends_nothing")]),
    way(
        "permit-outlives-pause",
        &[
            lib("executor::stall_detector::tests::stall_is_detected_before_and_after_the_next_heartbeat"),
            live_executor("bounds::mysql::a_permit_from_before_a_pause_sends_nothing"),
        ],
    ),
    way(
        "younger-session-lent",
        &[live_executor("bounds::mysql::a_session_younger_than_the_permit_sends_nothing")],
    ),
    way(
        "session-not-confirmed",
        &[lib("daemon::tests::leadership_is_confirmed_again_after_opening_a_session")],
    ),
    way(
        "foreign-driver-goes-on",
        &[lib("daemon::tests::a_driver_stops_as_soon_as_another_node_owns_the_recovery")],
    ),
    way(
        "delegation-not-checked",
        &[
            lib("daemon::tests::delegations::a_fence_is_refused_if_the_requester_does_not_own_the_recovery"),
            lib("daemon::tests::delegations::a_fence_is_refused_for_an_aborted_or_finished_recovery"),
            lib("daemon::tests::delegations::a_fence_is_refused_if_the_recovery_is_aborted_meanwhile"),
        ],
    ),
    way("quorum-counts-reporters", &[By::Sim]),
    way(
        "stale-verdict-accepted",
        &[lib("core::agreement::tests::stale_outdated_blind_and_foreign_verdicts_do_not_count")],
    ),
    way(
        "replicas-not-heard",
        &[By::Test { target: "analysis_cases", name: "scenarios::every_scenario_table_matches" }],
    ),
    way("switchover-holds-no-slot", &[By::Sim]),
    way("block-too-short", &[By::Sim]),
    way("block-from-local-clock", &[By::Sim]),
    way("block-forgotten-in-snapshot", &[By::Sim]),
    way(
        "downtime-ignored-after-restart",
        &[By::Test {
            target: "state_properties",
            name: "a_snapshot_and_the_rest_of_the_log_are_the_whole_log",
        }],
    ),
    way("cluster-switch-ignored", &[By::Sim]),
    way("late-start-executed", &[By::Sim]),
    way(
        "foreign-recovery-begun",
        &[lib("daemon::tests::a_retried_request_does_not_resume_a_recovery_before_its_takeover")],
    ),
    way(
        "decided-anew-by-successor",
        &[lib("core::operation::promotion::tests::next_leader_promotes_the_committed_candidate")],
    ),
    way("end-not-audited", &[By::Sim]),
    way(
        "unknown-taken-for-no",
        &[lib(
            "core::operation::promotion::tests::fences::rollback_lasts_until_the_old_primary_is_read_as_writable",
        )],
    ),
    way(
        "step-rerun-not-idempotent",
        &[live_executor("mysql::a_replica_is_revoked_drained_detached_and_made_writable")],
    ),
    way("fence-after-promote", &[By::Sim]),
    way("drain-skipped", &[By::Sim]),
    way("ackers-after-writable", &[By::Sim]),
    way("published-unverified", &[By::Sim]),
    way("repointed-before-published", &[By::Sim]),
    way("relay-log-not-proven", &[By::Sim]),
    way(
        "others-left-at-stop",
        &[
            live_executor("sessions::mysql::a_receiver_that_was_stopped_is_not_started_by_another_node"),
            live_executor("sessions::mariadb::a_receiver_that_was_stopped_is_not_started_by_another_node"),
        ],
    ),
    way(
        "candidate-by-executed-set",
        &[lib("core::operation::promotion::tests::replica_that_received_most_is_promoted")],
    ),
    way(
        "first-slow-stop-wins",
        &[lib("core::operation::promotion::tests::first_slow_stop_to_end_is_not_preferred")],
    ),
    way(
        "one-acker-too-few-revoked",
        &[lib("core::plan::choose::tests::semi_sync_demands_all_ackers_but_k_minus_one")],
    ),
    way(
        "shrunk-set-accepted",
        &[lib("core::plan::choose::tests::an_acker_whose_set_shrank_counts_as_unreached")],
    ),
    way(
        "restarted-acker-trusted",
        &[lib(
            "core::plan::choose::tests::a_restarted_acker_counts_as_unreachable_until_it_was_seen_caught_up",
        )],
    ),
    way(
        "rejoining-acker-not-listed",
        &[lib(
            "core::replicated::apply::rejoin_tasks::tests::a_rejoining_server_is_recorded_as_an_acker_first",
        )],
    ),
    way(
        "shortened-primary-opened",
        &[lib(
            "core::plan::watermarks::tests::an_old_primary_that_lost_its_own_transactions_stays_read_only",
        )],
    ),
    way(
        "shortened-candidate-promoted",
        &[live_executor("fence::mysql::a_candidate_that_lost_what_it_must_hold_takes_no_writes")],
    ),
    way(
        "switchover-without-equality",
        &[lib("core::plan::choose::tests::a_switchover_waits_for_all_that_the_fenced_primary_holds")],
    ),
    way(
        "loss-not-named",
        &[lib(
            "core::operation::promotion::tests::transactions_that_no_replica_received_are_recorded_as_lost",
        )],
    ),
    way(
        "semi-sync-timeout-ignored",
        &[lib("core::plan::durability::tests::only_a_source_that_waits_for_ever_for_enough_ackers_protects")],
    ),
    way(
        "dry-run-that-acts",
        &[By::Test {
            target: "api_grpc",
            name: "mutations::validating_tells_the_effects_and_changes_nothing",
        }],
    ),
    way("refusal-told-once", &[By::Sim]),
    way(
        "undo-forgets-unknown-stops",
        &[lib(
            "core::operation::promotion::tests::semi_sync_failover_is_rolled_back_if_too_many_ackers_are_unreachable",
        )],
    ),
    way("returned-primary-left-writable", &[By::Sim]),
    way(
        "vote-not-flushed",
        &[lib("raft::node::durability_tests::every_answered_append_and_vote_survives_a_power_cut")],
    ),
    way(
        "applied-index-ahead-of-state",
        &[lib("raft::node::edge_case_tests::a_node_stops_before_a_command_it_does_not_understand")],
    ),
    way(
        "incarnation-not-checked",
        &[lib("raft::node::edge_case_tests::calls_with_a_mismatched_identity_are_rejected")],
    ),
    way(
        "request-id-not-deduplicated",
        &[By::Test { target: "state_properties", name: "every_law_holds_after_every_command" }],
    ),
    way("request-id-not-forwarded", &[By::Sim]),
    way("log-time-from-wall-clock", &[By::Sim]),
    way(
        "changed-server-promoted",
        &[By::Test { target: "state_properties", name: "every_law_holds_after_every_command" }],
    ),
    way(
        "identity-not-checked",
        &[live_executor("bounds::mysql::another_server_under_that_address_is_refused"), By::Sim],
    ),
    way("stranger-believed", &[By::Sim]),
    way("errant-server-promoted", &[By::Sim]),
    way("returned-primary-not-compared", &[By::Sim]),
    way("timeout-is-death", &[By::Sim]),
    way(
        "urgent-round-not-awaited",
        &[lib("core::agreement::tests::soft_evidence_needs_a_finished_urgent_round_on_each_node")],
    ),
    way(
        "saturated-is-dead",
        &[By::Test { target: "analysis_cases", name: "scenarios::every_scenario_table_matches" }],
    ),
];
