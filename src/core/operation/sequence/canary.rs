//! Restarts the receiver of a canary replica, to test whether an unresponsive primary still accepts
//! connections (ADR 0005).

use super::{Ended, Listed, NotDone, Now, STEP_MS, Sequence, Turn};
use crate::{
    core::{replicated::Change, step::Action, structure::Witness},
    model::server::ClusterId,
};

/// Timeout of the restart. The stop may be slow (2.0 s on MySQL while it connects to an unresponsive host),
/// but only this step waits for it.
const RESTART_MS: u64 = 10_000;

/// Returns the sequence that the leader runs right after committing its choice of a canary.
pub fn restart(cluster: ClusterId, witness: Witness) -> impl Sequence {
    Restart { cluster, witness, at: At::Called }
}

/// Returns the sequence for a restart whose result is unknown. It kills earlier leaders' sessions, which
/// could still send a statement, and then starts the receiver.
pub fn settle(cluster: ClusterId, witness: Witness) -> impl Sequence {
    let start = Action::StartReceiver { channel: witness.channel.clone() };
    Listed::new(vec![
        Turn::run(&witness.target, Action::KillPredecessors, STEP_MS),
        Turn::run(&witness.target, start, STEP_MS),
        settled(&cluster, &witness, "its IO thread is confirmed started".into()),
    ])
}

fn settled(cluster: &ClusterId, witness: &Witness, message: String) -> Turn {
    Turn::Commit(Change::SettleWitness { cluster: cluster.clone(), witness: witness.id, said: message })
}

struct Restart {
    cluster: ClusterId,
    witness: Witness,
    at: At,
}

enum At {
    Called,
    Restarted,
    Settled,
}

impl Sequence for Restart {
    fn next(&mut self, last: Ended, _: &Now<'_>) -> Result<Turn, String> {
        let Self { cluster, witness, at: phase } = self;
        let message = match (&phase, last) {
            (At::Called, _) => {
                *phase = At::Restarted;
                let restart = Action::RestartReceiver { channel: witness.channel.clone() };
                return Ok(Turn::run(&witness.target, restart, RESTART_MS));
            }
            (At::Restarted, Ok(_)) => "its receiver was restarted".to_owned(),
            (At::Restarted, Err(NotDone { why, may_land: false })) => {
                format!("its IO thread was not restarted: {why}")
            }
            (At::Settled, Ok(_)) => return Ok(Turn::Done(String::new())),
            // The restart stays unsettled in the log, and [`settle`] deals with it later.
            (_, Err(failure)) => return Err(failure.why),
        };
        *phase = At::Settled;
        Ok(settled(cluster, witness, message))
    }
}
