//! Asks the user to confirm a change.

use std::io::{IsTerminal, Write};

use tonic::{Request, Response, Status, transport::Channel};

use super::{connect::Session, error::CliError};
use quorate_proto::{PLAN_HEADER, Rpc};

/// The most plans that one command shows.
const PLANS_MAX: u32 = 5;

/// Makes a change once the user has confirmed its plan. If that has changed meanwhile, the user is asked again.
///
/// `agrees` shows the result of the dry run, and returns whether the change is to be made. Otherwise that result is returned.
pub async fn after_confirmation<I: Rpc, O, F: Future<Output = Result<Response<O>, Status>>>(
    session: &mut Session,
    request: I,
    call: impl Fn(Channel, Request<I>) -> F,
    mut agrees: impl FnMut(&O) -> Result<bool, CliError>,
) -> Result<O, CliError> {
    let mut dry_run = request.clone();
    dry_run.validate_only_mut().into_iter().for_each(|flag| *flag = true);
    let mut plans = 1..PLANS_MAX;
    loop {
        let plan = session.call(dry_run.clone(), &call).await?;
        if !agrees(&plan)? {
            return Ok(plan);
        }
        let header = session.shown_plan.take();
        let confirmed = |channel, mut request: Request<I>| {
            if let Some(header) = &header {
                request.metadata_mut().insert(PLAN_HEADER, header.clone());
            }
            call(channel, request)
        };
        match session.call(request.clone(), confirmed).await {
            Err(error) if error.reason == "PLAN_CHANGED" && plans.next().is_some() => {
                eprintln!("{}\n", error.text)
            }
            result => return result,
        }
    }
}

/// Like [`confirm`], but a refusal is an error.
pub fn insist(question: &str) -> Result<bool, CliError> {
    let declined =
        || CliError::new(super::error::EXIT_FAILED, "NOT_CONFIRMED", "not confirmed; nothing was changed");
    confirm(question)?.then_some(true).ok_or_else(declined)
}

/// Asks a yes-or-no question on the terminal, and returns whether the user agreed. Without a terminal it returns
/// a usage error that names `--yes`.
pub fn confirm(question: &str) -> Result<bool, CliError> {
    if !std::io::stdin().is_terminal() {
        return Err(CliError::usage(
            "cannot ask for confirmation without a terminal; use --yes to apply the change or \
             --dry-run to preview it",
        ));
    }
    eprint!("{question} [y/N] ");
    let _ = std::io::stderr().flush();
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
