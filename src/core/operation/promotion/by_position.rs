//! Finds the junction of a promotion by binlog file and position: the place where the candidate's binlog continues
//! the old primary's. This opens the stage `Drain`.
//!
//! ```text
//! switchover:    read the old primary's end ─────────────────────────┐
//! with a donor:  drain it ─► commit ─► point the candidate at it ────┼─► drain the candidate ─► commit
//! otherwise:     ────────────────────────────────────────────────────┘
//! ```
//!
//! Replicas of another dead source are compared with the drained candidate by their markers. One that has more replaces it.
//!
//! No server changes its source before the coordinates that lead back are in the log. Every step can be repeated, so
//! a new leader starts from the beginning.

use super::{Context, Effect, PromotionMachine, Stage, StepPurpose, stages::SHORT_TIMEOUT_MS};
use crate::{
    plan::choose::{
        self,
        by_position::{after_drain, may_lose, unconfirmed_leads, unordered},
        second_tier,
    },
    replicated::{
        Change,
        recovery::{ByPosition, Decision, Revoked},
    },
    step::{
        Action, CoordinatePair, Coordinates, Finding, StepEnd, StepReport,
        position::{order, received},
    },
    structure::{Cluster, Member, Target},
};
use quorate_model::{
    facts::{ServerFacts, is_same_start},
    gtid::GtidSet,
};

/// The timeout of one step. Asking a MySQL applier to give up an incomplete transaction alone takes 4 s.
const STEP_TIMEOUT_MS: u64 = 10_000;
/// The timeout for matching the candidate on its donor, which reads binlogs on both.
const MATCH_TIMEOUT_MS: u64 = 120_000;
/// The timeout for comparing the candidate with a replica of another source, if a loss is allowed.
const OPTIONAL_LEAD_TIMEOUT_MS: u64 = 3_000;
const RETRY_MS: u64 = 200;

/// The next step towards the junction.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum Search {
    #[default]
    Start,
    FollowDonor,
    /// The candidate must get this far in the binlogs of its source.
    DrainCandidate(Option<Coordinates>),
    /// This replica is compared with the candidate, which was drained up to those coordinates.
    FindLead(Revoked, Option<Coordinates>),
    Found,
    /// The old primary of a switchover has written more since the candidate was detached.
    Diverged,
}

impl PromotionMachine {
    pub(super) fn by_position(&self) -> Option<&ByPosition> {
        self.decision.as_ref()?.special.by_position.as_deref()
    }

    /// Returns the next step, or `None` if the junction is known or not needed.
    pub(super) fn junction_step(&mut self, context: &Context<'_>) -> Option<Effect> {
        let donor = self.by_position()?.donor.clone();
        let Decision { candidate, channel, .. } = self.current_decision();
        let (target, action, timeout_ms) = match (self.drain.search.clone(), donor) {
            (Search::Found | Search::Diverged, _) => return None,
            (Search::Start, _) if self.is_switchover() => {
                (self.recovery.old_primary.clone(), self.read_old_end(context), SHORT_TIMEOUT_MS)
            }
            (Search::Start, _) if self.is_detached() => return None,
            (Search::Start, Some(donor)) => (
                donor.target,
                Action::DrainByPosition { channel: donor.channel, until: None },
                STEP_TIMEOUT_MS,
            ),
            (Search::FollowDonor, Some(donor)) => {
                (candidate, self.point_at(&donor.target, &channel, None, None), MATCH_TIMEOUT_MS)
            }
            (Search::DrainCandidate(until), _) => {
                (candidate, Action::DrainByPosition { channel, until }, STEP_TIMEOUT_MS)
            }
            (Search::FindLead(Revoked { target, channel }, _), _) => {
                let is_optional = may_lose(context.state, &self.recovery);
                let timeout_ms = if is_optional { OPTIONAL_LEAD_TIMEOUT_MS } else { STEP_TIMEOUT_MS };
                (target, Action::FindLead { channel, candidate }, timeout_ms)
            }
            (_, None) => {
                self.drain.search = Search::DrainCandidate(None);
                return self.junction_step(context);
            }
        };
        self.touched.insert(target.server.clone());
        Some(self.run(StepPurpose::Junction, target, action, self.cap_to_write_pause(timeout_ms, context)))
    }

    /// Returns the action that reads the end of the old primary's binlogs. If the candidate is detached already, that end
    /// is compared with the junction. Equal coordinates are too strict a test, because a restart begins a new file.
    fn read_old_end(&self, context: &Context<'_>) -> Action {
        let old = context.state.clusters.get(&self.recovery.cluster).and_then(Cluster::primary_member);
        let old = old.filter(|old| old.channels == 0 && self.is_detached());
        match old.and_then(|old| self.by_position()?.junction.on(&old.address)) {
            Some(end) => Action::DrainByPosition { channel: String::new(), until: Some(end.clone()) },
            None => Action::ReadPosition,
        }
    }

    pub(super) fn on_junction_committed(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if self.drain.search != Search::Diverged {
            return vec![self.drain_step(context)];
        }
        let old = &self.recovery.old_primary.address;
        self.start_undo(format!("the binlogs of {old} have grown since the candidate was detached"), context)
    }

    /// Returns whether the junction was found and the candidate detached, before a change of leader, a `TakeBack` or a
    /// failure.
    fn is_detached(&self) -> bool {
        let candidate = self.current_decision().candidate;
        self.by_position().is_some_and(|found| found.junction.on(&candidate.address).is_some())
            && self.inputs.facts.get(&candidate.server).is_none_or(|facts| facts.channels.is_empty())
    }

    pub(super) fn on_junction_step_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        if self.stage != Stage::Drain {
            return Vec::new();
        }
        let waited_ms = context.now_ms.saturating_sub(self.stage_entered_ms);
        // Until a position is in the log, the candidate can be replaced like one with GTIDs.
        let is_replaceable = self.drain.search == Search::DrainCandidate(None) && !self.is_switchover();
        let next = match end {
            end if let Search::FindLead(replica, until) = self.drain.search.clone() => {
                self.drain.search = Search::DrainCandidate(until);
                self.on_lead_searched(replica.target, &end, context)
            }
            StepEnd::Done(report) => self.continue_search(report, context),
            StepEnd::Unknown { .. } if self.may_wait_for_drain(waited_ms) => {
                self.drain.retry_at_ms = Some(context.now_ms + RETRY_MS);
                self.drain.was_refused = is_replaceable;
                return Vec::new();
            }
            end => {
                let why = format!(
                    "the binlog position of the candidate was not found within {waited_ms} ms ({end})"
                );
                let next = is_replaceable.then(|| self.propose_next_candidate(why.clone(), context));
                next.flatten().ok_or(why)
            }
        };
        next.map_or_else(|why| self.start_undo(why, context), |effect| vec![effect])
    }

    /// Handles the comparison of `replica` with the candidate. An order that is not proved counts as a possible loss.
    fn on_lead_searched(
        &mut self,
        replica: Target,
        end: &StepEnd,
        context: &Context<'_>,
    ) -> Result<Effect, String> {
        let (address, candidate) = (&replica.address, self.current_decision().candidate.address);
        let doubt = match end {
            StepEnd::Done(StepReport { finding: Some(Finding::Lead(_)), .. }) => {
                let before = self.setbacks.leading.replace(replica.server.clone());
                let why = format!("{address}, which had another source, has more");
                if let Some(next) = self.propose_from_inputs(why, context) {
                    return Ok(next);
                }
                (self.setbacks.leading, self.drain.loses_lead) = (before, true);
                Some(format!("{address} has received more than {candidate}, and cannot take its place"))
            }
            StepEnd::Done(_) => None,
            end => Some(format!(
                "{address} had another source, and could not be compared with {candidate} ({end})"
            )),
        };
        if let Some(why) = doubt.filter(|_| !may_lose(context.state, &self.recovery)) {
            return Err(format!("{why}. The policy forbids a loss; to accept one, pass `--waive loss`"));
        }
        self.drain.compared.insert(replica.server);
        Ok(self.drain_step(context))
    }

    fn continue_search(&mut self, report: StepReport, context: &Context<'_>) -> Result<Effect, String> {
        let (old, mut decision) = (self.recovery.old_primary.clone(), self.current_decision());
        let (mut found, origin) = (self.by_position().cloned().unwrap_or_default(), self.origin(context));
        let reading = report.stand.zip(report.facts).ok_or("a server did not report its binlog coordinates");
        self.drain.search = match (&self.drain.search, found.donor.clone(), report.finding) {
            (Search::Start, None, finding) if self.is_detached() => {
                let end = reading.ok().map(|(pair, _)| pair.written);
                if finding.is_none() && end.is_none_or(|end| found.junction.on(&old.address) == Some(&end)) {
                    self.drain.search = Search::Found;
                    return Ok(self.drain_step(context));
                }
                // `succession` reads this, and does not try the same switchover again.
                found.loses_received = true;
                Search::Diverged
            }
            (Search::Start, None, _) => {
                self.drain.search = Search::DrainCandidate(Some(reading?.0.written));
                return Ok(self.drain_step(context));
            }
            (Search::Start, Some(donor), _) => {
                let (CoordinatePair { applied, written }, facts) = reading?;
                self.check_not_restarted(&donor.target, &facts)?;
                let own = self
                    .inputs
                    .facts
                    .get(&decision.candidate.server)
                    .and_then(|it| it.channel(&decision.channel));
                // The donor's lead was only a part of a transaction.
                let own = own.filter(|own| own.is_from(&origin.identity, &origin.address) && !self.resumed);
                if own.is_some_and(|own| order(&applied) <= order(received(own))) {
                    found.donor = None;
                    self.drain.search = Search::DrainCandidate(None);
                    return Ok(self.record_junction(found, decision));
                }
                found.junction.coordinates = vec![(origin, applied), (donor.target, written)];
                found.junction.written = Some(facts.executed.written_by(&old.identity));
                Search::FollowDonor
            }
            (Search::FollowDonor, Some(donor), None) => {
                self.drain.search = Search::DrainCandidate(found.junction.on(&donor.target.address).cloned());
                return Ok(self.drain_step(context));
            }
            (Search::FollowDonor, Some(donor), Some(finding)) => {
                let leads = unconfirmed_leads(
                    context.state,
                    &self.recovery,
                    &self.inputs,
                    &decision.candidate.server,
                );
                if leads.is_none() && !may_lose(context.state, &self.recovery) {
                    return Err(format!(
                        "the candidate cannot fetch what only {} has, because {}",
                        donor.target.address,
                        finding.why()
                    ));
                }
                found = ByPosition { by_gtid: found.by_gtid, loses_received: true, ..ByPosition::default() };
                Search::DrainCandidate(None)
            }
            (_, donor, _) => {
                let (CoordinatePair { applied, written }, facts) = reading?;
                self.check_not_restarted(&decision.candidate, &facts)?;
                if let Some(next) = self.replace_if_overrated((&applied, &facts.executed), context) {
                    return Ok(next);
                }
                let mut others = unordered(context.state, &self.recovery, &self.inputs, &origin.server);
                others.retain(|replica| !self.drain.compared.contains(&replica.target.server));
                if let (Some(replica), Search::DrainCandidate(until)) =
                    (others.pop(), self.drain.search.clone())
                {
                    self.drain.search = Search::FindLead(replica, until);
                    return Ok(self.drain_step(context));
                }
                found.loses_received |= self.drain.loses_lead;
                found.junction.set(donor.as_ref().map_or(&origin, |donor| &donor.target), applied);
                found.junction.set(&decision.candidate, written);
                found.junction.written = Some(facts.executed.written_by(&old.identity));
                decision.lost = self.check_loss(&mut found, &facts.executed, context)?;
                decision.must_hold = facts.executed;
                Search::Found
            }
        };
        Ok(self.record_junction(found, decision))
    }

    /// Proposes another candidate if the drain has shown that this one was chosen for a lead that it does not have: the
    /// other has more transactions, or has as many and is no last resort.
    fn replace_if_overrated(
        &mut self,
        drained: (&Coordinates, &GtidSet),
        context: &Context<'_>,
    ) -> Option<Effect> {
        let (state, current) = (context.state, self.current_decision());
        let has_more = |other: &ServerFacts| {
            !drained.1.contains(&other.executed_or_received().written_by(&self.recovery.old_primary.identity))
        };
        let is_last_resort = |it| choose::is_last_resort(state, &self.recovery, &self.inputs, it);
        if self.is_switchover() || !(self.inputs.facts.values().any(has_more) || is_last_resort(&current)) {
            return None;
        }
        let inputs = after_drain(&self.inputs, (&current.candidate.server, &current.channel), drained)?;
        let best = choose::decide_after(state, &self.recovery, &inputs, &self.setbacks).ok()?;
        let why = if has_more(inputs.facts.get(&best.candidate.server)?) {
            "it has applied its relay log, and another replica has more"
        } else if is_last_resort(&current) && !is_last_resort(&best) {
            "it is a last resort, and its lead was only a part of a transaction"
        } else {
            return None;
        };
        let before = std::mem::replace(&mut self.inputs, inputs);
        let next = self.propose_next_candidate(why.to_owned(), context);
        if next.is_none() {
            self.inputs = before;
        }
        next
    }

    fn record_junction(&mut self, found: ByPosition, mut decision: Decision) -> Effect {
        let (found, must_hold, lost) = (Box::new(found), decision.must_hold.clone(), decision.lost.clone());
        decision.special.by_position = Some(found.clone());
        self.decision = Some(decision);
        Effect::Propose(Change::RecordJunction { recovery: self.recovery.id, found, must_hold, lost })
    }

    /// Returns the server in whose binlogs the candidate and its donor have their positions.
    fn origin(&self, context: &Context<'_>) -> Target {
        let source = context.state.clusters.get(&self.recovery.cluster).and_then(|cluster| {
            second_tier::source(
                cluster,
                &self.recovery,
                cluster.members.get(&self.current_decision().candidate.server)?,
            )
        });
        source.map_or_else(|| self.recovery.old_primary.clone(), Member::target)
    }

    /// A restart may delete the relay log for which the server was chosen.
    fn check_not_restarted(&self, server: &Target, now: &ServerFacts) -> Result<(), String> {
        let then = self.inputs.facts.get(&server.server).and_then(|facts| facts.started_at_s);
        match then.zip(now.started_at_s).is_none_or(|(then, now)| is_same_start(then, now)) {
            true => Ok(()),
            false => Err(format!("{} has restarted since it was chosen", server.address)),
        }
    }

    /// Compares the drained candidate with the other readings, and returns the GTIDs that it is known to lack.
    fn check_loss(
        &self,
        found: &mut ByPosition,
        executed: &GtidSet,
        context: &Context<'_>,
    ) -> Result<GtidSet, String> {
        let (old, cluster) = (&self.recovery.old_primary, context.state.clusters.get(&self.recovery.cluster));
        let beyond = |set: &GtidSet| executed.lost_since(&set.written_by(&old.identity));
        let mut lost = self.inputs.old_primary.as_ref().map_or(GtidSet::empty(old.identity.flavor), beyond);
        // Under semi-sync, no client saw what only the old primary or a replica that is no acker has.
        let mut is_confirmed =
            !lost.is_empty() && (self.recovery.semi_sync.is_none() || self.is_switchover());
        let origin = self.origin(context);
        let kept = found
            .donor
            .as_ref()
            .map_or(self.current_decision().candidate.server, |it| it.target.server.clone());
        let leads = unconfirmed_leads(context.state, &self.recovery, &self.inputs, &kept).unwrap_or_default();
        for (server, facts) in &self.inputs.facts {
            let member = cluster.and_then(|cluster| cluster.members.get(server));
            let has_applied_more = facts.channels.iter().any(|channel| {
                let source =
                    found.junction.source_of(channel).filter(|(source, _)| source.server == origin.server);
                source.is_some_and(|(_, at)| order(&channel.executed_position) > order(at))
            });
            let more = beyond(&facts.executed_or_received());
            if member.is_some_and(|m| m.is_in_service()) && (has_applied_more || !more.is_empty()) {
                found.loses_received = true;
                is_confirmed |= !leads.contains(server)
                    && self.recovery.semi_sync.as_ref().is_none_or(|(_, ackers)| ackers.contains(server));
                lost.merge(&more);
            }
        }
        match is_confirmed && (self.is_switchover() || !may_lose(context.state, &self.recovery)) {
            true => Err("the candidate lacks transactions that clients may have seen commit".into()),
            false => Ok(lost),
        }
    }
}
