//! Tries the proxy's account on every server that may become the primary, so that a fault shows before a failover.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{task::JoinHandle, time::sleep};

use super::{
    Account, Gates, copies,
    monitor::{Failure, Monitor},
};
use crate::state::ProxyState;
use quorate_model::address::Address;

/// How often trials are started and stopped, and overdue answers are given up.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
const TRIAL_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps one trial running for each member of a cluster with a verifying listener. Never returns.
pub async fn supervise(state: Arc<ProxyState>) {
    let mut trials: BTreeMap<(String, Address), JoinHandle<()>> = BTreeMap::new();
    loop {
        let mut wanted = BTreeMap::new();
        for (name, gates) in state.gates() {
            gates.all().iter().for_each(|gate| gate.expire());
            wanted.extend(gates.members().into_iter().map(|member| ((name.clone(), member), gates.clone())));
        }
        trials.extract_if(.., |key, _| !wanted.contains_key(key)).for_each(|(_, trial)| trial.abort());
        for (key, gates) in wanted {
            trials.entry(key).or_insert_with_key(|(_, member)| tokio::spawn(attend(member.clone(), gates)));
        }
        sleep(REVIEW_INTERVAL).await;
    }
}

async fn attend(server: Address, gates: Arc<Gates>) {
    let Some(account) = &gates.verifier.account else { return };
    tokio::join!(try_account(&server, &gates, account), copies::follow(&server, &gates, account));
}

async fn try_account(server: &Address, gates: &Gates, account: &Account) {
    loop {
        let opened = Monitor::open(account, server, gates.proxy_header()).await;
        let failure = opened.err().map(Failure::from);
        let pause = if failure.is_some() { RETRY_INTERVAL } else { TRIAL_INTERVAL };
        // A server that is down or full shows nothing about the account.
        if failure.as_ref().is_none_or(|failure| failure.is_about_account) {
            gates.set_denial(server, failure);
        }
        sleep(pause).await;
    }
}
