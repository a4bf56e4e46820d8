//! `quorate set-primary`: declares that a server is already the primary.

use super::client;
use crate::{Printer, commands::ask, confirm::insist, connect::Session, error::CliError, json, show};
use quorate_proto::v1 as pb;

/// Sends the request. Unless `yes` is set, the operator first confirms the result of a dry run.
pub async fn run(
    session: &mut Session,
    out: &Printer,
    mut request: pb::SetPrimaryRequest,
    yes: bool,
) -> Result<(), CliError> {
    (request.request_id, request.by) = (session.request_id.clone(), session.by.clone());
    let agrees = |plan: &pb::Changed| {
        insist(&format!("{}Proceed?", show::style::sanitize(&show::changed(plan), false)))
    };
    let changed = match yes || request.validate_only {
        true => ask!(session, client, set_primary, request)?,
        false => ask!(session, client, set_primary, request, agrees)?,
    };
    out.print(|| json::derive(&changed), |_| show::changed(&changed))
}
