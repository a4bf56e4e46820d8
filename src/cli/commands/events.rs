//! `quorate events`: lists events, and follows new ones across node failures.

use std::{
    ops::Range,
    time::{Duration, UNIX_EPOCH},
};

use tokio::time::sleep;
use tonic::transport::Channel;

use super::{RESPONSE_BYTES_MAX, ask};
use crate::{
    Printer,
    args::EventArgs,
    connect::{Session, none_reachable},
    duration::parse_duration,
    error::{CliError, is_transport, transport_text},
    json, show,
};
use quorate_model::datetime;
use quorate_proto::v1::{self as pb, events_client::EventsClient};

const PAGE_SIZE: u32 = 10_000;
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
    if args.since.is_some() || args.until.is_some() {
        let now_ms = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        let parse =
            |text: Option<&String>, default| text.map_or(Ok(default), |text| parse_time(text, now_ms));
        let period = parse(args.since.as_ref(), 0)?..parse(args.until.as_ref(), u64::MAX)?;
        let mut batch = list_period(session, &filter, period, session.stale || args.follow).await?;
        if args.since.is_none() {
            batch.events.drain(..batch.events.len().saturating_sub(args.limit as usize));
        }
        print(out, &batch)?;
        next = batch.next_index;
    } else if !args.follow || args.from.is_none() {
        // With both `--follow` and `--from`, the stream delivers everything. Otherwise a list comes first.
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

/// Parses a duration before `now_ms` or a time in UTC, and returns Unix milliseconds.
fn parse_time(text: &str, now_ms: u64) -> Result<u64, CliError> {
    let text = text.trim();
    let ago = parse_duration(text).ok().map(|ago| now_ms.saturating_sub(ago.ms()));
    ago.or_else(|| datetime::parse_utc_ms(text)).ok_or_else(|| {
        CliError::usage(format!(
            "`{text}` is not a time; write a duration such as 2h, or a UTC time such as \"2026-01-31 03:00\""
        ))
    })
}

/// Returns all stored events of a period.
async fn list_period(
    session: &mut Session,
    filter: &pb::EventFilter,
    period: Range<u64>,
    stale: bool,
) -> Result<pb::EventBatch, CliError> {
    let mut all = pb::EventBatch::default();
    loop {
        let filter = Some(filter.clone());
        let request = pb::ListEventsRequest {
            from_index: all.next_index,
            limit: PAGE_SIZE,
            newest: false,
            filter,
            stale,
        };
        let page = ask!(session, events, list_events, request)?;
        let is_last = page.events.len() < PAGE_SIZE as usize;
        all.events.extend(page.events.into_iter().filter(|event| period.contains(&event.time_unix_ms)));
        all.next_index = page.next_index;
        if is_last {
            return Ok(all);
        }
    }
}

fn print(out: &Printer, batch: &pb::EventBatch) -> Result<(), CliError> {
    for event in &batch.events {
        out.print_line(|| json::derive(event), |paint| show::lists::event(event, out.columns, paint))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_duration_or_a_date() {
        let parse = |text| parse_time(text, 10_000_000).ok();
        assert_eq!(parse("2h"), Some(2_800_000));
        for text in ["1970-01-02", "1970-01-02 00:00", " 1970-01-02T00:00:00Z", "1970-01-02T01:00+01:00"] {
            assert_eq!(parse(text), Some(86_400_000), "{text}");
        }
        assert_eq!(["", "2", "yesterday", "1970-13-01"].map(parse), [None; 4]);
    }
}
