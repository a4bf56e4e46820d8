//! Exports transactions from a server, as a stream or into a file on this node.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::{
    StreamExt as _, TryFutureExt as _,
    stream::{BoxStream, TryStreamExt as _},
};

use quorate_api::WorkerThread;
use quorate_model::{
    address::Address,
    binlog_export::{ExportPart, ExportSelection, ExportSummary},
    errant::Examination,
};
use quorate_session::{BinlogError, keyring::Keyring};
use quorate_wire::private_file::PrivateFile;

type Parts = BoxStream<'static, Result<ExportPart, BinlogError>>;

/// Returns the parts of an export. All work happens on the thread that polls the stream.
pub(super) fn stream(
    address: Address,
    keyring: Arc<Keyring>,
    node: u64,
    selection: ExportSelection,
) -> Parts {
    let start = async move {
        super::open_for_reading(&address, &keyring, node).await?.export_transactions(selection).await
    };
    start.try_flatten_stream().boxed()
}

/// Reads what the selected transactions change, on a thread of its own.
pub(super) async fn examine(
    address: Address,
    keyring: Arc<Keyring>,
    node: u64,
    selection: ExportSelection,
) -> Result<Examination, BinlogError> {
    let examine = async move {
        super::open_for_reading(&address, &keyring, node).await?.examine_transactions(selection).await
    };
    WorkerThread::new("examine").run(examine).await
}

/// Writes an export to `path`, on a thread of its own.
pub(super) async fn save(parts: Parts, path: PathBuf) -> Result<ExportSummary, BinlogError> {
    let thread = WorkerThread::new("export");
    thread.run(async move { write(parts, &path).await }).await
}

async fn write(mut parts: Parts, path: &Path) -> Result<ExportSummary, BinlogError> {
    let unwritable =
        |error: io::Error| BinlogError::Unusable(format!("{} cannot be written: {error}", path.display()));
    path.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(unwritable)?;
    let mut file = PrivateFile::create(path).map_err(unwritable)?;
    while let Some(part) = parts.try_next().await? {
        match part {
            ExportPart::Data(bytes) => file.write(&bytes).map_err(unwritable)?,
            ExportPart::End(summary) if summary.transactions == 0 => return Ok(summary),
            ExportPart::End(summary) => return file.replace().map(|()| summary).map_err(unwritable),
        }
    }
    Err(BinlogError::Unusable("the export ended before it was complete".to_owned()))
}
