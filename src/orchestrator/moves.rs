//! Words that change who replicates from whom, and what one server does: each is one wish.

use super::{
    asked::Asked,
    done::{Answer, Told},
    fleet::{self, Server},
    group::{Failed, Group, ask},
    instance,
    wait::{as_now, fulfil},
};
use crate::proto::v1::{
    self as pb,
    arrange_request::{Below, Replicas, SemiSync, Servers, Tend, Wish, tend::Want},
};

/// Answers those; `None` for other words.
pub async fn answer(group: &dyn Group, asked: &Asked) -> Option<Told> {
    let (word, parts) = asked.route();
    let pattern = asked.said("pattern");
    let told = match (word, &parts[..]) {
        (
            "relocate" | "move-below" | "move-gtid" | "match" | "move-equivalent" | "repoint",
            [host, port, below, its_port],
        ) => relocate(group, (host, port), (below, its_port)).await,
        (
            "relocate-replicas" | "move-replicas-gtid" | "match-replicas" | "repoint-replicas",
            [host, port, below, its_port],
        ) => relocate_replicas(group, (host, port), (below, its_port), pattern).await,
        ("get-candidate-replica", [host, port]) => candidate(group, host, port).await,
        (word, [host, port, more @ ..]) if of_one(word, more).is_some() => {
            let wish = of_one(word, more)?;
            change(group, (host, port), &wish, pattern).await
        }
        _ => return None,
    };
    Some(told)
}

/// What is asked for one server.
enum One {
    /// That it does something where it stands.
    Tend(Want),
    /// That it moves up beside its source.
    Up,
    /// That its replicas do.
    ReplicasUp,
    /// That its replicas reconnect to it.
    Repoint,
    /// That its best replica stands above the others.
    Regroup,
    /// That those beside it replicate from it.
    Siblings,
    /// That it changes places with its source.
    Swap,
    /// That it replicates from nobody, or again.
    Apart(bool),
    /// That commits of its cluster wait for replicas, or not.
    SemiSync(bool),
}

fn of_one(word: &str, more: &[&str]) -> Option<One> {
    let wish = match (word, more) {
        ("start-replica", []) => One::Tend(Want::Replicate(true)),
        ("stop-replica" | "stop-replica-nice", []) => One::Tend(Want::Replicate(false)),
        ("restart-replica" | "repoint" | "rematch", []) => One::Tend(Want::Restart(true)),
        ("skip-query", []) => One::Tend(Want::Skip(true)),
        ("set-read-only", []) => One::Tend(Want::ReadOnly(true)),
        ("set-writeable", []) => One::Tend(Want::ReadOnly(false)),
        ("flush-binary-logs", []) => One::Tend(Want::FlushLogs(true)),
        ("purge-binary-logs", ["latest"]) => One::Tend(Want::PurgeLogs(String::new())),
        ("purge-binary-logs", [before]) => One::Tend(Want::PurgeLogs((*before).to_owned())),
        ("delay-replication", [seconds]) => One::Tend(Want::DelayS(seconds.parse().ok()?)),
        ("gtid-errant-inject-empty", []) => One::Tend(Want::AdoptErrant(true)),
        ("gtid-errant-reset-master", []) => One::Tend(Want::RebuildErrant(true)),
        ("change-master-credentials", []) => One::Tend(Want::RenewAccount(true)),
        ("enable-semi-sync-replica", []) => One::Tend(Want::Acknowledge(true)),
        ("disable-semi-sync-replica", []) => One::Tend(Want::Acknowledge(false)),
        ("make-co-master", []) => One::Tend(Want::Pair(true)),
        ("move-up" | "match-up", []) => One::Up,
        ("move-up-replicas" | "match-up-replicas", []) => One::ReplicasUp,
        ("repoint-replicas", []) => One::Repoint,
        (
            "regroup-replicas" | "regroup-replicas-gtid" | "regroup-replicas-pgtid" | "regroup-replicas-bls",
            [],
        ) => One::Regroup,
        ("take-siblings", []) => One::Siblings,
        ("take-master" | "make-local-master", []) => One::Swap,
        ("reset-replica" | "detach-replica" | "detach-replica-master-host", []) => One::Apart(true),
        ("reattach-replica" | "reattach-replica-master-host", []) => One::Apart(false),
        ("enable-semi-sync-master", []) => One::SemiSync(true),
        ("disable-semi-sync-master", []) => One::SemiSync(false),
        _ => return None,
    };
    Some(wish)
}

async fn change(group: &dyn Group, who: (&str, &str), wish: &One, pattern: &str) -> Told {
    let server = fleet::server(group, who.0, who.1).await?;
    let address = server.address().to_owned();
    is_new(&server, wish)?;
    let is_primary = address == server.cluster.primary;
    let itself = || Servers { servers: vec![address.clone()] };
    let wish = match wish {
        One::Tend(want) => Wish::Tend(Tend { server: address.clone(), want: Some(want.clone()) }),
        One::Up => Wish::Up(itself()),
        One::Apart(true) if is_primary && !server.member().source.is_empty() => {
            Wish::Tend(Tend { server: server.member().source.clone(), want: Some(Want::Pair(false)) })
        }
        One::Apart(true) => Wish::Detach(itself()),
        One::Apart(false) => Wish::Attach(itself()),
        One::ReplicasUp => {
            let servers = replicas(&server, pattern)?;
            return if servers.is_empty() {
                none_moved()
            } else {
                many(group, Wish::Up(Servers { servers })).await
            };
        }
        One::Repoint => return reconnect(group, replicas(&server, pattern)?).await,
        One::Regroup => return regroup(group, &server).await,
        One::Siblings => return take_siblings(group, &server).await,
        One::Swap if server.member().source == server.cluster.primary => {
            return super::roles::take_over_from(group, &server).await;
        }
        One::Swap => Wish::Swap(address.clone()),
        // Scripts say this to each server in turn: it must not take the primary's protection away.
        One::SemiSync(on) if !is_primary => {
            let is_on = server.member().live.as_ref().is_some_and(|live| live.semi_sync_source == Some(true));
            let why = format!(
                "{address} is not the primary; the source side of semi-sync is switched when a server is promoted"
            );
            return match *on == is_on {
                true => Answer::done(format!("needless: {why}"), super::clusters::one(&server)),
                false => Err(Failed::invalid(why)),
            };
        }
        One::SemiSync(on) => {
            let durability = server.cluster.durability.as_ref();
            let acks = if *on { durability.map_or(1, |now| now.acks.max(1)) } else { 0 };
            Wish::SemiSync(SemiSync { cluster: server.cluster.cluster.clone(), acks })
        }
    };
    let seconds = match &wish {
        Wish::Tend(Tend { want: Some(Want::DelayS(seconds)), .. }) => Some(*seconds),
        _ => None,
    };
    let done = fulfil(group, wish).await?;
    let details = match seconds {
        Some(seconds) => seconds.into(),
        None => as_now(group, &address).await?,
    };
    Answer::done(format!("{address}: {}", done.wish), details)
}

/// Scripts are told when there was nothing to do, where orchestrator refused that.
fn is_new(server: &Server, wish: &One) -> Result<(), Failed> {
    let (address, member) = (server.address(), server.member());
    let why = match wish {
        One::Tend(Want::AdoptErrant(_)) if instance::errant(member).is_empty() => {
            format!("gtid-errant-inject-empty will not operate on {address}: it holds no errant GTID")
        }
        One::Tend(Want::RebuildErrant(_)) if instance::errant(member).is_empty() => {
            format!("gtid-errant-reset-master will not operate on {address}: it holds no errant GTID")
        }
        One::Tend(Want::Pair(_)) if fleet::in_ring(&server.cluster).contains(&member.server.as_str()) => {
            format!("instance {address} is already co master of {}", member.source)
        }
        _ => return Ok(()),
    };
    Err(Failed::invalid(why))
}

/// Returns the addresses of a server's replicas that match a regular expression.
fn replicas(server: &Server, pattern: &str) -> Result<Vec<String>, Failed> {
    let pattern = fleet::pattern(pattern)?;
    Ok(server
        .replicas()
        .map(|replica| replica.address.clone())
        .filter(|address| pattern.is_match(address))
        .collect())
}

fn none_moved() -> Told {
    Answer::done("Moved 0 replicas", Vec::<serde_json::Value>::new())
}

/// Restarts replication on each server.
async fn reconnect(group: &dyn Group, servers: Vec<String>) -> Told {
    let mut repointed = Vec::new();
    for server in servers {
        fulfil(group, Wish::Tend(Tend { server: server.clone(), want: Some(Want::Restart(true)) })).await?;
        repointed.push(as_now(group, &server).await?);
    }
    Answer::done(format!("Repointed {} replicas", repointed.len()), repointed)
}

fn below(servers: Vec<String>, target: &str) -> Wish {
    Wish::Below(Below { servers, target: target.to_owned() })
}

async fn relocate(group: &dyn Group, who: (&str, &str), target: (&str, &str)) -> Told {
    let server = fleet::server(group, who.0, who.1).await?;
    let target = fleet::server(group, target.0, target.1).await?;
    let address = server.address();
    fulfil(group, below(vec![address.to_owned()], target.address())).await?;
    let message = format!("Instance {address} relocated below {}", target.address());
    Answer::done(message, as_now(group, address).await?)
}

/// What stands in the way of a move, if anything does.
pub async fn plan_below(group: &dyn Group, server: &str, target: &str) -> Result<(), Failed> {
    let wish = Some(below(vec![server.to_owned()], target));
    ask(group, pb::ArrangeRequest { wish, validate_only: true, ..Default::default() }).await.map(|_| ())
}

async fn relocate_replicas(group: &dyn Group, of: (&str, &str), target: (&str, &str), pattern: &str) -> Told {
    let server = fleet::server(group, of.0, of.1).await?;
    let target = fleet::server(group, target.0, target.1).await?;
    let mut servers = replicas(&server, pattern)?;
    servers.retain(|replica| replica != target.address());
    if servers.is_empty() {
        return none_moved();
    }
    let (of, target) = (server.address().to_owned(), target.address().to_owned());
    match pattern {
        "" => many(group, Wish::Replicas(Replicas { of, target, matching: String::new() })).await,
        _ => many(group, below(servers, &target)).await,
    }
}

async fn take_siblings(group: &dyn Group, server: &Server) -> Told {
    let (address, source) = (server.address(), &server.member().source_server);
    let beside =
        server.cluster.members.iter().filter(|member| {
            !source.is_empty() && &member.source_server == source && member.address != address
        });
    let siblings: Vec<String> = beside.map(|member| member.address.clone()).collect();
    let count = siblings.len();
    if count > 0 {
        fulfil(group, below(siblings, address)).await?;
    }
    Answer::done(format!("Took {count} siblings of {address}"), as_now(group, address).await?)
}

/// Returns the replica that a regrouping puts above the others: the target of its moves, or else the only replica.
fn regrouped_below(server: &Server, operation: &pb::Operation) -> Result<String, Failed> {
    let mut targets = operation.jobs.iter().map(|job| &job.to);
    let above = targets.find(|to| !to.is_empty() && *to != server.address());
    let above = above.or_else(|| server.replicas().next().map(|replica| &replica.address));
    above.cloned().ok_or_else(|| Failed::invalid(format!("{} has no replicas", server.address())))
}

async fn regroup(group: &dyn Group, server: &Server) -> Told {
    let above = regrouped_below(server, &fulfil(group, Wish::Regroup(server.address().to_owned())).await?)?;
    Answer::done(format!("promoted replica: {above}"), instance::key(&above))
}

/// Names the replica that would replace a server.
async fn candidate(group: &dyn Group, host: &str, port: &str) -> Told {
    let server = fleet::server(group, host, port).await?;
    let best = if server.address() == server.cluster.primary {
        ask(group, pb::GetPlanRequest { cluster: server.cluster.cluster.clone(), stale: false })
            .await?
            .new_primary
    } else {
        let wish = Some(Wish::Regroup(server.address().to_owned()));
        regrouped_below(
            &server,
            &ask(group, pb::ArrangeRequest { wish, validate_only: true, ..Default::default() }).await?,
        )?
    };
    match best.as_str() {
        "" => Err(Failed::unknown(format!(
            "no replica of {} can be promoted; `quorate plan` says why",
            server.address()
        ))),
        best => Answer::plain(instance::key(best)),
    }
}

/// Moves several; scripts read who was moved.
async fn many(group: &dyn Group, wish: Wish) -> Told {
    let done = fulfil(group, wish).await?;
    let cluster = fleet::cluster(group, &done.cluster).await?;
    let is_moved = |member: &&pb::Member| done.jobs.iter().any(|job| job.server == member.address);
    let moved = instance::list(&cluster, cluster.members.iter().filter(is_moved));
    Answer::done(format!("Moved {} replicas", moved.len()), moved)
}
