//! Reloads the node port's certificates and the passwords when their files change, and warns before a
//! certificate expires. The client port reloads its own certificates, and those presented to database servers
//! are read at each login.

use std::{
    future::ready,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use crate::{
    config::{self, Config},
    daemon::actors::Actors,
    raft::Raft,
    session::Secret,
    wire::accept::RELOAD_INTERVAL,
};

/// Polling interval for the password files. It is short because an operator who has changed a password is
/// waiting.
const PASSWORD_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long before a certificate expires the warnings begin.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(14 * 86_400);
/// Interval between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(86_400);
/// Interval at which expiry dates are checked before the warnings begin.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);

/// The passwords that this node's sessions use, shared so that they can be replaced.
#[derive(Clone)]
pub struct Passwords {
    /// The password of Quorate's own account.
    pub servers: Secret,
    /// The password of the replication account.
    pub replication: Secret,
}

/// Starts the tasks that watch the files.
pub fn watch_files(
    raft: &Raft,
    actors: &Actors,
    config: Config,
    passwords: Passwords,
    client_cert: Option<PathBuf>,
) {
    let node_raft = raft.clone();
    tokio::spawn(async move {
        let reload = move || node_raft.renew_certificates().map_err(|error| error.to_string());
        poll_for_changes("the certificates of the node port", RELOAD_INTERVAL, reload, || ready(())).await
    });
    let (context, actors) = (&actors.tools, actors.clone());
    context.start_on_fleet_thread(async move {
        let reload = move || renew_passwords(&config, &passwords);
        poll_for_changes("the passwords", PASSWORD_POLL_INTERVAL, reload, || retry_logins(actors.clone()))
            .await
    });
    let node_raft = raft.clone();
    let node = "THE CERTIFICATE OF THE NODE PORT (key `tls.node_cert`), or one in its chain,";
    tokio::spawn(warn_before_expiry(node, move || node_raft.certificate_expires()));
    let client = "THE CERTIFICATE OF THE CLIENT PORT (key `tls.client_cert`), or one in its chain,";
    tokio::spawn(warn_before_expiry(client, move || config::certificate_ends(client_cert.as_deref()?)));
}

/// Requests an inventory (an immediate probe that reads all facts) of every server, so that the new passwords
/// are tried at once. Logins to a server that rejected the old ones would otherwise keep backing off.
async fn retry_logins(actors: Actors) {
    let servers = actors.tools.read(|state| {
        let members = state.clusters.values().flat_map(|cluster| cluster.members.keys());
        members.cloned().collect()
    });
    actors.observer.inventory(servers).await;
}

/// Calls `renew` periodically on a blocking thread, and `renewed` after each change. Each error is logged
/// once, and the previous value stays in use until the new one is valid.
async fn poll_for_changes<F: Future<Output = ()>>(
    what: &str,
    interval: Duration,
    renew: impl Fn() -> Result<bool, String> + Clone + Send + 'static,
    renewed: impl Fn() -> F,
) {
    let mut last_error = None;
    loop {
        tokio::time::sleep(interval).await;
        let read = renew.clone();
        match tokio::task::spawn_blocking(read).await {
            Ok(Ok(true)) => {
                tracing::info!("{what} were reloaded");
                renewed().await;
            }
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

/// Reads the passwords again, and returns whether either has changed.
fn renew_passwords(config: &Config, known: &Passwords) -> Result<bool, String> {
    let (servers, replication) = config.reload_passwords().map_err(|error| error.to_string())?;
    let servers = known.servers.replace(servers.reveal());
    Ok(known.replication.replace(replication.reveal()) || servers)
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
