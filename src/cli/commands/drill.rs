//! `quorate drill` and `quorate drills`. The leader runs a drill; this module starts it, follows it and prints
//! its record.

use std::io::IsTerminal;

use super::{
    ask,
    follow::{Follower, POLL_MS},
    pages::Listing,
    recovery,
};
use crate::{
    Printer,
    args::{DrillArgs, DrillsArgs},
    confirm::insist,
    connect::Session,
    error::{CliError, EXIT_FAILED, EXIT_FOUND},
    json,
    show::{self, cluster_name, layout, style::sanitize},
};
use quorate_proto::v1 as pb;

/// Runs a drill, or prints its plan.
pub async fn run(session: &mut Session, out: &Printer, args: DrillArgs) -> Result<(), CliError> {
    let request = pb::StartDrillRequest {
        cluster: args.cluster,
        to: args.to.unwrap_or_default(),
        wait_ms: args.wait.ms(),
        request_id: session.request_id.clone(),
        validate_only: args.dry_run,
        by: session.by.clone(),
    };
    let agrees = |response: &pb::StartDrillResponse| {
        let Some(plan) = &response.plan else { return Ok(false) };
        eprint!("{}", sanitize(&show::drill::plan(plan), false));
        insist("Run this drill?")
    };
    let response = match args.dry_run || args.yes {
        true => ask!(session, recovery, start_drill, request),
        false => ask!(session, recovery, start_drill, request, agrees),
    };
    let response = response.map_err(explain_refusal)?;
    if let Some(plan) = response.plan {
        return out.print_verbatim(|| json::derive(&plan), || show::drill::plan(&plan));
    }
    let started = response.drill.ok_or_else(|| CliError::local("the node's response contains no drill"))?;
    let shows_progress = !out.json && !args.quiet && std::io::stderr().is_terminal();
    let drill = follow(session, started, shows_progress).await?;
    let has_passed = drill.state == "passed";
    if !(has_passed && args.quiet) {
        // The result matters more than the comparison with earlier drills.
        let history = history(session, &drill.cluster).await.unwrap_or_default();
        print_report(out, &drill, history)?;
    }
    match has_passed {
        true => Ok(()),
        false => {
            let text = format!("drill {} of {}", drill.id, cluster_name(&drill.alias, &drill.cluster));
            Err(CliError::new(EXIT_FAILED, "NOT_SUCCEEDED", text))
        }
    }
}

/// Gives a cluster with problems the exit code of `quorate check`.
fn explain_refusal(error: CliError) -> CliError {
    match error.reason.as_str() {
        "NOT_READY_FOR_DRILL" => {
            CliError { exit: EXIT_FOUND, text: layout::wrap(&error.text).trim_end().to_owned(), ..error }
        }
        _ => error,
    }
}

async fn follow(
    session: &mut Session,
    mut drill: pb::Drill,
    shows_progress: bool,
) -> Result<pb::Drill, CliError> {
    let (id, name) = (drill.id, cluster_name(&drill.alias, &drill.cluster));
    let advice = format!("drill {id} continues; see `quorate drills {name} --id {id}`");
    if shows_progress {
        eprintln!("drill {id} is running; it continues if you interrupt this command");
    }
    let (mut follower, mut printed) = (Follower::new(advice), 0);
    loop {
        for phase in drill.phases.iter().skip(printed).filter(|_| shows_progress) {
            eprintln!("{}", sanitize(&show::drill::progress(phase), false));
        }
        printed = drill.phases.len();
        if drill.state != "running" {
            return Ok(drill);
        }
        let request = pb::WaitDrillRequest {
            cluster: drill.cluster.clone(),
            drill: id,
            phases: printed as u32,
            timeout_ms: POLL_MS,
            stale: false,
        };
        if let Some(newer) = follower.accept(ask!(session, recovery, wait_drill, request)).await? {
            drill = newer;
        }
    }
}

async fn history(session: &mut Session, cluster: &str) -> Result<Vec<pb::Drill>, CliError> {
    let request =
        pb::ListDrillsRequest { cluster: cluster.into(), stale: session.stale, ..Default::default() };
    Ok(ask!(session, recovery, list_drills, request)?.drills)
}

/// Prints a drill beside those in `history` that preceded it.
fn print_report(out: &Printer, drill: &pb::Drill, mut history: Vec<pb::Drill>) -> Result<(), CliError> {
    history.retain(|earlier| earlier.id < drill.id);
    let as_json = || {
        let mut value = json::derive(drill);
        value["previous"] = json::derive_all(&history);
        value
    };
    out.print_verbatim(as_json, || show::drill::report(drill, &history, out.paint))
}

/// Lists drills, or shows one.
pub async fn list(session: &mut Session, out: &Printer, args: DrillsArgs) -> Result<(), CliError> {
    let DrillsArgs { cluster, id, limit, page } = args;
    let cluster = cluster.unwrap_or_default();
    if let Some(id) = id {
        let history = history(session, &cluster).await?;
        let Some(drill) = history.iter().find(|drill| drill.id == id).cloned() else {
            let text = format!("{cluster} has no drill {id}; `quorate drills {cluster}` lists its drills");
            return Err(CliError::new(EXIT_FAILED, "NOT_FOUND", text));
        };
        return print_report(out, &drill, history);
    }
    let (limit, page_token) = (page.page_size.unwrap_or(limit), page.token());
    let request = pb::ListDrillsRequest { cluster, limit, stale: session.stale, page_token };
    let list = ask!(session, recovery, list_drills, request)?;
    let listing = Listing {
        name: "drills",
        entries: &list.drills,
        next_page_token: &list.next_page_token,
        total_size: list.total_size,
    };
    listing.print(out, &page, json::derive_all, show::drill::list)
}
