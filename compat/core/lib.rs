//! The released library `quorate-core`: Quorate's decisions, as pure functions.
//!
//! It gains no items. New programs use the gRPC API, through `quorate-proto`.

mod machines;

#[doc(hidden)]
#[deprecated = "renamed"]
pub use crate::operation::promotion as recovery;

pub mod agreement {
    #[doc(no_inline)]
    pub use living::agreement::{
        AgreedFailure, DatedVerdict, VoteContext, agree, agree_on_canary_check, is_failover_due,
        is_failure_over, is_healthy_again, majority,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::agreement::{
        AgreedFailure as Agreed, VoteContext as Question, agree_on_canary_check as agree_on_witness,
        is_healthy_again as is_over,
    };
}

pub mod analysis {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use crate::analysis::{
        repairable as ailing, replica_evidence as replica_sign, replica_evidence as testimony,
    };
    #[doc(no_inline)]
    pub use living::analysis::{
        Class, Code, Evidence, Finding, PrimaryEvidence, Repair, ReplicaEvidence, Severity, Verdict,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::analysis::{PrimaryEvidence as PrimarySign, ReplicaEvidence as ReplicaSign};

    pub mod checks {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::analysis::checks::run_all as of_server;
        #[doc(no_inline)]
        pub use living::analysis::checks::{Check, Finding, limits, run_all, unconfirmed, would_fail};

        pub mod grants {
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::analysis::checks::grants::missing_for_promotion as hinder;
            #[doc(no_inline)]
            pub use living::analysis::checks::grants::{
                fails_promotion, for_events, for_events_of_primary, missing, missing_for_promotion,
            };
        }
    }

    pub mod commit_stall {
        #[doc(no_inline)]
        pub use living::analysis::commit_stall::{CommitStall, FENCE_WAS_BLOCKED, PendingCommits};
    }

    pub mod derive {
        #[doc(no_inline)]
        pub use living::analysis::derive::{PrimaryView, Reachability};
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::analysis::derive::{PrimaryView as Derived, Reachability as Reach};
    }

    pub mod lag {
        #[doc(no_inline)]
        pub use living::analysis::lag::Lags;
    }

    pub mod members {
        #[doc(no_inline)]
        pub use living::analysis::members::{MemberRow, problems, rows};

        pub mod server {
            #[doc(no_inline)]
            pub use living::analysis::members::server::{ServerReachability, ServerView, format_duration};
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::analysis::members::server::{
                ServerReachability as Presence, ServerView as Server, format_duration as span,
            };
        }
    }

    pub mod node {
        #[doc(no_inline)]
        pub use living::analysis::node::{CODES, UnstoredCode as AddedCode};
    }

    pub mod observation {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::analysis::observation::ProbeResult as AttemptEnd;
        #[doc(no_inline)]
        pub use living::analysis::observation::{Advance, Discontinuity, Observation, ProbeResult};
    }

    pub mod orchestrator {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::analysis::orchestrator::{ReplicaSummary as Below, UNMAPPED_NAMES as ELSEWHERE};
        #[doc(no_inline)]
        pub use living::analysis::orchestrator::{ReplicaSummary, UNMAPPED_NAMES, name};
    }

    pub mod problem {
        #[doc(no_inline)]
        pub use living::analysis::problem::{
            NO_SERVERS, Problem, View, finding, primary_problems, problems, suspected, suspected_from_ms,
        };
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::analysis::problem::{NO_SERVERS as NOBODY, primary_problems as of_primary};
    }

    pub mod receiver {
        #[doc(no_inline)]
        pub use living::analysis::receiver::{ReceiverIdle, misses_transactions, silent_for_ms};
    }

    pub mod repairable {
        #[doc(no_inline)]
        pub use living::analysis::repairable::{
            RepairableProblems, find, is_unreachable, makes_primary_writable, repairs_sources,
        };
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::analysis::repairable::{
            RepairableProblems as Ailing, find as seen, makes_primary_writable as opens,
        };
    }

    pub mod replica_evidence {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::analysis::replica_evidence::ReplicaView as Replica;
        #[doc(no_inline)]
        pub use living::analysis::replica_evidence::{ReplicaView, SHORT_HEARTBEAT_MS, is_connection_error};
    }

    pub mod rows {
        #[doc(no_inline)]
        pub use living::analysis::rows::{
            CodeInfo, ROWS, Row, STRUCTURE_ROWS, all_code_info, code_info, repair,
        };
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::analysis::rows::{
            CodeInfo as Meaning, all_code_info as meanings, code_info as meaning, code_info as row,
        };
    }

    pub mod sources {
        #[doc(no_inline)]
        pub use living::analysis::sources::dead;
    }

    pub mod unrepaired {
        #[doc(no_inline)]
        pub use living::analysis::unrepaired::why;
    }
}

pub mod operation {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use crate::operation::authorization as warrant;

    pub mod authorization {
        #[doc(no_inline)]
        pub use living::operation::authorization::Authorization;
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::operation::authorization::Authorization as Warrant;
    }

    pub mod promotion {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use crate::machines::PromotionMachine as Machine;
        #[doc(no_inline)]
        pub use living::operation::promotion::{Context, Event, Interrupted, Stage, StepId};

        pub use living::released::Effect;

        pub use crate::machines::PromotionMachine;
    }

    pub mod reseed {
        #[doc(no_inline)]
        pub use living::operation::reseed::{ReadScope, ReseedStep, read_scope};

        pub use living::released::ReseedAction as NextAction;

        pub use crate::machines::ReseedMachine;
    }

    pub mod sequence {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use crate::operation::sequence::canary as witness;
        #[doc(no_inline)]
        pub use living::operation::sequence::{ActionFailure, ActionResult, SequenceContext};

        pub use living::released::SequenceAction as NextAction;

        pub use crate::machines::Sequence;
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::operation::sequence::{
            ActionFailure as NotDone, ActionResult as Ended, SequenceContext as Now,
        };
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::released::SequenceAction as Turn;

        pub mod canary {

            pub use crate::machines::{restart, settle};
        }

        pub mod job {
            #[doc(no_inline)]
            pub use living::operation::sequence::job::{CATCH_UP_MS, describe_result, target};

            pub use crate::machines::sequence_for;
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use crate::machines::sequence_for as of;
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::operation::sequence::job::describe_result as told;
        }

        pub mod rejoin {
            #[doc(no_inline)]
            pub use living::operation::sequence::rejoin::Rejoin;
        }
    }

    pub mod stages {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::operation::stages::NextWork as Next;
        #[doc(no_inline)]
        pub use living::operation::stages::{NextWork, next};
    }
}

pub mod plan {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use crate::plan::{
        canary as witness, external_change as outside, next_candidate as next, placement as place,
        repair as mend, watermarks as marks,
    };

    pub mod admission {
        #[doc(no_inline)]
        pub use living::plan::admission::{Admission, Demand, PLACE_HELD_MS, needs_place};
    }

    pub mod applied {
        #[doc(no_inline)]
        pub use living::plan::applied::{
            DRAINED_READING_MS, can_resend, has_delayed_relay_log, has_lost_relay_log, is_applied,
            is_drained, position_after_errant, start_would_lose, stop_would_strand,
        };
    }

    pub mod arrange {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use crate::plan::arrange::{
            change_request as wish, detach as apart, move_request as ask, orphans as rescue,
            server_request as chores, topology as fleet,
        };
        #[doc(no_inline)]
        pub use living::plan::arrange::{
            ClusterTopology, Edges, MoveRequest, Plan, ServerRequest, TopologyEntry, plan,
        };
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::arrange::{
            ClusterTopology as Fleet, MoveRequest as Ask, ServerRequest as Want, TopologyEntry as Seat,
        };

        pub mod acks {
            #[doc(no_inline)]
            pub use living::plan::arrange::acks::plan;

            pub mod enough {
                #[doc(no_inline)]
                pub use living::plan::arrange::acks::enough::{
                    ConnectedReplicas, acknowledge, check, check_raise, is_dependable, is_in_effect, restore,
                };
            }
        }

        pub mod change_request {
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::plan::arrange::change_request::{
                ChangeRequest as Wish, ClusterReading as Reading,
            };
            #[doc(no_inline)]
            pub use living::plan::arrange::change_request::{ChangeRequest, ClusterReading, start};
        }

        pub mod detach {
            #[doc(no_inline)]
            pub use living::plan::arrange::detach::plan;
        }

        pub mod move_request {
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::plan::arrange::move_request::MoveRequest as Ask;
            #[doc(no_inline)]
            pub use living::plan::arrange::move_request::{MoveRequest, edges, names};
        }

        pub mod notes {
            #[doc(no_inline)]
            pub use living::plan::arrange::notes::for_plan;
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::plan::arrange::notes::for_plan as of;
        }

        pub mod orphans {
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::plan::arrange::orphans::OrphanMoves as Rescue;
            #[doc(no_inline)]
            pub use living::plan::arrange::orphans::{OrphanMoves, plan};
        }

        pub mod pair {
            #[doc(no_inline)]
            pub use living::plan::arrange::pair::plan;
        }

        pub mod rules {
            #[doc(no_inline)]
            pub use living::plan::arrange::rules::{
                CATCH_UP_S, check_back_in_service, check_detach, check_move, errant, errant_selection,
                required_on_source,
            };
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::plan::arrange::rules::{
                check_back_in_service as is_back, check_detach as may_leave, check_move as may_follow,
                required_on_source as must_hold,
            };
        }

        pub mod server_request {
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::plan::arrange::server_request::ServerRequest as Want;
            #[doc(no_inline)]
            pub use living::plan::arrange::server_request::{ServerRequest, plan};
        }

        pub mod topology {
            #[doc(no_inline)]
            pub use living::plan::arrange::topology::{ClusterTopology, TopologyEntry};
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::plan::arrange::topology::{ClusterTopology as Fleet, TopologyEntry as Seat};
        }
    }

    pub mod canary {
        #[doc(no_inline)]
        pub use living::plan::canary::choose;
    }

    pub mod choose {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::choose::DecisionInputs as Sets;
        #[doc(no_inline)]
        pub use living::plan::choose::{DecisionInputs, decide};

        pub mod ahead {
            #[doc(no_inline)]
            pub use living::plan::choose::ahead::transactions;
        }

        pub mod second_tier {
            #[doc(hidden)]
            #[deprecated = "renamed"]
            pub use living::plan::choose::second_tier::is_behind_binlog_server as is_fed;
            #[doc(no_inline)]
            pub use living::plan::choose::second_tier::{is_behind_binlog_server, source};
        }
    }

    pub mod drill {
        #[doc(no_inline)]
        pub use living::plan::drill::{DrillAction, DrillView, Verification, delays, obstacles, summarize};
    }

    pub mod durability {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::durability::all_caught_up as hold_all;
        #[doc(no_inline)]
        pub use living::plan::durability::{
            FOREVER_MS, acknowledges, all_caught_up, binlog_server_may_acknowledge, has_replica_side,
            leaving, observed, too_few, weakness, without_source_side,
        };
    }

    pub mod events {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::events::EventMove as Move;
        #[doc(no_inline)]
        pub use living::plan::events::{
            EventMove, STEP, StatusChanges, needs_inventory, status_changes, to_move,
        };
    }

    pub mod external_change {
        #[doc(no_inline)]
        pub use living::plan::external_change::{ExternalChange, detect};
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::external_change::{
            ExternalChange as Outside, detect as changed_by_others, detect as judge,
        };
    }

    pub mod next_candidate {
        #[doc(no_inline)]
        pub use living::plan::next_candidate::choose;
    }

    pub mod outage {
        #[doc(no_inline)]
        pub use living::plan::outage::{
            Site, back_alert, datacenter_of, lost_alert, reported_lost, unreachable_text,
        };
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::outage::{
            back_alert as back, lost_alert as lost, reported_lost as told, unreachable_text as silent,
        };
    }

    pub mod placement {
        #[doc(no_inline)]
        pub use living::plan::placement::{DETACHED_FOR_MS, WritableReplica, writable_replica};

        pub use crate::machines::{left_behind, left_behind_in};
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::placement::{WritableReplica as Beside, writable_replica as beside};
    }

    pub mod preview {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::preview::{PreviewRequest as Previewed, PreviewRequest as Wish};
        #[doc(no_inline)]
        pub use living::plan::preview::{PreviewRequest, decide, semi_sync, start_command};

        pub use crate::machines::stages;
    }

    pub mod readiness {
        #[doc(no_inline)]
        pub use living::plan::readiness::{
            Answer, Cause, Nature, Obstacle, Probes, Readiness, Voter, evaluate,
        };
    }

    pub mod rejoin {
        #[doc(no_inline)]
        pub use living::plan::rejoin::{
            Comparison, FATAL_SOURCE_ERRORS, channel_from_other_source, compare, missed_a_replica,
            permanent_refusal, reason_to_wait,
        };
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::rejoin::{
            Comparison as Return, FATAL_SOURCE_ERRORS as SOURCE_REFUSES,
            channel_from_other_source as follows_another, compare as judge,
            permanent_refusal as refused_for_good, reason_to_wait as not_yet,
        };
    }

    pub mod repair {
        #[doc(no_inline)]
        pub use living::plan::repair::plan;
    }

    pub mod reseed {
        #[doc(no_inline)]
        pub use living::plan::reseed::{
            Readings, ReseedPlan, ReseedRequest, listed_replicas, plan, unsaved_text,
        };

        pub mod donor {
            #[doc(no_inline)]
            pub use living::plan::reseed::donor::{DonorChoice, DonorRequest, choose};
        }
    }

    pub mod revoked {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::revoked::select as of;
        #[doc(no_inline)]
        pub use living::plan::revoked::{by_verdicts, select};
    }

    pub mod second_step {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::second_step::{preceding_failover as after, preferred_replica as better};
        #[doc(no_inline)]
        pub use living::plan::second_step::{preceding_failover, preferred_replica, rank};
    }

    pub mod starved {
        #[doc(no_inline)]
        pub use living::plan::starved::StarvationTracker;
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::starved::StarvationTracker as Waiting;
    }

    pub mod step {
        #[doc(no_inline)]
        pub use living::{
            step::{Blocker, SourceOptions, StepEnd, StepReport},
            structure::Target,
        };

        pub use living::released::{Action, Step};
    }

    pub mod switchover {
        #[doc(no_inline)]
        pub use living::plan::switchover::refusals;
    }

    pub mod watermarks {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::plan::watermarks::{
            Watermark as Mark, Watermark as Remembered, Watermarks as Marks, lost_transactions as shrunk,
            merge as raise, possible_loss as doubt, reason_to_stay_read_only as unfit_to_open,
        };
        #[doc(no_inline)]
        pub use living::plan::watermarks::{
            Watermark, Watermarks, lost_transactions, merge, possible_loss, reason_to_stay_read_only,
        };
    }

    pub mod write_probe {
        #[doc(no_inline)]
        pub use living::plan::write_probe::is_wanted;
    }
}

pub mod publish {
    #[doc(no_inline)]
    pub use living::publish::{
        Event, Notification, Recipient, RecoverySummary, check, is_superseded, next, pre_failover_input,
        primaries, primary, recipients, required,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::publish::{
        Notification as Next, RecoverySummary as Change, pre_failover_input as question,
    };

    pub mod orchestrator {
        #[doc(no_inline)]
        pub use living::publish::orchestrator::HookVariables;
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::publish::orchestrator::HookVariables as Names;
    }

    pub mod pre_hooks {
        #[doc(no_inline)]
        pub use living::publish::pre_hooks::{HookTrigger, selected};
    }

    pub mod retry {
        #[doc(no_inline)]
        pub use living::publish::retry::{PROBLEM_MS, RetryDecision, after_failure};
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::publish::retry::{RetryDecision as Verdict, after_failure as after};
    }
}

pub mod reconcile {
    #[doc(no_inline)]
    pub use living::reconcile::{
        AfterStep, ClusterView, Failure, GroupView, Key, Memory, affects_rules, interval_ms, next_pass_ms,
    };

    pub use living::released::{Intent, Outcome, Response, Task};

    pub use crate::machines::{reconcile_cluster as reconcile, reconcile_group, reconcile_write_probe};

    pub mod rules {
        #[doc(no_inline)]
        pub use living::reconcile::rules::Report;
    }
}

pub mod refusal {
    #[doc(no_inline)]
    pub use living::refusal::{Considered, GENERATION, Refusal};
}

pub mod replicated {
    #[doc(hidden)]
    pub mod drain {
        pub use living::replicated::drain::{Drain, DrainUpdate, StartDrain};
    }
    #[doc(hidden)]
    pub mod problems {
        pub use living::replicated::problems::{ProblemEvent, RecordedProblem};
    }

    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use crate::{
        refusal,
        structure::{self as cluster, rejoin_tasks as orders},
    };
    #[doc(no_inline)]
    pub use living::replicated::{
        Agreement, AuditEntry, Changed, Decision, Ending, EventKind, Job, JobKind, Operation,
        OperationStatus, Outcome, Phase, Recovery, RecoveryKind, State, StepRecord, apply, query,
    };

    pub use living::released::{Change, Command};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::{
        refusal::Refusal,
        replicated::{JobKind as Deed, OperationStatus as Course, RecoveryKind as Kind},
        structure::{
            CanaryCheck as Witness, Cluster, Durability, Member, MemberState, Switch,
            rejoin_tasks::{RejoinTask as StandingOrder, RejoinTaskStage as OrderStage},
        },
    };

    pub mod audit {
        #[doc(hidden)]
        pub use living::replicated::audit::EventSubject;
        #[doc(no_inline)]
        pub use living::replicated::audit::{AuditEntry, EventKind};
    }

    pub mod breaker {
        #[doc(no_inline)]
        pub use living::replicated::breaker::{DatacenterSample, Outage, UnreachableServers};
    }

    pub mod command {
        #[doc(no_inline)]
        pub use living::replicated::command::{
            AGREEMENT_LEVEL, AckScope, DeliveryStatus, OPERATIONS_LEVEL, Outcome, REPAIR_LEVEL,
            StartCanaryCheck, StartOperation, StartRecovery, TAKE_BACK_LEVEL,
        };

        pub use living::released::{Change, Command};
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::{
            replicated::command::{
                DeliveryStatus as Told, REPAIR_LEVEL as MENDING_LEVEL, StartCanaryCheck as CallWitness,
            },
            structure::Switch,
        };
    }

    pub mod drill {
        #[doc(no_inline)]
        pub use living::replicated::drill::{
            DRILLS_KEPT, Drill, DrillChange, DrillEnd, DrillHistory, DrillPhase, DrillStart, DrillVerdict,
            Drills, PhaseResult, RunningDrill,
        };
    }

    pub mod index {
        #[doc(no_inline)]
        pub use living::replicated::index::{Changed, Indexes};
    }

    pub mod observation {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::replicated::observation::ObservedFailure as Observed;
        #[doc(no_inline)]
        pub use living::replicated::observation::{Observation, ObservedFailure, Outcome, successor};
    }

    pub mod operation {
        #[doc(no_inline)]
        pub use living::replicated::operation::{Agreement, Job, JobKind, Operation, OperationStatus};
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::replicated::operation::{JobKind as Deed, OperationStatus as Course};
    }

    pub mod recovery {
        #[doc(no_inline)]
        pub use living::replicated::recovery::{
            Acknowledgement, CatchUp, Considered, Decision, Ending, PassedOver, Phase, Recovery,
            RecoveryKind, Revoked, SpecialCases, StepRecord, Undo, Waiver,
        };
        #[doc(hidden)]
        pub use living::replicated::recovery::{ByPosition, StepResult};
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::{agreement::DatedVerdict as Testimony, replicated::recovery::RecoveryKind as Kind};
    }

    pub mod reseed {
        #[doc(hidden)]
        pub mod automatic {
            pub use living::replicated::reseed::automatic::{Automatic, Hold};
        }

        #[doc(no_inline)]
        pub use living::replicated::reseed::{
            CopyAttempt, CopyStart, PriorRole, Reseed, ReseedEnding, ReseedOptions, ReseedStage,
            ReseedUpdate, SavedFile, StartReseed,
        };
    }

    pub mod state {
        #[doc(no_inline)]
        pub use living::replicated::state::{
            Cooldown, DESIRED_STATE_LEVEL, FEATURE_LEVEL, FIRST_FEATURE_LEVEL, FLEET_LEVEL, OBSERVE_LEVEL,
            OWNERSHIP_MARKER_LEVEL, READINESS_LEVEL, REQUESTS_KEPT, RESEED_LEVEL, Rule, SINKS_LEVEL,
            SITES_LEVEL, ServerLock, State, TAGS_LEVEL, Tags,
        };
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::{
            replicated::state::{Cooldown as Block, OWNERSHIP_MARKER_LEVEL as MARKS_LEVEL},
            structure::Suspension as Pause,
        };
    }
}

pub mod step {
    #[doc(hidden)]
    pub use living::step::FenceFindings;
    #[doc(hidden)]
    pub mod position {
        pub use living::step::position::Follow;
    }

    #[doc(no_inline)]
    pub use living::step::{
        Blocker, CoordinatePair, Coordinates, MarkerPosition, PREPARED_XA, ServerCommand, SourceOptions,
        StepEnd, StepReport, UNSEEN_EVENTS,
    };

    pub use living::released::{Action, Step};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::step::{CoordinatePair as Stand, MarkerPosition as Place, ServerCommand as Chore};
}

pub mod structure {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use crate::structure::{ownership as care, rejoin_tasks as orders};
    #[doc(no_inline)]
    pub use living::structure::{
        CanaryCheck, Cluster, Durability, Member, MemberState, Suspension, Switch, Target,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::structure::{CanaryCheck as Witness, Suspension as Pause};

    pub mod boot_settings {
        #[doc(no_inline)]
        pub use living::structure::boot_settings::{BootSettings, TIMEOUT_MAX_MS};
    }

    pub mod desired {
        #[doc(no_inline)]
        pub use living::structure::desired::{
            Desired, FOREVER_MS, SemiSyncGoal, StoppedThreads, waits_without_ackers,
        };
    }

    pub mod duplicates {
        #[doc(no_inline)]
        pub use living::structure::duplicates::Duplicate;
    }

    pub mod listing {
        #[doc(no_inline)]
        pub use living::structure::listing::{externally_reachable, is_listed, is_loopback, member_of};
    }

    pub mod ownership {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::structure::ownership::{
            Ownership as Care, foreign_claims as others, from_markers as of,
        };
        #[doc(no_inline)]
        pub use living::structure::ownership::{
            Ownership, foreign_claims, from_markers, replication_group_reason,
        };
    }

    pub mod recognise {
        #[doc(no_inline)]
        pub use living::structure::recognise::{IdentityHistory, IdentityMatch, identify_by_marker};
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::structure::recognise::{
            IdentityHistory as Known, IdentityMatch as Answerer, identify_by_marker as of_cluster,
        };
    }

    pub mod rejoin_tasks {
        #[doc(hidden)]
        pub use living::structure::rejoin_tasks::Unconfirmed;
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use living::structure::rejoin_tasks::{
            RejoinCause as Cause, RejoinTask as StandingOrder, RejoinTaskStage as OrderStage,
        };
        #[doc(no_inline)]
        pub use living::structure::rejoin_tasks::{
            RejoinCause, RejoinTask, RejoinTaskStage, quarantine_text,
        };
    }

    pub mod retirement {
        #[doc(no_inline)]
        pub use living::structure::retirement::RetirementCause;
    }

    pub mod rewinds {
        #[doc(no_inline)]
        pub use living::structure::rewinds::Rewind;
    }

    pub mod starts {
        #[doc(no_inline)]
        pub use living::structure::starts::{PrimaryRun, ServerStart, Starts, WriteMode};
    }
}
