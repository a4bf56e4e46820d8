//! Applies the start and the progress of a drain or a return. Downtimes and promotion rules change in the same
//! entry as the record, so a change of leader cannot separate them.

use super::{Applied, Context, members::unknown};
use crate::{
    migrate::ApplyRule,
    refusal::Refusal,
    replicated::{
        EventKind, State,
        drain::{DRAINS_MAX, Drain, DrainFailure, DrainGoal, DrainPart, DrainStage, DrainUpdate, StartDrain},
    },
    structure::Suspension,
};
use quorate_model::{policy::PromotionRule, server::ServerId};

impl State {
    pub(super) fn start_drain(
        &mut self,
        context: &Context<'_>,
        start: &StartDrain,
    ) -> Result<Applied, Refusal> {
        if let DrainGoal::Drain { for_ms, why, .. } = &start.goal {
            self.new_suspension(context, *for_ms, why)?;
        }
        let ended: Vec<u64> =
            self.drains.values().filter(|drain| !drain.is_running()).map(|drain| drain.id).collect();
        if self.drains.len() - ended.len() >= DRAINS_MAX {
            return Err(Refusal::Invalid(format!("{DRAINS_MAX} drains and returns are running already")));
        }
        for id in ended.iter().rev().skip(DRAINS_MAX) {
            self.drains.remove(id);
        }
        let parts = start.targets.iter().map(|(cluster, servers)| DrainPart {
            cluster: cluster.clone(),
            servers: servers.clone(),
            stage: match start.denied.contains(cluster) {
                true => DrainStage::Failed(DrainFailure::Denied),
                false => DrainStage::Waiting,
            },
            moves: None,
            notes: Vec::new(),
            until_ms: None,
            kept_until_ms: Vec::new(),
        });
        let drain = Drain {
            id: context.index,
            by: context.command.by.clone(),
            term: context.command.term,
            goal: start.goal.clone(),
            parts: parts.collect(),
            current: 0,
            updated_ms: self.log_time_ms,
            updated_wall_ms: context.command.wall_ms,
            is_stale: false,
            is_failure_reported: false,
            successors: start.successors.clone(),
            cancelled_by: None,
            started_wall_ms: (self.feature_level > crate::migrate::OLDEST_LEVEL)
                .then_some(context.command.wall_ms),
        };
        self.drains.insert(drain.id, drain);
        self.change_drain(context, context.index, |_| {});
        Ok(Applied::default())
    }

    pub(super) fn update_drain(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        update: &DrainUpdate,
    ) -> Result<Applied, Refusal> {
        let drain = self.drains.get_mut(&id).ok_or_else(|| unknown("drain", &id.to_string()))?;
        let index = match update {
            DrainUpdate::FailureReported => {
                drain.is_failure_reported = true;
                return Ok(Applied::default());
            }
            DrainUpdate::Cancel if drain.is_running() => {
                drain.cancelled_by = Some(context.command.by.clone());
                return Ok(Applied::default());
            }
            DrainUpdate::Cancel => return Err(Refusal::Invalid(format!("operation {id} has ended"))),
            DrainUpdate::Begin { part }
            | DrainUpdate::Planned { part, .. }
            | DrainUpdate::End { part, .. } => *part,
        };
        // Anything else is the repetition of an update whose outcome the proposer did not learn.
        let Some(mut part) = drain.parts.get(index).filter(|_| index == drain.current).cloned() else {
            return Ok(Applied::default());
        };
        let goal = drain.goal.clone();
        match (update, &part.stage) {
            (DrainUpdate::Begin { .. }, DrainStage::Waiting) => {
                part.stage = self.begin_part(context, &goal, &mut part)?
            }
            (DrainUpdate::Planned { plan, .. }, DrainStage::Running { .. }) => {
                (part.moves, part.notes) = (Some(plan.description.clone()), plan.notes.clone())
            }
            (DrainUpdate::End { failure, notes, .. }, _) => {
                self.end_part(context, &goal, &mut part, failure.as_ref());
                part.stage = failure.clone().map_or(DrainStage::Done, DrainStage::Failed);
                part.notes.extend(notes.iter().cloned());
            }
            _ => return Ok(Applied::default()),
        }
        self.change_drain(context, id, |drain| drain.parts[index] = part);
        Ok(Applied::default())
    }

    /// Refuses a step of a drain that was cancelled while the step was being planned.
    pub(super) fn check_drain_is_wanted(&self, command: &crate::replicated::Command) -> Result<(), Refusal> {
        let drain = || {
            self.drains
                .get(&command.request_id.as_ref()?.strip_prefix("drain-")?.split_once('-')?.0.parse().ok()?)
        };
        match drain().and_then(|drain| drain.cancelled_by.as_ref()) {
            Some(by) => Err(Refusal::Invalid(format!("{by} has cancelled it"))),
            None => Ok(()),
        }
    }

    fn change_drain(&mut self, context: &Context<'_>, id: u64, change: impl FnOnce(&mut Drain)) {
        let Some(drain) = self.drains.get_mut(&id) else { return };
        change(drain);
        drain.is_stale = drain.is_stale_at(self.log_time_ms, context.command.wall_ms);
        (drain.updated_ms, drain.updated_wall_ms) = (self.log_time_ms, context.command.wall_ms);
        let has_ended = |part: &&DrainPart| matches!(part.stage, DrainStage::Done | DrainStage::Failed(_));
        drain.current += drain.parts[drain.current..].iter().take_while(has_ended).count();
    }

    fn begin_part(
        &mut self,
        context: &mut Context<'_>,
        goal: &DrainGoal,
        part: &mut DrainPart,
    ) -> Result<DrainStage, Refusal> {
        let cluster = self.clusters.get(&part.cluster).ok_or_else(|| unknown("cluster", &part.cluster.0))?;
        if let Some(server) = part.servers.iter().find(|server| !cluster.members.contains_key(server)) {
            return Err(unknown("server", &server.0));
        }
        // Otherwise the rollback of one would end the downtime on which the other relies.
        if self.drains.values().any(|other| other.holds(&part.cluster)) {
            return Err(Refusal::Held { server: "cluster".into(), by: "another drain or return".into() });
        }
        let (epoch, mut earlier_downtimes, mut new_rules) = (cluster.epoch, Vec::new(), Vec::new());
        if let DrainGoal::Drain { for_ms, why, .. } = goal {
            self.audit_drain(context, goal, part, &format!("started: {why}"));
            let until_ms = self.new_suspension(context, *for_ms, why)?.until_ms;
            part.until_ms = Some(until_ms);
            for server in &part.servers {
                let by_drains: Vec<u64> = self.drains_of(server).filter_map(|part| part.until_ms).collect();
                match self.downtimes.get(server).cloned() {
                    Some(longer) if longer.until_ms > until_ms && !by_drains.contains(&longer.until_ms) => {
                        part.kept_until_ms.push(longer.until_ms);
                    }
                    earlier => {
                        earlier_downtimes.push((server.clone(), earlier));
                        self.set_downtime(context, server, Some(*for_ms), why)?;
                    }
                }
                match self.rules.get(server).map(|rule| rule.until_ms) {
                    None => new_rules.push(server.clone()),
                    Some(Some(earlier)) if by_drains.contains(&earlier) && earlier < until_ms => {}
                    Some(earlier) => {
                        part.kept_until_ms.extend(earlier.filter(|earlier| !by_drains.contains(earlier)));
                        continue;
                    }
                }
                self.set_promotion_rule(context, server, PromotionRule::MustNot, Some(*for_ms))?;
            }
        }
        Ok(DrainStage::Running { epoch, earlier_downtimes, new_rules })
    }

    /// Returns whether a server has the promotion rule that a drain has given it, which a return ends.
    pub fn is_drained(&self, server: &ServerId) -> bool {
        let until_ms = self
            .rules
            .get(server)
            .filter(|set| set.rule == PromotionRule::MustNot)
            .and_then(|set| set.until_ms);
        until_ms.is_some() && self.drains_of(server).any(|part| part.until_ms == until_ms)
    }

    /// Returns whether a drained server's rule, which expires at `until_ms`, was set by none of its drains.
    fn is_operators_rule(&self, server: &ServerId, until_ms: u64) -> bool {
        let by_drains: Vec<u64> = self.drains_of(server).filter_map(|part| part.until_ms).collect();
        ApplyRule::ReturnKeepsLaterRule.holds_at(self.feature_level)
            && !by_drains.is_empty()
            && !by_drains.contains(&until_ms)
    }

    /// A failed switchover or operation rolls itself back, and a switchover that has succeeded is not reversed.
    fn end_part(
        &mut self,
        context: &mut Context<'_>,
        goal: &DrainGoal,
        part: &mut DrainPart,
        failure: Option<&DrainFailure>,
    ) {
        let returned: Vec<_> = part.servers.iter().map(|server| (server.clone(), None)).collect();
        let (downtimes, rules): (&[(ServerId, Option<Suspension>)], &[ServerId]) =
            match (&part.stage, failure, goal) {
                (DrainStage::Running { earlier_downtimes, new_rules, .. }, Some(_), _) => {
                    (earlier_downtimes, new_rules)
                }
                (DrainStage::Running { .. }, None, DrainGoal::Return) => (&returned, &part.servers),
                _ => (&[], &[]),
            };
        let is_kept = |state: &Self, server, until_ms| match failure {
            Some(_) => part.until_ms != Some(until_ms),
            None => state.outlasts_return(server, until_ms),
        };
        // A refusal means that the server has been forgotten, and its downtime and its rule with it.
        for (server, earlier) in downtimes {
            if let Some(kept) = self.downtimes.get(server).filter(|it| is_kept(self, server, it.until_ms)) {
                part.notes.push(format!("the downtime that {} has set stays: {}", kept.by, kept.why));
                continue;
            }
            let earlier = earlier.as_ref().filter(|earlier| earlier.until_ms > self.log_time_ms);
            let (for_ms, why) = earlier
                .map_or((None, ""), |earlier| (Some(earlier.until_ms - self.log_time_ms), &earlier.why));
            drop(self.set_downtime(context, server, for_ms, why));
        }
        for server in rules {
            let rule = self.rules.get(server).filter(|set| set.rule == PromotionRule::MustNot);
            let is_over =
                |until_ms| !is_kept(self, server, until_ms) && !self.is_operators_rule(server, until_ms);
            if rule.and_then(|set| set.until_ms).is_some_and(is_over) {
                drop(self.set_promotion_rule(context, server, PromotionRule::Neutral, None));
            }
        }
        if let (DrainStage::Running { epoch, .. }, Some(_)) = (&part.stage, failure)
            && let Some(cluster) = self.clusters.get(&part.cluster).filter(|cluster| cluster.epoch != *epoch)
            && let Some(primary) = cluster.primary_member()
        {
            part.notes
                .push(format!("the primary has changed to {}, which stays the primary", primary.address));
        }
        let result = failure.map_or_else(|| "done".to_owned(), |failure| format!("failed: {failure}"));
        self.audit_drain(context, goal, part, &result);
    }

    fn audit_drain(&mut self, context: &mut Context<'_>, goal: &DrainGoal, part: &DrainPart, what: &str) {
        let text = format!("{}: {what}", self.describe_drain(goal, part));
        self.audit(context, EventKind::Maintenance, Some(&part.cluster), None, None, text);
    }

    /// Returns the addresses of a drain's servers. A server that has been forgotten is named by its id.
    pub fn drained_addresses(&self, part: &DrainPart) -> Vec<String> {
        let member = |server: &ServerId| self.clusters.get(&part.cluster)?.members.get(server);
        let name = |server: &ServerId| {
            member(server).map_or_else(|| server.0.clone(), |member| member.address.to_string())
        };
        part.servers.iter().map(name).collect()
    }

    /// Describes the work on one cluster, such as `drain db1:3306, db2:3306`.
    pub fn describe_drain(&self, goal: &DrainGoal, part: &DrainPart) -> String {
        let verb = if *goal == DrainGoal::Return { "return" } else { "drain" };
        format!("{verb} {}", self.drained_addresses(part).join(", "))
    }
}
