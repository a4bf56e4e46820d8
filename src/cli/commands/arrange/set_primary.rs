//! `quorate set-primary`: declares that a server is already the primary.

use super::client;
use crate::{
    Printer,
    commands::ask,
    confirm::{confirm, declined},
    connect::Session,
    error::CliError,
    json, show,
};
use quorate_proto::v1 as pb;

/// Sends the request. Unless `yes` is set, the operator first confirms the result of a dry run.
pub async fn run(
    session: &mut Session,
    out: &Printer,
    mut request: pb::SetPrimaryRequest,
    yes: bool,
) -> Result<(), CliError> {
    (request.request_id, request.by) = (session.request_id.clone(), session.by.clone());
    if !yes && !request.validate_only {
        let dry_run = pb::SetPrimaryRequest { validate_only: true, ..request.clone() };
        let plan = ask!(session, client, set_primary, dry_run)?;
        if !confirm(&format!("{}\nProceed?", plan.effects.join("\n")))? {
            return Err(declined());
        }
    }
    let changed = ask!(session, client, set_primary, request)?;
    out.print(|| json::derive(&changed), |_| show::changed(&changed))
}
