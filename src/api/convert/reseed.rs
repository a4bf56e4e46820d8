//! Converts reseeds and their plans to API messages.

use super::alias_of;
use quorate_core::{
    plan::reseed::ReseedPlan,
    replicated::{
        State,
        reseed::{Reseed, rewind::Rewind},
    },
};
use quorate_model::{rewind::TableRows, server::Flavor};
use quorate_proto::v1::{self as pb, reseed as parts};

fn tables(rewind: Option<&Rewind>) -> Vec<parts::Table> {
    let table = |rows: &TableRows| parts::Table {
        name: format!("{}.{}", rows.schema, rows.table),
        inserted: rows.inserted,
        updated: rows.updated,
        deleted: rows.deleted,
    };
    rewind.iter().flat_map(|rewind| &rewind.tail.tables).map(table).collect()
}

fn method(flavor: Flavor, rewind: Option<&Rewind>) -> String {
    match flavor {
        _ if rewind.is_some() => "rewind",
        Flavor::MySql => "clone",
        Flavor::MariaDb => "command",
    }
    .to_owned()
}

pub fn reseed(state: &State, reseed: &Reseed, now_ms: u64) -> pb::Reseed {
    let saved = reseed.files().filter(|(_, file)| file.transactions > 0).map(|(node, file)| {
        parts::SavedFile { node, path: file.path.clone(), transactions: file.transactions, bytes: file.bytes }
    });
    let since_start = |at_ms: u64| at_ms.saturating_sub(reseed.started_ms);
    let events = reseed
        .events
        .iter()
        .map(|(at_ms, text)| parts::Event { at_ms: since_start(*at_ms), text: text.clone() });
    pb::Reseed {
        id: reseed.id,
        cluster: reseed.cluster.0.clone(),
        alias: alias_of(state, &reseed.cluster),
        server: reseed.server.0.clone(),
        address: reseed.address.to_string(),
        donor: if reseed.rewind.is_some() { String::new() } else { reseed.donor.address.to_string() },
        method: method(reseed.donor.identity.flavor, reseed.rewind.as_ref()),
        tables: tables(reseed.rewind.as_ref()),
        status: reseed.ending.map_or("running", |ending| ending.name()).to_owned(),
        stage: reseed.stage.name().to_owned(),
        message: reseed.message.clone(),
        bytes_copied: reseed.progress.bytes_copied,
        bytes_total: reseed.progress.bytes_total,
        attempts: reseed.attempts.len() as u32,
        errant: reseed.errant.to_string(),
        unsaved: reseed.unsaved().to_string(),
        saved: saved.collect(),
        incomplete: reseed.is_incomplete,
        cancel_requested: reseed.cancelled_by.is_some(),
        new_server: reseed.is_new_server,
        revision: reseed.revision,
        by: reseed.by.clone(),
        started_unix_ms: reseed.started_wall_ms,
        took_ms: since_start(reseed.ended_ms.unwrap_or(now_ms)),
        events: events.collect(),
        ..Default::default()
    }
}

pub fn planned(state: &State, plan: &ReseedPlan) -> pb::Reseed {
    let (start, member) = (&plan.start, &plan.start.member);
    let donors = plan.donors.iter();
    let donor = donors.clone().find(|donor| donor.chosen).map(|donor| donor.address.clone());
    pb::Reseed {
        cluster: start.cluster.0.clone(),
        alias: alias_of(state, &start.cluster),
        server: member.server.0.clone(),
        address: member.address.to_string(),
        donor: donor.unwrap_or_default(),
        method: method(member.identity.flavor, start.rewind.as_ref()),
        tables: tables(start.rewind.as_ref()),
        status: "planned".to_owned(),
        errant: start.errant.to_string(),
        unsaved: plan.unsaved.to_string(),
        incomplete: state.reseed_holding(&member.server).is_some(),
        new_server: plan.is_new_server,
        steps: plan.steps.clone(),
        warnings: plan.warnings.clone(),
        donors: donors
            .map(|d| parts::Donor { address: d.address.clone(), chosen: d.chosen, why: d.why.clone() })
            .collect(),
        ..Default::default()
    }
}
