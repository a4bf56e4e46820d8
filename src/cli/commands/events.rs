//! `quorate events`: lists events, and follows new ones across node failures.

use std::time::Duration;

use tokio::time::sleep;
use tonic::transport::Channel;

use super::{RESPONSE_BYTES_MAX, ask};
use crate::{
    Printer,
    args::EventArgs,
    connect::{Session, none_reachable},
    error::{CliError, is_transport, transport_text},
    json, show,
};
use quorate_proto::v1::{self as pb, events_client::EventsClient};

/// Delay before the stream is reopened on the next node.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// A node that sends neither events nor a bookmark for this long is abandoned for the next one.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub fn events(channel: Channel) -> EventsClient<Channel> {
    EventsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// Lists events and, with `--follow`, then prints new ones.
pub async fn run(session: &mut Session, out: &Printer, args: EventArgs) -> Result<(), CliError> {
    let filter = pb::EventFilter { cluster: args.cluster.unwrap_or_default(), kinds: args.kinds };
    let mut next = args.from.unwrap_or_default();
    // With both `--follow` and `--from`, the stream delivers everything. Otherwise a list comes first.
    if !args.follow || args.from.is_none() {
        let request = pb::ListEventsRequest {
            from_index: next,
            limit: args.limit,
            newest: args.from.is_none(),
            filter: Some(filter.clone()),
            stale: session.stale || args.follow,
        };
        let batch = match args.limit {
            0 => pb::EventBatch { events: vec![], next_index: 0 },
            _ => ask!(session, events, list_events, request)?,
        };
        print(out, &batch)?;
        next = batch.next_index;
    }
    match args.follow {
        true => follow(session, out, filter, next).await,
        false => Ok(()),
    }
}

fn print(out: &Printer, batch: &pb::EventBatch) -> Result<(), CliError> {
    for event in &batch.events {
        out.print_line(|| json::derive(event), |paint| show::lists::event(event, paint))?;
    }
    Ok(())
}

/// Prints events until interrupted. When a node goes down, the stream resumes on the next node at the same
/// log index, so no event is missed or repeated.
async fn follow(
    session: &mut Session,
    out: &Printer,
    filter: pb::EventFilter,
    mut next: u64,
) -> Result<(), CliError> {
    let mut failed: Vec<String> = Vec::new();
    loop {
        match stream(session, out, &filter, &mut next).await? {
            StreamEnd::Interrupted => failed.clear(),
            StreamEnd::FailedToOpen(why) => failed.push(why),
        }
        if failed.len() >= session.endpoint_count() && next == 0 {
            return Err(none_reachable(&failed));
        }
        session.next_endpoint();
        sleep(RECONNECT_DELAY).await;
        failed.truncate(session.endpoint_count());
    }
}

/// How a stream ended, in a way that lets another node continue it.
enum StreamEnd {
    Interrupted,
    FailedToOpen(String),
}

async fn stream(
    session: &Session,
    out: &Printer,
    filter: &pb::EventFilter,
    next: &mut u64,
) -> Result<StreamEnd, CliError> {
    let (name, channel) = session.channel();
    let request =
        pb::WatchEventsRequest { from_index: *next, only_new: *next == 0, filter: Some(filter.clone()) };
    let failed = |status: &tonic::Status| match session.stream_error(status) {
        Some(error) => Err(error),
        None => Ok(StreamEnd::FailedToOpen(format!("{name}: {}", transport_text(status)))),
    };
    let mut batches = match events(channel).watch_events(session.request(request)).await {
        Ok(response) => response.into_inner(),
        Err(status) => return failed(&status),
    };
    let mut has_received = false;
    loop {
        match tokio::time::timeout(STREAM_IDLE_TIMEOUT, batches.message()).await {
            Ok(Ok(Some(batch))) => {
                has_received = true;
                print(out, &batch)?;
                *next = batch.next_index;
            }
            Ok(Err(status)) if !has_received || !is_transport(&status) => return failed(&status),
            Ok(Ok(None) | Err(_)) | Err(_) => return Ok(StreamEnd::Interrupted),
        }
    }
}
