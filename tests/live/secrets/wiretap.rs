//! Records a setup from `quorate init` through a switchover, a failover and a reseed, and finds no password.
//!
//! A recorder stands in front of each server's port, and of each node's ports for nodes and clients. The servers write
//! every statement to their general and slow logs.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use mysql_async::{Conn, Row, prelude::Queryable as _};
use tokio::time::{Instant, sleep};

use super::{bytes_below, recorder::Recorder, search::Search};
use crate::servers::{Install, Server, WAIT_TIMEOUT, my_cnf::because, one_at_a_time};
use quorate_model::server::Flavor;
use test_support::node::{Group, Node, free_port, quorate, require_eventually, until};

/// An application writes this without TLS, so every kind of recording must have it.
const CONTROL: &str = "control-7be2";
const RECORDED: &str = "the test records everything";

struct Tapped {
    server: Server,
    /// The port that the server reports.
    port: u16,
    /// One for each time that the port was open.
    recorders: Vec<Recorder>,
    /// The files that a restart or a reseed has replaced.
    earlier_files: Vec<u8>,
    statements: BTreeSet<Vec<u8>>,
}

impl Tapped {
    async fn start(install: &Install, number: u32, setup: &Path) -> Self {
        let (port, dir) = (free_port(), setup.display());
        let mut options = vec![
            format!("--report-port={port}"),
            format!("--ssl-ca={dir}/db/ca.pem"),
            format!("--ssl-cert={dir}/db/cert.pem"),
            format!("--ssl-key={dir}/db/key.pem"),
            format!("--general-log-file={dir}/logs/{number}.general"),
            format!("--slow-query-log-file={dir}/logs/{number}.slow"),
        ];
        options.extend(["--general-log=ON", "--slow-query-log=ON", "--long-query-time=0"].map(String::from));
        options.extend((install.flavor == Flavor::MySql).then(|| "--plugin-load-add=mysql_clone.so".into()));
        let server = Server::start(install, number, &because(RECORDED, options)).await;
        let recorders = vec![Recorder::start(port, server.port).await];
        Self { server, port, recorders, earlier_files: Vec::new(), statements: BTreeSet::new() }
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the error log, the binlogs and the relay logs.
    fn files(&self) -> Vec<u8> {
        let files = fs::read_dir(self.server.data()).unwrap().map(|entry| entry.unwrap().path());
        let is_numbered =
            |file: &PathBuf| file.extension().is_some_and(|it| it.to_string_lossy().starts_with("000"));
        let logs = files.filter(is_numbered).filter_map(|file| fs::read(file).ok());
        logs.chain([self.server.log().into_bytes()]).collect::<Vec<_>>().join(&0)
    }

    /// Records the statements that the server shows to a monitoring account now, if it is up.
    async fn record_statements(&mut self) {
        let Ok(mut session) = self.server.try_root().await else { return };
        for sql in [
            "SELECT info FROM information_schema.processlist",
            "SELECT processlist_info FROM performance_schema.threads",
            "SELECT sql_text FROM performance_schema.events_statements_current",
            "SELECT sql_text FROM performance_schema.events_statements_history",
            "SELECT query_sample_text FROM performance_schema.events_statements_summary_by_digest",
        ] {
            let texts: Vec<Option<Vec<u8>>> = session.query(sql).await.unwrap_or_default();
            self.statements.extend(texts.into_iter().flatten());
        }
    }

    async fn kill(&mut self) {
        self.recorders.last_mut().unwrap().close().await;
        self.server.kill();
    }

    async fn boot(&mut self) {
        self.earlier_files.extend(self.server.log().into_bytes());
        self.server.boot().await;
        self.recorders.push(Recorder::start(self.port, self.server.port).await);
    }

    async fn assert_verifies_its_source(&self) {
        let status = match self.server.install.flavor {
            Flavor::MySql => "SHOW REPLICA STATUS",
            Flavor::MariaDb => "SHOW SLAVE STATUS",
        };
        let row: Row = self.server.root().await.query_first(status).await.unwrap().unwrap();
        let column = |suffix: &str| {
            let index = row.columns_ref().iter().position(|column| column.name_str().ends_with(suffix));
            row.get::<String, _>(index.unwrap()).unwrap()
        };
        assert_eq!([column("_SSL_Allowed"), column("_SSL_Verify_Server_Cert")], ["Yes", "Yes"]);
        assert!(column("_SSL_CA_File").ends_with("db/ca.pem"));
    }
}

struct Proxy(Child);

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn run(words: &str) {
    let output = quorate(&words.split(' ').collect::<Vec<_>>());
    assert_eq!(output.code, 0, "{words}: {}", output.err);
}

/// Starts the one node of `init` behind two recorders, with a local shell in the place of SSH.
async fn start_node(setup: &Path, [node_port, client_port]: [u16; 2]) -> (Node, [Recorder; 2]) {
    let mut node = Node::new(1, &setup.join("unused"), "");
    let (dir, root) = (setup.display(), env!("CARGO_MANIFEST_DIR"));
    let login = format!("{dir}/{{port}}.cnf");
    let overrides = format!(
        "[listen]\nnode = '127.0.0.1:{}'\nclient = '127.0.0.1:{}'\n\
         advertise_node = '127.0.0.1:{node_port}'\nadvertise_client = '127.0.0.1:{client_port}'\n\
         [reseed]\ncommand = ['{root}/deploy/reseed/copy-mariadb', '--ssh', 'sh {dir}/ssh', '--state-dir', '{dir}/state', \
         '--defaults-file', '{login}', '--stop', 'mariadb --defaults-file={login} -e SHUTDOWN || true', \
         '--start', 'touch {dir}/start']\n",
        node.node_port, node.client_port
    );
    let recorders = [
        Recorder::start(node_port, node.node_port).await,
        Recorder::start(client_port, node.client_port).await,
    ];
    (node.folder, node.client_port, node.log_level) = (setup.join("node-1"), client_port, Some("debug"));
    fs::create_dir_all(node.folder.join("conf.d")).unwrap();
    fs::write(node.folder.join("conf.d/test.toml"), overrides).unwrap();
    node.start();
    (node, recorders)
}

/// Reseeds a server, and starts it whenever systemd would.
async fn reseed(group: &Group, tapped: &mut Tapped, setup: &Path) {
    let files = tapped.files();
    tapped.earlier_files.extend(files);
    let mut command = Command::new(test_support::program());
    command
        .args(["--endpoint", &format!("127.0.0.1:{}", group.nodes[0].client_port)])
        .args(&group.client_args);
    let mut reseeding =
        command.args(["reseed", &tapped.address(), "--yes"]).stdout(Stdio::null()).spawn().unwrap();
    let deadline = Instant::now() + 3 * WAIT_TIMEOUT;
    while reseeding.try_wait().unwrap().is_none() {
        assert!(Instant::now() < deadline, "DEADLINE MISSED: the reseed ends");
        let is_mysql = tapped.server.install.flavor == Flavor::MySql;
        if tapped.server.has_exited() && (is_mysql || fs::remove_file(setup.join("start")).is_ok()) {
            tapped.kill().await;
            tapped.boot().await;
        }
        tapped.record_statements().await;
        sleep(Duration::from_millis(50)).await;
    }
    assert!(reseeding.wait().unwrap().success());
}

async fn no_password_is_recorded(flavor: Flavor) {
    let _guard = one_at_a_time().await;
    let Some(install) = Install::find(flavor) else { return };
    let folder = tempfile::tempdir().unwrap();
    let (setup, ports) = (folder.path().join("setup"), [free_port(), free_port()]);
    let dir = setup.display();
    run(&format!(
        "init --dir {dir} --wan --node 127.0.0.1 --node-port {} --client-port {} --http-port {} --replication-user copier",
        ports[0],
        ports[1],
        free_port()
    ));
    run(&format!("certificate server 127.0.0.1 --dir {dir} --out {dir}/db"));
    fs::create_dir(setup.join("logs")).unwrap();
    let tools = std::env::var_os("CARGO_TARGET_DIR")
        .map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("target"), PathBuf::from)
        .join("servers/mariadb-backup/bin");
    fs::write(setup.join("ssh"), format!("PATH={}:$PATH exec sh -c \"$2\"", tools.display())).unwrap();

    let mut all: Vec<Tapped> = Vec::new();
    for number in 1..=3 {
        let tapped = Tapped::start(&install, number, &setup).await;
        let socket = tapped.server.value("SELECT @@socket").await.unwrap();
        let login = format!("[client]\nuser=admin\npassword=admin\nsocket={socket}\n");
        fs::write(setup.join(format!("{}.cnf", tapped.port)), login).unwrap();
        if let Some(primary) = all.first() {
            tapped.server.replicate_from(&primary.server).await;
            let port = primary.port;
            let change = match flavor {
                Flavor::MySql => {
                    format!("STOP REPLICA; CHANGE REPLICATION SOURCE TO SOURCE_PORT={port}; START REPLICA")
                }
                Flavor::MariaDb => format!("STOP SLAVE; CHANGE MASTER TO MASTER_PORT={port}; START SLAVE"),
            };
            tapped.server.sql(&change).await;
        }
        all.push(tapped);
    }
    let file = if flavor == Flavor::MySql { "accounts-mysql.sql" } else { "accounts-mariadb.sql" };
    // The client program strips the comments, and sends one statement at a time.
    let script = fs::read_to_string(setup.join(file)).unwrap();
    let script: String = script.lines().filter(|line| !line.starts_with("--")).collect();
    let mut admin = all[0].server.root().await;
    admin.query_drop("DROP USER 'quorate'@'%'").await.unwrap();
    for statement in script.split_terminator(';') {
        admin.query_drop(statement).await.unwrap();
    }
    admin.query_drop("CREATE TABLE app.notes (id INT PRIMARY KEY, note TEXT)").await.unwrap();
    for tapped in &all {
        tapped
            .server
            .until("the accounts arrive", "SELECT COUNT(*) FROM app.notes", |rows| rows.is_some())
            .await;
    }

    let (node, node_recorders) = start_node(&setup, ports).await;
    let tls_args = |who: &str| {
        ["ca", "cert", "key"]
            .into_iter()
            .flat_map(|it| [format!("--tls-{it}"), format!("{dir}/{who}/{it}.pem")])
            .collect()
    };
    let group = Group { nodes: vec![node], client_args: tls_args("admin"), folder };
    let succeeds = |words: &[&str]| until(&words.join(" "), || group.at(1, words).code == 0);
    let is_whole = || {
        let tree = group.at(1, &["topology", "orders", "--json"]).out.replace([' ', '\n'], "");
        tree.matches("\"status\":\"ok\"").count() == 3
            && group.at(1, &["status"]).out.contains("semi-sync 1/2")
    };
    succeeds(&["discover", &all[0].address(), "--alias", "orders"]);
    succeeds(&["semi-sync", "on", "orders"]);
    let proxy_port = free_port();
    let proxy = Command::new(test_support::program())
        .args(["--endpoint", &format!("127.0.0.1:{}", ports[1])])
        .args(tls_args("proxy"))
        .args(["proxy", "--listen", &format!("127.0.0.1:{proxy_port}=orders")])
        .args(["--password-file", &format!("{dir}/proxy/proxy.password")])
        .args(["--server-ca", &format!("{dir}/proxy/servers-ca.pem")])
        .stdout(Stdio::null())
        .stderr(fs::File::create(setup.join("logs/proxy")).unwrap())
        .spawn();
    let _proxy = Proxy(proxy.unwrap());
    let app = all[0].server.app_opts();
    let write = async |id: u32| {
        let options = app.clone().tcp_port(proxy_port);
        until("the proxy listens", || std::net::TcpStream::connect(("127.0.0.1", proxy_port)).is_ok());
        let insert = format!("INSERT INTO app.notes VALUES ({id}, '{CONTROL}')");
        Conn::new(options).await.unwrap().query_drop(insert).await.unwrap();
    };
    until("the cluster is protected", is_whole);
    write(1).await;

    succeeds(&["switchover", "orders", "--to", &all[1].address()]);
    until("the cluster is whole after the switchover", is_whole);
    all[0].assert_verifies_its_source().await;
    write(2).await;
    succeeds(&["plan", "orders"]);
    group.at(1, &["check", "orders"]);

    all[1].kill().await;
    require_eventually("the failover succeeds", || {
        let latest = &group.json(1, &["recoveries", "orders"])[0];
        latest["old_primary"] == all[1].address() && latest["state"] == "succeeded"
    });
    all[1].boot().await;
    succeeds(&["reseed", &all[1].address(), "--dry-run"]);
    reseed(&group, &mut all[1], &setup).await;
    until("the cluster is whole after the reseed", is_whole);
    all[1].assert_verifies_its_source().await;
    write(3).await;

    assert_eq!(fs::metadata(setup.join("node-1/data")).unwrap().mode() & 0o777, 0o700);

    for tapped in &mut all {
        tapped.record_statements().await;
    }
    let joined = |part: &dyn Fn(&Tapped) -> Vec<u8>| all.iter().map(part).collect::<Vec<_>>().join(&0);
    let logs = |extension: &str| {
        (1..=3).flat_map(|n| fs::read(setup.join(format!("logs/{n}.{extension}"))).unwrap()).collect()
    };
    let places: [(&str, &str, Vec<u8>); 8] = [
        (
            "the process lists",
            "processlist",
            joined(&|it| Vec::from_iter(it.statements.iter().cloned()).join(&0)),
        ),
        (
            "the servers' traffic",
            CONTROL,
            joined(&|it| it.recorders.iter().flat_map(Recorder::bytes).collect()),
        ),
        (
            "the binlogs, relay logs and error logs",
            CONTROL,
            joined(&|it| [it.files(), it.earlier_files.clone()].join(&0)),
        ),
        ("the general logs", "CHANGE ", logs("general")),
        ("the slow logs", "CHANGE ", logs("slow")),
        // That begins a TLS handshake record.
        ("the node's traffic", "\x16\x03\x03", node_recorders.iter().flat_map(Recorder::bytes).collect()),
        (
            "the node's log and data",
            "orders",
            [group.nodes[0].log().into_bytes(), bytes_below(&setup.join("node-1/data"))].join(&0),
        ),
        ("the proxy's log", "orders", fs::read(setup.join("logs/proxy")).unwrap()),
    ];
    let files = ["node-1/servers.password", "node-1/replication.password", "proxy/proxy.password"];
    let passwords = files.map(|file| fs::read_to_string(setup.join(file)).unwrap());
    let search =
        Search::new(files.into_iter().zip(passwords.iter().map(|password| password.trim().as_bytes())));
    for (place, control, bytes) in &places {
        assert!(contains(bytes, control.as_bytes()), "{place} lack {control}");
        assert_eq!(search.find(bytes), None, "in {place}");
    }
    // A login without TLS would show its user name, and give away the password to whoever has the server's RSA key.
    let logins =
        ["quorate\0", "copier\0", "quorate_proxy\0"].map(|user| [&[0; 19][..], user.as_bytes()].concat());
    let traffic = &places[1].2;
    assert!(!logins.iter().any(|login| contains(traffic, login)), "a login is not encrypted");
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql() {
    no_password_is_recorded(Flavor::MySql).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb() {
    no_password_is_recorded(Flavor::MariaDb).await;
}
