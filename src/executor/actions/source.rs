//! Reads the source of a step's target, over a separate connection.

use crate::{
    executor::batch::StepRun,
    model::{address::Address, facts::ServerFacts},
    session::{FactsReader, Purpose, Session, SessionOptions},
};

/// Returns the facts of the server at `address`, including its purged set. The error text is meant to follow
/// that address in a sentence.
pub(super) async fn read(run: &mut StepRun<'_>, address: &Address) -> Result<ServerFacts, String> {
    let (options, within) = (run.options.clone(), run.time_left() / 2);
    let read = async {
        let session_options = SessionOptions::new(Purpose::Probe, options.node);
        let mut session = Session::open(address, &options.account, &session_options)
            .await
            .map_err(|error| error.to_string())?;
        let reading = FactsReader::new(options.account.user.clone()).read(&mut session, true, within).await;
        session.close().await;
        reading.map(|reading| reading.facts).map_err(|error| error.to_string())
    };
    match tokio::time::timeout(within, read).await {
        Ok(read) => read.map_err(|why| format!("cannot be read ({why})")),
        Err(_) => Err("does not respond".to_owned()),
    }
}
