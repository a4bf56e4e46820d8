//! Sends the leader's heartbeats.
//!
//! openraft sends one at a time, and refuses proposals unless a majority has accepted one that was sent within the lease. With
//! a slow round trip that never holds. A slow follower therefore counts as accepting while its responses keep arriving. No read
//! relies on the lease.

use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use super::Client;
use super::pipeline::Outcome;
use crate::messages::AppendResponse;
use crate::runtime;
use crate::types::Types;

type Request = AppendEntriesRequest<Types>;

pub fn run<'a, S>(client: &'a Client, requests: S, timeout: Duration) -> BoxStream<'a, Outcome>
where
    S: Stream<Item = Request> + Send + 'static,
{
    let outcomes = requests.then(move |rpc| async move {
        if !is_slow_but_accepting(client, &rpc) {
            return send(client.clone(), rpc, timeout).await;
        }
        let previous = rpc.prev_log_id;
        drop(runtime::spawn(send(client.clone(), rpc, timeout)));
        Ok(AppendResponse::Success.into_result(previous, previous))
    });
    outcomes.boxed()
}

fn is_slow_but_accepting(client: &Client, rpc: &Request) -> bool {
    let pace = &client.peers.pace;
    let Some(round_trip) = pace.slow_round_trip(client.target) else { return false };
    let accepted = client.peers.update_contact(client.target, |contact| contact.accepted);
    // A leader that has missed its lease sends nothing until three and a half leases have passed.
    let limit = round_trip + pace.profile().election_timeout_max() * 4;
    rpc.entries.is_empty()
        && accepted.is_some_and(|(term, at)| term == rpc.vote.leader_id.term && at.elapsed() < limit)
}

async fn send(client: Client, rpc: Request, timeout: Duration) -> Outcome {
    let (term, previous, last) = (rpc.vote.leader_id.term, rpc.prev_log_id, super::last_log_id(&rpc));
    let response = client.append(rpc, timeout, false).await;
    let accepted = matches!(response, Ok(AppendResponse::Success)).then(|| (term, Instant::now()));
    client.peers.update_contact(client.target, |contact| contact.accepted = accepted);
    Ok(response?.into_result(previous, last))
}
