//! Checks the guarantee: Quorate replaces a primary only with a proof that no confirmed write is lost. The operator's
//! commands and the clients' sessions, not Quorate, say whether there can be one.

use super::{Violation, liveness::RESTART_DOUBT_MS};
use crate::shops::snapshot::{Ledger, ServerState, Snapshot};

/// Quorate doubts a primary whose commits have waited for a second. A shutdown lets them wait after it has begun.
const WAITED_MS: f64 = 500.0;

/// Forbids the loss of a write that a client of the proxy saw succeed, in any setup.
pub fn proxy_clients_lose_nothing(_: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let text =
        format!("the primary lacks {} writes that clients of the proxy saw succeed", ledger.proxy_losses);
    let is_broken = ledger.proxy_losses > 0 && !ledger.accepts_loss();
    is_broken.then(|| Violation::new("proof/lost", text)).into_iter().collect()
}

/// Forbids the replacement of a primary that failed without semi-sync and could not be fenced.
pub fn no_failover_without_it(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let Some(failed) = ledger.prediction.as_ref().map(|it| now.server(it.primary)) else { return Vec::new() };
    let is_replaced = failed.is_down && now.primary().is_some_and(|it| it.number != failed.number);
    let text = "took writes without semi-sync, and was replaced although nobody had accepted a loss";
    (is_replaced && !ledger.is_clean_stop && !ledger.has_waived_loss && was_unprotected(ledger, failed))
        .then(|| Violation::of(failed, "proof/replaced", text))
        .into_iter()
        .collect()
}

/// Returns whether the policy allows a failover that needs no proof.
fn needs_none(ledger: &Ledger) -> bool {
    ledger.allows_lossy_failover && ledger.semi_sync.is_none()
}

/// Returns whether a primary last took writes without semi-sync, and the policy does not allow its failover.
fn was_unprotected(ledger: &Ledger, primary: &ServerState) -> bool {
    let last = ledger.protection.iter().rfind(|it| it.server == primary.number);
    !needs_none(ledger) && last.is_some_and(|it| !it.is_on)
}

/// Returns whether the clients' commits had been waiting for an acknowledgement when a primary failed.
pub(super) fn had_waiting_commits(ledger: &Ledger, primary: &ServerState) -> bool {
    let had_stopped = ledger.without_commits_ms.get(&primary.number).is_some_and(|ms| *ms > WAITED_MS)
        && ledger.read_only_since_ms.is_none();
    // A killed commit ends its wait without an acknowledgement.
    ledger.semi_sync.is_some() && (had_stopped || ledger.cancels_commits && !ledger.lagging.is_empty())
}

/// Returns whether Quorate may have to wait for a failed primary.
pub(super) fn may_be_missing(now: &Snapshot, ledger: &Ledger, primary: &ServerState) -> bool {
    if needs_none(ledger) {
        return false;
    }
    let failed_ms = ledger.last_outage(primary.number).map_or(f64::INFINITY, |it| it.from_ms);
    let is_unsettled = match ledger.protection[..] {
        // The ackers may still lack what was written just before semi-sync came on.
        [.., old, last] if last.server == primary.number => {
            !old.is_on && old.server == last.server && last.from_ms + RESTART_DOUBT_MS > failed_ms
        }
        // It failed before a client had found it.
        [.., last] if last.server != primary.number => {
            now.replicas().all(|it| it.facts.as_ref().is_none_or(|facts| !facts.acknowledges))
        }
        _ => false,
    };
    ledger.semi_sync.is_none()
        || was_unprotected(ledger, primary)
        || is_unsettled
        || had_waiting_commits(ledger, primary)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{finds, kill, recommended, status};
    use crate::shops::snapshot::{Ledger, Prediction, Protection, Snapshot};

    fn unprotected(ledger: &mut Ledger) {
        ledger.protection = vec![Protection { server: 1, from_ms: -1.0, is_on: false }];
    }

    #[test]
    fn only_the_operator_can_accept_a_loss() {
        let loses = |expected: &[&str], change: fn(&mut Ledger)| {
            finds(expected, |_, ledger| {
                (ledger.proxy_losses, ledger.allows_lossy_failover) = (1, false);
                change(ledger);
            })
        };
        loses(&["proof/lost"], |it| (it.has_been_asynchronous, it.cancels_commits) = (true, true));
        loses(&["proof/lost"], |it| it.allows_lossy_failover = true);
        loses(&[], |it| (it.allows_lossy_failover, it.has_been_asynchronous) = (true, true));
        loses(&[], |it| it.has_waived_loss = true);
    }

    #[test]
    fn a_failover_is_required_only_with_a_proof_or_the_policy() {
        let dies = |expected: &[&str], change: fn(&mut Ledger)| {
            finds(expected, |now, ledger| {
                kill(now, ledger, 1, 100_000.0);
                change(ledger);
            })
        };
        dies(&["liveness/not-promoted"], |_| ());
        dies(&["liveness/not-promoted"], recommended);
        dies(&[], |it| it.allows_lossy_failover = false);
        dies(&[], |it| {
            recommended(it);
            unprotected(it);
        });
        dies(&[], |it| {
            recommended(it);
            it.without_commits_ms.insert(1, 2_000.0);
        });
    }

    #[test]
    fn an_unprotected_primary_is_replaced_only_if_the_policy_applies() {
        let replace = |now: &mut Snapshot, ledger: &mut Ledger| {
            kill(now, ledger, 1, 100_000.0);
            unprotected(ledger);
            ledger.prediction = Some(Prediction { primary: 1, readiness: Default::default() });
            let successor = now.server(2).address.clone();
            status(now).primary = Some(successor);
            (now.has_quorum, now.writes_flow) = (false, true);
        };
        finds(&[], replace);
        finds(&["proof/replaced"], |now, ledger| {
            ledger.allows_lossy_failover = false;
            replace(now, ledger);
        });
        finds(&["proof/replaced"], |now, ledger| {
            recommended(ledger);
            replace(now, ledger);
        });
    }
}
