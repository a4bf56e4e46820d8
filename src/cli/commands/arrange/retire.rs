//! `quorate retire`: stops a silent semi-sync replica from blocking a failover.

use super::client;
use crate::{Printer, commands::ask, confirm::insist, connect::Session, error::CliError, json, show};
use quorate_proto::v1 as pb;

const RISK: &str = "\
If the replica is alive and still reaches the primary, it keeps acknowledging
commits. A failover can then lose the writes that only it has acknowledged.
There is no such risk if its host is off.";

pub async fn run(
    session: &mut Session,
    out: &Printer,
    server: String,
    yes: bool,
    dry_run: bool,
) -> Result<(), CliError> {
    let agrees = |_: &pb::Changed| insist(&format!("{RISK}\nRetire {server}?"));
    let (request_id, by) = (session.request_id.clone(), session.by.clone());
    let request = pb::RetireReplicaRequest { server: server.clone(), request_id, validate_only: dry_run, by };
    let changed = match yes || dry_run {
        true => ask!(session, client, retire_replica, request)?,
        false => ask!(session, client, retire_replica, request, agrees)?,
    };
    out.print(|| json::derive(&changed), |_| show::changed(&changed))
}
