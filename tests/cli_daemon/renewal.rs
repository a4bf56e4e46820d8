//! Tests certificates and passwords that change while a node runs, and a certificate that has expired before
//! it starts.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use crate::{
    certificates::{Authority, authority, client_tls_args, leaf, node_tls_config},
    node::{Group, until},
};

/// Writes an expired certificate for the client port.
fn expired(folder: &Path, by: &Authority) {
    let mut params = CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
    (params.not_before, params.not_after) = (date_time_ymd(2019, 1, 1), date_time_ymd(2020, 1, 1));
    install(folder, &params, by);
}

fn install(folder: &Path, params: &CertificateParams, by: &Authority) {
    let key = KeyPair::generate().unwrap();
    fs::write(folder.join("server.pem"), params.signed_by(&key, by).unwrap().pem()).unwrap();
    fs::write(folder.join("server.key"), key.serialize_pem()).unwrap();
}

#[test]
fn an_expired_client_certificate_is_replaced_while_the_node_runs() {
    let (nodes, clients) = (authority("nodes"), authority("clients"));
    let tls = |id: usize, folder: &Path| {
        let body = node_tls_config(id, folder, &nodes, &clients);
        expired(&folder.join(format!("node{id}")), &clients);
        body
    };
    let mut group = Group::start(1, Some(&tls));
    let folder = group.folder.path().to_owned();
    fs::write(folder.join("ca.pem"), clients.pem()).unwrap();
    leaf(&folder, "anna", &["anna"], &clients);
    group.client_args = client_tls_args(&folder, "anna");
    let refused = group.at(1, &["nodes", "status"]);
    assert_eq!(refused.code, 3, "{}", refused.err);
    assert!(refused.err.contains("the node's certificate has expired"), "{}", refused.err);
    until("the expiry is logged", || group.nodes[0].log().contains("CLIENT PORT (key `tls.client_cert`)"));

    let own = folder.join("node1");
    // First install a certificate that does not match the key. The node keeps the old pair and logs the
    // reason.
    leaf(&own, "other", &["localhost"], &clients);
    fs::copy(own.join("other.pem"), own.join("server.pem")).unwrap();
    until("the mismatch is logged", || {
        group.nodes[0].log().contains("cannot be used; the previous ones stay in use")
    });
    leaf(&own, "server", &["localhost", "127.0.0.1"], &clients);
    until("clients can connect again", || group.at(1, &["nodes", "status", "--stale"]).code == 0);

    leaf(&own, "node", &["node-1.demo.quorate"], &nodes);
    fs::write(own.join("servers.password"), "canary-9c2e\n").unwrap();
    for what in ["the certificates of the node port", "the passwords"] {
        until(what, || group.nodes[0].log().contains(&format!("{what} were reloaded")));
    }
    group.init();
    group.wait_for_leader();
}

#[test]
fn status_warns_of_a_certificate_that_expires_soon() {
    let ca = authority("demo");
    let tls = |id: usize, folder: &Path| {
        let body = node_tls_config(id, folder, &ca, &ca);
        let mut params =
            CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
        params.not_after = (SystemTime::now() + Duration::from_secs(3 * 86_400)).into();
        install(&folder.join(format!("node{id}")), &params, &ca);
        body
    };
    let mut group = Group::start(1, Some(&tls));
    let folder = group.folder.path().to_owned();
    fs::write(folder.join("ca.pem"), ca.pem()).unwrap();
    leaf(&folder, "anna", &["anna"], &ca);
    group.client_args = client_tls_args(&folder, "anna");
    group.init();
    group.wait_for_leader();
    until("status warns", || group.at(1, &["status"]).out.contains("CertificateExpires"));
}

#[test]
fn the_ca_is_replaced_without_an_outage() {
    // Two runs of `quorate init` also give their CAs the same name.
    let (old, new) = (authority("demo"), authority("demo"));
    let mut group =
        Group::start(2, Some(&|id: usize, folder: &Path| node_tls_config(id, folder, &old, &old)));
    let (folder, both) = (group.folder.path().to_owned(), old.pem() + &new.pem());
    fs::write(folder.join("ca.pem"), &both).unwrap();
    leaf(&folder, "anna", &["anna"], &old);
    group.client_args = client_tls_args(&folder, "anna");
    group.init();
    group.wait_for_leader();
    let install = |group: &Group, trusted: &str, issuer: Option<&Authority>| {
        let reloads = |n: usize| {
            ["node port were reloaded", "reloaded the certificates of the client port"]
                .map(|line| group.nodes[n].log().matches(line).count())
        };
        let before = [0, 1].map(reloads);
        for node in &group.nodes {
            if let Some(issuer) = issuer {
                leaf(&node.folder, "node", &[&format!("node-{}.demo.quorate", node.id)], issuer);
                leaf(&node.folder, "server", &["localhost", "127.0.0.1"], issuer);
            }
            for file in ["node-ca.pem", "client-ca.pem"] {
                fs::write(node.folder.join(file), trusted).unwrap();
            }
        }
        until("both nodes have reloaded their files", || {
            // In a group of two, this read needs both nodes.
            group.json(1, &["clusters"]);
            (0..2).all(|n| reloads(n).iter().zip(before[n]).all(|(now, before)| *now > before))
        });
    };
    install(&group, &both, None);
    install(&group, &both, Some(&new));
    leaf(&folder, "anna", &["anna"], &new);
    install(&group, &new.pem(), None);

    fs::write(folder.join("ca.pem"), new.pem()).unwrap();
    group.nodes[1].kill();
    group.nodes[1].start();
    until("the nodes connect again", || group.at(2, &["clusters"]).code == 0);
    leaf(&folder, "anna", &["anna"], &old);
    assert_eq!(group.at(1, &["clusters"]).code, 3, "the old CA is no longer trusted");
}
