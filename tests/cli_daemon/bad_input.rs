//! Checks that the real binary rejects bad input without changing anything, and says what is wrong, where,
//! and what to do.

use std::fs;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use crate::{
    certificates::{authority, client_tls_args, leaf, node_tls_config},
    node::{Group, Node, free_port, quorate, until},
};

/// Asserts that `quorate serve` exits with 1, prints all `fragments`, and creates no data directory.
fn assert_start_fails(node: &Node, fragments: &[&str]) {
    let output = quorate(&["serve", "--config", &node.config()]);
    assert_eq!(output.code, 1, "{}{}", output.out, output.err);
    for fragment in fragments {
        assert!(output.err.contains(fragment), "{}\nlacks {fragment}", output.err);
    }
    assert!(!node.folder.join("data").exists(), "a failed start must not create the data directory");
}

#[test]
fn a_wrong_file_stops_the_start() {
    let folder = tempfile::tempdir().unwrap();
    for (from, to, expected) in [
        ("group = ", "gruop = ", &["quorate.toml:2: unknown key `gruop`", "did you mean `group`?"][..]),
        ("node_id = 1", "node_id = \"one\"", &["quorate.toml:1: `node_id` must be a whole number"]),
        (
            "data_dir",
            "silence_ms = \"1.2s\"\ndata_dir",
            &["this is a policy key", "quorate policy set silence_ms="],
        ),
        ("servers.password", "no-such-file", &["`servers.password_file`", "no-such-file", "cannot be read"]),
    ] {
        let node = Node::new(1, folder.path(), "plaintext = true");
        let text = fs::read_to_string(node.config()).unwrap();
        assert!(text.contains(from), "{from}");
        fs::write(node.config(), text.replacen(from, to, 1)).unwrap();
        assert_start_fails(&node, expected);
    }
    let output = quorate(&["serve", "--config", "/no/such/quorate.toml"]);
    assert!(output.code == 1 && output.err.contains("/no/such/quorate.toml"), "{}", output.err);
}

#[test]
fn a_wrong_certificate_stops_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let (nodes, clients, theirs) = (authority("nodes"), authority("clients"), authority("theirs"));
    let body = node_tls_config(1, folder.path(), &nodes, &clients);
    let node = Node::new(1, folder.path(), &body);
    leaf(&node.folder, "node", &["node-1.demo.quorate"], &theirs);
    assert_start_fails(&node, &["`tls.node_cert`", "node.pem", "was not issued by the CA in `tls.node_ca`"]);

    let mut params = CertificateParams::new(vec!["node-1.demo.quorate".to_owned()]).unwrap();
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2020, 2, 1);
    let key = KeyPair::generate().unwrap();
    fs::write(node.folder.join("node.pem"), params.signed_by(&key, &nodes).unwrap().pem()).unwrap();
    fs::write(node.folder.join("node.key"), key.serialize_pem()).unwrap();
    assert_start_fails(&node, &["`tls.node_cert`", "node.pem", "expired"]);
}

/// Covers a client certificate from the wrong CA, a wrong `--tls-ca`, and a client without TLS.
#[test]
fn a_client_with_a_wrong_certificate_is_told_so() {
    let (nodes, clients, theirs) = (authority("nodes"), authority("clients"), authority("theirs"));
    let tls = |id: usize, folder: &std::path::Path| node_tls_config(id, folder, &nodes, &clients);
    let mut group = Group::start(1, Some(&tls));
    let folder = group.folder.path().to_owned();
    fs::write(folder.join("ca.pem"), clients.pem()).unwrap();
    leaf(&folder, "anna", &["anna"], &clients);
    leaf(&folder, "stranger", &["anna"], &theirs);
    group.client_args = client_tls_args(&folder, "anna");
    group.init();
    until("a client with a valid certificate is accepted", || group.at(1, &["clusters"]).code == 0);
    let endpoint = format!("127.0.0.1:{}", group.nodes[0].client_port);

    group.client_args = client_tls_args(&folder, "stranger");
    let output = group.at(1, &["clusters"]);
    assert!(output.code == 3 && output.err.contains(&endpoint), "{}", output.err);
    assert!(output.err.contains("certificate"), "{}", output.err);
    fs::write(folder.join("ca.pem"), theirs.pem()).unwrap();
    group.client_args = client_tls_args(&folder, "anna");
    let output = group.at(1, &["clusters"]);
    assert!(output.code == 3 && output.err.contains(&endpoint), "{}", output.err);
    assert!(output.err.contains("certificate"), "{}", output.err);
    group.client_args = vec![];
    let output = group.at(1, &["clusters"]);
    assert!(output.code == 3 && output.err.contains("--tls-ca"), "without TLS: {}", output.err);
}

#[test]
fn wrong_words_and_units_change_nothing() {
    let group = Group::start(1, None);
    group.init();
    group.wait_for_leader();
    let before = group.json(1, &["policy", "get"]);
    for (args, code, expected) in [
        (&["policy", "set", "silense_ms=1200"][..], 1, "did you mean silence_ms?"),
        (&["policy", "set", "silence_ms=5parsecs"], 2, "`5parsecs` has an unsupported unit"),
        (&["policy", "set", "silence_ms=1"], 1, "it must be at least 500"),
        (&["policy", "set", "lag_s=ten"], 2, "`lag_s`"),
        (&["downtime", "db1:3306", "--for", "2fortnights", "--why", "x"], 2, "2fortnights"),
        (&["discover", "no port here:x"], 1, "address"),
        (&["topology", "orders"], 1, "unknown cluster `orders`"),
        (&["clustres"], 2, "clusters"),
    ] {
        let output = group.at(1, args);
        assert_eq!(output.code, code, "{args:?}: {}{}", output.out, output.err);
        assert!(output.err.contains(expected), "{args:?}: {}\nlacks {expected}", output.err);
    }
    assert_eq!(group.json(1, &["policy", "get"]), before);
}

#[test]
fn nobody_there_is_no_leader_and_is_told_apart() {
    let closed_port = format!("127.0.0.1:{}", free_port());
    let output = quorate(&["--endpoint", &closed_port, "clusters"]);
    assert!(output.code == 3 && output.err.contains(&closed_port), "{}", output.err);
    let mut group = Group::start(3, None);
    group.init();
    group.wait_for_leader();
    for node in &mut group.nodes[1..] {
        node.kill();
    }
    let mut output = group.at(1, &["policy", "set", "lag_s=20"]);
    until("node 1 reports that it has no quorum", || {
        output = group.at(1, &["policy", "set", "lag_s=20", "--timeout", "5s"]);
        output.code == 4
    });
    assert!(output.err.contains("majority") || output.err.contains("no leader"), "{}", output.err);
    let again = group.at(1, &group.init_args());
    assert!(again.code == 1 && again.err.contains("already"), "a second init: {}", again.err);
}
