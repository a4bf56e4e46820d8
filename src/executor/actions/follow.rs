//! Points a server at a source by binlog file and position. A wrong position corrupts data silently, so there are
//! only two ways to find one: the server stands exactly at the junction, or its last transactions are found behind
//! the same Pseudo-GTID marker on the source.

use super::{
    channel as threads,
    fence::admin_lockout,
    point::{self, change::ChannelSettings},
    pseudo_gtid,
    receiver::channel,
    relay_log::{self, Exactness},
    sessions, silent_source, source,
};
use crate::batch::{StepRun, done};
use quorate_core::step::{
    Coordinates, Finding, StepEnd, StepReport,
    position::{self, Follow, order},
};
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, ServerFacts},
    server::Flavor,
};

/// The coordinates on the new source, or why there are none.
pub(super) type Match = Result<Coordinates, String>;

pub(super) async fn follow(run: &mut StepRun<'_>, request: &Follow) -> Result<StepEnd, StepEnd> {
    let Follow { channel: name, options, semi_sync_replica, wait, junction, .. } = request;
    let (profile, syntax) = (run.profile()?, run.syntax()?);
    let facts = sessions::kill_stale_sessions(run).await?;
    let before = channel(&facts, name).cloned();
    let remembered = || {
        let way = run
            .options
            .about_channels(&run.target().address, |known, member| known.for_new_channel(member)?.by_gtid);
        way.map(|by_gtid| by_gtid && facts.gtid_on)
    };
    let by_gtid = before.as_ref().map(|found| found.by_gtid).or_else(remembered);
    if by_gtid.unwrap_or(request.new_channel_by_gtid) {
        return point::point(run, name, options, *semi_sync_replica, *wait).await;
    }
    let mut settings = ChannelSettings::choose(run, options, before.as_ref()).await?;
    let is_pointed = before.as_ref().is_some_and(|found| {
        found.source == options.source
            || junction.source_of(found).is_some_and(|(source, _)| source.address == options.source)
    });
    // A former co-primary has a channel like any replica, and may have applied the new primary's markers through it.
    // Without GTIDs, only its binlogs show what it has kept to itself.
    let own = junction.on_origin(&run.target().address);
    if let Some(own) = own.filter(|_| before.is_some() && *wait && !facts.gtid_on)
        && (own.0.is_empty() || !pseudo_gtid::writes_end_at(run, own, Some(facts.identity.server_id)).await?)
    {
        return leave_unmatched(run, before, why_not_at(Some(own))).await;
    }
    let mut statements = Vec::new();
    if !is_pointed {
        settings.refusal_reason().map_or(Ok(()), |why| Err(run.refuse(why)))?;
        let matched = match &before {
            Some(found) => match_replica(run, request, found).await?,
            None => match_former_primary(run, request, facts).await?,
        };
        let (file, position) = match matched {
            Ok(at) => at,
            Err(why) if before.is_none() && can_place_by_gtid(run, request).await? => {
                run.note(format!("it replicates by GTID instead of by position, because {why}"));
                return point::point(run, name, options, *semi_sync_replica, *wait).await;
            }
            Err(why) => return leave_unmatched(run, before, why).await,
        };
        statements.extend(admin_lockout::admit(&profile).filter(|_| before.is_none()));
        statements.extend(before.map(|_| syntax.control("STOP", "", name)));
        statements.extend(point::semi_sync_replica(&profile, *semi_sync_replica));
        statements.push(settings.change_by_position(&profile, name, (&file, position)));
        statements.extend(point::transactions_writable(run));
    }
    statements.push(syntax.control("START", "", name));
    if !wait {
        return Ok(done(silent_source::start(run, statements).await?));
    }
    let facts = run.change_all(&statements).await?;
    let facts = point::wait_connected(run, name, facts, &mut settings).await?;
    let facts = point::make_read_only(run, facts).await?;
    Ok(done(point::admit_readers(run, facts).await?))
}

async fn match_replica(run: &mut StepRun<'_>, request: &Follow, before: &Channel) -> Result<Match, StepEnd> {
    let (name, junction) = (&request.channel, &request.junction);
    let on_old_source = junction.source_of(before).map(|(_, at)| at);
    // A rollback leads back only from the junction, which a donor can still send.
    let must_fetch =
        !request.wait && on_old_source.is_some_and(|at| order(position::received(before)) < order(at));
    if must_fetch {
        threads::start(run, name).await?;
    }
    relay_log::receive(
        run,
        name,
        on_old_source.filter(|_| must_fetch || before.receiver == Receiver::Running),
    )
    .await?;
    let is_beyond = on_old_source.is_some_and(|at| order(&before.read_position) > order(at));
    // A delayed applier must first reach the junction. Only then does its relay log show what lies beyond.
    if before.delay_s > 0 && is_beyond && relay_log::has_complete_transaction(run, before).await? {
        return Ok(Err("it may have received more than the new primary, and hold the only copy".into()));
    }
    let mut is_drained = false;
    let facts = if before.delay_s > 0 && !is_beyond
        || on_old_source.is_none() && (before.delay_s > 0 || !before.applier_running)
    {
        run.change_all(&[run.syntax()?.control("STOP", "SQL_THREAD", name)]).await?
    } else {
        let Some(facts) = relay_log::apply(run, name, Exactness::Required).await? else {
            return Ok(Err(
                "it has applied a part of a transaction to a table that cannot roll it back".into()
            ));
        };
        is_drained = true;
        facts
    };
    let found = relay_log::existing(run, &facts, name)?;
    // Parallel workers leave gaps only if one of them has failed.
    if let Some((code, text)) = found.applier_error.as_ref().filter(|_| !is_drained) {
        return Err(run.refuse(format!("its SQL thread has failed: {text} ({code})")));
    }
    // A candidate that used GTIDs may have had more than its position said.
    let has_all =
        junction.written.as_ref().is_none_or(|written| facts.executed.lost_since(written).is_empty());
    let is_at_junction =
        on_old_source == Some(&found.executed_position) && (has_all || !request.new_channel_by_gtid);
    match junction.on(&request.options.source).filter(|_| is_at_junction) {
        Some(at) => Ok(Ok(at.clone())),
        None => pseudo_gtid::match_on(run, &facts, (&request.options.source, &request.junction)).await,
    }
}

async fn match_former_primary(
    run: &mut StepRun<'_>,
    request: &Follow,
    facts: ServerFacts,
) -> Result<Match, StepEnd> {
    let facts = point::make_read_only(run, facts).await?;
    let (address, junction) = (&request.options.source, &request.junction);
    let own = junction.on(&run.target().address).filter(|(file, _)| !file.is_empty());
    if let Some(own) = own
        && pseudo_gtid::ends_at(run, own).await?
    {
        return match junction.on(address) {
            Some(at) => Ok(Ok(at.clone())),
            None => pseudo_gtid::match_on(run, &facts, (address, junction)).await,
        };
    }
    let why = why_not_at(own);
    // The position of a candidate that used GTIDs may be too early. There is none if the failover compared the binlogs of an
    // intermediate source, or if an operator has removed the channel. Only GTIDs can then show that it has nothing more.
    if own.is_some() && !request.new_channel_by_gtid {
        return Ok(Err(why));
    }
    match has_nothing_more(run, &facts, address).await? {
        true => pseudo_gtid::match_on(run, &facts, (address, junction)).await,
        false => Ok(Err(why)),
    }
}

/// Explains why a former primary does not stand at the junction, in which it has the coordinates `own`.
fn why_not_at(own: Option<&Coordinates>) -> String {
    match own.filter(|(file, _)| !file.is_empty()) {
        Some((file, position)) => format!(
            "its binlogs do not end at {file}:{position}, where the new primary took over, so client writes may be lost"
        ),
        None => "its position at the time of the promotion is not known".to_owned(),
    }
}

/// Returns whether GTIDs can place a former primary whose position was not found. MySQL's can whatever the replicas use.
async fn can_place_by_gtid(run: &mut StepRun<'_>, request: &Follow) -> Result<bool, StepEnd> {
    if request.new_channel_by_gtid {
        return Ok(true);
    }
    let facts = run.facts().await?;
    Ok(facts.identity.flavor == Flavor::MySql
        && has_nothing_more(run, &facts, &request.options.source).await?)
}

/// Returns whether GTIDs show that `source` has every transaction of the server with these `facts`.
async fn has_nothing_more(
    run: &mut StepRun<'_>,
    facts: &ServerFacts,
    source: &Address,
) -> Result<bool, StepEnd> {
    if !facts.gtid_on {
        return Ok(false);
    }
    let new = source::read(run, source).await.map_err(|why| run.refuse(format!("{source} {why}")))?;
    Ok(new.gtid_on && new.executed.contains(&facts.executed))
}

/// Starts again what this step has stopped, and reports whether a retry could succeed.
async fn leave_unmatched(
    run: &mut StepRun<'_>,
    before: Option<Channel>,
    why: String,
) -> Result<StepEnd, StepEnd> {
    if let Some(found) = before {
        if found.replicates() {
            threads::start(run, &found.name).await?;
        } else if found.delay_s > 0 && found.applier_running {
            threads::start_applier(run, &found.name).await?;
        }
        if found.delay_s > 0 && found.read_position != found.executed_position {
            return Err(StepEnd::Refused { why: format!("{why}, and its delay has not run out") });
        }
    }
    Ok(StepEnd::Done(StepReport::of_search(Some(Finding::NoPosition(why)))))
}
