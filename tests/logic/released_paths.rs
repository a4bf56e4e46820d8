//! Names every public module, type, function and constant of the releases 11dfb5f, 5fcfd92 and b2e4567. If this does not
//! compile, neither do programs that were written against them. Add the names of each new release, and remove none.
#![allow(deprecated, unused_imports)]

macro_rules! released {
    ($($($module:ident)::+ : $($name:ident)+;)+) => {
        $(const _: () = { use $($module)::+::{$($name),+}; };)+
    };
}

released! {
    quorate: proto;
    quorate::api: ANSWER_BYTES_MAX AuthenticationRequired Beside BoundedListener ClientTls Connections DOMAIN Door
        ErrorInfo ExtraServer Limits ListenError NameNeeded REQUEST_BYTES_MAX RESPONSE_BYTES_MAX StreamPermit bind
        error_info log_bound_address peer_routes serve serve_reloadable tell_where;
    quorate::api::backend: AddIdentity Backend Backup CheckFinding CheckReport Checked DiscoverWish Discovered
        DiscoveryRequest DiscoveryResult Failure Found GroupChange GroupErrorKind GroupTrouble GroupView
        IdentityInterceptor LeaderChannel LiveServer NodeRole NodeView PlanView ProblemView Program RoleChange
        ServerErrorKind ServerTrouble SharedLiveServer Stamp Stamped StateHash UNKNOWN_AGE Wish look read_state;
    quorate::authorization: ActiveRules ClusterNames Grant Name Named Port Principal Role Rules SharedRules;
    quorate::authorization::accounts: Account behind find login_name;
    quorate::authorization::users: Users read;
    quorate::cli: Cli CliError Color Command Connect EXIT_FAILED EXIT_NO_LEADER EXIT_UNREACHABLE EXIT_USAGE NodesCommand
        NodesVerb Printer ProxyArgs Verb channels login parse report run ways;
    quorate::cli::args: ArrangeCommand ArrangeVerb CertificateCommand CertificateDirs Cli Color Command Connect
        DrainArgs DrillArgs DrillsArgs EventArgs ImportArgs ImportCommand ImportVerb InitArgs NodesCommand NodesVerb
        OnOff PageArgs PauseArgs PolicyCommand PolicyVerb ProxyArgs RecoveryMode ReplicaAction ReseedArgs ReseedsArgs
        Rule RunFlags ServersTls SuspensionArgs Switch SwitchoverWaive Threads Verb Waive Way WorkArgs;
    quorate::cli::orchestrator: is_called is_invoked_as_orchestrator run;
    quorate::config: Config ConfigError Limits ListedServer Listen PeerAddress PemFiles Profile Replication Reseed
        Rights Secret ServerTls Servers Store Tls Webhook WithoutLeader certificate_ends;
    quorate::core::agreement: Agreed AgreedFailure DatedVerdict Question VoteContext agree agree_on_canary_check
        agree_on_witness is_failover_due is_failure_over is_healthy_again is_over majority;
    quorate::core::analysis: Class Code Evidence Finding PrimaryEvidence PrimarySign Repair ReplicaEvidence ReplicaSign
        Severity Verdict;
    quorate::core::analysis::ailing: Ailing opens seen;
    quorate::core::analysis::checks: Check Finding limits of_server run_all unconfirmed would_fail;
    quorate::core::analysis::checks::grants: fails_promotion for_events for_events_of_primary hinder missing
        missing_for_promotion;
    quorate::core::analysis::commit_stall: CommitStall FENCE_WAS_BLOCKED PendingCommits;
    quorate::core::analysis::derive: Derived PrimaryView Reach Reachability;
    quorate::core::analysis::lag: Lags;
    quorate::core::analysis::members: MemberRow problems rows;
    quorate::core::analysis::members::server: Presence Server ServerReachability ServerView format_duration span;
    quorate::core::analysis::node: CODES;
    quorate::core::analysis::observation: Advance AttemptEnd Observation ProbeResult;
    quorate::core::analysis::orchestrator: Below ELSEWHERE ReplicaSummary UNMAPPED_NAMES name;
    quorate::core::analysis::problem: NOBODY NO_SERVERS Problem View finding of_primary primary_problems problems
        suspected suspected_from_ms;
    quorate::core::analysis::receiver: ReceiverIdle misses_transactions silent_for_ms;
    quorate::core::analysis::repairable: Ailing RepairableProblems find is_unreachable makes_primary_writable opens
        repairs_sources seen;
    quorate::core::analysis::replica_evidence: Replica ReplicaView SHORT_HEARTBEAT_MS is_connection_error;
    quorate::core::analysis::replica_sign: Replica SHORT_HEARTBEAT_MS is_connection_error;
    quorate::core::analysis::rows: CodeInfo Meaning ROWS Row STRUCTURE_ROWS all_code_info code_info meaning meanings
        repair row;
    quorate::core::analysis::sources: dead;
    quorate::core::analysis::testimony: Replica SHORT_HEARTBEAT_MS is_connection_error;
    quorate::core::analysis::unrepaired: why;
    quorate::core::operation::authorization: Authorization Warrant;
    quorate::core::operation::promotion: Context Effect Event Interrupted Machine PromotionMachine Stage StepId;
    quorate::core::operation::reseed: NextAction ReadScope ReseedMachine ReseedStep read_scope;
    quorate::core::operation::sequence: ActionFailure ActionResult Ended NextAction NotDone Now Sequence SequenceContext
        Turn;
    quorate::core::operation::sequence::canary: restart settle;
    quorate::core::operation::sequence::job: CATCH_UP_MS describe_result of sequence_for target told;
    quorate::core::operation::sequence::rejoin: Rejoin;
    quorate::core::operation::sequence::witness: restart settle;
    quorate::core::operation::stages: Next NextWork next;
    quorate::core::operation::warrant: Warrant;
    quorate::core::plan::admission: Admission Demand PLACE_HELD_MS needs_place;
    quorate::core::plan::applied: DRAINED_READING_MS can_resend has_delayed_relay_log has_lost_relay_log is_applied
        is_drained position_after_errant start_would_lose stop_would_strand;
    quorate::core::plan::arrange: Ask ClusterTopology Edges Fleet MoveRequest Plan Seat ServerRequest TopologyEntry Want
        plan;
    quorate::core::plan::arrange::acks: plan;
    quorate::core::plan::arrange::acks::enough: ConnectedReplicas acknowledge check check_raise is_dependable
        is_in_effect restore;
    quorate::core::plan::arrange::apart: plan;
    quorate::core::plan::arrange::ask: Ask edges names;
    quorate::core::plan::arrange::change_request: ChangeRequest ClusterReading Reading Wish start;
    quorate::core::plan::arrange::chores: Want plan;
    quorate::core::plan::arrange::detach: plan;
    quorate::core::plan::arrange::fleet: Fleet Seat;
    quorate::core::plan::arrange::move_request: Ask MoveRequest edges names;
    quorate::core::plan::arrange::notes: for_plan of;
    quorate::core::plan::arrange::orphans: OrphanMoves Rescue plan;
    quorate::core::plan::arrange::pair: plan;
    quorate::core::plan::arrange::rescue: Rescue plan;
    quorate::core::plan::arrange::rules: CATCH_UP_S check_back_in_service check_detach check_move errant
        errant_selection is_back may_follow may_leave must_hold required_on_source;
    quorate::core::plan::arrange::server_request: ServerRequest Want plan;
    quorate::core::plan::arrange::topology: ClusterTopology Fleet Seat TopologyEntry;
    quorate::core::plan::arrange::wish: Reading Wish start;
    quorate::core::plan::canary: choose;
    quorate::core::plan::choose: DecisionInputs Sets decide;
    quorate::core::plan::choose::ahead: transactions;
    quorate::core::plan::choose::second_tier: is_behind_binlog_server is_fed source;
    quorate::core::plan::drill: DrillAction DrillView Verification delays obstacles summarize;
    quorate::core::plan::durability: FOREVER_MS acknowledges all_caught_up binlog_server_may_acknowledge
        has_replica_side hold_all leaving observed too_few weakness without_source_side;
    quorate::core::plan::events: EventMove Move STEP StatusChanges needs_inventory status_changes to_move;
    quorate::core::plan::external_change: ExternalChange Outside changed_by_others detect;
    quorate::core::plan::marks: Mark Marks Remembered doubt raise shrunk unfit_to_open;
    quorate::core::plan::mend: plan;
    quorate::core::plan::next: choose;
    quorate::core::plan::next_candidate: choose;
    quorate::core::plan::outage: Site back back_alert datacenter_of lost lost_alert reported_lost silent told
        unreachable_text;
    quorate::core::plan::outside: Outside changed_by_others judge;
    quorate::core::plan::place: Beside DETACHED_FOR_MS beside left_behind;
    quorate::core::plan::placement: Beside DETACHED_FOR_MS WritableReplica beside left_behind left_behind_in
        writable_replica;
    quorate::core::plan::preview: PreviewRequest Previewed Wish decide stages;
    quorate::core::plan::rejoin: Comparison FATAL_SOURCE_ERRORS Return SOURCE_REFUSES channel_from_other_source compare
        follows_another judge missed_a_replica not_yet permanent_refusal reason_to_wait refused_for_good;
    quorate::core::plan::repair: plan;
    quorate::core::plan::reseed: Readings ReseedPlan ReseedRequest listed_replicas plan unsaved_text;
    quorate::core::plan::reseed::donor: DonorChoice DonorRequest choose;
    quorate::core::plan::revoked: by_verdicts of select;
    quorate::core::plan::second_step: after better preceding_failover preferred_replica rank;
    quorate::core::plan::starved: StarvationTracker Waiting;
    quorate::core::plan::step: Action Blocker SourceOptions Step StepEnd StepReport Target;
    quorate::core::plan::watermarks: Marks Remembered Watermark Watermarks doubt lost_transactions merge possible_loss
        raise reason_to_stay_read_only shrunk unfit_to_open;
    quorate::core::plan::witness: choose;
    quorate::core::plan::write_probe: is_wanted;
    quorate::core::publish: Change Event Next Notification Recipient RecoverySummary check is_superseded next
        pre_failover_input primaries primary question recipients required;
    quorate::core::publish::orchestrator: HookVariables Names;
    quorate::core::publish::pre_hooks: HookTrigger selected;
    quorate::core::publish::retry: PROBLEM_MS RetryDecision Verdict after after_failure;
    quorate::core::reconcile: AfterStep ClusterView Failure GroupView Intent Key Memory Outcome Response Task
        affects_rules interval_ms next_pass_ms reconcile reconcile_group reconcile_write_probe;
    quorate::core::reconcile::rules: Report;
    quorate::core::recovery: Context Effect Event Machine Stage StepId;
    quorate::core::refusal: Considered GENERATION Refusal;
    quorate::core::replicated: Agreement AuditEntry Change Changed Cluster Command Course Decision Deed Durability
        Ending EventKind Job JobKind Kind Member MemberState Operation OperationStatus OrderStage Outcome Phase Recovery
        RecoveryKind Refusal StandingOrder State StepRecord Switch Witness apply query;
    quorate::core::replicated::audit: AuditEntry EventKind;
    quorate::core::replicated::breaker: DatacenterSample Outage UnreachableServers;
    quorate::core::replicated::cluster: Cluster Durability Member MemberState Witness;
    quorate::core::replicated::command: AGREEMENT_LEVEL AckScope CallWitness Change Command DeliveryStatus MENDING_LEVEL
        OPERATIONS_LEVEL Outcome REPAIR_LEVEL StartCanaryCheck StartOperation StartRecovery Switch TAKE_BACK_LEVEL Told;
    quorate::core::replicated::drill: DRILLS_KEPT Drill DrillChange DrillEnd DrillHistory DrillPhase DrillStart
        DrillVerdict Drills PhaseResult RunningDrill;
    quorate::core::replicated::index: Changed Indexes;
    quorate::core::replicated::observation: Observation Observed ObservedFailure Outcome successor;
    quorate::core::replicated::operation: Agreement Course Deed Job JobKind Operation OperationStatus;
    quorate::core::replicated::orders: OrderStage StandingOrder quarantine_text;
    quorate::core::replicated::recovery: Acknowledgement CatchUp Considered Decision Ending Kind PassedOver Phase
        Recovery RecoveryKind Revoked SpecialCases StepRecord Testimony Undo Waiver;
    quorate::core::replicated::refusal: Refusal;
    quorate::core::replicated::reseed: CopyAttempt CopyStart Reseed ReseedEnding ReseedOptions ReseedStage ReseedUpdate
        SavedFile StartReseed;
    quorate::core::replicated::state: Block Cooldown DESIRED_STATE_LEVEL FEATURE_LEVEL FIRST_FEATURE_LEVEL FLEET_LEVEL
        MARKS_LEVEL OBSERVE_LEVEL OWNERSHIP_MARKER_LEVEL Pause REQUESTS_KEPT RESEED_LEVEL Rule SINKS_LEVEL SITES_LEVEL
        ServerLock State TAGS_LEVEL Tags;
    quorate::core::step: Action Blocker Chore CoordinatePair Coordinates MarkerPosition PREPARED_XA Place ServerCommand
        SourceOptions Stand Step StepEnd StepReport UNSEEN_EVENTS;
    quorate::core::structure: CanaryCheck Cluster Durability Member MemberState Pause Suspension Switch Target Witness;
    quorate::core::structure::boot_settings: BootSettings TIMEOUT_MAX_MS;
    quorate::core::structure::care: Care of others;
    quorate::core::structure::desired: Desired FOREVER_MS SemiSyncGoal waits_without_ackers;
    quorate::core::structure::listing: externally_reachable is_listed is_loopback member_of;
    quorate::core::structure::orders: Cause OrderStage StandingOrder quarantine_text;
    quorate::core::structure::ownership: Care Ownership foreign_claims from_markers of others replication_group_reason;
    quorate::core::structure::recognise: Answerer IdentityHistory IdentityMatch Known identify_by_marker of_cluster;
    quorate::core::structure::rejoin_tasks: Cause OrderStage RejoinCause RejoinTask RejoinTaskStage StandingOrder
        quarantine_text;
    quorate::core::structure::starts: PrimaryRun ServerStart Starts WriteMode;
    quorate::daemon: journal observing rescue run tools;
    quorate::daemon::actors: Actors start;
    quorate::daemon::backend: NodeBackend;
    quorate::daemon::context: NodeContext Tools;
    quorate::daemon::disaster_recovery: RecoveredGroup Rescued rebuild restore;
    quorate::daemon::discovery: DiscoverError DiscoveredTopology Discovery Found NotAdoptable Unfit add_inherited_gtids
        as_others_dial externally_reachable is_listed member_of;
    quorate::daemon::driver: Driven Driver Hindered RecoveryHandle StepError demote drive;
    quorate::daemon::driver::proxies: Hold Proxies hold_local_proxies;
    quorate::daemon::fencer: Fencer;
    quorate::daemon::group: Group SELF SYSTEM_USER SubmitError;
    quorate::daemon::leader: Asked LeaderHandle Message ProposalTime Proposed StartError StartReply care gather lead
        left_to replication_group_reason;
    quorate::daemon::leader::ownership: Marks mark own_claim write_marker;
    quorate::daemon::leader::start: semi_sync start_command start_of;
    quorate::daemon::leader::verdicts: Gathered LoggedSequences RESTART_GAP Remembered Renewal VerdictTable;
    quorate::daemon::log_writer: Journal LogWriter;
    quorate::daemon::observe_mode: observe;
    quorate::daemon::observer: Input ObserverEvent ObserverHandle ProbeSnapshot PublishedSnapshot SETTLED_MS Seen Shown
        Sighting Snapshots Views observe;
    quorate::daemon::observer::watch: Watch complete fill_from_last_inventory role;
    quorate::daemon::pause_point: hold;
    quorate::daemon::peer: Answers PeerHandler;
    quorate::daemon::peer::service: PeerApi;
    quorate::daemon::ports: BatchReceipt Delegation FIRST_CLOCK_ID HookResult Host Judged LeaderTimestamp Log Peers
        Ports Probe Said Servers Stamp VerdictBatch VerdictTime log;
    quorate::daemon::ports::copier: Copier CopySettings;
    quorate::daemon::ports::fleet_thread: FleetThread;
    quorate::daemon::ports::host: Machine SystemHost;
    quorate::daemon::ports::peers: GrpcPeers decode encode;
    quorate::daemon::ports::servers: SqlServers;
    quorate::daemon::publisher: Outlets SinkEndpoints SinkTransport Tell publish;
    quorate::daemon::reporter: report;
    quorate::executor: ChannelConfig Channels CloneSession Executor ExecutorOptions Permit Pulse StallDetector;
    quorate::import: Cluster Downtime Fate Migration Source State read;
    quorate::import::config: Config Line;
    quorate::mistake: COMPILED_IN Row UnknownMistake VARIABLE chosen local_clock_ms planted;
    quorate::model::access: Access CONFIGURED_READ_ONLY ChannelConnection ExternalFailover Follows Login Mover
        OLD_SEMI_SYNC_NAMES PERSISTED;
    quorate::model::address: Address AddressError;
    quorate::model::binlog_export: EXPORT_BYTES_MAX ExportPart ExportSelection ExportSummary READER_SERVER_ID_BASE;
    quorate::model::binlog_transaction: BinlogTransaction Written;
    quorate::model::boot: BootObservation;
    quorate::model::civil: seconds time;
    quorate::model::claim: Claim PREFIX;
    quorate::model::commits: CommitQueue CommittingSession TransactionSize;
    quorate::model::copy: CloneState CloneStatus CopyAccess CopyProgress;
    quorate::model::datetime: format_utc parse_unix_seconds seconds time;
    quorate::model::duration: DurationError parse parse_or_zero parse_seconds;
    quorate::model::facts: Channel DATED_FROM_S DumpClient ListedReplica RESTART_DETECTABLE_UPTIME_S Receiver SemiSync
        ServerFacts is_same_start;
    quorate::model::filters: ALIAS_TAG Filter check check_for_servers everything is_everything to_alias;
    quorate::model::grants: Grants;
    quorate::model::gtid: GtidError GtidSet MariaDbGtids MySqlGtids;
    quorate::model::gtid::history: add_inherited passed_by_replica predating_primary;
    quorate::model::gtid::mariadb: MariaDbGtids;
    quorate::model::gtid::mysql: MySqlGtids;
    quorate::model::guide: PROBLEMS REFUSALS about lookup;
    quorate::model::inventory: EventStatus FiltersAndEvents Routine ScheduledEvent;
    quorate::model::lag: Beats LagBy LagReading LagSource;
    quorate::model::near: near;
    quorate::model::ownership: Claim OwnershipMarker PREFIX;
    quorate::model::policy: Ackers ClusterPolicy DrainPolicy GROUP_WIDE_KEYS OnDeadSource OnReadOnlyPrimary
        OnWritableReplica Overrides Policy PromotionRule ScheduledEvents SecondStep TooFewAckers;
    quorate::model::query: check;
    quorate::model::replication_tls: Choice Known ReplicationTls TlsChoice TlsContext TlsOptions choose;
    quorate::model::routine: Routine ScheduledEvent;
    quorate::model::server: Alliance AllianceKind ClusterId Flavor Identity NOT_SUPPORTED ReplicationGroup
        ReplicationGroupKind ServerId Version VersionError is_binlog_server_version names_a_binlog_server;
    quorate::model::shell: BoundScript bind evaluates_again forwards_to_shell is_shell sanitize script_index;
    quorate::model::sinks: AskFirst ChangeKind ChangeOutcome DeliveryFailure Destination EventId Hook OnFailure PreHook
        Primary Sink SinkProgress Unanswered Untold check check_pre_hooks;
    quorate::model::site: Site;
    quorate::model::suggest: near similar_names;
    quorate::model::text: is_like is_plain is_printable is_uuid matches_wildcard redact_passwords sanitize_text tame;
    quorate::model::upgrade: NodeRelease Phase Release Upgrade name refusal;
    quorate::model::words: is_like is_plain is_uuid tame;
    quorate::model::written: Written;
    quorate::mutant: COMPILED_IN Row UnknownMistake UnknownMutant VARIABLE chosen is_injected local_clock_ms planted;
    quorate::orchestrator: Answer ApiError ApiRequest ApiResponse Asked Failed Group Raw RawCodec answer
        canonical_endpoint complete decode is_no_op_or_unsupported is_read_only is_unsupported is_word reads respond;
    quorate::probe: Exhaustion Mode Outcome Pace Priority ProbeEvent ProbeHandle ProbeHealth ProbeSchedule ProbeSettings
        ProbeTarget Silence read_once spawn;
    quorate::proto::v1: AcknowledgeRequest AcknowledgeResponse Acknowledgement AddNodeRequest Agreement ArrangeRequest
        BackupPart BackupRequest Block CancelReseedRequest Changed CheckRequest CheckResponse Cluster ClusterDrain
        ClusterFigures ClusterPause ClusterPolicyDocument ClusterSummary ClusterSwitch ConfirmHoldRequest
        ConfirmHoldResponse ConfirmMemberRequest Considered DiscoverRequest DiscoverResponse DrainServersRequest
        DrainStatus Drill DrillPhase Durability ErrantExportPart Event EventBatch EventFilter ExplainRequest
        ExplainResponse ExportErrantRequest FailoverRequest Finding FinishUpgradeRequest ForgetClusterRequest
        ForgetServerRequest GetBinlogPositionsRequest GetBinlogPositionsResponse GetClusterPolicyRequest
        GetClusterRequest GetPlanRequest GetPolicyRequest GetRecoveryRequest GetSettingsRequest GroupStatus Hold
        InitRequest InitResponse Kind LeftBehind ListClustersRequest ListClustersResponse ListDrillsRequest
        ListDrillsResponse ListErrantRequest ListErrantResponse ListEventsRequest ListObservationsRequest
        ListObservationsResponse ListOperationsRequest ListOperationsResponse ListProblemsRequest ListProblemsResponse
        ListRecoveriesRequest ListRecoveriesResponse ListReseedsRequest ListReseedsResponse Live MakeVoterRequest Member
        MemberState Node NodeAddress NodeRole NodesChanged Observation Operation OperationResponse Pause Phase Plan
        PlannedStep PolicyDocument Problem Reach ReachedBy RecoveryRecord RecoveryState Refusal RemoveNodeRequest
        ReplaceNodeRequest ReplicaSign Reseed ReturnServersRequest Role ServerLock ServerPause ServerRule
        SetAliasRequest SetClusterPolicyRequest SetDowntimeRequest SetMaintenanceRequest SetPolicyRequest
        SetPromotionRuleRequest SetRecoveriesRequest SetServerLockRequest SetTagRequest Setting Settings StandingOrder
        StartDrillRequest StartDrillResponse StartReseedRequest StatusRequest StepRecord Switch SwitchoverRequest Tagged
        TransferLeaderRequest UpgradePhase UpgradeStatus WaitDrillRequest WaitOperationRequest WaitRecoveryRequest
        WaitReseedRequest Waiver WatchEventsRequest WatchHoldsRequest Witness arrange_client arrange_server
        events_client events_server nodes_client nodes_server operations_client operations_server policy_client
        policy_server recovery_client recovery_server reseeds_client reseeds_server topology_client topology_server;
    quorate::proxy: Endpoint Nodes Options Way run run_with;
    quorate::proxy::protocol: HEADER Malformed PAYLOAD_MAX Reason command header put_error put_header put_packet;
    quorate::proxy::protocol::effects: Analyzer Effects Kill Results VARIABLES_MAX;
    quorate::proxy::protocol::handshake: Greeting Login asks_for_tls tls_request;
    quorate::proxy::protocol::relay: Admission Buffers HEAD_MAX Relay Step;
    quorate::proxy::protocol::response: Format OkPacket Response Shape Summary error_text;
    quorate::proxy::protocol::snapshot: AFFECT_ONE_ROW Context Dialect ENABLE_TRACKER FOUND_ROWS_MAX Question
        RELEASE_LOCKS Request Snapshot parse_row restore_context select_rows;
    quorate::proxy::protocol::state: Checks SessionState;
    quorate::proxy::protocol::statements: Statement Statements TEXT_MAX;
    quorate::publish: DeliveryError;
    quorate::publish::command: Inheritance Program ask run run_for_status run_for_status_inheriting;
    quorate::publish::command::supervised: run;
    quorate::publish::store: ENDPOINT_TIMEOUT Kind Store StoreClient;
    quorate::publish::webhook: Message WebhookClient post;
    quorate::raft: COMMAND_BYTES_MAX ChangeError Committed DisasterRecoveryError DurableSync Gate GrpcService Identified
        IdentifiedNode IdentityInterceptor Image InitError Leadership Membership NodeInfo NodeTls OpenError Options Peer
        PeerChannel PeerError PeerStatus Profile ProposeError Raft ReadError Rebuilt RebuiltGroup RescueError
        SnapshotImage Stamp Status SyncStats Wiped rebuild_unsafe restore_into within;
    quorate::raft::ports: Base Batch Carried Carrier Directory Disk Found Job Line MARK_BYTES Net Pair Pairs
        PeerConnection PeerTransport Ports Process Queue ResponseFuture SlotFile Slots StartQueue StorageBackend
        StoreError Tree UnverifiedDatabase Worker blank_mark;
    quorate::rights: Grant Name Named Port Role Rules;
    quorate::rights::accounts: behind;
    quorate::rights::users: Users read;
    quorate::server: run;
    quorate::server::actors: Actors start;
    quorate::server::backend: NodeBackend;
    quorate::server::discovery: DiscoverError Discovery Found Unfit as_others_dial is_listed member_of;
    quorate::server::driver: Driven Driver Hindered demote drive;
    quorate::server::fencer: Fencer;
    quorate::server::group: Group SELF SubmitError;
    quorate::server::journal: Journal;
    quorate::server::leader: Asked LeaderHandle Message Proposed StartError lead left_to;
    quorate::server::leader::care: Marks mark own_claim;
    quorate::server::leader::gather: Gathered RESTART_GAP Remembered;
    quorate::server::leader::start: revoked semi_sync start_of;
    quorate::server::observer: Input ObserverHandle SETTLED_MS Seen Shown Sighting Views observe;
    quorate::server::observer::watch: Watch complete role;
    quorate::server::observing: observe;
    quorate::server::pause: point;
    quorate::server::pause_point: hold;
    quorate::server::peer: Answers;
    quorate::server::peer::service: PeerApi;
    quorate::server::ports: Delegation Host Judged Log Peers Ports Probe Said Servers Stamp log;
    quorate::server::ports::host: Machine;
    quorate::server::ports::peers: GrpcPeers decode encode;
    quorate::server::ports::servers: SqlServers;
    quorate::server::publisher: Outlets Tell publish;
    quorate::server::reporter: report;
    quorate::server::rescue: Rescued rebuild restore;
    quorate::server::tools: Tools;
    quorate::session: Account Answer BatchResult DIAL_AGAIN DIAL_AGAIN_SOON FactsReader LineEnd MissingGrant Purpose
        REDIAL_INTERVAL REDIAL_INTERVAL_FAST ReadError Reading Resource ResultSet Row Secret Session SessionError
        SessionOptions Tls TransportHandle parse_recorded;
    quorate::session::access: AccessCache Accesses accepts_replication_login check_access lets_in look offers_tls;
    quorate::web: Port;
    quorate::web::metrics: Gauge Gauges Last Phases ScrapeCache follow;
    quorate::wire: CertificateFiles Current Files Pems ReloadableTls Secured TlsIncoming;
    quorate::wire::accept: Current LOOK_EVERY RELOAD_INTERVAL ReloadableTls Secured TlsIncoming follow reload_on_change;
    quorate::wire::certificates: CertificateFiles Files Pems chain earliest_expiry first_end ordered;
    quorate::wire::dial: Bounds ConnectTimeouts connect lazily lazy_channel;
    quorate::wire::http: ANSWER_MAX Answer Ask ClientCertificate HttpClient HttpRequest HttpResponse RESPONSE_BYTES_MAX
        Response Secrets ask check_tls header_map hide_urls parse_headers send_once;
    quorate::wire::metrics: CONTENT_TYPE Histogram Label Scrape;
    quorate::wire::pem: normalize plain read;
}
