//! Tests that nodes form their group from the environment, and that a wiped node does not form another.

use std::fs;

use crate::node::{Group, Node, until};

#[test]
fn peers_form_the_group_once_and_a_wiped_founder_stays_out() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (1..=3).map(|id| Node::new(id, folder.path(), "plaintext = true")).collect();
    let peers: Vec<String> =
        nodes.iter().map(|node| format!("{}=127.0.0.1:{}", node.id, node.node_port)).collect();
    for node in &mut nodes {
        let text = fs::read_to_string(node.config()).unwrap();
        fs::write(node.config(), text.replace(&format!("node_id = {}\n", node.id), "")).unwrap();
        node.environment = vec![
            ("QUORATE_NODE_ORDINAL".into(), format!("quorate-{}", node.id - 1)),
            ("QUORATE_PEERS".into(), peers.join(",")),
        ];
    }
    let mut group = Group { nodes, client_args: vec![], folder };
    let is_member = |group: &Group, n| group.json(n, &["nodes", "status", "--stale"])["initialised"] == true;

    group.nodes[2].start();
    group.nodes[0].start();
    until("the founder waits for node 2", || group.nodes[0].log().contains("form the group: node 2 at"));
    assert!(!is_member(&group, 1), "a majority of the peers must not form the group");

    group.nodes[1].start();
    until("all nodes are members", || (1..=3).all(|n| is_member(&group, n)));
    group.wait_for_leader();

    group.nodes[0].kill();
    fs::remove_dir_all(group.nodes[0].folder.join("data")).unwrap();
    fs::remove_file(group.nodes[0].folder.join("log")).unwrap();
    group.nodes[0].start();
    until("the wiped node reports what to do", || {
        group.nodes[0].log().contains("will neither vote nor form a group")
    });
    assert!(group.nodes[0].log().contains("quorate nodes replace 1"), "{}", group.nodes[0].log());
    assert!(!is_member(&group, 1), "a wiped node must not form a group");
}
