//! Decides when the applications' sessions on a former primary are ended. A virtual IP, DNS or a Kubernetes Service
//! moves only new connections, so a pool would otherwise go on failing its writes there.
//!
//! That assumes that the server is still a read-only former primary, that it has not restarted since, and that its
//! clients have stopped disconnecting. Each assumption is checked against a fresh listing.

use std::collections::BTreeSet;

use crate::{
    replicated::State,
    structure::{Cluster, Member, rejoin_tasks::RejoinTaskStage},
};
use quorate_model::{facts::ServerFacts, policy::Policy, server::ServerId};

/// How long after the first listing a session that is always running a statement is left alone.
const PATIENCE_MS: u64 = 60_000;

/// The sessions of applications that a request ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    /// Those of these connections that are idle. With none, the sessions are only listed.
    Idle(BTreeSet<u64>),
    /// All of them, behind the fence of a switchover. What their end logs still reaches the next primary.
    AllBeforeHandover,
}

/// The result of a request.
#[derive(Debug, Clone, PartialEq)]
pub struct Listing {
    /// The server's facts afterwards.
    pub facts: ServerFacts,
    pub ended: u32,
    /// The connection ids of the applications' other sessions.
    pub remaining: BTreeSet<u64>,
    /// Whether none was ended, because the end of a temporary table would be logged as an errant transaction.
    pub would_log: bool,
}

impl Listing {
    pub fn new(facts: ServerFacts, ended: u32, remaining: BTreeSet<u64>, would_log: bool) -> Self {
        Self { facts, ended, remaining, would_log }
    }
}

/// What the log says about the sessions on a former primary.
#[derive(Debug, PartialEq)]
pub enum Duty<'a> {
    /// The server is gone or is the primary again, or the policy has changed.
    Void,
    /// A recovery is running, or the server has not been fenced yet.
    Later,
    /// They are to be ended from this log time on.
    From(u64, &'a Cluster, &'a Member),
}

/// Returns the duty towards a server that was demoted at `demoted_ms`.
pub fn duty<'a>(state: &'a State, server: &ServerId, demoted_ms: u64) -> Duty<'a> {
    let Some(cluster) = state.cluster_of(server) else { return Duty::Void };
    let is_unfenced = state.rejoin_task_of(server).is_some_and(|task| task.stage == RejoinTaskStage::Waiting);
    if cluster.active_recovery.is_some() || is_unfenced {
        return Duty::Later;
    }
    let after_ms = state.policy_of(&cluster.id).end_sessions_after_ms;
    match after_ms == 0 || cluster.primary.as_ref() == Some(server) || state.is_observed(cluster) {
        true => Duty::Void,
        false => Duty::From(demoted_ms.saturating_add(after_ms), cluster, &cluster.members[server]),
    }
}

/// Returns a finding and its fix if a cluster's sessions could be ended and are not.
pub fn advice(state: &State, cluster: &Cluster) -> Option<(String, String)> {
    let is_off = state.policy_of(&cluster.id).end_sessions_after_ms == 0;
    let is_overridden = state
        .cluster_policies
        .get(&cluster.id)
        .is_some_and(|own| own.overrides.contains_key("end_sessions_after_ms"));
    let what = "after a change of the primary, connection pools behind a virtual IP, DNS or a Kubernetes Service stay on \
                the former primary, where their writes fail";
    let fix = format!("quorate policy set end_sessions_after_ms={}", Policy::default().end_sessions_after_ms);
    (is_off && !is_overridden).then(|| (what.to_owned(), fix))
}

/// One leader's progress on one server. A session that is opened after the first listing is never ended, because its
/// client has had the time to learn of the new primary.
#[derive(Debug, Default)]
pub struct Progress {
    /// The log time of the first listing.
    began_ms: Option<u64>,
    /// The sessions of the first listing that are left.
    left: BTreeSet<u64>,
    /// Whether clients have stopped disconnecting. They disconnect while a proxy moves their sessions.
    is_ending: bool,
    ended: u32,
}

impl Progress {
    /// Returns the sessions to end with the next listing.
    pub fn selection(&self) -> Selection {
        Selection::Idle(if self.is_ending { self.left.clone() } else { BTreeSet::new() })
    }

    /// Handles a listing. Once the work is over, returns the text of its event, which is empty if nothing was done.
    pub fn on_listing(
        &mut self,
        listing: Listing,
        member: &Member,
        (demoted_ms, now_ms): (u64, u64),
    ) -> Option<String> {
        let Listing { facts, ended, remaining, would_log } = listing;
        let was_ending = self.is_ending;
        self.ended += ended;
        let has_restarted = facts
            .uptime_s
            .is_some_and(|uptime_s| uptime_s.saturating_add(2) < now_ms.saturating_sub(demoted_ms) / 1_000);
        let is_overdue = self.began_ms.is_some_and(|began_ms| now_ms.saturating_sub(began_ms) >= PATIENCE_MS);
        if !facts.read_only || has_restarted {
            self.left.clear();
        } else if self.began_ms.is_none() {
            (self.began_ms, self.left) = (Some(now_ms), remaining);
        } else {
            let before = self.left.len();
            self.left.retain(|id| remaining.contains(id));
            self.is_ending |= self.left.len() == before || is_overdue;
        }
        let (address, left) = (&member.address, self.left.len());
        let why = match left {
            0 => String::new(),
            _ if would_log => format!(
                "; left open, because ending a temporary table would be an errant transaction: {left}"
            ),
            _ if is_overdue && was_ending => {
                format!("; left open, because they are busy or may not be killed: {left}")
            }
            _ => return None,
        };
        let is_news = self.ended > 0 || left > 0;
        let text = format!(
            "sessions of applications that were ended on the former primary {address}: {}{why}",
            self.ended
        );
        Some(if is_news { text } else { String::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::{Change, Command},
        samples::{self, id},
    };
    use quorate_model::server::Flavor;

    /// Returns the selections that follow listings of these sessions, 20 s apart, and the text at the end.
    fn run(listings: &[&[u64]], edit: fn(&mut Listing)) -> (Vec<Vec<u64>>, Option<String>) {
        let (member, mut progress, mut selections) =
            (samples::member(Flavor::MySql, 2), Progress::default(), Vec::new());
        for (round, sessions) in listings.iter().enumerate() {
            let facts = ServerFacts { uptime_s: Some(9_000), ..samples::facts(Flavor::MySql, 2) };
            let Selection::Idle(selected) = progress.selection() else { panic!("every session is selected") };
            let ended = selected.iter().filter(|id| !sessions.contains(id)).count() as u32;
            let mut listing = Listing::new(facts, ended, sessions.iter().copied().collect(), false);
            edit(&mut listing);
            selections.push(selected.into_iter().collect());
            if let Some(text) = progress.on_listing(listing, &member, (0, 20_000 * (round as u64 + 1))) {
                return (selections, Some(text));
            }
        }
        (selections, None)
    }

    #[test]
    fn only_sessions_that_stay_from_the_first_listing_on_are_ended() {
        let (selections, text) = run(&[&[1, 2, 3], &[1, 2, 7], &[1, 2, 7], &[7, 8]], |_| {});
        assert_eq!(selections, [vec![], vec![], vec![], vec![1, 2]]);
        assert!(text.unwrap().ends_with(": 2"));
        assert_eq!(run(&[&[1, 2], &[]], |_| {}).1.unwrap(), "");
    }

    #[test]
    fn a_broken_assumption_ends_no_session() {
        let sessions: [&[u64]; 3] = [&[1]; 3];
        assert_eq!(
            run(&sessions, |listing| listing.facts.read_only = false),
            (vec![vec![]], Some(String::new()))
        );
        assert_eq!(
            run(&sessions, |listing| listing.facts.uptime_s = Some(5)),
            (vec![vec![]], Some(String::new()))
        );
        assert!(
            run(&sessions, |listing| listing.would_log = true).1.unwrap().ends_with("errant transaction: 1")
        );
        assert!(run(&[&[1][..]; 6], |_| {}).1.unwrap().contains("busy"));
    }

    #[test]
    fn the_duty_waits_for_the_fence_and_ends_with_a_new_promotion() {
        let (mut state, cluster) = (samples::state(), samples::cluster(Flavor::MySql, 3));
        let commit = |state: &mut State, change| {
            state.apply_entry(
                7,
                &Command {
                    at_ms: 10,
                    wall_ms: 0,
                    node: 1,
                    term: 1,
                    by: "t".into(),
                    request_id: None,
                    change,
                },
            )
        };
        commit(&mut state, Change::SetPolicy { version: 1, policy: Box::default() });
        state.clusters.insert(cluster.id.clone(), cluster.clone());
        let (epoch, why) = (cluster.epoch, String::new());
        commit(
            &mut state,
            Change::ReplacePrimary { cluster: cluster.id.clone(), epoch, primary: id(2), why },
        );
        assert_eq!((state.demoted.get(&id(1)), duty(&state, &id(1), 10)), (Some(&10), Duty::Later));
        state.rejoin_tasks.clear();
        assert!(matches!(duty(&state, &id(1), 10), Duty::From(3_010, ..)));
        assert_eq!(duty(&state, &id(2), 10), Duty::Void);
    }
}
