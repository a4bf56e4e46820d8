//! Sends appends to one follower without waiting for the responses to earlier ones.
//!
//! Each append is an ordinary call, so the gate, the validation and the size limit apply to each. Calls can
//! overtake each other, so one that is sent behind another is marked as pipelined, and the follower holds it
//! until its log has reached the preceding entry. A follower gets one call at a time until it has responded to one.

use std::time::Duration;

use crate::messages::AppendResponse;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, FuturesOrdered};
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::EntryPayload;
use openraft::errors::{NetworkError, RPCError};
use openraft::network::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendResult};

use super::Client;
use crate::peers::PeerChannel;
use crate::types::{Entry, LogId, Types};
use crate::{release_0_5, validate};
use quorate_proto::raft::v1::raft_client::RaftClient;
use quorate_proto::raft::v1::{AppendFlags, AppendRequest, Frame};

/// Maximum number of calls in flight. Entries that are proposed meanwhile share the next call.
const CALLS_MAX: usize = 32;
/// Size of the commands in flight at which no further call is started.
const BYTES_MAX: usize = 1024 * 1024;

type Request = AppendEntriesRequest<Types>;
type Response = Result<AppendResponse, RPCError<Types>>;
/// The result of one append, as openraft expects it.
pub type Outcome = Result<AppendResult<Types>, RPCError<Types>>;

/// What remains to be known about a request after it was sent.
struct Sent {
    previous: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
}

struct Pipeline<'a, S> {
    client: &'a Client,
    requests: stream::Fuse<S>,
    timeout: Duration,
    calls: FuturesOrdered<BoxFuture<'a, (Sent, Response)>>,
    bytes: usize,
}

/// Sends `requests` and returns their outcomes in the same order. The stream ends after the first request that
/// was not fully accepted.
pub fn run<'a, S>(client: &'a Client, requests: S, timeout: Duration) -> BoxStream<'a, Outcome>
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    let pipeline =
        Pipeline { client, requests: requests.fuse(), timeout, calls: FuturesOrdered::new(), bytes: 0 };
    let outcomes = stream::unfold(Some(pipeline), |pipeline| async move {
        let mut pipeline = pipeline?;
        let (sent, response) = pipeline.next_response().await?;
        let outcome = response.map(|response| response.into_result(sent.previous, sent.last));
        let accepted = matches!(&outcome, Ok(Ok(matched)) if *matched == sent.last);
        Some((outcome, accepted.then_some(pipeline)))
    });
    outcomes.boxed()
}

impl<S: Stream<Item = Request> + Send + Unpin> Pipeline<'_, S> {
    /// Starts calls while there is room, until the oldest call ends.
    async fn next_response(&mut self) -> Option<(Sent, Response)> {
        loop {
            let has_room = self.has_room();
            tokio::select! {
                biased;
                Some((sent, response)) = self.calls.next() => {
                    self.bytes -= sent.bytes;
                    return Some((sent, response));
                }
                Some(rpc) = self.requests.next(), if has_room => self.start(rpc),
                else => return None,
            }
        }
    }

    fn has_room(&self) -> bool {
        let below_limits = self.calls.len() < CALLS_MAX && self.bytes < BYTES_MAX;
        let has_responded =
            || self.client.peers.update_contact(self.client.target, |contact| contact.has_answered_append);
        self.calls.is_empty() || below_limits && has_responded()
    }

    fn start(&mut self, rpc: Request) {
        let bytes = rpc.entries.iter().map(command_bytes).sum();
        let last = super::last_log_id(&rpc);
        let sent = Sent { previous: rpc.prev_log_id, last, bytes };
        let pipelined = !self.calls.is_empty();
        // The follower may have to finish the sync of an earlier call first.
        let timeout = if pipelined { self.timeout * 2 } else { self.timeout };
        let client = self.client;
        self.bytes += bytes;
        self.calls.push_back(async move { (sent, client.append(rpc, timeout, pipelined).await) }.boxed());
    }
}

impl Client {
    /// Makes one append call and validates the response.
    pub async fn append(&self, mut rpc: Request, timeout: Duration, pipelined: bool) -> Response {
        let term = rpc.vote.leader_id.term;
        let shared = self.peers.shared_log(self.target, term);
        let shortened = shared.is_some_and(|shared| skip_shared_entries(&mut rpc, shared));
        if let Some(skipped) = rpc.prev_log_id.filter(|_| shortened) {
            // The follower's vote has acknowledged these entries. They are from earlier terms, so counting them
            // commits nothing.
            self.peers.record_acknowledged(self.target, term, skipped);
            if rpc.entries.is_empty() {
                return Ok(AppendResponse::Success);
            }
        }
        let send = |mut client: RaftClient<PeerChannel>, request: tonic::Request<Frame>| async move {
            let lost = self.peers.update_contact(self.target, |contact| contact.lost);
            let flags = AppendFlags {
                is_pipelined: pipelined,
                lacks_quorum: !self.peers.pace.has_quorum(),
                lost_index: lost.filter(|(at, _)| *at == term).map(|(_, lost)| lost.index()),
            };
            let mut request = request.map(|Frame { body }| AppendRequest { body, flags: Some(flags) });
            release_0_5::write_flags(flags, request.metadata_mut());
            let response = client.append(request).await?;
            self.peers.update_contact(self.target, |contact| contact.has_answered_append = true);
            Ok::<_, tonic::Status>(response)
        };
        let response: AppendResponse = self.call(RPCTypes::AppendEntries, &rpc, timeout, send).await?;
        self.require_valid(validate::append_response(&rpc, &response))?;
        if pipelined && response == AppendResponse::Conflict {
            // This says nothing about the follower's log. openraft resends from the last acknowledged entry.
            return Err(NetworkError::from_string("the append overtook an earlier one").into());
        }
        self.check_log_not_reverted(&rpc, &response)?;
        Ok(response)
    }
}

/// Removes the entries up to `shared` from the request, and returns whether there were any.
///
/// A new leader knows nothing about its followers' logs, and openraft finds their ends by bisection, which takes up to
/// five round trips before the first commit. A follower that voted has already reported that end.
fn skip_shared_entries(rpc: &mut Request, shared: LogId) -> bool {
    let count = rpc.entries.partition_point(|entry| entry.log_id.index() <= shared.index());
    let Some(last) = rpc.entries.drain(..count).next_back() else { return false };
    rpc.prev_log_id = Some(last.log_id);
    true
}

fn command_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}
