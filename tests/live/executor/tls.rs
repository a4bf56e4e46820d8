//! Tests which TLS settings and account a replication channel gets when a server is pointed at a source, and
//! the check for missing grants.

use quorate_model::replication_tls::ReplicationTls;
use quorate_session::{Account, Secret};

use super::{
    certificates::{authority, leaf},
    *,
};
use crate::servers::my_cnf::because;

on_both! {
    a_channel_is_encrypted_where_the_source_offers_it_and_stays_so,
    a_former_primary_gets_its_earlier_tls_settings_back,
    a_replica_that_verifies_certificates_rejects_a_source_of_another_ca,
    a_new_channel_connects_with_the_default_certificate,
    a_replica_keeps_its_account_if_the_configured_one_is_rejected,
    a_replica_gets_the_configured_account_if_the_plugin_of_its_own_is_not_loaded,
    missing_grants_are_found,
}

/// Certificates for servers on loopback, all issued by one CA.
struct ServerCertificates(tempfile::TempDir);

impl ServerCertificates {
    fn new(install: &Install) -> Self {
        let folder = tempfile::tempdir().unwrap();
        if install.has_old_tls() {
            live::rsa::write_certificates(folder.path());
            return Self(folder);
        }
        let ca = authority("servers");
        std::fs::write(folder.path().join("ca.pem"), ca.pem()).unwrap();
        leaf(folder.path(), "server", &["127.0.0.1"], &ca);
        Self(folder)
    }

    fn path(&self, file: &str) -> String {
        self.0.path().join(file).display().to_string()
    }

    async fn start(&self, install: &Install, number: u32) -> Server {
        let options = [("ca", "ca.pem"), ("cert", "server.pem"), ("key", "server.key")]
            .map(|(option, file)| format!("--ssl-{option}={}", self.path(file)));
        Server::start(install, number, &because("the test verifies certificates against its own CA", options))
            .await
    }
}

/// Starts a server that offers no TLS.
async fn start_without_tls(install: &Install, number: u32) -> Server {
    Server::start(install, number, &because("the test needs a server without TLS", [install.without_tls()]))
        .await
}

async fn replicate_with_verification(replica: &Server, source: &Server, ca: &str) {
    replica.replicate_from(source).await;
    replica.sql(&match replica.install.flavor {
        Flavor::MySql => format!(
            "STOP REPLICA IO_THREAD; CHANGE REPLICATION SOURCE TO SOURCE_SSL=1, SOURCE_SSL_CA='{ca}', \
             SOURCE_SSL_VERIFY_SERVER_CERT=1; START REPLICA IO_THREAD"
        ),
        Flavor::MariaDb => format!(
            "STOP SLAVE; CHANGE MASTER TO MASTER_SSL=1, MASTER_SSL_CA='{ca}', MASTER_SSL_VERIFY_SERVER_CERT=1; START SLAVE"
        ),
    })
    .await;
}

fn pointed_at(source: &Server) -> Action {
    Action::Point { channel: channel(), options: source.as_source(), semi_sync_replica: None, wait: true }
}

async fn a_channel_is_encrypted_where_the_source_offers_it_and_stays_so(install: Install) {
    let certificates = ServerCertificates::new(&install);
    let (with, without) = (certificates.start(&install, 1).await, start_without_tls(&install, 2).await);
    let replica = Server::start(&install, 3, &[]).await;
    let executor = executor(1);
    let target = replica.target().await;
    with.sql("ALTER USER repl REQUIRE SSL").await;
    for (source, encrypted) in [(&without, false), (&with, true)] {
        let facts = done(run(&executor, &target, pointed_at(source)).await).facts.expect("facts");
        assert_eq!(facts.channels[0].tls, encrypted);
        assert_eq!(facts.channels[0].receiver, Receiver::Running);
    }
    for mode in [ReplicationTls::Preferred, ReplicationTls::Required] {
        let mut options = options(1);
        options.channels.tls = mode;
        let step = Step::new(target.clone(), pointed_at(&without));
        let executor = Executor::new(options);
        executor.inspect(&with.address(), false, WAIT_TIMEOUT).await.expect("an inspection");
        let end = run_within(&executor, &step, WAIT_TIMEOUT).await;
        assert!(matches!(&end, StepEnd::Refused { why } if why.contains("does not offer TLS")), "{end}");
        let channel = replica.facts().await.channels.remove(0);
        assert_eq!((channel.tls, channel.source), (true, with.address()));
    }
}

async fn a_former_primary_gets_its_earlier_tls_settings_back(install: Install) {
    let certificates = ServerCertificates::new(&install);
    let (one, two) = (certificates.start(&install, 1).await, certificates.start(&install, 2).await);
    let ca = certificates.path("ca.pem");
    replicate_with_verification(&two, &one, &ca).await;
    let executor = executor(1);
    executor.inspect(&two.address(), false, WAIT_TIMEOUT).await.expect("an inspection");
    let until = one.facts().await.executed;
    let target = two.target().await;
    done(run(&executor, &target, Action::Detach { channel: channel(), until }).await);
    // Inspect the server again while it has no channel, as happens while it is the primary.
    executor.inspect(&two.address(), false, WAIT_TIMEOUT).await.expect("an inspection");
    done(run(&executor, &target, pointed_at(&one)).await);
    let access = executor.inspect(&two.address(), false, WAIT_TIMEOUT).await.expect("an inspection");
    let tls = access.channels[0].tls.as_ref().expect("the channel is encrypted");
    assert_eq!(tls.get("SSL_CA"), Some(&ca));
    assert_eq!(tls.get("SSL_VERIFY_SERVER_CERT").map(String::as_str), Some("1"));
}

async fn a_replica_that_verifies_certificates_rejects_a_source_of_another_ca(install: Install) {
    let (certificates, foreign) = (ServerCertificates::new(&install), ServerCertificates::new(&install));
    let (one, two) = (certificates.start(&install, 1).await, certificates.start(&install, 2).await);
    let (stranger, replica) = (foreign.start(&install, 3).await, Server::start(&install, 4, &[]).await);
    let ca = certificates.path("ca.pem");
    replicate_with_verification(&replica, &one, &ca).await;
    let (executor, target) = (executor(1), replica.target().await);
    for (source, is_trusted) in [(&two, true), (&stranger, false), (&one, true)] {
        // The IO thread retries a rejected certificate, so that step lasts until its deadline.
        let deadline = if is_trusted { WAIT_TIMEOUT } else { Duration::from_secs(5) };
        let end = run_within(&executor, &Step::new(target.clone(), pointed_at(source)), deadline).await;
        assert_eq!(end.is_done(), is_trusted, "{end}");
        let channel = replica.facts().await.channels.remove(0);
        assert_eq!(channel.source, source.address());
        assert_eq!(channel.receiver == Receiver::Running, is_trusted, "{channel:?}");
        let access = executor.inspect(&replica.address(), false, WAIT_TIMEOUT).await.expect("an inspection");
        let tls = access.channels[0].tls.as_ref().expect("the channel is encrypted");
        assert_eq!(tls.get("SSL_CA"), Some(&ca));
        assert_eq!(tls.get("SSL_VERIFY_SERVER_CERT").map(String::as_str), Some("1"));
    }
}

/// From 11.4 on, MariaDB makes a certificate at each start, and a new channel verifies it with the account's password.
/// Earlier versions offer no TLS by default.
async fn a_new_channel_connects_with_the_default_certificate(install: Install) {
    if install.flavor == Flavor::MySql {
        return;
    }
    let (mut source, replica) =
        (Server::start(&install, 1, &[]).await, Server::start(&install, 2, &[]).await);
    let (executor, target) = (executor(1), replica.target().await);
    let facts = done(run(&executor, &target, pointed_at(&source)).await).facts.expect("facts");
    let has_certificate = facts.version.at_least((11, 4, 0));
    assert_eq!((facts.channels[0].receiver, facts.channels[0].tls), (Receiver::Running, has_certificate));
    let access = executor.inspect(&replica.address(), false, WAIT_TIMEOUT).await.expect("an inspection");
    let verifies = access.channels[0].tls.as_ref().and_then(|tls| tls.get("SSL_VERIFY_SERVER_CERT"));
    assert_eq!(verifies.map(String::as_str), has_certificate.then_some("1"));
    source.kill();
    source.boot().await;
    let dump_threads = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE COMMAND='Binlog Dump'";
    source.until("the replica accepts the restarted source", dump_threads, |count| count == Some("1")).await;
}

/// If the configured replication user or password is wrong, the replica keeps using its current account.
async fn a_replica_keeps_its_account_if_the_configured_one_is_rejected(install: Install) {
    let (one, two) = pair(&install).await;
    let three = Server::start(&install, 3, &[]).await;
    for (user, password) in [("repl", "canary-wrong"), ("nobody", "canary-wrong")] {
        let replication = Account { user: user.into(), password: Secret::new(password), ..replication() };
        let executor = Executor::new(ExecutorOptions { replication, ..options(1) });
        let target = two.target().await;
        let to = if user == "repl" { &three } else { &one };
        let report = done(run(&executor, &target, pointed_at(to)).await);
        assert_eq!(report.facts.expect("facts").channels[0].receiver, Receiver::Running, "{user}");
    }
    // The configured account can log in from the node, but that does not prove that it can from the replica's
    // host.
    let node_options = options(1);
    let known = node_options.channels.known.clone();
    Executor::new(node_options).inspect(&three.address(), false, WAIT_TIMEOUT).await.expect("an inspection");
    let wrong = Account { password: Secret::new("canary-wrong"), ..replication() };
    let mut elsewhere = ExecutorOptions { replication: wrong, ..options(1) };
    elsewhere.channels.known = known;
    let report = done(run(&Executor::new(elsewhere), &two.target().await, pointed_at(&three)).await);
    assert_eq!(report.facts.expect("facts").channels[0].receiver, Receiver::Running);
    done(run(&executor(1), &two.target().await, pointed_at(&one)).await);
    // If the source rejects the replica's current account, the replica gets the configured one.
    three.sql("DROP USER repl; CREATE USER other IDENTIFIED BY 'canary-other'; GRANT REPLICATION SLAVE ON *.* TO other").await;
    let replication =
        Account { user: "other".into(), password: Secret::new("canary-other"), ..replication() };
    let executor = Executor::new(ExecutorOptions { replication, ..options(1) });
    let report = done(run(&executor, &two.target().await, pointed_at(&three)).await);
    assert!(report.note.contains("now uses the configured one"), "{}", report.note);
}

/// This happens to accounts with `mysql_native_password` after an upgrade to MySQL 8.4.
async fn a_replica_gets_the_configured_account_if_the_plugin_of_its_own_is_not_loaded(install: Install) {
    let (_one, two) = pair(&install).await;
    let three = Server::start(&install, 3, &[]).await;
    let change_plugin = match install.flavor {
        Flavor::MySql => "UPDATE mysql.user SET plugin='auth_socket' WHERE user='repl'",
        Flavor::MariaDb => {
            "UPDATE mysql.global_priv SET priv=JSON_SET(priv,'$.plugin','pam') WHERE user='repl'"
        }
    };
    three
        .sql("CREATE USER other IDENTIFIED BY 'canary-other'; GRANT REPLICATION SLAVE ON *.* TO other")
        .await;
    three.sql(&format!("SET SESSION sql_log_bin=0; {change_plugin}; FLUSH PRIVILEGES")).await;
    let replication =
        Account { user: "other".into(), password: Secret::new("canary-other"), ..replication() };
    let executor = Executor::new(ExecutorOptions { replication, ..options(1) });
    let report = done(run(&executor, &two.target().await, pointed_at(&three)).await);
    assert!(report.note.contains("now uses the configured one"), "{}", report.note);
}

async fn missing_grants_are_found(install: Install) {
    use quorate_core::analysis::checks::grants::missing;
    use quorate_model::access::Login;
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let inspect_server =
        async || executor.inspect(&server.address(), true, WAIT_TIMEOUT).await.expect("an inspection");
    let access = inspect_server().await;
    assert_eq!(missing(&access), vec![]);
    assert!(access.replication.allows_replication() && access.movers.is_empty(), "{access:?}");
    assert!(access.clock_off_ms.is_some_and(|ms| ms.abs() < 2_000), "{access:?}");
    let all: &[&str] = match install.flavor {
        Flavor::MySql if install.is_mysql_5_7() => &["REPLICATION SLAVE", "RELOAD", "SUPER"],
        Flavor::MySql => &[
            "REPLICATION SLAVE",
            "RELOAD",
            "REPLICATION_SLAVE_ADMIN",
            "SYSTEM_VARIABLES_ADMIN",
            "CONNECTION_ADMIN",
        ],
        Flavor::MariaDb => &[
            "RELOAD",
            "REPLICATION MASTER ADMIN",
            "REPLICATION SLAVE ADMIN",
            "READ_ONLY ADMIN",
            "CONNECTION ADMIN",
        ],
    };
    for grant in all {
        server.sql(&format!("REVOKE {grant} ON *.* FROM quorate")).await;
        let found = missing(&*inspect_server().await);
        assert_eq!(found.len(), 1, "{grant}: {found:?}");
        // Running the suggested statement fixes the problem.
        server.sql(&found[0].1).await;
        assert_eq!(missing(&*inspect_server().await), vec![], "{grant}");
    }
    server.sql("REVOKE ALL ON quorate.* FROM quorate").await;
    server.sql(&missing(&*inspect_server().await)[0].1).await;
    // A privilege may also come from a role that is activated at login.
    let role = match install.flavor {
        Flavor::MySql => "SET DEFAULT ROLE ops TO quorate",
        Flavor::MariaDb => "SET DEFAULT ROLE ops FOR quorate",
    };
    let role = format!(
        "CREATE ROLE ops; GRANT RELOAD ON *.* TO ops; GRANT ops TO quorate; REVOKE RELOAD ON *.* FROM quorate; {role}"
    );
    match install.is_mysql_5_7() {
        true => eprintln!("skipped: MySQL 5.7 has no roles"),
        false => server.sql(&role).await,
    }
    assert_eq!(missing(&*inspect_server().await), vec![]);

    server.sql("REVOKE REPLICATION SLAVE ON *.* FROM repl").await;
    assert!(!inspect_server().await.replication.allows_replication());
    server.sql("ALTER USER repl IDENTIFIED BY 'canary-new'").await;
    let refused = inspect_server().await;
    assert!(matches!(refused.replication, Login::Refused { code: 1045, .. }), "{refused:?}");
    assert!(!format!("{refused:?}").contains("canary"));
}
