//! The commands that only write files: `init`, `certificate` and `manpages`.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
};

use quorate_config::Config;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _};
use webpki::{EndEntityCert, KeyUsage};

use super::{Output, run_at};

/// Runs a command line, whose words are separated by spaces, with `--dir`.
async fn run_in(dir: &Path, line: &str) -> Output {
    let args: Vec<&str> = line.split(' ').chain(["--dir", dir.to_str().unwrap()]).collect();
    run_at(&["127.0.0.1:1".to_owned()], &args).await
}

async fn succeed_in(dir: &Path, line: &str) -> Output {
    let output = run_in(dir, line).await;
    assert_eq!(output.code, 0, "{line}: {}", output.err);
    output
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap()
}

/// Returns whether the CA in `dir` vouches for a certificate with this name and usage.
fn is_valid(dir: &Path, file: &str, name: &str, usage: KeyUsage) -> bool {
    let [ca, leaf] = ["ca.pem", file].map(|name| CertificateDer::from_pem_file(dir.join(name)).unwrap());
    let anchors = [webpki::anchor_from_trusted_cert(&ca).unwrap()];
    let leaf = EndEntityCert::try_from(&leaf).unwrap();
    leaf.verify_for_usage(webpki::ALL_VERIFICATION_ALGS, &anchors, &[], UnixTime::now(), usage, None, None)
        .is_ok()
        && leaf.verify_is_valid_for_subject_name(&ServerName::try_from(name).unwrap()).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_gets_a_valid_configuration_and_certificate() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let line =
        "init --group eu --node Q1.example=a\"b\\c --node 10.0.0.2 --node [fd00::3]=dc3 --name *.lb.example";
    let output = succeed_in(dir, line).await;
    for (id, host) in [(1, "q1.example"), (2, "10.0.0.2"), (3, "fd00::3")] {
        let config = Config::load(&dir.join(format!("node-{id}/quorate.toml"))).unwrap();
        assert_eq!((config.node_id, config.access_warnings()), (id, vec![]));
        assert_eq!(config.datacenter.as_deref(), [Some("a\"b\\c"), None, Some("dc3")][id as usize - 1]);
        let file = format!("node-{id}/tls/node.pem");
        assert!(is_valid(dir, &file, &format!("node-{id}.eu.quorate"), KeyUsage::client_auth()));
        assert!(is_valid(dir, &file, host, KeyUsage::server_auth()));
        assert!(is_valid(dir, &file, "a.lb.example", KeyUsage::server_auth()));
    }
    assert!(read(dir, "node-1/quorate.toml").contains("\"3=[fd00::3]:7101\""));
    assert!(is_valid(dir, "admin/cert.pem", "admin", KeyUsage::client_auth()));
    assert!(!is_valid(dir, "proxy/cert.pem", "proxy", KeyUsage::server_auth()));
    for secret in
        ["ca.key", "admin/key.pem", "node-1/tls/node.key", "node-3/servers.password", "accounts-mysql.sql"]
    {
        assert_eq!(fs::metadata(dir.join(secret)).unwrap().permissions().mode() & 0o777, 0o600, "{secret}");
    }
    for (user, file) in [
        ("quorate", "node-1/servers.password"),
        ("repl", "node-2/replication.password"),
        ("quorate_proxy", "proxy/proxy.password"),
    ] {
        let password = read(dir, file).trim().to_owned();
        assert!(
            read(dir, "accounts-mysql.sql").contains(&format!("'{user}'@'%' IDENTIFIED BY '{password}'"))
        );
        assert!(!read(dir, "accounts-mariadb.sql").contains(&password));
        assert!(!output.out.contains(&password));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_has_distinct_ports_and_the_grants_that_the_scenarios_run_with() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    succeed_in(dir, "init --node 127.0.0.1 --node 127.0.0.1 --node-port 9101 --servers-tls off").await;
    let config = Config::load(&dir.join("node-2/quorate.toml")).unwrap();
    assert_eq!((config.listen.node.port, config.listen.client.port), (9102, 7202));
    assert_eq!(config.data_dir, dir.join("node-2/data"));
    let grants = |sql: String| -> Vec<String> {
        let is_grant = |line: &&str| line.starts_with("GRANT") && line.contains("TO 'quorate'");
        sql.lines()
            .take_while(|line| !line.starts_with("-- Optional"))
            .filter(is_grant)
            .map(str::to_owned)
            .collect()
    };
    for flavor in ["mysql", "mysql57", "mariadb"] {
        let tested = read(Path::new(env!("CARGO_MANIFEST_DIR")), &format!("chaos/grants/{flavor}.sql"));
        assert_eq!(grants(read(dir, &format!("accounts-{flavor}.sql"))), grants(tested), "{flavor}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_further_set_of_credentials_needs_no_editing() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    succeed_in(dir, "init --node a").await;
    let line = format!("init --credentials billing --servers-ca {}", dir.join("ca.pem").display());
    let output = succeed_in(dir, &line).await;
    let set = dir.join("credentials-billing");
    for folder in ["conf.d", "credentials"] {
        fs::rename(set.join("node").join(folder), dir.join("node-1").join(folder)).unwrap();
    }
    let config = Config::load(&dir.join("node-1/quorate.toml")).unwrap();
    let billing = &config.credentials["billing"];
    assert_eq!([&billing.servers.user, &billing.replication.user], ["quorate_billing", "repl_billing"]);
    let hashes = regex::Regex::new(r"\*[0-9A-F]{40}").unwrap();
    for script in ["accounts-mysql.sql", "accounts-mysql57.sql", "accounts-mariadb.sql"] {
        let mut expected = read(dir, script)
            .replace("'quorate'@", "'quorate_billing'@")
            .replace("`quorate`@", "`quorate_billing`@")
            .replace("'repl'@", "'repl_billing'@")
            .replace("replication.password", "credentials/billing/replication.password");
        for file in ["servers.password", "replication.password"] {
            let password = read(dir, &format!("node-1/credentials/billing/{file}"));
            assert!(!output.out.contains(password.trim()));
            expected = expected.replace(read(dir, &format!("node-1/{file}")).trim(), password.trim());
        }
        assert_eq!(hashes.replace_all(&read(&set, script), "*"), hashes.replace_all(&expected, "*"));
    }
    assert!(run_in(dir, &line).await.err.contains("already exists"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_written_if_one_file_exists_or_an_argument_is_invalid() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    fs::create_dir(dir.join("node-2")).unwrap();
    symlink(dir.join("missing"), dir.join("node-2/servers.password")).unwrap();
    for (line, code, cause) in [
        ("init --node a --node b", 1, "servers.password already exists"),
        ("init", 2, "--node HOST"),
        ("init --node a --node A", 2, "listed twice"),
        ("init --node a --node b --node c --node d --node e --node f --node g --node h", 2, "at most 7"),
        ("init --node a:7101", 2, "has a port"),
        ("init --node a,b,c", 2, "not a host name"),
        ("init --node a=dc1,b=dc2", 2, "its own --node"),
        ("init --node a --node localhost", 2, "loopback"),
        ("init --node ::1 --node ::1 --client-port 7102", 2, "overlap"),
        ("init --node a --group Main", 2, "a group's name"),
        ("init --node a --name *.main.quorate", 2, "wildcard"),
        ("init --node a --replication-user o'neil", 2, "--replication-user"),
        ("init --credentials default", 2, "--credentials takes"),
        ("init --credentials ../a", 2, "--credentials takes"),
        ("init --credentials a --replication-user quorate_a", 2, "other than `quorate_a`"),
        ("init --credentials a --node a", 2, "cannot be used with"),
        ("certificate client anna", 1, "cannot read"),
    ] {
        let output = run_in(dir, line).await;
        assert!(output.code == code && output.err.contains(cause), "{line}: {}", output.err);
        assert_eq!(fs::read_dir(dir).unwrap().count(), 1, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ca_issues_further_certificates_without_overwriting() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    succeed_in(dir, "init --group eu --node a").await;
    for line in ["certificate node 4 d", "certificate client anna", "certificate server db1 10.0.0.1"] {
        succeed_in(dir, line).await;
    }
    assert!(is_valid(dir, "node-4/tls/node.pem", "node-4.eu.quorate", KeyUsage::client_auth()));
    assert!(is_valid(dir, "anna/cert.pem", "anna", KeyUsage::client_auth()));
    assert!(is_valid(dir, "server-db1/cert.pem", "10.0.0.1", KeyUsage::server_auth()));
    assert!(!is_valid(dir, "server-db1/cert.pem", "db1", KeyUsage::client_auth()));

    let key = read(dir, "node-1/tls/node.key");
    assert!(run_in(dir, "certificate node 1 a").await.err.contains("already exists"));
    assert_eq!(read(dir, "node-1/tls/node.key"), key);
    assert!(run_in(dir, "certificate client node-1.eu.quorate").await.err.contains("cannot name a client"));
    fs::write(dir.join("ca.key"), key).unwrap();
    assert!(run_in(dir, "certificate client bob").await.err.contains("is not the key of"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_commands_have_man_pages_with_their_examples() {
    let temp = tempfile::tempdir().unwrap();
    let output = run_at(&["127.0.0.1:1".to_owned()], &["manpages", temp.path().to_str().unwrap()]).await;
    assert_eq!(output.code, 0, "{}", output.err);
    assert!(read(temp.path(), "quorate.1").contains(".SH \"EXIT CODES\""));
    assert!(
        read(temp.path(), "quorate-policy-apply.1").contains(".SH EXAMPLES\n.nf\n  quorate policy apply")
    );
}
