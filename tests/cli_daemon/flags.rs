//! Checks that every flag and configuration key is either honoured or refused, and never ignored.

use std::fs;

use crate::node::{Node, quorate};

#[test]
fn flags_that_a_command_cannot_honour_are_refused() {
    for (command, flag) in [
        ("serve --config /no/file --tls-ca ca.pem", "--tls-ca"),
        ("--endpoint 127.0.0.1:1 nodes rebuild --unsafe --config /no/file", "--endpoint"),
        ("nodes restore --config /no/file --by anna backup", "--by"),
        ("--endpoint 127.0.0.1:1 --stale switchover orders", "--stale"),
        ("--endpoint 127.0.0.1:1 --stale nodes backup /no/folder/backup", "--stale"),
        ("--endpoint 127.0.0.1:1 --request-id r1 nodes remove 2", "--request-id"),
        ("--endpoint 127.0.0.1:1 --json topology orders --plain", "--plain"),
        ("--endpoint 127.0.0.1:1 semi-sync off orders --acks 2", "--acks"),
        ("--endpoint 127.0.0.1:1 events --follow --from 0 -n 3", "--limit"),
        ("proxy --stale", "--stale"),
        ("--json completions bash", "--json"),
    ] {
        let output = quorate(&command.split(' ').collect::<Vec<_>>());
        assert!(
            output.code == 2 && output.err.contains(flag),
            "{command}: exit code {}: {}",
            output.code,
            output.err
        );
    }
}

#[test]
fn checking_a_file_warns_of_missing_roles_and_refuses_rules_that_cannot_match() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(1, folder.path(), "plaintext = true");
    let base = fs::read_to_string(node.config()).unwrap();
    let check = |rights: &str| {
        fs::write(node.config(), format!("{base}[rights]\n{rights}\n")).unwrap();
        quorate(&["serve", "--check", "--json", "--config", &node.config()])
    };
    let warnings = |rights| {
        serde_json::from_str::<serde_json::Value>(&check(rights).out).unwrap()["warnings"].to_string()
    };
    assert!(warnings("").contains("no roles are set"));
    assert_eq!(warnings("admins = ['anna']"), "[]");
    for (rights, key) in [
        ("admins = ['dba-*']", "rights.admins"),
        ("admins = ['anna']\noperators_of = { '*-eu' = ['bert'] }", "rights.operators_of"),
        ("proxy_header = 'X-User'\nproxies = ['10.0.0.0/8']", "rights.proxies"),
        ("proxy_header = 'X User:'\nproxies = ['10.0.0.5']", "rights.proxy_header"),
    ] {
        let output = check(rights);
        assert!(output.code == 1 && output.err.contains(key), "{rights}: {}", output.err);
    }
}
