//! `ExportErrant`: streams the transactions that only one server holds, as a binlog file.

use futures::{StreamExt as _, stream};
use tonic::{Status, codegen::BoxStream};

use super::{
    dispatcher::{Dispatcher, or_status},
    status::refused,
};
use quorate_core::{plan::arrange::rules::unshared_selection, refusal::Refusal};
use quorate_model::binlog_export::{ExportPart, ExportSummary};
use quorate_proto::v1::{self as pb, errant_export_part::Summary};

pub async fn export_errant(
    dispatcher: Dispatcher,
    input: pb::ExportErrantRequest,
) -> Result<BoxStream<pb::ErrantExportPart>, Status> {
    let (cluster, primary, member) = dispatcher.read_state(|state| {
        let (cluster, member) = or_status(state.find_server(&input.server))?;
        Ok::<_, Status>((cluster.clone(), cluster.primary.clone(), member.clone()))
    })?;
    let address = member.address;
    let invalid = |why: String| refused(&Refusal::Invalid(why));
    let facts = dispatcher.backend.facts(&cluster.id).await;
    let server_facts =
        facts.get(&member.server).ok_or_else(|| invalid(format!("{address} is not responding")))?;
    let primary_facts = primary.and_then(|primary| facts.get(&primary)).ok_or_else(|| {
        invalid(format!("{address} cannot be compared with its primary, which is not responding"))
    })?;
    let selection = unshared_selection(&cluster, &member.server, server_facts, primary_facts);
    if !server_facts.gtid_on && selection.wanted.is_empty() {
        return Err(invalid(format!(
            "gtid_mode is not ON on {address}, so its errant transactions are unknown"
        )));
    }
    let set = selection.wanted.to_string();
    let parts = if selection.wanted.is_empty() {
        let nothing = ExportSummary { transactions: 0, bytes: 0, missing: selection.wanted };
        stream::iter([Ok(ExportPart::End(nothing))]).boxed()
    } else {
        tracing::info!(server = %address, by = input.by, set, "exporting errant transactions");
        dispatcher.backend.export_transactions(&address, selection)
    };
    Ok(Box::pin(parts.map(move |part| match part {
        Ok(ExportPart::Data(data)) => Ok(pb::ErrantExportPart { data, summary: None }),
        Ok(ExportPart::End(ExportSummary { transactions, bytes, missing })) => {
            let (server, set, missing) = (address.to_string(), set.clone(), missing.to_string());
            let summary = Summary { server, set, transactions, bytes, missing };
            Ok(pb::ErrantExportPart { data: Vec::new(), summary: Some(summary) })
        }
        Err(why) => Err(invalid(format!("the binlogs of {address} could not be exported: {why}"))),
    })))
}
