//! Checkers for the promises and invariants, one per file, all fed the same events. Each checker keeps its
//! own record of what happened and does not rely on the product's judgement.
//!
//! Each file's head comment states the property that it checks. P1 to P21 are the promises in
//! docs/ARCHITECTURE.md. Labels such as `I7` (a safety invariant) and `L3` (a liveness property) are
//! defined in docs/excuses.md, which also lists what each checker excuses.
//!
//! A checker of invariants or liveness is named after its label; the others are `assessment`, `converges`, `desired_state`,
//! `false_failover`, `held_level` and `one_leader`. `account` holds shared helpers.

pub mod account;
mod assessment;
pub mod converges;
pub mod desired_state;
mod false_failover;
mod held_level;
mod i10_same_state;
mod i11_one_writable;
mod i14_candidate;
mod i16_relay_log;
mod i19_rejoined;
mod i7_switches;
mod l3_refusals;
mod one_leader;
mod p10_log_time;
mod p11_identity;
mod p13_only_copy;
mod p14_refused;
mod p15_diverged;
pub mod p16_resumes;
mod p17_deliberate;
mod p18_fleet;
mod p19_automatic_reseed;
mod p1_permitted;
mod p20_exact;
mod p21_returns;
mod p22_proof;
mod p2_majority;
mod p3_one_recovery;
mod p4_begins_fresh;
mod p4_ends_once;
mod p4_one_owner;
pub mod p4_procedures_end;
mod p5_barriers;
mod p6_acknowledged;
mod p7_undone;
mod p8_fail_static;
mod p9_proposals;
mod p9_reads;
mod p9_votes;
mod two_histories;

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::{scenario::Kind, trace::Event, world::World};

/// One promise or invariant.
pub trait Check: Send {
    /// Returns the name used in reports.
    fn id(&self) -> &'static str;
    /// Checks an event. `world` is the state after the event.
    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String>;
    /// Checks the final state of the run.
    fn end(&mut self, _world: &World) -> Result<(), String> {
        Ok(())
    }
}

/// A failed check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// Simulated time, in milliseconds.
    pub at: u64,
    /// The name of the check.
    pub check: Cow<'static, str>,
    /// A description of the violation.
    pub what: String,
}

/// Returns the checkers for a kind of scenario. Some assume that there is only one cluster.
pub fn all(kind: Kind) -> Vec<Box<dyn Check>> {
    let mut checks: Vec<Box<dyn Check>> = vec![
        Box::<p3_one_recovery::OneRecovery>::default(),
        Box::<p4_ends_once::EndsOnce>::default(),
        Box::<p4_begins_fresh::BeginsFresh>::default(),
        Box::<p4_one_owner::OneOwner>::default(),
        Box::<p9_votes::Votes>::default(),
        Box::<one_leader::OneLeader>::default(),
        Box::<p9_proposals::Proposals>::default(),
        Box::new(p9_reads::Reads),
        Box::<p10_log_time::LogTime>::default(),
        Box::<i7_switches::Switches>::default(),
        Box::new(i10_same_state::SameState),
        Box::<p1_permitted::Permitted>::default(),
        Box::new(p2_majority::Majority),
        Box::<p5_barriers::Barriers>::default(),
        Box::<i16_relay_log::RelayLog>::default(),
        Box::<p13_only_copy::OnlyCopy>::default(),
        Box::<p19_automatic_reseed::AutomaticReseed>::default(),
        Box::<p14_refused::Refused>::default(),
        Box::new(held_level::HeldLevel),
    ];
    let of_one_cluster: Vec<Box<dyn Check>> = vec![
        Box::<p11_identity::IdentityNotAddress>::default(),
        Box::<assessment::Assessment>::default(),
        Box::new(converges::Converges),
        Box::new(desired_state::DesiredState),
        Box::<p6_acknowledged::Acknowledged>::default(),
        Box::<p22_proof::Proof>::default(),
        Box::<p7_undone::Undone>::default(),
        Box::<p8_fail_static::FailStatic>::default(),
        Box::<i11_one_writable::OneWritable>::default(),
        Box::<i14_candidate::Candidate>::default(),
        Box::<i19_rejoined::Rejoined>::default(),
        Box::<false_failover::FalseFailover>::default(),
        Box::<l3_refusals::Refusals>::default(),
        Box::new(p4_procedures_end::ProceduresEnd),
        Box::new(p15_diverged::Diverged),
        Box::<p17_deliberate::Deliberate>::default(),
        Box::<p20_exact::Exact>::default(),
    ];
    match kind {
        Kind::Fleet => checks.push(Box::<p18_fleet::Limits>::default()),
        _ => checks.extend(of_one_cluster),
    }
    if kind == Kind::Reboots {
        checks.push(Box::<p21_returns::Returns>::default());
    }
    checks
}

impl World {
    /// Passes an event to every checker.
    pub fn check(&mut self, event: &Event) {
        let mut checks = std::mem::take(&mut self.checks);
        for check in &mut checks {
            if let Err(what) = check.on_event(self.now, event, self) {
                self.violations.push(Violation { at: self.now, check: check.id().into(), what });
            }
        }
        self.checks = checks;
    }

    /// Runs every checker's end-of-run check.
    pub fn check_end(&mut self) {
        let mut checks = std::mem::take(&mut self.checks);
        for check in &mut checks {
            if let Err(what) = check.end(self) {
                self.violations.push(Violation { at: self.now, check: check.id().into(), what });
            }
        }
        self.checks = checks;
    }
}
