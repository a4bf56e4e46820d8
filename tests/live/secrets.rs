//! Checks that no secret appears in any log, event, error, snapshot, backup or dry run.
//!
//! The passwords are canary values. A real group and real servers perform every operation that handles a
//! password. The test then searches for the passwords and the private keys in everything that Quorate wrote:
//! logs at trace level, the output of every command, the data directories, a backup, a restored directory
//! (which holds only a snapshot), and the event stream. As a positive control, the same search must find the
//! cluster's alias in each of these places (in the logs, which do not contain the alias, a server's address).
//!
//! [`wiretap`] searches the servers' files and the traffic.

mod recorder;
mod search;
mod unnamed;
mod wiretap;

use crate::servers as live;
use std::{
    cell::RefCell,
    fs,
    path::{Path, PathBuf},
};
use test_support::certificates;
use test_support::node;

use certificates::{authority, client_tls_args, leaf, node_tls_config};
use live::{Install, PASSWORD, REPL_PASSWORD, Server, one_at_a_time};
use mysql_async::prelude::Queryable as _;
use node::{CommandOutput, Group, quorate, until};
use quorate_model::server::Flavor;
use quorate_proto::v1::{self as pb, events_client::EventsClient};
use search::Search;
use serde_json::Value;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

/// The replication password that the nodes are configured with. It must be escaped in SQL.
const SPECIAL_PASSWORD: &str = r#"canary-odd-4d1e'; \ " --"#;
const SPECIAL_PASSWORD_LITERAL: &str = r#"'canary-odd-4d1e\'; \\ " --'"#;
/// A password that the nodes do not know. Setting it on a server makes their logins fail.
const OTHER_PASSWORD: &str = "canary-other-55aa";
/// A value in a statement that stops an applier. Operators may see it, but a support bundle must not have it.
const DATA: &str = "data-6c0f";
/// The cluster's alias. It is not secret, and serves as the positive control of the search.
const ALIAS: &str = "marker-2b9e";

/// A group that logs at trace level, its servers, and the collected output of all commands.
struct TestEnv {
    group: Group,
    servers: Vec<Server>,
    command_output: RefCell<Vec<u8>>,
}

impl TestEnv {
    async fn start(install: &Install) -> Self {
        let mut servers = Vec::new();
        for number in 1..=3 {
            servers.push(Server::start(install, number, &[]).await);
        }
        servers[0].sql("INSERT INTO app.t (v) VALUES (1)").await;
        for replica in &servers[1..] {
            replica.replicate_from(&servers[0]).await;
        }
        // Connected replicas stay connected. Every new connection needs the new password.
        servers[0].sql(&format!("ALTER USER 'repl'@'%' IDENTIFIED BY {SPECIAL_PASSWORD_LITERAL}")).await;
        for server in &servers {
            let began = std::time::Instant::now();
            while server.try_connect("repl", SPECIAL_PASSWORD).await.is_err() {
                assert!(began.elapsed() < live::WAIT_TIMEOUT, "the new replication password does not arrive");
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        }
        let (nodes, clients) = (authority("nodes"), authority("clients"));
        let tls = |id: usize, folder: &Path| node_tls_config(id, folder, &nodes, &clients);
        let mut group = Group::prepared(3, Some(&tls), |node| {
            node.set_passwords(PASSWORD, SPECIAL_PASSWORD);
            let hooks = "[commands]\npage = ['/bin/true', 'canary-token']\n[webhooks.chat]\n\
                url = 'http://127.0.0.1:9/canary-path'\nheaders = { X-Key = 'canary-key' }\n";
            fs::write(node.config(), fs::read_to_string(node.config()).unwrap() + hooks).unwrap();
            node.log_level = Some("trace");
        });
        let folder = group.folder.path().to_owned();
        leaf(&folder, "anna", &["anna"], &clients);
        fs::write(folder.join("ca.pem"), clients.pem()).unwrap();
        group.client_args = client_tls_args(&folder, "anna");
        group.init();
        group.wait_for_leader();
        crate::client::allow_failovers_without_semi_sync(&group);
        Self { group, servers, command_output: RefCell::default() }
    }

    /// Runs a command against node `n` and collects its output.
    fn at(&self, n: usize, args: &[&str]) -> CommandOutput {
        self.keep(self.group.at(n, args))
    }

    fn keep(&self, output: CommandOutput) -> CommandOutput {
        self.command_output.borrow_mut().extend([output.out.as_bytes(), output.err.as_bytes()].concat());
        output
    }

    /// Returns a command's JSON. Nodes that log this much can lose their leader on a busy machine, which exit code 4 says.
    fn json(&self, n: usize, args: &[&str]) -> Value {
        let run = || self.at(n, &[args, &["--json"]].concat());
        let mut output = run();
        until("the group has a leader", || {
            output.code != 4 || {
                output = run();
                false
            }
        });
        assert_eq!(output.code, 0, "{args:?}: {}", output.err);
        serde_json::from_str(&output.out).unwrap()
    }

    fn address(&self, n: usize) -> String {
        self.servers[n - 1].address().to_string()
    }

    /// Runs the read-only commands and dry runs, as text and as JSON, to collect their output.
    fn run_read_commands(&self) {
        for words in [
            &["clusters"][..],
            &["topology", ALIAS],
            &["problems"],
            &["explain", ALIAS],
            &["plan", ALIAS],
            &["recoveries"],
            &["events", "-n", "500"],
            &["settings"],
            &["policy", "get"],
            &["nodes", "status"],
            &["switchover", ALIAS, "--dry-run"],
            &["failover", ALIAS, "--dry-run", "--waive", "verdict"],
        ] {
            self.at(1, words);
            self.at(2, &[words, &["--json"]].concat());
        }
    }

    fn wait_until_healthy(&self) {
        until("all members are healthy", || {
            let tree = self.json(2, &["topology", ALIAS])["tree"].to_string();
            tree.matches("\"status\":\"ok\"").count() == 3
        });
    }

    fn wait_for_success(&self, count: usize) -> Value {
        let mut last = Value::Null;
        node::require_eventually("the recovery succeeds", || {
            let all = self.json(1, &["recoveries", ALIAS]);
            let done = all.as_array().unwrap().iter().filter(|r| r["state"] == "succeeded").count();
            last = all[0].clone();
            done == count
        });
        last
    }
}

/// Makes an unmanaged server and then the primary reject Quorate's password. Both must be reported as login
/// failures.
async fn wrong_passwords(env: &TestEnv, install: &Install) {
    let unmanaged = Server::start(install, 9, &[]).await;
    unmanaged.sql(&format!("ALTER USER 'quorate'@'%' IDENTIFIED BY '{OTHER_PASSWORD}'")).await;
    let output = env.at(1, &["discover", &unmanaged.address().to_string(), "--json"]);
    let error: Value = serde_json::from_str(&output.err).unwrap();
    assert_eq!((output.code, &error["error"]["reason"]), (1, &"LOGIN_FAILED".into()), "{error}");
    let text = error["error"]["text"].as_str().unwrap();
    assert!(text.contains(&unmanaged.address().to_string()) && text.contains("denied"), "{text}");
    drop(unmanaged);

    let primary = &env.servers[0];
    primary
        .sql(&format!("SET sql_log_bin=0; ALTER USER 'quorate'@'%' IDENTIFIED BY '{OTHER_PASSWORD}'"))
        .await;
    primary.kill_sessions_of("quorate").await;
    until("the failed login is a problem", || env.json(1, &["problems"]).to_string().contains("LoginFailed"));
    env.run_read_commands();
    primary.sql(&format!("SET sql_log_bin=0; ALTER USER 'quorate'@'%' IDENTIFIED BY '{PASSWORD}'")).await;
}

/// Runs a switchover, a failover and the rejoin of the dead primary. Each sends the replication password to
/// servers.
async fn change_primaries(env: &mut TestEnv) {
    let to = env.address(3);
    // A node that logs this much may briefly lack recent probe results, and then refuses the switchover.
    until("the switchover is done", || env.at(2, &["switchover", ALIAS, "--to", &to]).code == 0);
    env.wait_until_healthy();
    env.servers[2].kill();
    let failover = env.wait_for_success(2);
    assert_eq!(failover["old_primary"], to.as_str(), "{failover}");
    env.run_read_commands();
    let id = failover["id"].to_string();
    env.at(1, &["recovery", &id]);
    env.at(3, &["recovery", &id, "--json"]);
    env.servers[2].boot().await;
    env.wait_until_healthy();
    env.json(1, &["ack", &id, "--comment", "seen"]);
    env.run_read_commands();
}

/// Makes statements that contain a password block a switchover, become an errant transaction, and stop an
/// applier. Server 3 must be a replica.
async fn passwords_in_statements(env: &TestEnv, flavor: Flavor) {
    let primary = env.json(1, &["topology", ALIAS])["primary"].clone();
    let primary = env.servers.iter().find(|server| primary == server.address().to_string().as_str()).unwrap();
    let (replica, address) = (&env.servers[2], env.address(3));
    let shows = |args: &[&str], text: &str| {
        until(&format!("{args:?} shows {text}"), || {
            let output = env.at(1, &[args, &["--json"]].concat());
            output.out.contains(text) || output.err.contains(text)
        });
    };
    let mut client = primary.app().await;
    let slow = tokio::spawn(async move {
        let write = format!("INSERT INTO app.t (v, id) SELECT SLEEP(600) AS password, '{OTHER_PASSWORD}'");
        let _killed = client.query_drop(write).await;
    });
    shows(&["switchover", ALIAS, "--dry-run"], "SLEEP(600)");
    primary.kill_sessions_of("app").await;
    slow.await.unwrap();

    if flavor == Flavor::MySql {
        replica.sql("SET GLOBAL super_read_only=OFF").await;
    }
    // On MariaDB each statement has a GTID domain of its own. An errant transaction in the primary's domain
    // would stop the applier with error 1950 at the next probe write, before the statement under test
    // arrives.
    let create_user = |domain: u32| {
        let set_domain = match flavor {
            Flavor::MariaDb => format!("SET gtid_domain_id={domain}; "),
            Flavor::MySql => String::new(),
        };
        format!("{set_domain}CREATE USER '{DATA}'@'%' IDENTIFIED BY '{OTHER_PASSWORD}'")
    };
    replica.sql(&create_user(8)).await;
    shows(&["errant", &address], "CREATE USER");
    primary.sql(&create_user(9)).await;
    shows(&["problems"], "1396");
    shows(&["check", ALIAS], "quorate explain BrokenReplica");
    for command in ["topology", "plan"] {
        env.at(1, &[command, ALIAS, "--json"]);
    }
}

/// Returns the event stream up to the first acknowledgement, both encoded and in its Debug form.
async fn event_stream(env: &TestEnv) -> Vec<u8> {
    use prost::Message;
    let read = |file: &str| fs::read(env.group.folder.path().join(file)).unwrap();
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")))
        .identity(Identity::from_pem(read("anna.pem"), read("anna.key")))
        .domain_name("localhost");
    let endpoint = format!("https://127.0.0.1:{}", env.group.nodes[2].client_port);
    let channel = Endpoint::from_shared(endpoint).unwrap().tls_config(tls).unwrap().connect_lazy();
    let request = pb::WatchEventsRequest::default();
    let mut stream = EventsClient::new(channel).watch_events(request).await.unwrap().into_inner();
    let mut bytes = Vec::new();
    // The stream sends empty batches forever, so the deadline is for all of them.
    let deadline = tokio::time::Instant::now() + live::WAIT_TIMEOUT;
    loop {
        let next = tokio::time::timeout_at(deadline, stream.message())
            .await
            .expect("the acknowledgement is an event");
        let batch = next.unwrap().expect("the stream stays open");
        bytes.extend(batch.encode_to_vec());
        bytes.extend(format!("{batch:?}").into_bytes());
        if batch.events.iter().any(|event| event.kind == "acknowledged") {
            return bytes;
        }
    }
}

/// Returns the unpacked content of a support bundle.
fn support_bundle(env: &TestEnv) -> Vec<u8> {
    let file = env.group.folder.path().join("bundle.tar.gz");
    let summary = env.json(1, &["support-bundle", file.to_str().unwrap()]);
    assert_eq!(format!("{} {}", summary["nodes"], summary["missing"]), "[1,2,3] {}");
    let text = std::io::read_to_string(flate2::read::GzDecoder::new(fs::File::open(file).unwrap())).unwrap();
    for expected in ["node-3/recoveries.json", "servers.password", "quorate_raft_term", "silence_ms", "1396"]
    {
        assert!(text.contains(expected), "the bundle lacks {expected}");
    }
    // MySQL's summary of a failed worker does not quote the statement.
    let topology = env.at(1, &["topology", ALIAS, "--json"]).out;
    assert!(topology.contains(DATA) || !topology.contains("mariadb"), "{topology}");
    assert!(!text.contains(DATA) && !text.contains("SLEEP("));
    text.into_bytes()
}

/// Takes a backup and restores it. Returns the backup and the restored data directory, which holds one
/// snapshot.
fn backup(env: &mut TestEnv) -> (Vec<u8>, PathBuf) {
    let file = env.group.folder.path().join("backup");
    until("a backup is taken", || env.at(1, &["nodes", "backup", file.to_str().unwrap()]).code == 0);
    let fresh = node::Node::new(9, env.group.folder.path(), "plaintext = true");
    let output = quorate(&["nodes", "restore", "--config", &fresh.config(), file.to_str().unwrap()]);
    assert_eq!(env.keep(output).code, 0);
    (fs::read(file).unwrap(), fresh.folder.join("data"))
}

/// Returns the contents of all files below a folder.
fn bytes_below(folder: &Path) -> Vec<u8> {
    let mut all = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => all.extend(bytes_below(&path)),
            false => all.extend(fs::read(&path).unwrap()),
        }
        all.push(0);
    }
    all
}

/// Returns a search for the passwords' common prefix, the rest of each password, and the nodes' private keys.
fn secrets(env: &TestEnv) -> Search {
    let mut secrets = vec![("a password's beginning", b"canary-".to_vec())];
    for (name, password) in [
        ("the servers' password", PASSWORD),
        ("the first replication password", REPL_PASSWORD),
        ("the replication password", SPECIAL_PASSWORD),
        ("the other password", OTHER_PASSWORD),
    ] {
        secrets.push((name, password.as_bytes()["canary-".len()..].to_vec()));
    }
    for node in &env.group.nodes {
        for file in ["node.key", "server.key"] {
            let pem = fs::read_to_string(node.folder.join(file)).unwrap();
            let body: Vec<&str> = pem.lines().filter(|line| !line.starts_with("-----")).collect();
            let der = base64(&body.concat());
            // RFC 5208 and RFC 5915 place the private scalar of a P-256 key at this offset.
            assert_eq!(der[34..36], [4, 32], "{file} has an unexpected key format");
            secrets.push((file, der[36..68].to_vec()));
        }
    }
    Search::new(secrets.iter().map(|(name, secret)| (*name, secret.as_slice())))
}

fn base64(text: &str) -> Vec<u8> {
    let value = |c: u8| match c {
        b'A'..=b'Z' => c - b'A',
        b'a'..=b'z' => c - b'a' + 26,
        b'0'..=b'9' => c - b'0' + 52,
        b'+' => 62,
        _ => 63,
    };
    let bits =
        text.bytes().filter(|c| *c != b'=').flat_map(|c| (0..6).rev().map(move |at| value(c) >> at & 1));
    let bits: Vec<u8> = bits.collect();
    bits.as_chunks::<8>().0.iter().map(|byte| byte.iter().fold(0, |sum, bit| sum * 2 + bit)).collect()
}

async fn no_secret_is_shown(flavor: Flavor) {
    let _guard = one_at_a_time().await;
    let Some(install) = Install::find(flavor) else { return };
    let mut env = TestEnv::start(&install).await;
    env.at(1, &["discover", &env.address(2), "--alias", ALIAS, "--dry-run"]);
    env.json(2, &["discover", &env.address(2), "--alias", ALIAS]);
    env.wait_until_healthy();
    env.run_read_commands();
    wrong_passwords(&env, &install).await;
    env.wait_until_healthy();
    change_primaries(&mut env).await;
    passwords_in_statements(&env, flavor).await;

    let mut places = vec![("the event stream".to_owned(), event_stream(&env).await)];
    places.push(("the support bundle".into(), support_bundle(&env)));
    let (backup, restored) = backup(&mut env);
    places.push(("the backup".into(), backup));
    places.push(("a restored directory".into(), bytes_below(&restored)));
    places.push(("the output of commands".into(), env.command_output.take()));
    for node in &mut env.group.nodes {
        node.terminate();
        places.push((format!("the data of node {}", node.id), bytes_below(&node.folder.join("data"))));
        let log = fs::read(node.folder.join("log")).unwrap();
        assert!(log.windows(5).any(|word| word == b"TRACE"), "the node logs at trace level");
        places.push((format!("the log of node {}", node.id), log));
    }
    let secrets = secrets(&env);
    let address = env.address(3);
    for (place, bytes) in &places {
        let marker = if place.starts_with("the log") { address.as_bytes() } else { ALIAS.as_bytes() };
        let seen = Search::new([("marker", marker)]).find(bytes);
        assert!(seen.is_some(), "the search does not see {} in {place}", String::from_utf8_lossy(marker));
        let found = secrets.find(bytes);
        assert!(found.is_none(), "a secret is in {place}: {}", found.unwrap_or_default());
    }
}

mod mysql {
    #[tokio::test(flavor = "multi_thread")]
    async fn no_secret_is_shown() {
        super::no_secret_is_shown(super::Flavor::MySql).await;
    }
}

mod mariadb {
    #[tokio::test(flavor = "multi_thread")]
    async fn no_secret_is_shown() {
        super::no_secret_is_shown(super::Flavor::MariaDb).await;
    }
}
