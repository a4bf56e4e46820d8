//! `quorate errant SERVER --export FILE`: saves the transactions that a server has and the primary lacks.

use std::{io, path::Path};

use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tonic::Streaming;

use super::{ask, client};
use crate::{CliError, Printer, connect::Session, error::EXIT_FAILED};
use quorate_proto::v1::{self as pb, errant_export_part::Summary};
use quorate_wire::private_file::PrivateFile;

/// Saves the errant transactions of `server` in `path`. An export that lacks transactions is saved only with
/// `allow_partial`.
pub async fn run(
    session: &mut Session,
    out: &Printer,
    server: String,
    path: &Path,
    allow_partial: bool,
) -> Result<(), CliError> {
    let name = path.display().to_string();
    if path.symlink_metadata().is_ok() {
        return Err(CliError::usage(format!("{name} already exists")));
    }
    let unwritable = |error: io::Error| CliError::local(format!("{name} cannot be written: {error}"));
    let request = pb::ExportErrantRequest { server, stale: session.stale, by: session.by.clone() };
    let parts = ask!(session, client, export_errant, request)?;
    // Handling these signals lets the unfinished file be deleted.
    let mut interrupt = signal(SignalKind::interrupt()).map_err(unwritable)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(unwritable)?;
    let interrupted = || CliError::local("the export was interrupted, and nothing was saved");
    let mut file = PrivateFile::create(path).map_err(unwritable)?;
    let summary = tokio::select! {
        summary = receive(parts, |bytes| file.write(bytes).map_err(unwritable)) => summary?,
        _ = interrupt.recv() => return Err(interrupted()),
        _ = terminate.recv() => return Err(interrupted()),
    };
    if !summary.missing.is_empty() && (!allow_partial || summary.transactions == 0) {
        return Err(incomplete(&summary));
    }
    let saved = (summary.transactions > 0).then_some(name.as_str());
    if saved.is_some() {
        file.finish_new().map_err(unwritable)?;
    }
    let Summary { server, set, transactions, bytes, missing } = &summary;
    out.print(
        || {
            json!({
                "server": server, "errant": set, "file": saved,
                "transactions": transactions, "bytes": bytes, "missing": missing,
            })
        },
        |_| text(&summary, saved),
    )
}

/// Passes the file's bytes to `write`, and returns the summary that ends the stream.
async fn receive(
    mut parts: Streaming<pb::ErrantExportPart>,
    mut write: impl FnMut(&[u8]) -> Result<(), CliError>,
) -> Result<Summary, CliError> {
    while let Some(part) = parts.message().await.map_err(|status| CliError::from_status(&status))? {
        write(&part.data)?;
        if let Some(summary) = part.summary {
            return Ok(summary);
        }
    }
    Err(CliError::local("the export ended before it was complete, and nothing was saved"))
}

fn incomplete(summary: &Summary) -> CliError {
    let Summary { server, missing, .. } = summary;
    let mut text = format!(
        "nothing was saved: errant transactions of {server} are missing from its binlogs ({missing}). They \
         were purged, or the server has not applied or not logged them."
    );
    if summary.transactions > 0 {
        text += &format!(" To save the other {}, add --allow-partial.", count(summary));
    }
    let mut error = CliError::new(EXIT_FAILED, "EXPORT_INCOMPLETE", text);
    error.metadata.insert("missing".to_owned(), missing.clone());
    error
}

fn count(summary: &Summary) -> String {
    format!("{} transaction{}", summary.transactions, if summary.transactions == 1 { "" } else { "s" })
}

fn text(summary: &Summary, saved: Option<&str>) -> String {
    let Summary { server, set, bytes, missing, .. } = summary;
    let Some(file) = saved else { return format!("{server}: no errant transactions; no file was written\n") };
    let mut text = format!("Saved {} of {server} in {file} ({bytes} bytes).\n", count(summary));
    text += &format!("Errant GTIDs: {set}\n");
    if !missing.is_empty() {
        text += &format!("The file is incomplete. Missing from the server's binlogs: {missing}\n");
    }
    // Only MySQL's GTIDs contain a colon.
    let tool = if set.contains(':') { "mysqlbinlog" } else { "mariadb-binlog" };
    text + &format!("To read the rows, run {tool} -vv on the file.\n")
}
