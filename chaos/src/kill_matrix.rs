//! The kill matrix: the leader is killed or frozen before and after each step of a recovery.
//!
//! ```text
//! killed  back     restarted at once
//!         others   another node takes over; the old leader is restarted at the end
//!         cut-off  like `others`, but the other nodes cannot reach the candidate for a while
//! frozen  back     resumed after a short random time, when it may or may not still be the leader
//!         others   resumed after the others have finished; it must send nothing more
//!         cut-off  resumed while only it can reach the candidate
//! ```

mod play;
mod table;

use crate::{
    cli::play::{CommonRunArgs, prepare_runs},
    run_dir::RunDir,
    runner::{self, Plan},
    scenario::{STEPS, needs_semi_sync},
    test_case::TestCase,
    topology::TopologySpec,
};
use anyhow::{Result, ensure};
use clap::Args;
use std::fmt;

/// Arguments of `cargo chaos kill-matrix`.
#[derive(Args)]
pub struct KillMatrixArgs {
    #[command(flatten)]
    play: CommonRunArgs,
    /// Run only cases whose name contains this, e.g. `intent`, `after`, `frozen others`, `publish:before
    /// killed back`
    #[arg(long)]
    only: Vec<String>,
    /// List the cases without running them
    #[arg(long)]
    list: bool,
}

/// What happens to the executing leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderFault {
    /// SIGKILL.
    Killed,
    /// SIGSTOP, later SIGCONT.
    Frozen,
}

/// What happens after the leader is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After {
    /// The leader returns quickly.
    LeaderReturns,
    /// The other nodes finish the recovery.
    OthersFinish,
    /// The other nodes are partitioned from the candidate.
    CutOff,
}

/// One cell of the matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    step: &'static str,
    /// Whether the leader is stopped before the step rather than after it.
    before: bool,
    leader_fault: LeaderFault,
    after: After,
}

/// The columns, in the order of the table.
const COLUMNS: [(LeaderFault, After); 6] = [
    (LeaderFault::Killed, After::LeaderReturns),
    (LeaderFault::Killed, After::OthersFinish),
    (LeaderFault::Killed, After::CutOff),
    (LeaderFault::Frozen, After::LeaderReturns),
    (LeaderFault::Frozen, After::OthersFinish),
    (LeaderFault::Frozen, After::CutOff),
];

impl Case {
    /// Returns all cases.
    fn all() -> Vec<Case> {
        let sides = STEPS.iter().flat_map(|step| [(step, true), (step, false)]);
        sides
            .flat_map(|(step, before)| {
                COLUMNS.map(|(leader_fault, after)| Case { step, before, leader_fault, after })
            })
            .collect()
    }

    /// Returns the pause point, as the value of `QUORATE_PAUSE`.
    pub fn point(&self) -> String {
        format!("{}:{}", self.step, if self.before { "before" } else { "after" })
    }

    fn column(&self) -> String {
        let leader_fault = match self.leader_fault {
            LeaderFault::Killed => "killed",
            LeaderFault::Frozen => "frozen",
        };
        let after = match self.after {
            After::LeaderReturns => "back",
            After::OthersFinish => "others",
            After::CutOff => "cut-off",
        };
        format!("{leader_fault} {after}")
    }

    /// Returns whether the case drops packets.
    pub fn needs_namespaces(&self) -> bool {
        self.after == After::CutOff
    }

    /// Returns the topology for this case.
    pub fn shape(&self, requested: &TopologySpec) -> TopologySpec {
        let mut shape = requested.clone();
        let needed = needs_semi_sync(&self.point()).then_some(1);
        shape.settings.semi_sync = shape.settings.semi_sync.or(needed);
        shape
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.point(), self.column())
    }
}

/// Runs the cases one after another and prints the table.
pub fn command(args: &KillMatrixArgs) -> Result<u8> {
    let wanted = |case: &Case| {
        args.only.is_empty() || args.only.iter().any(|pattern| case.to_string().contains(pattern.as_str()))
    };
    let cases: Vec<Case> = Case::all().into_iter().filter(wanted).collect();
    ensure!(!cases.is_empty(), "no case matches {:?}; --list shows the names", args.only);
    if args.list {
        cases.iter().for_each(|case| println!("{case}"));
        return Ok(0);
    }
    let options = args.play.options();
    let skip = prepare_runs(&options, true, cases.iter().any(Case::needs_namespaces))?;
    let run_dir = RunDir::create(args.play.keep)?;
    crate::cli::run_interruptible(&run_dir, async {
        let mut records = Vec::new();
        let mut finished = Vec::new();
        for flavor in &options.flavors {
            for (number, case) in (1..).zip(&cases) {
                let test_case = TestCase::Kill(*case);
                let plan = Plan { options: &options, test_case, flavor: *flavor, number };
                let record = match &skip {
                    Some(why) if case.needs_namespaces() => runner::skipped(&plan, &why.to_string()),
                    _ => runner::run_once(&run_dir, &plan).await?,
                };
                println!("{}", record.line());
                records.push(record);
                finished.push(*case);
                runner::write(options.json.as_deref(), &records)?;
            }
        }
        for flavor in &options.flavors {
            let of_flavor = finished.iter().zip(&records).filter(|(_, record)| record.flavor == *flavor);
            println!("\nkill matrix, {flavor}\n{}", table::table(of_flavor));
        }
        let pairs = finished.iter().map(|case| TestCase::Kill(*case)).zip(&records);
        Ok(runner::exit_code(pairs))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_case_is_there_once() {
        let names: BTreeSet<String> = Case::all().iter().map(ToString::to_string).collect();
        assert_eq!((names.len(), Case::all().len()), (14 * 2 * 6, 14 * 2 * 6));
        assert!(names.contains("intent:before frozen cut-off"));
    }

    #[test]
    fn only_semi_sync_has_ackers() {
        let asked = TopologySpec::default();
        let semi_sync = |case: &Case| case.shape(&asked).settings.semi_sync.is_some();
        assert!(Case::all().iter().all(|case| semi_sync(case) == case.step.starts_with("acker")));
    }
}
