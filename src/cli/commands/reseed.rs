//! `quorate reseed`, `quorate rewind` and `quorate reseeds`. The leader runs a reseed; this module starts, follows, shows or cancels
//! it.

use std::io::IsTerminal;

use tonic::transport::Channel;

use super::{
    RESPONSE_BYTES_MAX, ask,
    follow::{Follower, POLL_MS},
    pages::Listing,
};
use crate::{
    Printer,
    args::{ReseedArgs, ReseedsArgs, RewindArgs},
    confirm::insist,
    connect::Session,
    error::{CliError, EXIT_FAILED},
    json,
    show::{
        self,
        reseed::{Progress, noun},
        style::sanitize,
    },
};
use quorate_model::address::Address;
use quorate_proto::v1::{self as pb, reseeds_client::ReseedsClient};

/// The largest page of `ListReseeds`.
const PAGE_MAX: u32 = 1_000;

pub fn client(channel: Channel) -> ReseedsClient<Channel> {
    ReseedsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// Runs `quorate reseed`.
pub async fn run(session: &mut Session, out: &Printer, args: ReseedArgs) -> Result<(), CliError> {
    let mut reseed = if args.show || args.follow {
        find(session, &args.server).await?
    } else if args.cancel {
        cancel(session, &args.server).await?
    } else {
        start(session, out, &args).await?
    };
    if !args.show && !args.no_wait && reseed.status == "running" {
        reseed = follow(session, out, reseed).await?;
    }
    out.print_verbatim(|| json::derive(&reseed), || show::reseed::details(&reseed, args.show, out.paint))?;
    if args.show || args.cancel { Ok(()) } else { check_success(&reseed) }
}

fn check_success(reseed: &pb::Reseed) -> Result<(), CliError> {
    let ending = match reseed.status.as_str() {
        "failed" => "did not succeed",
        "cancelled" => "was cancelled",
        _ => return Ok(()),
    };
    Err(CliError::new(
        EXIT_FAILED,
        "NOT_SUCCEEDED",
        format!("{} {} of {} {ending}", noun(reseed), reseed.id, reseed.address),
    ))
}

/// Runs `quorate rewind`.
pub async fn rewind(session: &mut Session, out: &Printer, args: RewindArgs) -> Result<(), CliError> {
    let request = pb::StartRewindRequest {
        server: args.server,
        request_id: session.request_id.clone(),
        validate_only: args.dry_run,
        by: session.by.clone(),
    };
    let agrees =
        |plan: &pb::Reseed| review(plan, args.yes, &format!("Undo these transactions on {}?", plan.address));
    let mut rewind = match args.dry_run || args.yes && out.json {
        true => ask!(session, client, start_rewind, request)?,
        false => ask!(session, client, start_rewind, request, agrees)?,
    };
    if !args.no_wait && rewind.status == "running" {
        rewind = follow(session, out, rewind).await?;
    }
    out.print_verbatim(|| json::derive(&rewind), || show::reseed::details(&rewind, false, out.paint))?;
    check_success(&rewind)
}

/// Returns the plan of a dry run, or the reseed that was started after the user has confirmed its plan.
async fn start(session: &mut Session, out: &Printer, args: &ReseedArgs) -> Result<pb::Reseed, CliError> {
    let request = pb::StartReseedRequest {
        server: args.server.clone(),
        donor: args.from.clone().unwrap_or_default(),
        cluster: args.cluster.clone().unwrap_or_default(),
        discard_unsaved: args.discard_unsaved,
        request_id: session.request_id.clone(),
        validate_only: args.dry_run,
        by: session.by.clone(),
    };
    let agrees = |plan: &pb::Reseed| {
        review(plan, args.yes, &format!("Delete all data on {} and reseed it?", plan.address))
    };
    match args.dry_run || args.yes && out.json {
        true => ask!(session, client, start_reseed, request),
        false => ask!(session, client, start_reseed, request, agrees),
    }
}

/// Shows a plan, and returns whether to start it.
fn review(plan: &pb::Reseed, yes: bool, question: &str) -> Result<bool, CliError> {
    // A repeated request id returns the reseed that it started.
    if plan.id != 0 {
        return Ok(false);
    }
    eprint!("{}", sanitize(&show::reseed::plan(plan), false));
    Ok(yes || insist(&sanitize(question, false))?)
}

async fn cancel(session: &mut Session, name: &str) -> Result<pb::Reseed, CliError> {
    let (server, reseed) = match name.parse() {
        Ok(id) => (by_number(session, id).await?.address, id),
        Err(_) => (name.to_owned(), 0),
    };
    let request = pb::CancelReseedRequest {
        server,
        reseed,
        request_id: session.request_id.clone(),
        by: session.by.clone(),
        ..Default::default()
    };
    ask!(session, client, cancel_reseed, request)
}

async fn by_number(session: &mut Session, reseed: u64) -> Result<pb::Reseed, CliError> {
    ask!(session, client, wait_reseed, pb::WaitReseedRequest { reseed, ..Default::default() })
}

/// Returns the reseed with that number, or the newest one of the server with that name. The server need not be a
/// member any more.
async fn find(session: &mut Session, name: &str) -> Result<pb::Reseed, CliError> {
    if let Ok(id) = name.parse() {
        return by_number(session, id).await;
    }
    let request = pb::ListReseedsRequest { limit: PAGE_MAX, stale: session.stale, ..Default::default() };
    newest_of(ask!(session, client, list_reseeds, request)?.reseeds, name)
}

/// Returns the first reseed of the server that `name` stands for: its id, HOST:PORT, or a host that is unambiguous.
fn newest_of(mut reseeds: Vec<pb::Reseed>, name: &str) -> Result<pb::Reseed, CliError> {
    let address = name.parse::<Address>().map_or_else(|_| name.to_owned(), |address| address.to_string());
    reseeds.retain(|reseed| {
        let host = reseed.address.parse::<Address>().map(|address| address.host);
        reseed.server == name || reseed.address == address || host.is_ok_and(|host| host == name)
    });
    match reseeds.first() {
        None => Err(CliError::new(EXIT_FAILED, "NOT_FOUND", format!("{name} has no reseed on record"))),
        Some(first) if first.server != name && reseeds.iter().any(|other| other.address != first.address) => {
            Err(CliError::usage(format!("`{name}` does not name exactly one server; give HOST:PORT")))
        }
        Some(_) => Ok(reseeds.swap_remove(0)),
    }
}

/// Waits until a reseed ends, and reports its progress on standard error.
async fn follow(
    session: &mut Session,
    out: &Printer,
    mut reseed: pb::Reseed,
) -> Result<pb::Reseed, CliError> {
    let advice = format!(
        "{} {} continues; see `quorate reseed {} --follow`",
        noun(&reseed),
        reseed.id,
        reseed.address
    );
    let mut follower = Follower::new(advice);
    let terminal_columns = std::io::stderr().is_terminal().then(|| out.columns.unwrap_or(80));
    let mut progress = Progress::new(terminal_columns);
    if !out.json {
        eprintln!("{} {} is running; it continues if you interrupt this command", noun(&reseed), reseed.id);
    }
    loop {
        if !out.json {
            eprint!("{}", progress.update(&reseed));
        }
        if reseed.status != "running" {
            return Ok(reseed);
        }
        let request =
            pb::WaitReseedRequest { reseed: reseed.id, revision: reseed.revision, timeout_ms: POLL_MS };
        let newer = follower.accept(ask!(session, client, wait_reseed, request)).await.inspect_err(|_| {
            eprint!("{}", progress.clear());
        })?;
        match newer {
            Some(newer) if newer.revision > reseed.revision => reseed = newer,
            // The node answers from its own state, and may have been cut off from the others.
            Some(newer) => {
                session.next_endpoint();
                reseed.took_ms = reseed.took_ms.max(newer.took_ms);
            }
            None => {}
        }
    }
}

/// Runs `quorate reseeds`.
pub async fn list(session: &mut Session, out: &Printer, args: ReseedsArgs) -> Result<(), CliError> {
    let ReseedsArgs { cluster, limit, page } = args;
    let request = pb::ListReseedsRequest {
        cluster: cluster.unwrap_or_default(),
        limit: page.page_size.unwrap_or(limit),
        page_token: page.token(),
        stale: session.stale,
    };
    let list = ask!(session, client, list_reseeds, request)?;
    let listing = Listing {
        name: "reseeds",
        entries: &list.reseeds,
        next_page_token: &list.next_page_token,
        total_size: list.total_size,
    };
    listing.print(out, &page, json::derive_all, show::reseed::list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_named_by_its_id_its_address_or_an_unambiguous_host() {
        let reseeds =
            [(9, "c", "db2:3307"), (8, "a", "db1:3307"), (7, "b", "db2:3308"), (6, "a", "db1:3307")].map(
                |(id, server, address)| pb::Reseed {
                    id,
                    server: server.into(),
                    address: address.into(),
                    ..Default::default()
                },
            );
        for (name, id) in
            [("a", Some(8)), ("db1", Some(8)), ("db2:3308", Some(7)), ("db2", None), ("db3", None)]
        {
            assert_eq!(newest_of(reseeds.to_vec(), name).ok().map(|reseed| reseed.id), id, "{name}");
        }
    }
}
