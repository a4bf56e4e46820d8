//! The phases in which primaries die, and the check that each of them was replaced exactly once.

use super::{Fleet, cluster_of, http::Publications, list, median};
use crate::wait;
use anyhow::{Context, Result};
use chaos_farm::control::{Report, Request};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

/// How many primaries the phases `failover` and `leader` each kill.
const RUNS: usize = 3;
/// The most clusters that one message names.
const NAMED_MAX: usize = 5;

/// Primaries that were killed at the same moment.
pub(super) struct Outage {
    clusters: Range<usize>,
    /// Unix milliseconds.
    killed_ms: f64,
    publications: Publications,
}

/// The result of an outage. Times are milliseconds since the kill, and NaN if a cluster did not get that far.
pub(super) struct Failovers {
    /// The number of clusters whose new primary was published.
    pub published: usize,
    pub last_writable_ms: f64,
    pub last_published_ms: f64,
    /// The number of recoveries of these clusters that were cancelled or failed.
    pub cancelled: usize,
}

impl Fleet<'_> {
    /// Kills all servers of the first datacenter, and brings them back after the failovers.
    pub(super) async fn lose_datacenter(&mut self) -> Result<()> {
        let clusters = 0..self.servers.layout.primaries_in_first;
        let outage = self.kill_primaries(clusters.clone(), false).await?;
        let failovers = self.await_failovers(outage).await?;
        let figures = &mut self.figures;
        figures.add("datacenter_killed", "lost datacenter: primaries killed", clusters.len());
        figures.add("datacenter_published", "lost datacenter: new primaries published", failovers.published);
        figures.add("datacenter_ms", "lost datacenter: last one published (ms)", failovers.last_published_ms);
        figures.add("datacenter_cancelled", "lost datacenter: cancelled recoveries", failovers.cancelled);
        let started = Instant::now();
        self.restart_primaries(clusters, &failovers).await?;
        let took_s = started.elapsed().as_secs_f64();
        self.figures.add("datacenter_rejoined_s", "lost datacenter: all rejoined after return (s)", took_s);
        Ok(())
    }

    /// Kills a few primaries one after another, each together with the leader if `with_leader` is set.
    pub(super) async fn lose_primaries_one_by_one(&mut self, with_leader: bool) -> Result<()> {
        let (mut writable, mut published) = (Vec::new(), Vec::new());
        for _ in 0..RUNS {
            let clusters = self.spare_clusters(1).await?;
            let outage = self.kill_primaries(clusters.clone(), with_leader).await?;
            let failovers = self.await_failovers(outage).await?;
            writable.push(failovers.last_writable_ms);
            published.push(failovers.last_published_ms);
            for node in self.group.nodes.iter().filter(|node| !node.is_running()) {
                node.launch(self.run_dir)?;
            }
            self.group.wait_ready().await?;
            self.restart_primaries(clusters, &failovers).await?;
            if with_leader {
                // The next failover needs the vote and the evidence of the restarted node.
                tokio::time::sleep(self.args.window()).await;
            }
        }
        let (key, label) =
            if with_leader { ("leader", "primary and leader") } else { ("failover", "one primary") };
        for (stage, runs_ms) in [("writable", writable), ("published", published)] {
            self.figures.add_detail(&format!("{key}_{stage}_runs_ms"), runs_ms.clone());
            let ms = median(runs_ms);
            self.figures.add(format!("{key}_{stage}_ms"), format!("{label}: {stage} (ms)"), ms);
            if let Some(rtt) = self.args.rtt {
                let label = format!("{label}: {stage} (round trips)");
                self.figures.add(format!("{key}_{stage}_round_trips"), label, ms / rtt as f64);
            }
        }
        Ok(())
    }

    /// Returns `count` clusters outside the first datacenter that have not failed over yet. It also lifts the
    /// circuit breaker, which would rightly stop so many unrelated failovers.
    pub(super) async fn spare_clusters(&self, count: usize) -> Result<Range<usize>> {
        let first_spare = self.servers.layout.primaries_in_first;
        let first = first_spare + self.killed.range(first_spare..).count();
        if first == first_spare {
            self.group.json_with_retry(&["policy", "set", "breaker_recoveries=100000"]).await?;
        }
        Ok(first..first + count)
    }

    pub(super) async fn kill_primaries(
        &mut self,
        clusters: Range<usize>,
        with_leader: bool,
    ) -> Result<Outage> {
        let publications = Publications::watch(&self.group).await?;
        if with_leader {
            self.leader().await?.signal(Signal::KILL)?;
        }
        let killed_ms = self.servers.request(&Request::Kill(clusters.clone()))?.at_ms;
        self.killed.extend(clusters.clone());
        Ok(Outage { clusters, killed_ms, publications })
    }

    /// Waits until the recoveries of an outage have ended, or until the timeout.
    pub(super) async fn await_failovers(&self, outage: Outage) -> Result<Failovers> {
        let Outage { clusters, killed_ms, publications } = outage;
        let published_ms = || -> Vec<f64> {
            publications.received_ms().range(clusters.clone()).map(|(_, at)| *at).collect()
        };
        let all_published = async || (published_ms().len() == clusters.len()).then_some(());
        // The caller reports the missing ones, together with the figures of the others.
        let _ = wait::until("all new primaries", self.args.timeout(), all_published).await;
        let published_ms = published_ms();
        let recoveries =
            wait::every(Duration::from_millis(100), "recoveries to end", self.args.timeout(), async || {
                let all = self.recoveries().await.ok()?;
                let is_complete = published_ms.len() == clusters.len();
                (!is_complete || all.iter().all(|recovery| recovery["state"] != "running")).then_some(all)
            })
            .await?;
        let is_cancelled = |recovery: &&Value| {
            cluster_of(recovery).is_some_and(|cluster| clusters.contains(&cluster))
                && (recovery["state"] == "cancelled" || recovery["state"] == "failed")
        };
        let promotions = self.servers.report()?.promotions;
        let writable_ms: Vec<f64> = promotions
            .iter()
            .filter(|made| clusters.contains(&made.cluster))
            .map(|made| made.at_ms)
            .collect();
        let last = |times: &[f64]| match times.len() >= clusters.len() {
            true => times.iter().copied().fold(killed_ms, f64::max) - killed_ms,
            false => f64::NAN,
        };
        Ok(Failovers {
            published: published_ms.len(),
            last_writable_ms: last(&writable_ms),
            last_published_ms: last(&published_ms),
            cancelled: recoveries.iter().filter(is_cancelled).count(),
        })
    }

    /// Fails unless all `clusters` failed over. Then restarts their old primaries and waits until they have
    /// rejoined.
    pub(super) async fn restart_primaries(
        &self,
        clusters: Range<usize>,
        failovers: &Failovers,
    ) -> Result<()> {
        let (published, killed) = (failovers.published, clusters.len());
        anyhow::ensure!(published == killed, "only {published} of {killed} dead primaries were replaced");
        self.servers.request(&Request::Restart(clusters))?;
        self.wait_healthy().await.context("the old primaries did not rejoin")
    }

    async fn recoveries(&self) -> Result<Vec<Value>> {
        Ok(list(&self.group.json_with_retry(&["recoveries", "--limit", "500"]).await?).to_vec())
    }

    /// Compares the group's recoveries and the servers' state with the primaries that were killed.
    pub(super) async fn check_outcomes(&mut self) -> Result<()> {
        let (recoveries, report) = (self.recoveries().await?, self.servers.request(&Request::Inspect)?);
        let false_ones = false_recoveries(&self.killed, &recoveries).count();
        self.figures.add("false_recoveries", "recoveries of healthy clusters", false_ones);
        self.figures.violations.extend(wrong_outcomes(&self.killed, &recoveries, &report));
        Ok(())
    }
}

/// Returns the cluster of each recovery that started although the primary was not killed.
fn false_recoveries(killed: &BTreeSet<usize>, recoveries: &[Value]) -> impl Iterator<Item = usize> {
    recoveries.iter().filter_map(cluster_of).filter(|cluster| !killed.contains(cluster))
}

/// Returns a description of each kind of wrong outcome.
fn wrong_outcomes(killed: &BTreeSet<usize>, recoveries: &[Value], report: &Report) -> Vec<String> {
    let failed_over_once = |cluster: usize| {
        let succeeded =
            recoveries.iter().filter(|r| cluster_of(r) == Some(cluster) && r["state"] == "succeeded");
        let recorded: Vec<&str> = succeeded.filter_map(|recovery| recovery["new_primary"].as_str()).collect();
        let promoted = report.promotions.iter().rfind(|promotion| promotion.cluster == cluster);
        promoted.is_some_and(|promotion| recorded == [promotion.address.as_str()])
    };
    let promoted = |select: &dyn Fn(usize, bool) -> bool| -> BTreeSet<usize> {
        let selected = report.promotions.iter().filter(|made| select(made.cluster, made.split_brain));
        selected.map(|made| made.cluster).collect()
    };
    let kinds: [(&str, BTreeSet<usize>); 5] = [
        ("had a recovery although their primary was alive", false_recoveries(killed, recoveries).collect()),
        ("had a replica promoted although their primary was alive", promoted(&|n, _| !killed.contains(&n))),
        ("had two writable servers", promoted(&|_, split_brain| split_brain)),
        (
            "did not fail over exactly once",
            killed.iter().copied().filter(|n| !failed_over_once(*n)).collect(),
        ),
        ("do not replicate from one writable server", report.broken_clusters.iter().copied().collect()),
    ];
    let describe = |(what, clusters): (&str, BTreeSet<usize>)| {
        let named: Vec<String> =
            clusters.iter().take(NAMED_MAX).map(|cluster| super::alias(*cluster)).collect();
        format!("{} clusters {what}, such as {}", clusters.len(), named.join(", "))
    };
    kinds.into_iter().filter(|(_, clusters)| !clusters.is_empty()).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use chaos_farm::control::Promotion;
    use serde_json::json;

    fn recovery(cluster: usize, state: &str, new_primary: &str) -> Value {
        json!({"alias": super::super::alias(cluster), "state": state, "new_primary": new_primary})
    }

    fn promoted(cluster: usize, split_brain: bool) -> Report {
        let promotion = Promotion { cluster, address: "b:3306".into(), at_ms: 0.0, split_brain };
        Report { promotions: vec![promotion], ..Report::default() }
    }

    #[test]
    fn each_wrong_outcome_is_found() {
        let wrong = |recoveries: &[Value], report: Report| {
            wrong_outcomes(&[7].into(), recoveries, &report).join("; ")
        };
        let good = || recovery(7, "succeeded", "b:3306");
        assert_eq!(wrong(&[recovery(7, "cancelled", ""), good()], promoted(7, false)), "");
        let cases = [
            (wrong(&[], Report::default()), "did not fail over exactly once, such as c7"),
            (wrong(&[good(), good()], promoted(7, false)), "did not fail over exactly once"),
            (
                wrong(&[recovery(7, "succeeded", "c:3306")], promoted(7, false)),
                "did not fail over exactly once",
            ),
            (wrong(&[good(), recovery(8, "cancelled", "")], promoted(7, false)), "had a recovery although"),
            (wrong(&[good()], promoted(7, false).merge(promoted(8, false))), "had a replica promoted"),
            (wrong(&[good()], promoted(7, true)), "had two writable servers"),
            (wrong(&[good()], Report { broken_clusters: vec![3], ..promoted(7, false) }), "do not replicate"),
        ];
        for (found, expected) in cases {
            assert!(found.contains(expected), "{found}");
        }
    }
}
