//! Executes a run from beginning to end, and derives the exit code from the records.

use crate::{
    evidence_level::EvidenceLevel,
    flavor::Flavor,
    harness_error::{HarnessError, harness_failure},
    install,
    judge::{judge, report_open_operations},
    net::{Net, reexec},
    node::NodeSpec,
    preload,
    product::{self, Build, Product},
    record::{Outcome, Record},
    reseed::{self, DatabaseHosts},
    run_dir::RunDir,
    server::options::Tls,
    test_case::TestCase,
    test_env::{Setup, TestEnv},
    topology::TopologySpec,
    trace,
    wait::DeadlineMissed,
};
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The command-line options that apply to every run.
#[derive(Clone, Debug)]
pub struct RunOptions {
    pub flavors: Vec<Flavor>,
    /// Number of nodes.
    pub nodes: u64,
    /// Seed of all random choices.
    pub seed: u64,
    /// File to which the records are written.
    pub json: Option<PathBuf>,
    /// The requested topology, which a test case may extend.
    pub shape: TopologySpec,
    pub build: Build,
    /// How much evidence is collected.
    pub evidence_level: EvidenceLevel,
    /// TLS on both ports of the nodes.
    pub tls: bool,
    /// How long a scenario of variable length runs, instead of its default.
    pub duration: Option<Duration>,
    /// The round trip between any two hosts, if the network is delayed.
    pub rtt: Option<Duration>,
    /// Number of clusters in a test case that spans datacenters.
    pub clusters: usize,
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan<'a> {
    pub options: &'a RunOptions,
    pub test_case: TestCase,
    pub flavor: Flavor,
    /// Number of the run, from 1.
    pub number: u64,
}

/// A run that takes longer than this is considered hung.
const RUN_WITHIN: Duration = Duration::from_secs(300);

/// The round trip between datacenters, unless `--rtt` is given.
const DATACENTER_RTT: Duration = Duration::from_millis(40);

/// Runs a scenario `runs` times per flavor. The exit code is 0 only if every run had an expected outcome.
pub async fn run(run_dir: &RunDir, options: &RunOptions, test_case: TestCase, runs: u64) -> Result<u8> {
    let mut records = Vec::new();
    let flavors: Vec<Flavor> =
        options.flavors.iter().copied().filter(|flavor| test_case.runs_on(*flavor)).collect();
    if flavors.is_empty() {
        return Err(harness_failure(format!("{} does not run on {}", test_case.name(), options.flavors[0])));
    }
    for flavor in &flavors {
        for number in 1..=runs {
            let record = run_once(run_dir, &Plan { options, test_case, flavor: *flavor, number }).await?;
            println!("{}", record.line());
            if let Some(failure) = record.failure(test_case.expected_outcomes()) {
                println!("{failure}");
            }
            records.push(record);
            // Write after each run, so that an interrupted batch keeps its results.
            write(options.json.as_deref(), &records)?;
        }
    }
    if runs > 1 {
        for flavor in &flavors {
            println!("{}", summary(&records.iter().filter(|r| r.flavor == *flavor).collect::<Vec<_>>()));
        }
    }
    Ok(exit_code(records.iter().map(|record| (test_case, record))))
}

/// Reads one of a record's times.
type Time = fn(&Record) -> Option<f64>;

/// Returns a line with the median and maximum of each time in a batch.
fn summary(records: &[&Record]) -> String {
    let Some(first) = records.first() else { return String::new() };
    let mut line =
        format!("{} {} nodes={} runs={}:", first.scenario, first.flavor, first.nodes, records.len());
    let times: [(&str, Time); 6] = [
        ("detected", |r| r.detected_ms),
        ("started", |r| r.started_ms),
        ("writable", |r| r.writable_ms),
        ("first write", |r| r.first_write_ms),
        ("repointed", |r| r.repointed_ms),
        ("returned acks", |r| r.returned_acks_ms),
    ];
    for (name, time) in times {
        let mut all: Vec<f64> = records.iter().filter_map(|r| time(r)).collect();
        all.sort_by(f64::total_cmp);
        // With an even count, the median is the mean of the two middle values.
        let middle = |i: usize| all.get(i).copied();
        let median =
            middle(all.len() / 2).zip(middle(all.len().saturating_sub(1) / 2)).map(|(a, b)| (a + b) / 2.0);
        if let (Some(median), Some(max)) = (median, all.last()) {
            line += &format!(" {name} median {median:.0} max {max:.0} ms (n={});", all.len());
        }
    }
    let count = |what: fn(&Record) -> usize| records.iter().map(|r| what(r)).sum::<usize>();
    line += &format!(
        " lost {}, recoveries {}, violations {}",
        count(|r| r.lost_acked_writes),
        count(|r| r.recoveries),
        count(|r| r.violations.len())
    );
    line
}

/// Returns the record of a run that this machine cannot execute.
pub fn skipped(plan: &Plan<'_>, why: &str) -> Record {
    let mut record = new_record(plan);
    record.outcome = Outcome::Skipped;
    record.reason = why.trim_start_matches("skipped: ").to_string();
    record
}

/// Writes the records to `file`, if one was given.
pub fn write(file: Option<&Path>, records: &[Record]) -> Result<()> {
    let Some(file) = file else { return Ok(()) };
    let text = serde_json::to_string_pretty(records)? + "\n";
    if file == Path::new("-") {
        print!("{text}");
        return Ok(());
    }
    std::fs::write(file, text).with_context(|| file.display().to_string())
}

/// Returns 0 if every run passed, 1 if a run failed, and otherwise 2 if the harness failed or skipped a run.
pub fn exit_code<'a>(records: impl Iterator<Item = (TestCase, &'a Record)>) -> u8 {
    // Rank the verdicts by severity. The match below converts the worst rank to the exit code.
    let worst = records.map(|(test_case, record)| match record.verdict(test_case.expected_outcomes()) {
        Verdict::Passed => 0,
        // A violation takes precedence over a skip.
        Verdict::NoResult => 1,
        Verdict::Broken => 2,
    });
    match worst.max() {
        Some(2) => 1,
        Some(1) => 2,
        _ => 0,
    }
}

/// What a record says about Quorate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Quorate behaved as expected.
    Passed,
    /// The harness failed or skipped the run.
    NoResult,
    /// A promise was broken, or the outcome was unexpected.
    Broken,
}

impl Record {
    /// Judges the run, given the outcomes that are expected.
    pub fn verdict(&self, expected: &[Outcome]) -> Verdict {
        match self.outcome {
            _ if !self.violations.is_empty() => Verdict::Broken,
            Outcome::RigFailed | Outcome::Skipped => Verdict::NoResult,
            _ if !self.unchecked.is_empty() => Verdict::Broken,
            outcome if expected.contains(&outcome) => Verdict::Passed,
            _ => Verdict::Broken,
        }
    }

    /// Returns the line from which the gate learns how the run failed; `None` if it passed or was
    /// skipped.
    ///
    /// The run counts as a missed deadline only if every check ran and found nothing.
    fn failure(&self, expected: &[Outcome]) -> Option<String> {
        let is_clean = self.violations.is_empty() && self.unchecked.is_empty();
        if self.verdict(expected) == Verdict::Passed || (self.outcome == Outcome::Skipped && is_clean) {
            return None;
        }
        let marker = if self.deadline_missed && is_clean { "DEADLINE MISSED" } else { "RUN FAILED" };
        Some(format!("{marker}: {} on {}", self.scenario, self.flavor))
    }
}

/// Creates the record of a run that is about to start.
fn new_record(plan: &Plan<'_>) -> Record {
    let Plan { options, test_case, flavor, number } = plan;
    let seed = options.seed.wrapping_add(number - 1);
    let mut record = Record::begin(&test_case.name(), *flavor, options.nodes, *number, seed);
    record.variant = test_case.variant(options.seed, *number);
    record.evidence = options.evidence_level;
    record.tls = options.tls;
    record
}

/// Executes one run.
pub async fn run_once(run_dir: &RunDir, plan: &Plan<'_>) -> Result<Record> {
    let test_case = plan.test_case;
    let mut record = new_record(plan);
    let product = plan.options.build.existing()?;
    record.commit = product.commit.clone();
    record.profile = product.profile.to_string();
    let variant: String = record.variant.chars().map(|c| if c.is_alphanumeric() { c } else { '-' }).collect();
    let name = format!("{}-{}-{}{variant}", test_case.name(), plan.flavor, plan.number);
    let result = execute(run_dir, plan, &product, &name, &mut record);
    // An upgrade starts every server once more, and that start is slow.
    let upgrades =
        if test_case.server_versions(plan.flavor).is_empty() { Duration::ZERO } else { RUN_WITHIN };
    let time_limit = RUN_WITHIN + upgrades + test_case.duration(plan.options.duration);
    let result = match tokio::time::timeout(time_limit, result).await {
        Ok(result) => result,
        Err(_) => Err(anyhow::anyhow!("the run did not finish within {time_limit:?}")),
    };
    match result {
        Ok(()) if !record.fault_installed => {
            record.outcome = Outcome::RigFailed;
            record.reason = format!("the fault did not take effect; {}", record.reason);
        }
        Ok(()) => {}
        Err(error) => {
            record.outcome = match error.downcast_ref::<HarnessError>() {
                Some(HarnessError::Skipped(_)) => Outcome::Skipped,
                Some(HarnessError::Failed(_)) => Outcome::RigFailed,
                None => Outcome::Failed,
            };
            record.deadline_missed = error.is::<DeadlineMissed>();
            record.reason = format!("{error:#}");
        }
    }
    save_artefacts(run_dir, plan, &name, &mut record);
    remove_run_data(run_dir, &name);
    Ok(record)
}

/// Returns the installation on which the run's servers start. Optional versions are never installed here.
fn first_server(plan: &Plan<'_>) -> Result<install::Install> {
    let versions = plan.test_case.server_versions(plan.flavor);
    if let Some(missing) = versions.iter().find(|version| !version.is_installed()) {
        let why = format!("a server is missing; run `cargo chaos install --server {}`", missing.name);
        return Err(HarnessError::Skipped(why).into());
    }
    versions.first().map_or_else(|| install::ensure(plan.flavor), |version| version.ensure())
}

/// Sets up the test environment, runs the test case and checks the evidence.
async fn execute(
    run_dir: &RunDir,
    plan: &Plan<'_>,
    product: &Product,
    name: &str,
    record: &mut Record,
) -> Result<()> {
    let (options, test_case) = (plan.options, plan.test_case);
    let install = first_server(plan)?;
    let rtt = options.rtt.or(test_case.spans_datacenters().then_some(DATACENTER_RTT));
    let net = match (reexec::is_inside(), rtt) {
        (true, None) => Net::namespaces()?,
        (true, Some(rtt)) => Net::namespaces()?.with_delay(rtt)?,
        (false, None) => Net::loopback(),
        (false, Some(_)) => {
            return Err(HarnessError::Skipped("a network delay needs namespaces".into()).into());
        }
    };
    record.rtt_ms = rtt.map(|rtt| rtt.as_millis() as u64);
    if test_case.needs_maxscale() && crate::scenario::maxscale().is_none() {
        return Err(HarnessError::Skipped("QUORATE_MAXSCALE is not set to a MaxScale program".into()).into());
    }
    let previous = match test_case.needs_previous() {
        true => Some(product::previous().ok_or_else(|| {
            HarnessError::Skipped(
                "QUORATE_CHAOS_PREVIOUS is not set to the binary of an earlier release".into(),
            )
        })?),
        false => None,
    };
    let mut variables = Vec::new();
    let mut pause_dir = None;
    if test_case.needs_pause_points() {
        let dir = run_dir.path().join(format!("{name}-pause"));
        std::fs::create_dir_all(&dir)?;
        variables.push(("QUORATE_PAUSE".to_string(), test_case.pause_point(&record.variant)));
        variables.push(("QUORATE_PAUSE_DIR".to_string(), dir.display().to_string()));
        pause_dir = Some(dir);
    }
    if test_case.needs_preload() {
        variables.push((preload::PRELOAD.to_string(), preload::library().display().to_string()));
    }
    let mut shape = test_case.shape(&options.shape, &record.variant);
    if test_case.spans_datacenters() {
        shape.clusters = options.clusters;
    }
    let database_hosts =
        test_case.needs_reseeds().then(|| DatabaseHosts::create(run_dir, name, plan.flavor)).transpose()?;
    if database_hosts.is_some() {
        reseed::add_server_options(plan.flavor, &mut shape);
    }
    let setup = Setup {
        run_dir,
        install: &install,
        net: &net,
        node_spec: NodeSpec {
            product: product.clone(),
            previous,
            tls: options.tls,
            servers_tls: shape.settings.tls == Tls::Used,
            http: test_case.needs_http(),
            rtt,
            env: variables,
            database_hosts,
        },
        shape,
        nodes: options.nodes,
        name: name.to_string(),
        seed: record.seed,
        pause_dir,
        evidence_level: options.evidence_level,
        test_case: Some(test_case),
    };
    let mut env = TestEnv::start(setup, record).await?;
    env.duration = test_case.duration(options.duration);
    let result = test_case.run(&mut env).await;
    if result.is_err() || env.record.deadline_missed {
        report_open_operations(&mut env).await;
    }
    let judged = judge(&mut env).await;
    if let Err(error) = &judged {
        env.record.unchecked.push(format!("all checks: {error:#}"));
    }
    *record = env.record.clone();
    if let Ok(judgement) = &judged {
        trace::write(&run_dir.path().join(format!("{name}-{}", trace::FILE)), &env, judgement)?;
    }
    result.and(judged.map(drop))
}

/// Saves a run's artefacts next to the `--json` file, and under `target/chaos/failed` if the run did not
/// pass.
fn save_artefacts(run_dir: &RunDir, plan: &Plan<'_>, name: &str, record: &mut Record) {
    let passed = record.verdict(plan.test_case.expected_outcomes()) == Verdict::Passed;
    let json_file = plan.options.json.as_deref().filter(|file| *file != Path::new("-"));
    let mut destinations = Vec::new();
    if let Some(file) = json_file {
        let dir = trace::artefact_dir(file).join(name);
        let last = dir.iter().rev().take(2).collect::<Vec<_>>();
        record.artefacts = Some(last.iter().rev().collect::<PathBuf>().display().to_string());
        destinations.push(dir);
    }
    if !passed {
        destinations.push(crate::paths::runs().join("failed").join(name));
    }
    for destination in destinations {
        match copy_artefacts(run_dir, name, &destination, record) {
            Ok(()) if !passed => eprintln!("chaos: logs of {name} are in {}", destination.display()),
            Ok(()) => {}
            Err(e) => eprintln!("chaos: logs of {name} could not be kept: {e:#}"),
        }
    }
}

/// Copies a run's trace and logs to a permanent directory.
fn copy_artefacts(run_dir: &RunDir, name: &str, to: &Path, record: &Record) -> Result<()> {
    let _ = std::fs::remove_dir_all(to);
    copy_logs(run_dir, name, to)?;
    let trace = run_dir.path().join(format!("{name}-{}", trace::FILE));
    if trace.exists() {
        trace::copy_with_record(&trace, &to.join(trace::FILE), record)?;
    }
    Ok(())
}

/// Copies the logs of a run's servers and nodes to a directory.
pub fn copy_logs(run_dir: &RunDir, name: &str, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(run_dir.path())?.flatten() {
        let file = entry.file_name().to_string_lossy().into_owned();
        let Some(short) = file.strip_prefix(&format!("{name}-")) else { continue };
        if short.ends_with(".log") {
            std::fs::copy(entry.path(), to.join(short))?;
        } else if entry.path().join("node.log").exists() {
            std::fs::copy(entry.path().join("node.log"), to.join(format!("{short}.log")))?;
        }
    }
    Ok(())
}

/// Removes a run's data, which would otherwise fill the disk during a batch.
fn remove_run_data(run_dir: &RunDir, name: &str) {
    if run_dir.is_kept() {
        return;
    }
    for entry in std::fs::read_dir(run_dir.path()).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(&format!("{name}-")) {
            let _ = std::fs::remove_dir_all(entry.path());
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPECTED: &[Outcome] = &[Outcome::Recovered];

    fn ended(outcome: Outcome) -> Record {
        Record { outcome, ..Record::begin("kill-primary", Flavor::Mysql, 3, 1, 1) }
    }

    #[test]
    fn a_check_that_could_not_run_fails_the_run() {
        assert_eq!(ended(Outcome::Recovered).verdict(EXPECTED), Verdict::Passed);
        let unchecked = Record { unchecked: vec!["lost-writes".into()], ..ended(Outcome::Recovered) };
        assert_eq!(unchecked.verdict(EXPECTED), Verdict::Broken);
    }

    #[test]
    fn only_a_late_run_that_passed_every_check_is_a_missed_deadline() {
        let marker = |record: &Record| Some(record.failure(EXPECTED)?.split_once(':')?.0.to_owned());
        let late = Record { deadline_missed: true, ..ended(Outcome::Failed) };
        assert_eq!(marker(&late).as_deref(), Some("DEADLINE MISSED"));
        let others = [
            Record { violations: vec!["a write is lost".into()], ..late.clone() },
            Record { unchecked: vec!["lost-writes".into()], ..late },
            ended(Outcome::Failed),
            ended(Outcome::Nothing),
            ended(Outcome::RigFailed),
        ];
        for record in others {
            assert_eq!(marker(&record).as_deref(), Some("RUN FAILED"), "{record:?}");
        }
        assert_eq!((marker(&ended(Outcome::Recovered)), marker(&ended(Outcome::Skipped))), (None, None));
    }

    #[test]
    fn a_missed_deadline_is_recognized_under_context() {
        let error = crate::wait::ensure_in_time(false, "late").context(HarnessError::Failed("start".into()));
        let error = error.context("outer").unwrap_err();
        assert!(error.is::<DeadlineMissed>() && error.is::<HarnessError>());
    }
}
