//! Watches a cluster's outside channel, and moves it to each new primary. `core::plan::outside_channel` decides.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;

use super::{Leading, Procedure, Turn};
use crate::{act::driver::Driver, lead::role_changes::RoleChanges};
use quorate_core::{
    operation::authorization::Authorization,
    plan::outside_channel::{self, Next, Reading},
    replicated::{Change, SYSTEM_USER, State, channels::OutsideChannel},
    step::{Action, Step, StepEnd},
    structure::{Cluster, Member},
};
use quorate_model::server::{ClusterId, Flavor, ServerId};

/// An applier stops only at the end of a transaction.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a step that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often the channel's options are read again.
const INSPECTION_INTERVAL_MS: u64 = 10_000;

pub(super) struct Runner {
    leading: Leading,
    cluster: ClusterId,
    /// The epoch and the last recovery at the last turn.
    seen: Option<(u64, Option<u64>)>,
    inspected_ms: Option<u64>,
    was_filtered: bool,
    /// Whether it only updates the record.
    only_records: bool,
}

/// Brings the record up to date with what an operator has just done to the channel, before a switchover moves it.
pub(in crate::lead) async fn refresh(changes: &RoleChanges, cluster: &ClusterId) {
    let leadership = *changes.node.ports.log.leadership().borrow();
    if leadership.is_leader && changes.node.read(|state| state.outside_channel(cluster).is_some()) {
        let leading = Leading { node: changes.node.clone(), changes: changes.clone(), term: leadership.term };
        Runner { only_records: true, ..Runner::new(leading, cluster.clone()) }.turn(Duration::ZERO).await;
    }
}

impl Runner {
    pub(super) fn new(leading: Leading, cluster: ClusterId) -> Self {
        Self { leading, cluster, seen: None, inspected_ms: None, was_filtered: false, only_records: false }
    }

    /// Returns the epoch and the last recovery, unless a recovery is running.
    fn position(&self, state: &State) -> Option<(u64, Option<u64>)> {
        let cluster =
            state.clusters.get(&self.cluster).filter(|cluster| cluster.active_recovery.is_none())?;
        Some((cluster.epoch, state.last_recovery_id(&self.cluster)))
    }

    async fn read(&self, member: &Member) -> (ServerId, Reading) {
        let reading = match self.leading.node.ports.servers.read_all_channels(&member.address).await {
            Ok(facts) if member.identity.matches(&facts.identity) => Reading::Facts(Box::new(facts)),
            Err(error) if error.is_refusal() => Reading::Refused,
            _ => Reading::Unknown,
        };
        (member.server.clone(), reading)
    }

    /// Runs one step, and returns its note or why it has failed.
    async fn run(&self, member: &Member, action: Action) -> Result<String, String> {
        let authorization = match action {
            Action::StartOutside => Authorization::Primary,
            _ => Authorization::Replica,
        };
        let authorization = authorization(self.cluster.clone(), member.server.clone());
        let driver = Driver::new(&self.leading.node, self.leading.term, authorization);
        match driver.step(Step::new(member.target(), action), STEP_TIMEOUT).await {
            Ok(StepEnd::Done(report)) => Ok(report.note),
            Ok(StepEnd::Refused { why } | StepEnd::Unknown { why }) => Err(why),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn record(&self, channel: Option<OutsideChannel>, text: String) -> Turn {
        let (cluster, channel) = (self.cluster.clone(), channel.map(Box::new));
        let change = Change::RecordOutside { cluster, channel, is_standby: false, text };
        self.leading.commit(change, SYSTEM_USER, None).await.into()
    }

    /// Reads the channel's options again from time to time, and as soon as it has another source or gets filters.
    async fn refresh(
        &mut self,
        cluster: &Cluster,
        record: &mut OutsideChannel,
        reading: Option<&Reading>,
    ) -> Option<()> {
        let (Reading::Facts(facts), node) = (reading?, &self.leading.node) else { return None };
        let holder = cluster.members.get(record.holder.as_ref()?)?;
        let channel = record.find(cluster, &holder.server, facts)?;
        let has_changed = channel.source != record.setup.source;
        let is_recent = self.inspected_ms.is_some_and(|at_ms| node.now_ms() < at_ms + INSPECTION_INTERVAL_MS);
        let was_filtered = std::mem::replace(&mut self.was_filtered, channel.filtered);
        if is_recent && !has_changed && was_filtered == channel.filtered {
            return None;
        }
        self.inspected_ms = Some(node.now_ms());
        if cluster.flavor == Flavor::MariaDb {
            let row = node.ports.servers.query(&holder.address, OutsideChannel::POSITIONS).await.ok()?;
            record.note_positions(cluster, channel, &row)?;
        }
        let access = node.ports.servers.inspect(&holder.address).await.ok()??;
        let mut setups = access.channel_setups().iter();
        record.setup = setups.find(|it| it.name == channel.name && it.source == channel.source)?.clone();
        Some(())
    }
}

impl Procedure for Runner {
    const MAX_INTERVAL: Duration = Duration::from_secs(1);

    async fn turn(&mut self, _: Duration) -> Turn {
        let node = self.leading.node.clone();
        let (position, records) = node.read(|state| {
            let records = state.clusters.get(&self.cluster).zip(state.outside_record(&self.cluster));
            (self.position(state), records.map(|(cluster, record)| (cluster.clone(), record.clone())))
        });
        self.seen = position;
        let Some((cluster, recorded)) = records.filter(|_| position.is_some()) else { return Turn::Waiting };
        // A new primary is recorded first, and without waiting for a silent old one.
        let is_current = recorded.holder.is_none() || recorded.holder == cluster.primary;
        let concerned = cluster
            .members
            .values()
            .filter(|member| is_current && recorded.concerns(&cluster, &member.server));
        let reads: Vec<_> = concerned.map(|member| self.read(member)).collect();
        let readings: BTreeMap<_, _> = join_all(reads).await.into_iter().collect();
        // A recovery that began meanwhile may have stopped the channel.
        let next = node.read(|state| {
            (self.position(state) == position)
                .then(|| outside_channel::next(state, &cluster, &recorded, &readings))
        });
        let source = &recorded.setup.source;
        let record = match next {
            None => return Turn::Waiting,
            Some(Next::Forget) => return self.record(None, String::new()).await,
            Some(Next::End(record)) => {
                return self
                    .record(Some(record), format!("an operator has removed the channel from {source}"))
                    .await;
            }
            Some(Next::Record(mut record)) => {
                self.refresh(&cluster, &mut record, cluster.primary.as_ref().and_then(|it| readings.get(it)))
                    .await;
                return if record == recorded {
                    Turn::Waiting
                } else {
                    self.record(Some(record), String::new()).await
                };
            }
            Some(_) if self.only_records => return Turn::Waiting,
            Some(Next::Remove(member)) => match self.run(member, Action::RemoveOutside).await {
                Ok(note) if note.is_empty() => return Turn::Waiting,
                Ok(note) => {
                    return self.record(Some(recorded.clone()), format!("{}: {note}", member.address)).await;
                }
                Err(why) => {
                    let trouble = format!(
                        "the channel from {source} cannot be removed from the former primary {}: {why}",
                        member.address
                    );
                    let mut record = recorded.clone();
                    record.trouble = Some(trouble);
                    record
                }
            },
            Some(Next::Start(primary, record)) => match self.run(primary, Action::StartOutside).await {
                Ok(_) => {
                    return self
                        .record(Some(record), format!("{} has the channel from {source}", primary.address))
                        .await;
                }
                Err(why) => outside_channel::not_moved(&cluster, recorded.clone(), &why),
            },
        };
        if record != recorded {
            self.record(Some(record), String::new()).await;
        }
        node.sleep(RETRY_DELAY).await;
        Turn::Retry
    }

    fn is_due(&self) -> bool {
        self.leading.node.read(|state| self.position(state) != self.seen)
    }
}
