//! Reloads the node port's certificates when their files change, and warns before a
//! certificate expires. The client port reloads its own certificates, and those presented to database servers
//! are read at each login.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

use quorate_config as config;
use quorate_raft::Raft;
use quorate_wire::accept::RELOAD_INTERVAL;

/// How long before a certificate expires the warnings begin.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(14 * 86_400);
/// Interval between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(86_400);
/// Interval at which expiry dates are checked before the warnings begin.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);

/// Starts the tasks that watch the files.
pub(crate) fn watch_files(raft: &Raft, client_cert: Option<PathBuf>) {
    tokio::spawn(poll_for_changes(raft.clone()));
    let node_raft = raft.clone();
    let node = "THE CERTIFICATE OF THE NODE PORT (key `tls.node_cert`), or one in its chain,";
    tokio::spawn(warn_before_expiry(node, move || node_raft.certificate_expires()));
    let client = "THE CERTIFICATE OF THE CLIENT PORT (key `tls.client_cert`), or one in its chain,";
    tokio::spawn(warn_before_expiry(client, move || config::certificate_ends(client_cert.as_deref()?)));
}

/// Reads the files periodically. Each error is logged once, and the previous certificates stay in use until the new
/// ones are valid.
async fn poll_for_changes(raft: Raft) {
    let (what, mut last_error) = ("the certificates of the node port", None);
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let raft = raft.clone();
        match tokio::task::spawn_blocking(move || {
            raft.renew_certificates().map_err(|error| error.to_string())
        })
        .await
        {
            Ok(Ok(true)) => tracing::info!("{what} were reloaded"),
            Ok(Ok(false)) => {}
            Ok(Err(why)) if last_error.as_ref() == Some(&why) => continue,
            Ok(Err(why)) => {
                tracing::warn!(why, "{what} changed but cannot be used; the previous ones stay in use");
                last_error = Some(why);
                continue;
            }
            Err(_) => return,
        }
        last_error = None;
    }
}

async fn warn_before_expiry(what: &str, expiry: impl Fn() -> Option<SystemTime> + Clone + Send + 'static) {
    loop {
        let read = expiry.clone();
        let end = tokio::task::spawn_blocking(read).await.ok().flatten();
        let days = end.and_then(|end| days_left(end, SystemTime::now()));
        if let Some(days) = days {
            let when = if days == 0 {
                "EXPIRES TODAY OR HAS EXPIRED".to_owned()
            } else {
                format!("EXPIRES IN {days} DAYS")
            };
            tracing::warn!(
                days,
                "{what} {when}: replace the file, and this node will reload it automatically"
            );
        }
        tokio::time::sleep(if days.is_some() { WARNING_INTERVAL } else { EXPIRY_CHECK_INTERVAL }).await;
    }
}

/// Returns the whole days until expiry if that is within the warning period, and 0 after expiry.
fn days_left(expires: SystemTime, now: SystemTime) -> Option<u64> {
    let left = expires.duration_since(now).unwrap_or_default();
    (left <= EXPIRY_WARNING_PERIOD).then_some(left.as_secs() / 86_400)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_warnings_begin_two_weeks_ahead_and_continue_after_expiry() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let in_days = |days: u64| days_left(now + Duration::from_secs(days * 86_400 + 10), now);
        assert_eq!(in_days(15), None);
        assert_eq!(in_days(14), None);
        assert_eq!(in_days(13), Some(13));
        assert_eq!(in_days(0), Some(0));
        assert_eq!(days_left(now - Duration::from_secs(5), now), Some(0));
    }
}
