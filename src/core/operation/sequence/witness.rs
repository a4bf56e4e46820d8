//! A witness's receiver is restarted, and seen to run again (ADR 0005).

use super::{Ended, Listed, NotDone, Now, STEP_MS, Sequence, Turn};
use crate::{
    core::{replicated::Change, step::Action, structure::Witness},
    model::server::ClusterId,
};

/// A stop may be slow (2.0 s on MySQL while it connects to a silent host): nobody waits for it but this step.
const RESTART_MS: u64 = 10_000;

/// For the leader that called it, right after the commit.
pub fn restart(cluster: ClusterId, witness: Witness) -> impl Sequence {
    Restart { cluster, witness, at: At::Called }
}

/// For whoever finds the call open. A session that a predecessor left may still send something: it is gone first.
pub fn settle(cluster: ClusterId, witness: Witness) -> impl Sequence {
    let start = Action::StartReceiver { channel: witness.channel.clone() };
    Listed::new(vec![
        Turn::run(&witness.target, Action::KillPredecessors, STEP_MS),
        Turn::run(&witness.target, start, STEP_MS),
        settled(&cluster, &witness, "its receiver was seen started".into()),
    ])
}

fn settled(cluster: &ClusterId, witness: &Witness, said: String) -> Turn {
    Turn::Commit(Change::SettleWitness { cluster: cluster.clone(), witness: witness.id, said })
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
        let Self { cluster, witness, at } = self;
        let said = match (&at, last) {
            (At::Called, _) => {
                *at = At::Restarted;
                let restart = Action::RestartReceiver { channel: witness.channel.clone() };
                return Ok(Turn::run(&witness.target, restart, RESTART_MS));
            }
            (At::Restarted, Ok(_)) => "its receiver was restarted".to_owned(),
            (At::Restarted, Err(NotDone { why, may_land: false })) => format!("it was not restarted: {why}"),
            (At::Settled, Ok(_)) => return Ok(Turn::Done(String::new())),
            // The call stays open, and is settled as a successor would.
            (_, Err(not_done)) => return Err(not_done.why),
        };
        *at = At::Settled;
        Ok(settled(cluster, witness, said))
    }
}
