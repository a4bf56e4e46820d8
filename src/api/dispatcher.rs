//! Receives every call, and either handles it on this node or forwards it to the leader. Also holds the code
//! that all mutations share.
//!
//! A call is forwarded at most once: the receiving node either handles it or responds that it is not the
//! leader. While there is no leader, or the leader changes, the first node retries for a short time, but only
//! if the request is safe to repeat.

pub mod request_id;

use std::{error::Error as _, future::Future, sync::Arc, time::Duration};

use tokio::sync::{SemaphorePermit, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Request, Response, Status};

use super::{
    backend::{Backend, FLEET_LISTS_MAX, Failure, GroupErrorKind, LeaderChannel, RequestState, read_state},
    call::{Caller, Input, Port, Route},
    confirmation::{Confirmation, overwritten},
    limit::overloaded,
    readiness,
    status::{bad_field, error_info, leader_unreachable, no_leader, refused, status},
};
use quorate_authorization::SharedRules;
use quorate_core::{
    mutant::{Mutant, is_injected},
    refusal::Refusal,
    replicated::{Change, Command, Outcome, State},
    structure::{Cluster, Member},
};
use quorate_proto::{Rpc as _, v1 as pb};

/// How long a node waits for a leader before it reports that there is none. A refusal must take at most 2 s
/// (P7).
const LEADER_WAIT: Duration = Duration::from_millis(1_600);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum duration of a call, and the timeout if the client set none.
const CALL_MAX: Duration = Duration::from_secs(60);
/// The lists that may cover the whole fleet, the number of clusters up to which they are cheap, and their wait for a turn.
const FLEET_LISTS: [&str; 4] = [
    pb::GetSettingsRequest::PATH,
    pb::ListAssessmentsRequest::PATH,
    pb::ListClustersRequest::PATH,
    pb::ListProblemsRequest::PATH,
];
const SMALL_FLEET_MAX: usize = 200;
const LIST_WAIT: Duration = Duration::from_secs(2);

/// Routes calls to the backend or to the leader.
#[derive(Clone)]
pub struct Dispatcher {
    pub backend: Arc<dyn Backend>,
    /// The latest applied log index, for calls that wait for changes.
    pub applied: watch::Receiver<u64>,
    pub requests: Arc<RequestState>,
    /// The port whose calls arrive at this dispatcher.
    pub port: Port,
    /// The roles of this node; `None` on the node port.
    pub rules: Option<SharedRules>,
    /// The plan of the call that is being handled.
    pub confirmation: Confirmation,
}

/// The result of a mutation.
#[derive(Default)]
pub struct Effect {
    /// The log index, or 0 for a dry run.
    pub index: u64,
    /// The recoveries that were acknowledged.
    pub acknowledged: Vec<u64>,
    /// The audit log entries of the mutation.
    pub texts: Vec<String>,
    /// The warnings that the mutation leaves a cluster unable to fail over.
    pub warnings: Vec<String>,
}

impl Effect {
    /// Converts the result to the response that most mutations share.
    pub fn changed(self) -> pb::Changed {
        let warnings = self.warnings.iter().map(|warning| format!("warning: {warning}"));
        pb::Changed { log_index: self.index, effects: self.texts.into_iter().chain(warnings).collect() }
    }
}

/// The fields that every mutation has. `common.proto` describes them.
pub struct Mutation<'a> {
    pub request_id: &'a str,
    pub validate_only: bool,
    pub by: &'a str,
}

impl Dispatcher {
    /// Handles a unary call, with `local` on this node or with `remote` over a channel to the leader.
    pub async fn dispatch<I, O, L, LF, R, RF>(
        &self,
        request: Request<I>,
        local: L,
        remote: R,
    ) -> Result<Response<O>, Status>
    where
        I: Input,
        L: Fn(Dispatcher, I) -> LF,
        LF: Future<Output = Result<O, Status>>,
        R: Fn(LeaderChannel, Request<I>) -> RF,
        RF: Future<Output = Result<Response<O>, Status>>,
    {
        let caller = Caller::from_request(&request, self.port);
        let mut input = request.into_inner();
        input.complete(&caller)?;
        self.read_state(|state| caller.authorize(&mut input, state))?;
        let time_limit = caller.timeout.unwrap_or(CALL_MAX).min(CALL_MAX);
        let work = async {
            let _turn = self.wait_to_list(I::PATH).await?;
            self.route(&caller, input, local, remote).await
        };
        match timeout(time_limit, work).await {
            Ok(response) => response,
            Err(_) => {
                Err(Failure::Unknown(format!("no response within {} ms", time_limit.as_millis())).into())
            }
        }
    }

    /// Makes a client's list of a large fleet wait for a turn, because each takes megabytes while it is built.
    async fn wait_to_list(&self, path: &str) -> Result<Option<SemaphorePermit<'_>>, Status> {
        let is_large = |state: &State| state.clusters.len() > SMALL_FLEET_MAX;
        if self.port == Port::Nodes || !FLEET_LISTS.contains(&path) || !self.read_state(is_large) {
            return Ok(None);
        }
        let turn = timeout(LIST_WAIT, self.requests.fleet_lists.acquire()).await;
        turn.map(Result::ok).map_err(|_| overloaded(FLEET_LISTS_MAX, "lists", "on this node"))
    }

    async fn route<I, O, L, LF, R, RF>(
        &self,
        caller: &Caller,
        input: I,
        local: L,
        remote: R,
    ) -> Result<Response<O>, Status>
    where
        I: Input,
        L: Fn(Dispatcher, I) -> LF,
        LF: Future<Output = Result<O, Status>>,
        R: Fn(LeaderChannel, Request<I>) -> RF,
        RF: Future<Output = Result<Response<O>, Status>>,
    {
        let handle_locally = async |mut input: I| {
            let confirmation = Confirmation::new(self.assign_request_key(&mut input)?, caller.plan.clone());
            let response = local(Self { confirmation: confirmation.clone(), ..self.clone() }, input).await?;
            Ok(confirmation.label(Response::new(response)))
        };
        if input.route() == Route::Here {
            return handle_locally(input).await;
        }
        let mut deadline = Instant::now() + LEADER_WAIT;
        loop {
            let leader = *self.backend.leader().borrow();
            let failed = match self.backend.leader_channel() {
                _ if leader == Some(self.backend.node_id()) => match self.backend.barrier().await {
                    Ok(()) => match handle_locally(input.clone()).await {
                        Err(status) if is_not_leader(&status) => status,
                        response => return response,
                    },
                    Err(failure) => failure.into(),
                },
                _ if caller.forwarded() => return Err(Failure::NotLeader { leader }.into()),
                None => no_leader(),
                // The outcome of a call to a leader that is gone would be unknown.
                Some(_) if !input.repeatable() && self.backend.log_health().is_leader_silent => no_leader(),
                Some(channel) => {
                    let call = remote(channel, forwarded(input.clone(), caller));
                    let call = async {
                        tokio::select! {
                            response = call => response,
                            () = self.leader_falls_silent(), if I::EFFECT == quorate_proto::Effect::Read => {
                                Err(Failure::NotLeader { leader: None }.into())
                            }
                        }
                    };
                    let grace = if input.repeatable() { Duration::ZERO } else { LEADER_WAIT };
                    match self.while_leading(leader, grace, call).await {
                        // Once there is a new leader, stop waiting for the unresponsive old one.
                        None if input.repeatable() => {
                            deadline = deadline.max(Instant::now() + LEADER_WAIT / 2);
                            no_leader()
                        }
                        None => return Err(lost_response()),
                        Some(Err(status)) if is_not_leader(&status) => status,
                        Some(Err(status)) if is_transport(&status) && input.repeatable() => status,
                        Some(Err(status)) if is_transport(&status) => return Err(lost_response()),
                        Some(Err(status)) if is_rejected_by_peer(&status) => {
                            return Err(not_a_member(&status));
                        }
                        Some(response) => return response,
                    }
                }
            };
            if Instant::now() >= deadline {
                return match input.route() {
                    Route::Preferred => handle_locally(input).await,
                    _ => Err(self.final_error(failed).await),
                };
            }
            self.wait_before_retry(deadline).await;
        }
    }

    /// Replaces the request id of a mutation by the key under which the log stores its outcome. Returns the request's
    /// fingerprint.
    fn assign_request_key<I: Input>(&self, input: &mut I) -> Result<String, Status> {
        let (Some(bytes), Some(id)) = (input.asked(), input.request_id_mut()) else {
            return Ok(String::new());
        };
        let fingerprint = request_id::fingerprint(&bytes);
        let key = self.read_state(|state| request_id::key(state, id, &fingerprint));
        *id = key.ok_or_else(|| {
            bad_field("request_id", "was already used for a different request; omit it or use a new one")
        })?;
        Ok(fingerprint)
    }

    /// Returns the error that the client gets after the last attempt has failed with `status`.
    pub(super) async fn final_error(&self, status: Status) -> Status {
        let leaderless = is_transport(&status)
            || error_info(&status)
                .is_some_and(|info| matches!(info.reason.as_str(), "NOT_LEADER" | "NO_LEADER"));
        if !leaderless {
            return status;
        }
        if let Some(leader) = self.backend.log_health().leader.filter(|_| is_transport(&status)) {
            return leader_unreachable(self.backend.node_id(), leader);
        }
        let group = self.backend.group_without_hashes().await;
        if group.initialised {
            return no_leader();
        }
        let new = "this node is not in a group yet; if it has `peers`, its log says what it is waiting for, \
                   and otherwise `quorate nodes init ID=HOST:PORT ...` creates the group";
        let why = group.wiped.unwrap_or_else(|| new.to_owned());
        Failure::Group { trouble: GroupErrorKind::NotInitialised, why }.into()
    }

    /// Returns the response to a call to `leader`, or `None` once another node has been the leader for
    /// `grace`. The grace period is needed because a leader that hands over, or is removed, responds only
    /// afterwards.
    async fn while_leading<T>(
        &self,
        leader: Option<u64>,
        grace: Duration,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let mut current_leader = self.backend.leader();
        let replaced = async {
            let gone = current_leader.wait_for(|now| now.is_some() && *now != leader).await.is_err();
            if gone {
                std::future::pending::<()>().await;
            }
            sleep(grace).await;
        };
        tokio::select! {
            response = call => Some(response),
            () = replaced => None,
        }
    }

    /// Returns once this node has heard no leader for as long as a client waits for one.
    async fn leader_falls_silent(&self) {
        let mut heard_at = Instant::now();
        while heard_at.elapsed() < LEADER_WAIT {
            sleep(RETRY_INTERVAL).await;
            if !self.backend.log_health().is_leader_silent {
                heard_at = Instant::now();
            }
        }
    }

    /// Waits until the leader changes, or for one retry interval.
    async fn wait_before_retry(&self, until: Instant) {
        let mut leader = self.backend.leader();
        leader.mark_unchanged();
        let soon = (Instant::now() + RETRY_INTERVAL).min(until);
        if timeout_at(soon, leader.changed()).await.is_ok_and(|changed| changed.is_err()) {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Reads the state that this node has applied.
    pub fn read_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read_state(self.backend.as_ref(), read)
    }

    /// Reads the state together with the current log time, from which countdowns and running times are
    /// computed.
    pub(crate) fn read_with_time<T>(&self, read: impl FnOnce(&State, u64) -> T) -> T {
        let now_ms = self.backend.log_now_ms().unwrap_or(0);
        self.read_state(|state| read(state, now_ms.max(state.log_time_ms)))
    }

    /// Returns the stored outcome of a request id. A repeated request gets its first response, whatever the
    /// current state is.
    pub fn replayed(&self, request_id: &str) -> Option<Outcome> {
        self.read_state(|state| state.requests.get(request_id).cloned())
    }

    /// Runs a mutation. `build` resolves names against the state and creates the change.
    pub async fn mutate(
        &self,
        mutation: Mutation<'_>,
        build: impl FnOnce(&State) -> Result<Change, Status>,
    ) -> Result<Effect, Status> {
        if let Some(outcome) = self.replayed(mutation.request_id) {
            return self.effect(None, outcome);
        }
        let change = self.read_state(build)?;
        let warnings = readiness::warnings_for_change(self, &change);
        let with_warnings = |effect| Effect { warnings, ..effect };
        let is_dry_run = mutation.validate_only && !is_injected(Mutant::DryRunThatActs);
        if is_dry_run || self.confirmation.is_due() && change != Change::Tick {
            let effect = self.rehearse(change.clone(), mutation.by)?;
            if is_dry_run {
                return Ok(with_warnings(effect));
            }
        }
        let (index, outcome) = self
            .backend
            .submit(change, mutation.by, Some(mutation.request_id))
            .await
            .map_err(Status::from)?;
        self.effect(Some(index), outcome).map(with_warnings)
    }

    /// Tries a change on a copy of the state. Its plan is its audit entries, what it replaces, and who the primary is.
    fn rehearse(&self, change: Change, by: &str) -> Result<Effect, Status> {
        let mut copy = self.read_state(State::clone);
        let replaced = overwritten(&copy, &change);
        let mut effect = self.validate(&mut copy, u64::MAX, change, by)?;
        let entries = copy.audit.iter().rev().take_while(|entry| entry.index == u64::MAX);
        let epochs: Vec<u64> =
            entries.filter_map(|entry| Some(copy.clusters.get(entry.cluster.as_ref()?)?.epoch)).collect();
        // A record gets its id only when it is committed.
        effect.texts.iter_mut().for_each(|text| *text = text.replace(&format!(" {}", u64::MAX), ""));
        self.confirmation.bind((&effect.texts, replaced, epochs)).map(|()| effect)
    }

    fn effect(&self, index: Option<u64>, outcome: Outcome) -> Result<Effect, Status> {
        match outcome {
            Outcome::Refused(refusal) => Err(refused(&refusal)),
            Outcome::None => {
                Err(Failure::Internal("the mutation was applied without an outcome".into()).into())
            }
            Outcome::Done { id, acknowledged } => {
                let index = index.unwrap_or(id);
                let texts = self.read_state(|state| audit_texts(state, index));
                Ok(Effect { index, acknowledged, texts, ..Effect::default() })
            }
        }
    }

    /// Performs a dry run by applying the change to a copy of the state, at an index that no entry has.
    pub(crate) fn validate(
        &self,
        copy: &mut State,
        index: u64,
        change: Change,
        by: &str,
    ) -> Result<Effect, Status> {
        let command = Command {
            at_ms: copy.log_time_ms,
            wall_ms: 0,
            node: self.backend.node_id(),
            term: 0,
            by: by.to_owned(),
            request_id: None,
            change,
        };
        match copy.apply_entry(index, &command) {
            Outcome::Refused(refusal) => Err(refused(&refusal)),
            Outcome::Done { acknowledged, .. } => {
                Ok(Effect { index: 0, acknowledged, texts: audit_texts(copy, index), ..Effect::default() })
            }
            Outcome::None => Ok(Effect::default()),
        }
    }
}

fn audit_texts(state: &State, index: u64) -> Vec<String> {
    let start = state.audit.partition_point(|entry| entry.index < index);
    state.audit.range(start..).take_while(|e| e.index == index).map(|e| e.text.clone()).collect()
}

fn forwarded<I>(input: I, caller: &Caller) -> Request<I> {
    let mut request = Request::new(input);
    request.set_timeout(caller.timeout.unwrap_or(CALL_MAX).min(CALL_MAX));
    if let Some(plan) = caller.plan.as_ref().and_then(|plan| plan.parse().ok()) {
        request.metadata_mut().insert(quorate_proto::PLAN_HEADER, plan);
    }
    request
}

fn is_not_leader(status: &Status) -> bool {
    error_info(status).is_some_and(|info| info.reason == "NOT_LEADER")
}

/// Returns whether the connection failed, or broke before the response. An error from a node, in contrast,
/// has a reason and no local source.
fn is_transport(status: &Status) -> bool {
    let codes = [Code::Unavailable, Code::Cancelled, Code::Unknown];
    error_info(status).is_none() && (codes.contains(&status.code()) || status.source().is_some())
}

/// Returns whether the leader's node port rejected this node. A refusal by the API itself, in contrast, has a
/// reason.
fn is_rejected_by_peer(status: &Status) -> bool {
    let codes = [Code::FailedPrecondition, Code::PermissionDenied];
    error_info(status).is_none() && codes.contains(&status.code())
}

/// Returns the error for a client of a node that was removed, wiped or replaced.
fn not_a_member(status: &Status) -> Status {
    let why = format!("the group has rejected this node: {}; connect to another node", status.message());
    Failure::Group { trouble: GroupErrorKind::NotAMember, why }.into()
}

/// Returns the error for a call that cannot be retried and whose response never arrived.
fn lost_response() -> Status {
    let text = "the connection to the leader broke before it responded, so the change may or may not have \
         been made; check `quorate nodes status` before you retry";
    status(Code::DeadlineExceeded, "FATE_UNKNOWN", text, vec![], None)
}

/// Converts the refusal of a name lookup to a status.
pub(crate) fn or_status<T>(result: Result<T, Refusal>) -> Result<T, Status> {
    result.map_err(|refusal| refused(&refusal))
}

/// Resolves a name that may refer to a server or to a whole cluster. A host name never stands for its
/// cluster, even if several servers of that cluster run on the host.
pub(crate) fn find_target<'a>(
    state: &'a State,
    name: &str,
) -> Result<(&'a Cluster, Option<&'a Member>), Refusal> {
    match state.cluster_named(name).filter(|_| state.server_named(name).is_none()) {
        Some(cluster) => Ok((cluster, None)),
        None => match state.find_server(name) {
            Ok((cluster, member)) => Ok((cluster, Some(member))),
            // The refusal for a cluster suggests the names of both.
            Err(not_a_server) => Err(state.find_cluster(name).err().unwrap_or(not_a_server)),
        },
    }
}
