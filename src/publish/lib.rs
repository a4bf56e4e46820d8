//! Delivers events to commands, webhooks and key-value stores. Dropping a delivery's future cancels it.
//! `core::publish` decides which sink gets which event and when to retry, and `daemon::publisher` connects
//! the two.

pub mod command;
pub mod store;
pub mod webhook;

use std::{fmt, io, path::Path, time::Duration};

use tokio::task::spawn_blocking;

use quorate_wire::text_file;

/// The failure of one attempt to deliver an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveryError {
    /// The error in one sentence, without secrets.
    pub why: String,
    /// Whether the same request would be rejected again.
    pub is_permanent: bool,
    /// How long the receiver asked the sender to wait before retrying.
    pub retry_after: Option<Duration>,
}

impl From<String> for DeliveryError {
    fn from(why: String) -> Self {
        Self { why, is_permanent: false, retry_after: None }
    }
}

impl fmt::Display for DeliveryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

/// Reads a file of secrets with `reader`. It is read for each use, so that a rotated secret needs no reload.
async fn read(file: &Path, reader: fn(&Path) -> io::Result<String>) -> Result<String, String> {
    let path = file.to_owned();
    let text = async { spawn_blocking(move || reader(&path)).await? };
    text.await.map_err(|error: io::Error| format!("{} cannot be read: {error}", file.display()))
}

async fn read_first_line(file: &Path) -> Result<String, String> {
    read(file, text_file::read_secret).await
}

/// Reads a file whose first line is `NAME:PASSWORD`, and returns both.
async fn read_login(file: &Path) -> Result<(String, String), String> {
    let line = read_first_line(file).await?;
    let (name, password) = line
        .split_once(':')
        .ok_or_else(|| format!("{}: its first line must be NAME:PASSWORD", file.display()))?;
    Ok((name.to_owned(), password.to_owned()))
}
