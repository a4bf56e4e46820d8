//! Pseudo-GTID: writes markers, and finds the same position in the logs of two servers that share no GTIDs.
//! `core::plan::binlog_match` decides whether a position is right.

use std::{
    collections::BTreeSet,
    ops::ControlFlow,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    continuity,
    follow::Match,
    relay_log::{self, Exactness},
    source,
};
use crate::{
    ExecutorContext,
    batch::{StepRun, done},
    binlog::{Log, LogError, LogKind, checkpoints::Checkpoint, marker, reader::Reader},
};
use quorate_core::{
    analysis::applier::ApplierSettings,
    plan::binlog_match::{Found, GtidStates, Mismatch, Search, Tail, Writers},
    step::{
        Coordinates, Finding, MarkerPosition, StepEnd, StepReport,
        position::{Junction, UNKNOWN},
    },
    structure::Target,
};
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, ServerFacts},
    server::{Flavor, Identity},
};

/// The interval at which a source that is behind is searched again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time before the step's deadline at which the wait for such a source ends.
const RESERVE: Duration = Duration::from_secs(3);

/// Writes a marker on MariaDB. For MySQL, see `executor::write_probe`.
pub(super) async fn write_marker(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    if !facts.writable() {
        return Err(run.refuse("Pseudo-GTID markers can only be written on a writable primary"));
    }
    let Some(statement) = marker::statement(name) else {
        return Err(
            run.refuse("the name of a Pseudo-GTID marker may only contain letters, digits and underscores")
        );
    };
    Ok(done(run.change_all(&[statement]).await?))
}

/// Why a match has found no position.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
    #[error("{0}")]
    Setting(&'static str),
    #[error("the logs of {0} cannot be read: {1}")]
    Unreadable(Address, LogError),
    #[error("that server has not yet applied its last transactions")]
    StillBehind,
    /// The source has only later markers, so waiting would not help.
    #[error("{}", Mismatch::SourceBehind)]
    OutOfReach,
}

fn unreadable(address: &Address) -> impl Fn(LogError) -> Failure {
    |error| Failure::Unreadable(address.clone(), error)
}

/// Finds the end of what the target has applied in the binlogs of `source`. The target's applier must be idle.
pub(super) async fn match_on(
    run: &mut StepRun<'_>,
    facts: &ServerFacts,
    (source, junction): (&Address, &Junction),
) -> Result<Match, StepEnd> {
    let (context, replica) = (run.options.clone(), &run.target().address);
    let matcher = Matcher { context: &context, until: run.until, replica, facts, source, junction };
    let mut found = Box::pin(matcher.run()).await;
    // A checkpoint may be from before a restore of the server.
    if let Err(Failure::Unreadable(server, LogError::Permanent(_))) = &found
        && context.checkpoints.forget(server)
    {
        found = Box::pin(matcher.run()).await;
    }
    let describe = |failure| format!("it is not at the position of {source}, and {failure}");
    match found {
        Err(failure @ (Failure::Unreadable(_, LogError::Transient(_)) | Failure::StillBehind)) => {
            Err(run.refuse(describe(failure)))
        }
        Ok(_) if !has_stood_still(facts, &run.facts().await?) => {
            Err(run.refuse("it has applied more transactions while its position was searched"))
        }
        found => Ok(found.map_err(describe)),
    }
}

/// Compares the target with a drained candidate. A lead counts only if the candidate's last transactions are found on the
/// target, because a search also fails for a replica that is far behind.
pub(super) async fn find_lead(
    run: &mut StepRun<'_>,
    name: &str,
    candidate: &Target,
) -> Result<StepEnd, StepEnd> {
    let (context, own, other) = (run.options.clone(), run.target().clone(), &candidate.address);
    let unknown =
        |why: String| StepEnd::Refused { why: format!("{} may have more than {other}: {why}", own.address) };
    let facts = run.facts().await?;
    let before = relay_log::existing(run, &facts, name)?;
    if before.delay_s > 0 && before.read_position != before.executed_position {
        return Err(unknown("it is delayed, and has not applied its relay log".into()));
    }
    let facts = relay_log::apply(run, name, Exactness::Required).await?;
    let facts = facts.ok_or_else(|| unknown("it has applied a part of a transaction".into()))?;
    // The applier is stopped to roll such a part back. The step that repoints the replica would take that for a failure.
    if !relay_log::existing(run, &facts, name)?.applier_running {
        run.change_all(&[run.syntax()?.control("START", "SQL_THREAD", name)]).await?;
    }
    let theirs = source::read(run, other).await.map_err(|why| unknown(format!("{other} {why}")))?;
    // Both have stopped receiving, so neither is waited for.
    let junction =
        &Junction { coordinates: vec![(candidate.clone(), UNKNOWN), (own.clone(), UNKNOWN)], written: None };
    let until = run.until;
    let is_found_on = async |source: &Address, (replica, facts): (&Address, &ServerFacts)| {
        let matcher = Matcher { context: &context, until, replica, facts, source, junction };
        match Box::pin(matcher.run()).await {
            Ok(_) | Err(Failure::Mismatch(Mismatch::LocalWrites)) => Ok(()),
            Err(failure) => Err(failure),
        }
    };
    let Err(why) = is_found_on(other, (&own.address, &facts)).await else { return Ok(done(facts)) };
    let is_ahead = matches!(why, Failure::Mismatch(Mismatch::SourceBehind))
        && is_found_on(&own.address, (other, &theirs)).await.is_ok();
    if !is_ahead {
        return Err(unknown(why.to_string()));
    }
    let note = format!("{} has received more than {other}", own.address);
    Ok(StepEnd::Done(StepReport::of_search(Some(Finding::Lead(note)))))
}

fn has_stood_still(before: &ServerFacts, after: &ServerFacts) -> bool {
    let positions = |facts: &ServerFacts| -> Vec<Coordinates> {
        facts.channels.iter().map(|channel| channel.executed_position.clone()).collect()
    };
    positions(before) == positions(after)
}

/// One attempt to match a replica on a source.
struct Matcher<'a> {
    context: &'a ExecutorContext,
    until: Instant,
    replica: &'a Address,
    facts: &'a ServerFacts,
    source: &'a Address,
    junction: &'a Junction,
}

/// The servers from which a source receives, directly or not.
#[derive(Default)]
struct Upstream {
    server_ids: BTreeSet<u32>,
    /// Whether GTID domains can overtake each other on their way to the source's binlog.
    reorders_domains: bool,
}

impl<'a> Matcher<'a> {
    async fn run(&self) -> Result<Coordinates, Failure> {
        if self.facts.channels.len() > 1 {
            return Err(Failure::Setting("it has several sources"));
        }
        let mut has_other_format = false;
        let found = self.attempt(None, &mut has_other_format).await;
        // A replica that logs rows leaves out the statements that have changed none. Its relay log has them.
        let is_different =
            matches!(found, Err(Failure::Mismatch(Mismatch::Different | Mismatch::DomainOrder(_))));
        match self.facts.channels.first().filter(|_| is_different && has_other_format) {
            Some(channel) => {
                self.attempt(Some(LogKind::Relay(channel.name.clone())), &mut false).await.or(found)
            }
            None => found,
        }
    }

    /// Matches one of the replica's logs, by default the one that shows what it has applied.
    async fn attempt(
        &self,
        log: Option<LogKind>,
        has_other_format: &mut bool,
    ) -> Result<Coordinates, Failure> {
        let (tail, kind, is_own_binlog) = self.read_tail(log).await.map_err(unreadable(self.replica))?;
        let (_, marker_writer) = tail.marker().ok_or(Mismatch::NoMarker)?;
        let mut searched_until = None;
        loop {
            let known = self.junction.coordinates.iter().find(|(server, _)| server.address == *self.source);
            let opened = self.open(self.source, known.map(|(server, _)| &server.identity)).await;
            let mut source = opened.map_err(unreadable(self.source))?;
            *has_other_format = source.facts.binlog_format != self.facts.binlog_format;
            // The server that wrote the marker has applied nothing of what follows.
            if source.facts.identity.server_id != marker_writer {
                check_source_settings(&source, &kind)?;
            }
            let found = match self.search(&mut source, (&tail, &kind), &mut searched_until).await {
                Ok(at) if is_own_binlog => {
                    Box::pin(self.check_channel(&mut source, &tail, &at)).await.map(|()| at)
                }
                other => other,
            };
            let may_catch_up = source.facts.channels.iter().any(Channel::replicates);
            source.close().await;
            match found {
                Err(Failure::Mismatch(Mismatch::SourceBehind)) if may_catch_up => {}
                found => return found,
            }
            if Instant::now() + RESERVE >= self.until {
                return Err(Failure::StillBehind);
            }
            self.context.sleep(POLL_INTERVAL).await;
        }
    }

    async fn open(&self, address: &Address, expected: Option<&Identity>) -> Result<Reader<'a>, LogError> {
        let reader = Reader::open(self.context, address, self.until).await?;
        let found = &reader.facts.identity;
        let is_other = |expected: &Identity| {
            (expected.server_id, &expected.server_uuid) != (found.server_id, &found.server_uuid)
        };
        match expected.is_some_and(is_other) {
            true => Err(LogError::Transient(format!("another server responds there ({found})"))),
            false => Ok(reader),
        }
    }

    /// Checks that the replica's channel continues where its binlog ends, which is at `found` on the source.
    async fn check_channel(
        &self,
        source: &mut Reader<'_>,
        tail: &Tail,
        found: &Coordinates,
    ) -> Result<(), Failure> {
        let Some(channel) = self.facts.channels.first() else { return Ok(()) };
        let mut replica =
            self.open(self.replica, Some(&self.facts.identity)).await.map_err(unreadable(self.replica))?;
        let unapplied = continuity::in_relay_log(&mut replica, &channel.name).await;
        replica.close().await;
        let Some(unapplied) = unapplied.map_err(unreadable(self.replica))? else { return Ok(()) };
        let offered = continuity::in_binlog(source, found).await.map_err(unreadable(self.source))?;
        let own_id = self.facts.identity.server_id;
        let mut is_continued = tail.is_continued(own_id, &offered, &unapplied);
        // A source that has failed may be silent, and a failover must not wait for it.
        let may_respond = channel.receiver_error.is_none() && self.junction.source_of(channel).is_none();
        if is_continued.is_none()
            && may_respond
            && let Ok(mut old) = self.open(&channel.source, None).await
        {
            let expected = continuity::in_binlog(&mut old, &channel.executed_position).await;
            old.close().await;
            is_continued = expected.ok().and_then(|expected| tail.is_continued(own_id, &offered, &expected));
        }
        Ok(tail.check_continuity(is_continued, own_id)?)
    }

    /// Returns the end of the replica's log, the way to read binlogs that makes them comparable with it, and whether that
    /// log is its binlog.
    async fn read_tail(&self, log: Option<LogKind>) -> Result<(Tail, LogKind, bool), LogError> {
        let mut replica = self.open(self.replica, Some(&self.facts.identity)).await?;
        let (mut kind, is_mysql) =
            (log.unwrap_or(replica.applied_log().await?), self.facts.identity.flavor == Flavor::MySql);
        let log = Log::open(&mut replica, kind.clone()).await?;
        let mut tail = log.tail(&mut replica).await?;
        // A power failure may have cut the binlog and the data at different points. MariaDB's GTID state shows that.
        if let Some(channel) = self.facts.channels.first()
            && (is_mysql
                && kind == LogKind::Binlog
                && !replica.settings.syncs_commits
                && tail.marker().is_some())
            && log.has_crashed_since(&mut replica, &tail.last_start).await?
        {
            kind = LogKind::Relay(channel.name.clone());
            tail = Log::open(&mut replica, kind.clone()).await?.tail(&mut replica).await?;
        }
        // MariaDB's GTIDs are the same in the text and in the dump.
        let is_text = kind != LogKind::Binlog && is_mysql;
        replica.close().await;
        Ok((tail, if is_text { LogKind::ListedBinlog } else { LogKind::Binlog }, kind == LogKind::Binlog))
    }

    /// Searches the source once. `searched_until` is the position before which it is known to lack the marker.
    async fn search(
        &self,
        source: &mut Reader<'_>,
        (tail, kind): (&Tail, &LogKind),
        searched_until: &mut Option<Coordinates>,
    ) -> Result<Coordinates, Failure> {
        let failed = unreadable(self.source);
        let (marker, marker_writer) = tail.marker().ok_or(Mismatch::NoMarker)?;
        let log = Log::open(source, kind.clone()).await.map_err(&failed)?;
        let (has_later, has_earlier) = (AtomicBool::new(false), AtomicBool::new(false));
        let is_wanted = |name: &str| {
            let is_earlier = tail.has_earlier_marker(name);
            has_earlier.fetch_or(is_earlier, Relaxed);
            has_later.fetch_or(marker::is_later(name, marker), Relaxed);
            (name == marker || is_earlier).then_some(name == marker)
        };
        let start = log.start_before_marker(source, &is_wanted, searched_until.as_ref()).await;
        let Some(start) = start.map_err(&failed)? else {
            *searched_until = Some(log.end.at);
            let is_ahead = has_later.load(Relaxed) && !has_earlier.load(Relaxed);
            return Err(if is_ahead { Failure::OutOfReach } else { Mismatch::SourceBehind.into() });
        };
        let channel = source.facts.channels.first();
        let drained_at = channel.and(self.junction.on(self.source));
        let mut writers = Writers {
            replica: self.facts.identity.server_id,
            old_source: None,
            source: source.facts.identity.server_id,
            above_source: channel.and_then(|channel| channel.source_server_id),
            is_donor: drained_at.is_some() && !source.facts.writable(),
        };
        let upstream = self.upstream(&source.facts, source.settings).await;
        let mut found = compare(source, (&log, start, &log.end.at), tail, &writers).await.map_err(&failed)?;
        let is_local = |writer: &u32| {
            ![marker_writer, writers.source].contains(writer)
                && tail.has_writer(*writer)
                && !upstream.server_ids.contains(writer)
                && self.junction.coordinates.iter().all(|(server, _)| server.identity.server_id != *writer)
        };
        let old_source = self.facts.channels.first().and_then(|channel| channel.source_server_id);
        // The old source may have become the primary since the marker. A replica that is merely behind will get its writes.
        let may_follow = found == Err(Mismatch::SourceBehind)
            && drained_at.is_none()
            && !source.facts.channels.is_empty()
            && !source.facts.writable();
        if let Some(writer) = old_source.filter(is_local).filter(|_| found.is_err() && !may_follow) {
            writers.old_source = Some(writer);
            found = compare(source, (&log, start, &log.end.at), tail, &writers).await.map_err(&failed)?;
        }
        let found = found?;
        // A writable server may be a new primary whose channel is not removed yet, so only its earlier writes count.
        if let Some(until) = drained_at.filter(|_| !writers.is_donor) {
            writers.is_donor = true;
            let earlier = compare(source, (&log, start, until), tail, &writers).await.map_err(&failed)?;
            earlier.err().filter(|why| *why == Mismatch::LocalWrites).map_or(Ok(()), Err)?;
        }
        if let Some(now) = &log.end.state {
            found.check_domains(&GtidStates {
                replica: self.facts.executed.clone(),
                oldest: source.state_before(log.oldest_file()).await.map_err(&failed)?,
                at_start: Log::state_at(source, start).await.map_err(&failed)?,
                now: now.clone(),
                applied_out_of_order: upstream.reorders_domains.then(|| source.facts.executed.clone()),
            })?;
        }
        Ok(found.position)
    }

    /// Follows the connected channels upwards from the source.
    async fn upstream(&self, source: &ServerFacts, settings: ApplierSettings) -> Upstream {
        let mut upstream = Upstream::default();
        let mut pending = vec![(source.channels.clone(), settings)];
        while let Some((channels, settings)) = pending.pop() {
            for channel in channels {
                let is_new = channel.source_server_id.is_some_and(|id| upstream.server_ids.insert(id));
                upstream.reorders_domains |=
                    channel.applier_running && channel.by_gtid && settings.reorders_domains;
                // A server from outside the cluster may refuse the login. Nothing of the cluster comes through it.
                if is_new && channel.receiver == Receiver::Running {
                    match Reader::open(self.context, &channel.source, self.until).await {
                        Ok(above) => {
                            pending.push((above.facts.channels.clone(), above.settings));
                            above.close().await;
                        }
                        Err(error) => {
                            tracing::debug!(source = %channel.source, %error, "a source was not read")
                        }
                    }
                }
            }
        }
        upstream
    }
}

fn check_source_settings(source: &Reader<'_>, kind: &LogKind) -> Result<(), Failure> {
    if source.settings.reorders_commits {
        let why = "that server logs transactions in any order (replica_preserve_commit_order is off)";
        return Err(Failure::Setting(why));
    }
    if source.settings.ignores_errors && *kind == LogKind::ListedBinlog {
        let why = "that server ignores errors, so a relay log cannot show which transactions it has logged";
        return Err(Failure::Setting(why));
    }
    Ok(())
}

async fn compare(
    source: &mut Reader<'_>,
    (log, start, until): (&Log, &Checkpoint, &Coordinates),
    tail: &Tail,
    writers: &Writers,
) -> Result<Result<Found, Mismatch>, LogError> {
    let mut search = match Search::new(tail, writers) {
        Ok(search) => search,
        Err(mismatch) => return Ok(Err(mismatch)),
    };
    log.read(source, (&start.at, until), &mut |transaction| search.visit(&transaction)).await?;
    Ok(search.finish(until))
}

/// Returns whether the target's binlogs reach the coordinates, and have no transaction after them.
pub(super) async fn ends_at(run: &mut StepRun<'_>, at: &Coordinates) -> Result<bool, StepEnd> {
    writes_end_at(run, at, None).await
}

/// Like [`ends_at`], but if `writer` is given, only the transactions of that `server_id` count.
pub(super) async fn writes_end_at(
    run: &mut StepRun<'_>,
    at: &Coordinates,
    writer: Option<u32>,
) -> Result<bool, StepEnd> {
    let check = async {
        let mut reader = Reader::open(&run.options, &run.target().address, run.until).await?;
        let log = Log::open(&mut reader, LogKind::Binlog).await?;
        let mut is_end = log.reaches(at);
        if is_end {
            log.read(&mut reader, (at, &log.end.at), &mut |transaction| {
                is_end = writer.is_some_and(|id| id != transaction.fingerprint.writer);
                if is_end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
            .await?;
        }
        reader.close().await;
        Ok(is_end)
    };
    match Box::pin(check).await {
        // The coordinates are inside an event, or a transaction after them was cut off by a crash.
        Err(LogError::Permanent(_)) => Ok(false),
        result => result.map_err(|error| run.refuse(format!("its binlogs cannot be read: {error}"))),
    }
}

/// Finds the position that is some transactions of a marker's writer after that marker, or else describes the end of
/// the target's binlogs in that way.
pub(super) async fn find(run: &mut StepRun<'_>, wanted: Option<&(String, u64)>) -> Result<StepEnd, StepEnd> {
    let facts = Some(Box::new(run.facts().await?));
    let search = async {
        let mut reader = Reader::open(&run.options, &run.target().address, run.until).await?;
        if reader.applied_log().await? != LogKind::Binlog {
            return Err(LogError::Permanent("they do not show all that it has applied".into()));
        }
        let log = Log::open(&mut reader, LogKind::Binlog).await?;
        let is_wanted = |name: &str| wanted.is_none_or(|(marker, _)| marker == name).then_some(true);
        let Some(start) = log.start_before_marker(&mut reader, &is_wanted, None).await? else {
            return Ok(None);
        };
        let (own, mut last, mut writer, mut at) =
            (reader.facts.identity.server_id, None, 0, log.end.at.clone());
        log.read(&mut reader, (&start.at, &log.end.at), &mut |transaction| {
            if wanted.is_some() && last.as_ref() == wanted {
                at = transaction.start;
                return ControlFlow::Break(());
            }
            match (transaction.marker, transaction.fingerprint.writer, &mut last) {
                (Some(name), by, _) => (last, writer) = (Some((name, 0)), by),
                (None, by, Some((_, behind))) if by == writer => *behind += 1,
                (None, by, _) if by == own => {}
                _ => last = None,
            }
            ControlFlow::Continue(())
        })
        .await?;
        let last = last.filter(|last| wanted.is_none_or(|wanted| wanted == last));
        Ok(last.map(|(mark, behind)| MarkerPosition { mark, behind, file: at.0, position: at.1 }))
    };
    let place =
        Box::pin(search).await.map_err(|error| run.refuse(format!("its binlogs cannot be used: {error}")))?;
    Ok(StepEnd::Done(StepReport { facts, place, ..StepReport::default() }))
}
