//! Tests a group with certificates on both ports.

use std::{fs, path::Path};

use crate::{
    certificates::{authority, client_tls_args, leaf, node_tls_config},
    node::{Group, quorate, until},
};

#[test]
fn certificates_bind_nodes_and_clients() {
    let (nodes, clients) = (authority("nodes"), authority("clients"));
    let tls = |id: usize, folder: &Path| {
        let body = node_tls_config(id, folder, &nodes, &clients);
        if id == 1 {
            // Node 1's files have the chain in the wrong order, with the CA first.
            for (file, authority) in [("node.pem", &nodes), ("server.pem", &clients)] {
                let file = folder.join("node1").join(file);
                let own = fs::read_to_string(&file).unwrap();
                fs::write(file, authority.pem() + &own).unwrap();
            }
        }
        body
    };
    let mut group = Group::start(3, Some(&tls));
    let folder = group.folder.path().to_owned();
    leaf(&folder, "anna", &["anna"], &clients);
    leaf(&folder, "mallory", &["anna"], &nodes);
    fs::write(folder.join("ca.pem"), clients.pem()).unwrap();
    let path = |file: &str| folder.join(file).to_str().unwrap().to_owned();
    let with = |who: &str| client_tls_args(&folder, who);
    group.client_args = with("anna");
    group.init();
    group.wait_for_leader();
    // Send a change to each node. The two followers forward it over the node port.
    for n in 1..=3 {
        until("a change is accepted", || {
            group.at(n, &["--by", "bert@db1", "policy", "set", &format!("lag_s={n}")]).code == 0
        });
    }
    // The audit log has both the name from `--by` and the certificate's name, whichever node received the
    // request.
    let events = group.json_lines(1, &["events"]);
    let by = "bert@db1 (certificate of anna)";
    assert_eq!(events.iter().filter(|event| event["by"] == by).count(), 3, "{events:?}");
    for who in ["", "mallory"] {
        group.client_args = with(who);
        let output = group.at(1, &["clusters"]);
        assert_eq!(output.code, 3, "`{who}` was accepted: {}{}", output.out, output.err);
    }
    let endpoint = format!("127.0.0.1:{}", group.nodes[0].node_port);
    let mut words = vec![
        "--endpoint".to_owned(),
        endpoint,
        "clusters".into(),
        "--tls-name".into(),
        "node-1.demo.quorate".into(),
    ];
    words.extend(["--tls-ca".into(), path("node1/node-ca.pem")]);
    words.extend(["--tls-cert".into(), path("mallory.pem"), "--tls-key".into(), path("mallory.key")]);
    let output = quorate(&words.iter().map(String::as_str).collect::<Vec<_>>());
    assert_ne!(
        output.code, 0,
        "a certificate from the nodes' CA must not make a client a node: {}",
        output.out
    );
    group.client_args = with("anna");
}
