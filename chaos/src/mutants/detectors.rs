//! The checks and tests that must catch each mutant.

use crate::{flavor::Flavor, targets};

/// A check that catches a mutant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detector {
    /// Any check of the simulation.
    Sim,
    Test {
        /// `lib`, `core`, or a target under `tests/`.
        target: &'static str,
        /// The full name of the test in that target.
        name: &'static str,
    },
    /// A saved shop, which installs the servers that it needs.
    Shop {
        /// The name of its file in `chaos/shops`, without the extension.
        name: &'static str,
        /// The kind of violation that it must report.
        violation: &'static str,
    },
}

/// A mutant and the checks that catch it.
#[derive(Debug)]
pub struct MutantEntry {
    pub mutant: &'static str,
    /// Every one of these must catch the mutant.
    pub detectors: &'static [Detector],
}

impl Detector {
    /// Returns the test target that must be built.
    pub fn target(&self) -> Option<&'static str> {
        match self {
            Detector::Sim => None,
            Detector::Test { target, .. } => Some(target),
            Detector::Shop { .. } => Some(targets::BINARY),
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

const fn unit(target: &'static str, name: &'static str) -> Detector {
    Detector::Test { target, name }
}

const fn core(name: &'static str) -> Detector {
    Detector::Test { target: "core", name }
}

const fn live(name: &'static str) -> Detector {
    Detector::Test { target: "live", name }
}

const fn entry(mutant: &'static str, detectors: &'static [Detector]) -> MutantEntry {
    MutantEntry { mutant, detectors }
}

/// All mutants, in the order of `src/core/mutant.rs`.
pub const MUTANTS: &[MutantEntry] = &[
    entry("permit-not-checked", &[live("executor::bounds::mysql::an_expired_permit_sends_nothing")]),
    entry(
        "permit-outlives-pause",
        &[
            unit("executor", "stall_detector::tests::stall_is_detected_before_and_after_the_next_heartbeat"),
            live("executor::bounds::mysql::a_permit_from_before_a_pause_sends_nothing"),
        ],
    ),
    entry(
        "younger-session-lent",
        &[live("executor::bounds::mysql::a_session_younger_than_the_permit_sends_nothing")],
    ),
    entry(
        "session-not-confirmed",
        &[unit("daemon", "tests::leadership_is_confirmed_again_after_opening_a_session")],
    ),
    entry(
        "foreign-driver-goes-on",
        &[unit("daemon", "tests::a_driver_stops_as_soon_as_another_node_owns_the_recovery")],
    ),
    entry(
        "delegation-not-checked",
        &[
            unit(
                "daemon",
                "tests::delegations::a_fence_is_refused_if_the_requester_does_not_own_the_recovery",
            ),
            unit("daemon", "tests::delegations::a_fence_is_refused_for_an_aborted_or_finished_recovery"),
            unit("daemon", "tests::delegations::a_fence_is_refused_if_the_recovery_is_aborted_meanwhile"),
        ],
    ),
    entry("quorum-counts-reporters", &[Detector::Sim]),
    entry(
        "stale-verdict-accepted",
        &[core("agreement::tests::stale_outdated_blind_and_foreign_verdicts_do_not_count")],
    ),
    entry(
        "replicas-not-heard",
        &[Detector::Test {
            target: "logic",
            name: "analysis_cases::scenarios::every_scenario_table_matches",
        }],
    ),
    entry("switchover-holds-no-lock", &[Detector::Sim]),
    entry("block-too-short", &[Detector::Sim]),
    entry("block-from-local-clock", &[Detector::Sim]),
    entry("block-forgotten-in-snapshot", &[Detector::Sim]),
    entry(
        "downtime-ignored-after-restart",
        &[Detector::Test {
            target: "logic",
            name: "state_properties::a_snapshot_and_the_rest_of_the_log_are_the_whole_log",
        }],
    ),
    entry("cluster-switch-ignored", &[Detector::Sim]),
    entry("late-start-executed", &[Detector::Sim]),
    entry(
        "foreign-recovery-begun",
        &[unit("daemon", "tests::a_retried_request_does_not_resume_a_recovery_before_its_takeover")],
    ),
    entry(
        "decided-anew-by-successor",
        &[core("operation::promotion::tests::next_leader_promotes_the_committed_candidate")],
    ),
    entry("end-not-audited", &[Detector::Sim]),
    entry(
        "unknown-taken-for-no",
        &[core(
            "operation::promotion::tests::fences::rollback_lasts_until_the_old_primary_is_read_as_writable",
        )],
    ),
    entry(
        "step-rerun-not-idempotent",
        &[live("executor::mysql::a_replica_is_revoked_drained_detached_and_made_writable")],
    ),
    entry("fence-after-promote", &[Detector::Sim]),
    entry("drain-skipped", &[Detector::Sim]),
    entry("ackers-after-writable", &[Detector::Sim]),
    entry("published-unverified", &[Detector::Sim]),
    entry("repointed-before-published", &[Detector::Sim]),
    entry("relay-log-not-proven", &[Detector::Sim]),
    entry(
        "others-left-at-stop",
        &[
            live("executor::sessions::mysql::a_receiver_that_was_stopped_is_not_started_by_another_node"),
            live("executor::sessions::mariadb::a_receiver_that_was_stopped_is_not_started_by_another_node"),
        ],
    ),
    entry(
        "candidate-by-executed-set",
        &[core("operation::promotion::tests::replica_that_received_most_is_promoted")],
    ),
    entry(
        "first-slow-stop-wins",
        &[core("operation::promotion::tests::first_slow_stop_to_end_is_not_preferred")],
    ),
    entry(
        "one-acker-too-few-revoked",
        &[core("plan::choose::tests::semi_sync_demands_all_ackers_but_k_minus_one")],
    ),
    entry(
        "shrunk-set-accepted",
        &[core("plan::choose::tests::an_acker_whose_set_shrank_counts_as_unreached")],
    ),
    entry(
        "restarted-acker-trusted",
        &[core("plan::choose::tests::a_restarted_acker_counts_as_unreachable_until_it_was_seen_caught_up")],
    ),
    entry(
        "starting-acker-ignored",
        &[core("plan::choose::tests::ackers::a_silent_replica_that_starts_acknowledging_counts_as_an_acker")],
    ),
    entry("partial-change-repeated", &[core("reconcile::tests::each_rule_acts_as_its_table_says")]),
    entry(
        "rejoining-acker-not-listed",
        &[core("replicated::apply::rejoin_tasks::tests::a_rejoining_server_is_recorded_as_an_acker_first")],
    ),
    entry(
        "shortened-primary-opened",
        &[core("plan::watermarks::tests::an_old_primary_that_lost_its_own_transactions_stays_read_only")],
    ),
    entry(
        "shortened-candidate-promoted",
        &[live("executor::fence::mysql::a_candidate_that_lost_what_it_must_hold_takes_no_writes")],
    ),
    entry(
        "switchover-without-equality",
        &[core("plan::choose::tests::a_switchover_waits_for_all_that_the_fenced_primary_holds")],
    ),
    entry(
        "loss-not-named",
        &[core("operation::promotion::tests::transactions_that_no_replica_received_are_recorded_as_lost")],
    ),
    entry(
        "semi-sync-timeout-ignored",
        &[core("plan::durability::tests::only_a_source_that_waits_for_ever_for_enough_ackers_protects")],
    ),
    entry(
        "dry-run-that-acts",
        &[Detector::Test {
            target: "interfaces",
            name: "api_grpc::mutations::validating_tells_the_effects_and_changes_nothing",
        }],
    ),
    entry("refusal-told-once", &[Detector::Sim]),
    entry(
        "undo-forgets-unknown-stops",
        &[core(
            "operation::promotion::tests::semi_sync_failover_is_rolled_back_if_too_many_ackers_are_unreachable",
        )],
    ),
    entry("returned-primary-left-writable", &[Detector::Sim]),
    entry(
        "vote-not-flushed",
        &[unit("raft", "node::durability_tests::every_answered_append_and_vote_survives_a_power_cut")],
    ),
    entry(
        "applied-index-ahead-of-state",
        &[unit("raft", "node::edge_case_tests::a_node_stops_before_a_command_it_does_not_understand")],
    ),
    entry(
        "incarnation-not-checked",
        &[unit("raft", "node::edge_case_tests::calls_with_a_mismatched_identity_are_rejected")],
    ),
    entry(
        "request-id-not-deduplicated",
        &[Detector::Test { target: "logic", name: "state_properties::every_law_holds_after_every_command" }],
    ),
    entry("request-id-not-forwarded", &[Detector::Sim]),
    entry("log-time-from-wall-clock", &[Detector::Sim]),
    entry(
        "changed-server-promoted",
        &[Detector::Test { target: "logic", name: "state_properties::every_law_holds_after_every_command" }],
    ),
    entry(
        "identity-not-checked",
        &[live("executor::bounds::mysql::another_server_under_that_address_is_refused"), Detector::Sim],
    ),
    entry("stranger-believed", &[Detector::Sim]),
    entry(
        "errant-server-promoted",
        &[core("plan::choose::tests::errant::a_harmless_errant_server_is_a_last_resort")],
    ),
    entry(
        "errant-rows-promoted",
        &[core("plan::choose::tests::errant::errant_changes_of_data_need_a_waiver")],
    ),
    entry(
        "unsent-transactions-dropped",
        &[core("plan::choose::tests::errant::what_the_primary_cannot_send_is_not_dropped_without_a_waiver")],
    ),
    entry("returned-primary-not-compared", &[Detector::Sim]),
    entry("timeout-is-death", &[Detector::Sim]),
    entry(
        "urgent-round-not-awaited",
        &[core("agreement::tests::soft_evidence_needs_a_finished_urgent_round_on_each_node")],
    ),
    entry(
        "saturated-is-dead",
        &[Detector::Test {
            target: "logic",
            name: "analysis_cases::scenarios::every_scenario_table_matches",
        }],
    ),
    entry("backoff-outlasts-cause", &[Detector::Sim]),
    entry("incomplete-transaction-unseen", &[Detector::Sim]),
    entry("waiting-commits-not-fenced", &[Detector::Sim]),
    entry("fenced-before-decision", &[Detector::Sim]),
    entry("history-loss-not-recorded", &[Detector::Sim]),
    entry("stopped-replica-started", &[Detector::Sim]),
    entry("outage-without-evidence", &[Detector::Sim]),
    entry("breaker-ignored", &[Detector::Sim]),
    entry("queue-unlimited", &[Detector::Sim]),
    entry("direct-with-semi-sync", &[Detector::Sim]),
    entry("semi-sync-not-restored", &[Detector::Sim]),
    entry("errant-erased-unsaved", &[Detector::Sim]),
    entry(
        "stale-evidence-trusted",
        &[core(
            "operation::reseed::tests::automatic::each_broken_assumption_prevents_the_announcement_and_ends_an_announced_reseed",
        )],
    ),
    entry(
        "positions-not-compared",
        &[core(
            "plan::choose::by_position::tests::the_furthest_replica_is_promoted_and_the_others_are_warned_about",
        )],
    ),
    entry("drain-abandoned", &[Detector::Sim]),
    entry(
        "failed-acker-retried",
        &[core(
            "operation::promotion::tests::setbacks::too_few_ackers_applies_when_the_only_acker_cannot_be_connected",
        )],
    ),
    entry(
        "dead-candidate-awaited",
        &[core(
            "operation::promotion::tests::setbacks::a_candidate_that_dies_while_it_applies_is_replaced_at_once",
        )],
    ),
    entry(
        "unacknowledged-commit-required",
        &[core("operation::promotion::tests::setbacks::only_what_an_acker_has_forbids_a_failover")],
    ),
    entry("failed-promotion-not-resumed", &[core("reconcile::tests::each_rule_acts_as_its_table_says")]),
    entry(
        "only-leader-unfences",
        &[unit("daemon", "tests::delegations::the_fence_is_lifted_for_the_leader_only_in_a_rollback")],
    ),
    entry(
        "rollback-crosses-history-loss",
        &[core(
            "operation::promotion::tests::setbacks::a_rollback_attaches_no_replica_across_a_history_loss",
        )],
    ),
    entry(
        "followers-not-checked",
        &[core(
            "operation::promotion::tests::setbacks::a_candidate_whose_format_stops_the_other_replicas_comes_last",
        )],
    ),
    entry(
        "read-only-request-ignored",
        &[core(
            "operation::promotion::tests::setbacks::the_successor_of_a_primary_that_is_read_only_by_request_never_opens",
        )],
    ),
    entry("pause-taken-for-death", &[Detector::Sim]),
    entry(
        "binlogs-of-two-servers-compared",
        &[core("plan::choose::by_position::tests::only_positions_in_the_binlogs_of_one_server_are_compared")],
    ),
    entry(
        "transactions-only-counted",
        &[core("plan::binlog_match::tests::a_position_needs_the_same_transactions_in_the_same_order")],
    ),
    entry(
        "channel-position-ignored",
        &[core("plan::binlog_match::tests::a_channel_must_continue_where_the_binlog_ends")],
    ),
    entry("restore-taken-for-restart", &[core("reconcile::tests::each_rule_acts_as_its_table_says")]),
    entry("rewind-taken-for-done", &[Detector::Sim]),
    entry("prepared-xa-left-open", &[core("reconcile::tests::each_rule_acts_as_its_table_says")]),
    entry(
        "donors-own-writes-copied",
        &[core("plan::binlog_match::tests::a_donor_sends_no_write_of_its_own")],
    ),
    entry(
        "asynchronous-failed-over",
        &[core("plan::proof::tests::without_semi_sync_an_operator_must_choose")],
    ),
    entry(
        "unprotected-failed-over",
        &[core("plan::proof::tests::the_key_does_not_cover_an_unprotected_cluster")],
    ),
    entry(
        "shutdown-ruled-out",
        &[core("plan::proof::tests::a_primary_that_goes_while_commits_wait_is_awaited")],
    ),
    entry(
        "released-commits-ignored",
        &[core("plan::proof::tests::a_released_commit_must_be_on_the_candidate")],
    ),
    entry("failover-removed-silently", &[core("reconcile::tests::each_rule_acts_as_its_table_says")]),
    entry(
        "interrupted-session-spared",
        &[Detector::Shop { name: "statement-time-limit", violation: "durability/lost" }],
    ),
];
