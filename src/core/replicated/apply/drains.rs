//! Applies the start and the progress of a drain or a return. Downtimes and promotion rules change in the same
//! entry as the record, so a change of leader cannot separate them.

use super::{Applied, Context, members::unknown};
use crate::{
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
                part.stage = self.begin_part(context, &goal, &part)?
            }
            (DrainUpdate::Planned { plan, .. }, DrainStage::Running { .. }) => {
                (part.moves, part.notes) = (Some(plan.description.clone()), plan.notes.clone())
            }
            (DrainUpdate::End { failure, notes, .. }, _) => {
                self.end_part(context, &goal, &part, failure.as_ref());
                part.stage = failure.clone().map_or(DrainStage::Done, DrainStage::Failed);
                part.notes.extend(notes.iter().cloned());
            }
            _ => return Ok(Applied::default()),
        }
        self.change_drain(context, id, |drain| drain.parts[index] = part);
        Ok(Applied::default())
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
        part: &DrainPart,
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
            for server in &part.servers {
                earlier_downtimes.push((server.clone(), self.downtimes.get(server).cloned()));
                self.set_downtime(context, server, Some(*for_ms), why)?;
                if !self.rules.contains_key(server) {
                    new_rules.push(server.clone());
                    self.set_promotion_rule(context, server, PromotionRule::MustNot, Some(*for_ms))?;
                }
            }
        }
        Ok(DrainStage::Running { epoch, earlier_downtimes, new_rules })
    }

    /// A failed switchover or operation rolls itself back, and a switchover that has succeeded is not reversed.
    fn end_part(
        &mut self,
        context: &mut Context<'_>,
        goal: &DrainGoal,
        part: &DrainPart,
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
        // A refusal means that the server has been forgotten, and its downtime and its rule with it.
        for (server, earlier) in downtimes {
            let earlier = earlier.as_ref().filter(|earlier| earlier.until_ms > self.log_time_ms);
            let (for_ms, why) = earlier
                .map_or((None, ""), |earlier| (Some(earlier.until_ms - self.log_time_ms), &earlier.why));
            drop(self.set_downtime(context, server, for_ms, why));
        }
        for server in rules {
            let rule = self.rules.get(server);
            if rule.is_some_and(|set| set.rule == PromotionRule::MustNot && set.until_ms.is_some()) {
                drop(self.set_promotion_rule(context, server, PromotionRule::Neutral, None));
            }
        }
        let result = failure.map_or_else(|| "done".to_owned(), |failure| format!("failed: {failure}"));
        self.audit_drain(context, goal, part, &result);
    }

    fn audit_drain(&mut self, context: &mut Context<'_>, goal: &DrainGoal, part: &DrainPart, what: &str) {
        let text = format!("{}: {what}", self.describe_drain(goal, part));
        self.audit(context, EventKind::Maintenance, Some(&part.cluster), None, None, text);
    }

    /// Returns the addresses of a drain's servers. A server that has been forgotten is named by its id.
    #[doc(hidden)]
    pub fn drained_addresses(&self, part: &DrainPart) -> Vec<String> {
        let member = |server: &ServerId| self.clusters.get(&part.cluster)?.members.get(server);
        let name = |server: &ServerId| {
            member(server).map_or_else(|| server.0.clone(), |member| member.address.to_string())
        };
        part.servers.iter().map(name).collect()
    }

    /// Describes the work on one cluster, such as `drain db1:3306, db2:3306`.
    fn describe_drain(&self, goal: &DrainGoal, part: &DrainPart) -> String {
        let verb = if *goal == DrainGoal::Return { "return" } else { "drain" };
        format!("{verb} {}", self.drained_addresses(part).join(", "))
    }
}
