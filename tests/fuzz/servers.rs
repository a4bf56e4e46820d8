//! Tests against servers that violate the protocol in the greeting, in the login or in the middle of a row.
//! Reads, probes and steps must fail with a specific error before their deadline.

use std::time::Duration;

use futures::future::join_all;
use proptest::prelude::*;
use proptest::test_runner::TestCaseError;
use quorate_core::{
    step::{Action, SourceOptions, Step, StepEnd},
    structure::Target,
};
use quorate_executor::{ChannelConfig, Executor, ExecutorOptions, Permit};
use quorate_model::{
    address::Address,
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Flavor, Identity, ServerId},
    text::is_printable,
};
use quorate_probe::{self as probe, Outcome, ProbeSettings, ProbeTarget};
use quorate_session::{Account, Reading};
use tokio::{runtime::Runtime, sync::mpsc, time::timeout};

use crate::{
    corrupt::{cases, corruption, edge_case_text},
    mysql::{
        Fault, Script, Server,
        packets::{error, greeting, header, ok, row},
    },
    texts::recorded,
};

/// The time after which any wait fails the test.
const DEADLINE: Duration = Duration::from_secs(60);
/// The timeout for one read of a server.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

fn account() -> Account {
    Account::plain("quorate", "secret")
}

fn replica(mariadb: bool) -> Script {
    let name = if mariadb { Flavor::MariaDb } else { Flavor::MySql };
    let version = if mariadb { "10.11.19" } else { "9.7.4" };
    let all = recorded();
    // Pick the recording of a replica, which is the one with a replication channel.
    let fits = |(flavor, v, text): &&(Flavor, String, String)| {
        *flavor == name && v == version && text.contains("Using_Gtid: S") | text.contains("Auto_Position: 1")
    };
    let (_, version, text) = all.iter().find(fits).expect("a recorded replica");
    let greeted = if mariadb { format!("5.5.5-{version}-MariaDB") } else { version.clone() };
    Script::healthy(&greeted, text)
}

/// Starts a fake server and reads it once, including its inventory. An error is returned as text.
async fn read(script: Script) -> Result<Reading, String> {
    read_within(script, READ_TIMEOUT).await
}

async fn read_within(script: Script, within: Duration) -> Result<Reading, String> {
    let server = Server::start(script).await;
    let address = Address::new("127.0.0.1", server.address.port());
    let account = account();
    let reading = probe::read_once(&address, &account, 1, true, within);
    let end = timeout(DEADLINE, reading).await.expect("the read returns");
    end.map_err(|error| error.to_string())
}

fn fault() -> impl Strategy<Value = Fault> {
    let payload = || {
        prop_oneof![
            prop::collection::vec(any::<u8>(), 0..60),
            edge_case_text().prop_map(String::into_bytes),
            (any::<u16>(), edge_case_text()).prop_map(|(code, text)| error(code, "HY000", text.as_bytes())),
            prop::collection::vec(edge_case_text(), 0..6)
                .prop_map(|texts| row(&texts.into_iter().map(|t| Some(t.into_bytes())).collect::<Vec<_>>())),
            (
                prop::sample::select(vec![0xfb_u8, 0xfc, 0xfd, 0xfe, 0x00, 0x01, 0xff]),
                prop::collection::vec(any::<u8>(), 0..12)
            )
                .prop_map(|(first, rest)| [vec![first], rest].concat()),
        ]
    };
    let switch = (
        prop::sample::select(vec![
            "caching_sha2_password",
            "mysql_native_password",
            "parsec",
            "client_ed25519",
            "mysql_old_password",
            "mysql_clear_password",
            "x",
        ]),
        prop::collection::vec(any::<u8>(), 0..40),
    )
        .prop_map(|(plugin, data)| [&[0xfe], plugin.as_bytes(), &[0], &data[..]].concat());
    let login = prop_oneof![switch, payload(), Just(vec![1, 4]), Just(vec![1, 3])];
    prop_oneof![
        8 => prop::collection::vec(corruption(), 1..4).prop_map(Fault::Corrupt),
        4 => payload().prop_map(Fault::Payload),
        4 => prop::collection::vec(login, 1..4).prop_map(Fault::Payloads),
        1 => prop::collection::vec(any::<u8>(), 0..200).prop_map(Fault::Raw),
        2 => Just(Fault::Half),
        1 => Just(Fault::HalfAndSilence),
        2 => Just(Fault::Close),
        1 => Just(Fault::Silence),
    ]
}

type Cells = Vec<(usize, Option<Vec<u8>>)>;

fn cells() -> impl Strategy<Value = Cells> {
    let value = prop_oneof![
        5 => edge_case_text().prop_map(|text| Some(text.into_bytes())),
        1 => Just(None),
        1 => prop::collection::vec(any::<u8>(), 0..20).prop_map(Some),
        1 => (any::<u8>(), 100_000..400_000_usize).prop_map(|(byte, length)| Some(vec![byte; length])),
    ];
    prop::collection::vec((0..150_usize, value), 0..8)
}

fn check_facts(facts: &ServerFacts) -> Result<(), TestCaseError> {
    let shown = format!(
        "{} {} {:?}",
        facts.identity,
        facts.version,
        facts.reports_as.as_ref().map(ToString::to_string)
    );
    prop_assert!(shown.chars().all(is_printable), "{shown}");
    let bytes = rmp_serde::to_vec_named(facts).unwrap();
    prop_assert_eq!(&rmp_serde::from_slice::<ServerFacts>(&bytes).unwrap(), facts);
    Ok(())
}

/// Checks that a read gave printable facts, or a printable error of limited length.
fn check_result(end: Result<Reading, String>) -> Result<(), TestCaseError> {
    match end {
        Ok(reading) => check_facts(&reading.facts),
        Err(error) => {
            prop_assert!(
                !error.is_empty() && error.len() < 5_000 && error.chars().all(is_printable),
                "{}",
                error
            );
            Ok(())
        }
    }
}

/// Reads all servers concurrently, so that their timeouts do not add up.
fn read_all(scripts: Vec<Script>) -> Result<(), TestCaseError> {
    let ends = runtime().block_on(join_all(scripts.into_iter().map(read)));
    ends.into_iter().try_for_each(check_result)
}

fn faulty_script() -> impl Strategy<Value = Script> {
    let from = prop_oneof![0..4_usize, 0..120_usize];
    (any::<bool>(), from, fault(), cells())
        .prop_map(|(mariadb, from, what, cells)| Script { cells, ..replica(mariadb).with_fault(from, what) })
}

fn script_with_extreme_values() -> impl Strategy<Value = Script> {
    let missing = prop_oneof![9 => Just((0, 0)), 1 => (0..3_usize, 1..4_usize)];
    (any::<bool>(), cells(), missing).prop_map(|(mariadb, cells, answers_missing)| Script {
        cells,
        results_missing: answers_missing,
        ..replica(mariadb)
    })
}

proptest! {
    #![proptest_config(cases(8))]

    #[test]
    fn a_read_returns_whatever_the_server_sends(scripts in prop::collection::vec(faulty_script(), 1..32)) {
        read_all(scripts)?;
    }

    #[test]
    fn extreme_values_give_valid_facts_or_an_error(scripts in prop::collection::vec(script_with_extreme_values(), 1..32)) {
        read_all(scripts)?;
    }
}

fn identity(mariadb: bool) -> Identity {
    let facts =
        runtime().block_on(read(replica(mariadb))).expect("a server without faults can be read").facts;
    facts.identity
}

fn actions(flavor: Flavor) -> Vec<Action> {
    let (channel, until) = (String::new, GtidSet::empty(flavor));
    let options = SourceOptions {
        source: Address::new("127.0.0.1", 1),
        heartbeat_ms: 500,
        connect_retry_s: 1,
        gtid_slave_pos: Some("0-1-1".into()),
    };
    vec![
        Action::StopReceiver { channel: channel() },
        Action::StartReceiver { channel: channel() },
        Action::RestartReceiver { channel: channel() },
        Action::ReadFacts,
        Action::Fence,
        Action::Unfence { semi_sync_acks: Some(1), must_hold: until.clone() },
        Action::Drain { channel: channel(), until: until.clone() },
        Action::Detach { channel: channel(), until: until.clone() },
        Action::Point { channel: channel(), options, semi_sync_replica: Some(true), wait: true },
        Action::EnableSemiSyncSource { acks: 1 },
        Action::DisableSemiSyncSource,
        Action::MakeWritable { must_hold: until },
        Action::MakeReadOnly { lock_wait_s: 1 },
        Action::VerifyWrite { recovery: "7".into(), epoch: 1 },
        Action::ListBlockers { older_than_ms: 10 },
        Action::KillWriters,
        Action::KillPredecessors,
    ]
}

async fn step(script: Script, identity: Identity, action: Action) -> StepEnd {
    let server = Server::start(script).await;
    let address = Address::new("127.0.0.1", server.address.port());
    let executor = Executor::new(ExecutorOptions {
        group: "fuzz".into(),
        node: 1,
        account: account(),
        replication: account(),
        channels: ChannelConfig::default(),
        nodes: vec![1, 2, 3],
    });
    let deadline = READ_TIMEOUT / 2;
    let step = Step::new(Target { server: ServerId("s".into()), identity, address }, action);
    let ends = async {
        if let Err(error) = executor.open(&step.target, deadline).await {
            return error.into();
        }
        let permit = Permit::new("7", 7, 1, tokio::time::Instant::now(), deadline);
        executor.execute(&permit, &step, deadline).await
    };
    timeout(DEADLINE, ends).await.expect("the step returns")
}

#[test]
fn a_step_returns_whatever_the_server_sends() {
    let identities = [identity(false), identity(true)];
    let one = (any::<usize>(), 0..60_usize, prop::option::of(fault()), cells());
    proptest!(cases(8), |(mariadb in any::<bool>(), steps in prop::collection::vec(one, 1..24))| {
        let identity = &identities[usize::from(mariadb)];
        let steps = steps.into_iter().map(|(which, from, what, cells)| {
            let mut actions = actions(identity.flavor);
            let action = actions.swap_remove(which % actions.len());
            step(Script { fault: what, fault_at: from, cells, ..replica(mariadb) }, identity.clone(), action)
        });
        for end in runtime().block_on(join_all(steps)) {
            prop_assert!(end.to_string().len() < 8_000 && !end.to_string().contains("secret"), "{}", end);
        }
    });
}

/// Without the session's checks, each of these would crash the node or a task, exhaust memory, or be accepted
/// as valid.
#[test]
fn protocol_violations_give_specific_errors() {
    let runtime = runtime();
    let count = |columns: u64| [&[0xfe][..], &columns.to_le_bytes()].concat();
    let switch = |plugin: &str, data: &[u8]| [&[0xfe], plugin.as_bytes(), &[0], data].concat();
    let packet = |sequence: u8, payload: &[u8]| [&header(payload.len(), sequence)[..], payload].concat();
    let parsec = |factor: u8| [&[1, b'P', factor], &[7; 18][..]].concat();
    // Packets 0 to 2 are the greeting, the login and the session settings. A result set follows: its column
    // count, two column definitions and its rows.
    let (answer, row_at) = (3, 6);
    let cases: Vec<(&str, usize, Fault, &str)> = vec![
        (
            "more columns than memory",
            answer,
            Fault::Payload(count(1 << 40)),
            "a result set of 1099511627776 columns",
        ),
        ("the largest possible column count", answer, Fault::Payload(count(u64::MAX)), "columns"),
        (
            "a result before any query",
            1,
            Fault::Raw([packet(2, &ok(0)), packet(1, &count(1 << 40))].concat()),
            "unexpected extra packet",
        ),
        ("an empty packet", answer, Fault::Payload(Vec::new()), "an empty packet"),
        ("an empty packet in the login", 1, Fault::Payload(Vec::new()), "an empty packet"),
        ("endless rows", row_at, Fault::Endless(row(&[Some(b"x".to_vec()), None])), "sent more than"),
        (
            "endless large rows",
            row_at,
            Fault::Endless(row(&[Some(vec![b'x'; 1 << 20]), None])),
            "longer than 32 MiB",
        ),
        ("endless results", answer, Fault::Endless(vec![0, 0, 0, 10, 0, 0, 0]), "sent more than"),
        (
            "a LOCAL INFILE request",
            answer,
            Fault::Payload(b"\xfb/etc/passwd".to_vec()),
            "unexpected response",
        ),
        ("a long error", answer, Fault::Payload(error(1227, "42000", &[b'x'; 60_000])), "xxx ..."),
        (
            "an error with terminal escapes",
            answer,
            Fault::Payload(error(1227, "42000", b"\x1b[2J\n")),
            "\\u{1b}[2J",
        ),
        (
            "a request for the cleartext password",
            1,
            Fault::Payload(switch("mysql_clear_password", b"")),
            "must be enabled on the client side",
        ),
        ("an unknown plug-in", 1, Fault::Payload(switch(&"p".repeat(500), b"x")), "does not support"),
        (
            "an empty nonce",
            1,
            Fault::Payloads(vec![switch("caching_sha2_password", b""), vec![1, 4], b"\x01k".to_vec()]),
            "cannot parse",
        ),
        (
            "an invalid public key",
            1,
            Fault::Payloads(vec![
                switch("caching_sha2_password", &[7; 20]),
                vec![1, 4],
                b"\x01no key".to_vec(),
            ]),
            "cannot parse",
        ),
        (
            "two authentication switches",
            1,
            Fault::Payloads(vec![switch("parsec", &[7; 32]), switch("parsec", &[7; 32])]),
            "cannot parse",
        ),
        (
            "a million rounds",
            1,
            Fault::Payloads(vec![switch("parsec", &[7; 32]), parsec(20)]),
            "`parsec` login challenge with 1024 << 20 rounds",
        ),
        ("half a row", row_at, Fault::Half, "closed"),
        ("silence in the greeting", 0, Fault::Silence, "no greeting within"),
        ("silence in the login", 1, Fault::Silence, "no login within"),
        ("silence in an answer", answer, Fault::Silence, "no answer within"),
        ("silence in a row", row_at, Fault::HalfAndSilence, "no answer within"),
        (
            "an unsupported protocol version",
            0,
            Fault::Payload(b"\x09old".to_vec()),
            "not a MySQL or MariaDB port",
        ),
        (
            "an endless greeting",
            0,
            Fault::Payload(greeting(&"9".repeat(2_000))),
            "not a MySQL or MariaDB port",
        ),
    ];
    for (name, from, what, expected) in cases {
        // An endless response must hit the size limit, so give it a timeout that cannot expire first.
        let within = if matches!(what, Fault::Endless(_)) { DEADLINE / 2 } else { READ_TIMEOUT };
        let end = runtime.block_on(read_within(replica(false).with_fault(from, what), within));
        let error = end.expect_err(name);
        assert!(error.contains(expected) && error.len() < 700, "{name}: {error}");
    }
}

#[test]
fn missing_results_and_values_are_errors() {
    let runtime = runtime();
    for (answers_missing, expected) in
        [((1, 1), "results for"), ((1, 5), "results for"), ((0, 1), "no result")]
    {
        let cut = Script { results_missing: answers_missing, ..replica(false) };
        let error = runtime.block_on(read(cut)).expect_err("results are missing");
        assert!(error.contains(expected), "{error}");
    }
    for (line, expected) in [
        ("server_uuid: 4f2aa85c-e60d-11f1-a68b-02fc00000001", "no server_uuid"),
        ("  server_id: 2", "no server_id"),
        ("  read_only: 1", "no read_only"),
        ("Source_Host: 127.0.0.1", ""),
    ] {
        let healthy = replica(false);
        let (name, _) = line.trim().split_once(": ").unwrap();
        assert!(healthy.answers.contains(line), "{line}");
        for value in ["NULL", "not a valid value"] {
            let answers =
                healthy.answers.replace(line, &format!("{}: {value}", line.split_once(": ").unwrap().0));
            let end = runtime.block_on(read(Script { answers, ..healthy.clone() }));
            match (name, value, end) {
                // The server itself treats a channel without a source host as not configured.
                ("Source_Host", "NULL", Ok(reading)) => assert!(reading.facts.channels.is_empty()),
                ("Source_Host", _, end) => {
                    assert!(end.unwrap_err().contains("as the source of a replication channel"))
                }
                ("read_only", "not a valid value", Ok(reading)) => assert!(reading.facts.read_only),
                (_, _, end) => {
                    assert!(end.as_ref().unwrap_err().contains(expected), "{name} {value}: {end:?}")
                }
            }
        }
    }
}

#[test]
fn a_clock_set_back_does_not_make_a_heartbeat_look_recent() {
    let runtime = runtime();
    let healthy = replica(false);
    let line =
        healthy.answers.lines().find(|line| line.contains("age_us: ")).expect("a heartbeat").to_owned();
    for (age, expected) in [
        ("443000", Some(443)),
        ("-20000", Some(0)),
        ("-3600000000", None),
        ("-9223372036854775808", None),
        ("x", None),
    ] {
        let answers = healthy.answers.replace(&line, &format!("age_us: {age}"));
        let reading =
            runtime.block_on(read(Script { answers, ..healthy.clone() })).expect("the server can be read");
        assert_eq!(reading.facts.channels[0].heartbeat_age_ms, expected, "{age}");
    }
}

/// A prober keeps running after protocol violations, and reports the server again once it behaves.
#[test]
fn a_prober_recovers_from_protocol_violations() {
    runtime().block_on(async {
        for (from, what) in [
            (1, Fault::Payloads(vec![[&[0xfe], &b"parsec"[..], &[0], &[7; 32]].concat(); 2])),
            (2, Fault::Payload(Vec::new())),
            (4, Fault::Half),
            (0, Fault::Raw(b"SSH-2.0-x\r\n".to_vec())),
        ] {
            let script = Script { healthy_from: 3, ..replica(false).with_fault(from, what.clone()) };
            let server = Server::start(script).await;
            let (events, mut received) = mpsc::channel(64);
            let address = Address::new("127.0.0.1", server.address.port());
            let settings = ProbeSettings { interval: Duration::from_millis(50), ..ProbeSettings::default() };
            let _prober =
                probe::spawn(ProbeTarget { server: None, address }, account().into(), 1, settings, events);
            let answered = async {
                while let Some(event) = received.recv().await {
                    if matches!(event.outcome, Outcome::Answered { .. }) {
                        return;
                    }
                }
            };
            timeout(DEADLINE, answered)
                .await
                .unwrap_or_else(|_| panic!("no successful probe after {what:?}"));
        }
    });
}

/// Starts a fake server and returns the outcome of a prober's first probe. Probers parse responses without
/// the driver.
async fn first_probe(script: Script) -> Outcome {
    let server = Server::start(script).await;
    let (events, mut received) = mpsc::channel(64);
    let target = ProbeTarget { server: None, address: Address::new("127.0.0.1", server.address.port()) };
    let _prober = probe::spawn(target, account().into(), 1, ProbeSettings::default(), events);
    timeout(DEADLINE, received.recv()).await.expect("the probe returns").expect("the prober runs").outcome
}

proptest! {
    #![proptest_config(cases(2))]

    #[test]
    fn a_probe_returns_whatever_the_server_sends(
        scripts in prop::collection::vec(prop_oneof![faulty_script(), script_with_extreme_values()], 1..48),
    ) {
        for outcome in runtime().block_on(join_all(scripts.into_iter().map(first_probe))) {
            match outcome {
                Outcome::Answered { facts, .. } => check_facts(&facts)?,
                Outcome::Failed(why) | Outcome::Closed { why, .. } => check_result(Err(why))?,
                _ => {}
            }
        }
    }
}

#[test]
fn a_prober_reads_the_same_facts_as_the_driver() {
    runtime().block_on(async {
        for mariadb in [false, true] {
            let server = Server::start(replica(mariadb)).await;
            let address = Address::new("127.0.0.1", server.address.port());
            let by_driver = probe::read_once(&address, &account(), 1, false, DEADLINE).await.unwrap();
            match first_probe(replica(mariadb)).await {
                Outcome::Answered { facts, .. } => assert_eq!(*facts, by_driver.facts),
                other => panic!("{other:?}"),
            }
        }
    });
}
