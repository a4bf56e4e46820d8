//! `quorate reseed` and `quorate reseeds`, for reseeds that the log already has.

use quorate_core::replicated::{
    Change, Outcome,
    reseed::{CopyStart, ReseedEnding, ReseedOptions, ReseedUpdate, SavedFile, StartReseed},
};
use serde_json::Value;

use crate::{
    api_grpc::{
        fake::Fake,
        world::{Log, cluster_id, gtids, member, server},
    },
    cli_output::run,
};

/// Returns a log in which reseed 13 of db4 has saved two transactions and has failed during the copy.
fn log() -> Log {
    let mut log = Log::with_orders();
    log.apply(Change::Tick);
    let start = StartReseed {
        rewind: None,
        cluster: cluster_id(),
        generation: log.state.clusters[&cluster_id()].generation,
        member: member(4, Some(1)),
        donor: server(2),
        options: ReseedOptions::default(),
        errant: gtids("8-9"),
    };
    let (reseed, outcome) = log.submit(Change::StartReseed(Box::new(start)), "anna", Some("first"), 1);
    assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
    let saved = |node| {
        let path = "/var/lib/quorate/reseeds/reseed-13.binlog".to_owned();
        ReseedUpdate::Saved {
            node,
            result: Ok(SavedFile { path, transactions: 2, bytes: 900, missing: gtids("") }),
        }
    };
    let donor = member(2, Some(1)).target();
    for update in [
        ReseedUpdate::Isolate,
        ReseedUpdate::Save { errant: gtids("8-9"), shared: gtids("1-7") },
        saved(1),
        saved(3),
        ReseedUpdate::BeginCopy(CopyStart {
            donor,
            donor_position: gtids("1-7"),
            previous_clone: String::new(),
            settings: None,
        }),
        ReseedUpdate::End { ending: ReseedEnding::Failed, why: "the disk is full".into() },
    ] {
        log.apply(Change::UpdateReseed { reseed, update: Box::new(update) });
    }
    log
}

const FAILED: &str = "\
reseed 13 of db4:3306 from db2:3306: failed after 30 ms
  the disk is full. db4:3306 has incomplete data and stays out of service; run
      `quorate reseed db4:3306` again
  the server is half-copied: it is never promoted and gets no readers
errant transactions: 11111111-1111-1111-1111-111111111111:8-9
  saved on node 1: /var/lib/quorate/reseeds/reseed-13.binlog
  saved on node 3: /var/lib/quorate/reseeds/reseed-13.binlog
";

/// A repeated request id returns the reseed that it started, which lets this test see the result of a reseed.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_reseed_names_the_saved_files_and_says_what_to_do() {
    let node = Fake::leading(log()).serve().await;
    let output = run(node, &["reseed", "db4:3306", "--yes", "--request-id", "first"]).await;
    assert_eq!((output.code, output.out.as_str()), (1, FAILED), "{}", output.err);

    let output = run(node, &["reseed", "db4:3306", "--show"]).await;
    assert!(output.code == 0 && output.out.starts_with(FAILED), "{}{}", output.out, output.err);
    assert!(output.out.contains("UTC by anna\n") && output.out.lines().all(|line| line.len() <= 80));

    let output = run(node, &["reseed", "db4:3306", "--follow", "--json"]).await;
    let json: Value = serde_json::from_str(&output.out).unwrap();
    assert_eq!(
        (output.code, json["status"].as_str(), json["incomplete"].as_bool()),
        (1, Some("failed"), Some(true))
    );
    assert_eq!(json["saved"][1]["node"], 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_copied_server_is_listed_and_labelled_and_cannot_be_confirmed() {
    let node = Fake::leading(log()).serve().await;
    let expected = "\
ID  STARTED (UTC)     SERVER    DONOR     STATE   TOOK
13  2026-11-22 00:00  db4:3306  db2:3306  failed  30 ms
";
    assert_eq!(run(node, &["reseeds", "orders"]).await.out, expected);
    let topology = run(node, &["topology", "orders"]).await.out;
    assert!(
        topology.lines().any(|line| line.contains("db4:3306") && line.contains("half-copied")),
        "{topology}"
    );
    for (arguments, expected) in [
        (&["confirm", "db4:3306"][..], "has incomplete data"),
        (&["reseed", "db4:3306", "--cancel"], "is not being reseeded"),
        (&["reseed", "db2:3306", "--show"], "has no reseed on record"),
        (&["reseed", "db9:3306", "--dry-run"], "name its cluster"),
    ] {
        let output = run(node, arguments).await;
        assert!(output.code == 1 && output.err.contains(expected), "{arguments:?}: {}", output.err);
    }
}
