//! Tests of `conf.d`, the environment variables, `peers` and `discover`.

use std::{fs, os::unix::fs::symlink};

use tempfile::TempDir;

use super::*;

const MAIN: &str = r#"node_id = 1
group = "demo"
data_dir = "data-{node_id}"
[listen]
node = "127.0.0.1:7101"
client = "127.0.0.1:7201"
[tls]
plaintext = true
[servers]
user = "quorate"
password_file = "password"
[replication]
user = "repl"
password_file = "password"
"#;
const WILDCARD: (&str, &str) = ("listen.toml", "[listen]\nnode = '0.0.0.0:7101'\nclient = '[::]:7201'");

/// Creates a directory with the main file and these files in `conf.d`.
fn folder(drop_ins: &[(&str, &str)]) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    fs::create_dir(folder.path().join("conf.d")).expect("created");
    fs::write(folder.path().join("quorate.toml"), MAIN).expect("written");
    fs::write(folder.path().join("password"), "secret").expect("written");
    for (name, text) in drop_ins {
        fs::write(folder.path().join("conf.d").join(name), text).expect("written");
    }
    folder
}

fn load(folder: &TempDir, variables: &[(&str, &str)]) -> Result<Config, String> {
    let lookup =
        |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, value)| OsString::from(*value));
    Config::load_with(&folder.path().join("quorate.toml"), lookup)
        .map_err(|error| error.to_string().replace(&format!("{}/", folder.path().display()), ""))
}

#[test]
fn drop_ins_merge_tables_and_replace_lists_in_lexical_order() {
    let folder = folder(&[
        ("9-last.toml", "\u{feff}datacenter = 'last'\r\n[rights]\r\nadmins = ['b']\r\n"),
        (
            "10-first.toml",
            "datacenter = 'first'\nservers.user = 'q'\n[rights]\nadmins = ['a']\nviewers = ['v']",
        ),
        ("20-empty.toml", ""),
    ]);
    let config = load(&folder, &[]).expect("valid");
    assert_eq!(config.datacenter.as_deref(), Some("last"));
    assert_eq!(config.rights.admins, ["b"]);
    assert_eq!(config.rights.viewers, ["v"]);
    assert_eq!((config.servers.user.as_str(), config.servers.password.reveal()), ("q", "secret"));
    let names = ["quorate.toml", "conf.d/10-first.toml", "conf.d/20-empty.toml", "conf.d/9-last.toml"];
    assert_eq!(config.files, names.map(|name| folder.path().join(name)));
}

#[test]
fn leftovers_are_ignored_and_links_are_followed() {
    let names = [".a.toml", ".#a.toml", "#a.toml#", "a.toml~", "a.toml.dpkg-old", "a.toml.rpmnew", "README"];
    let folder = folder(&names.map(|name| (name, "not TOML")));
    // The layout of a Kubernetes ConfigMap volume.
    let directory = folder.path().join("conf.d");
    fs::create_dir(directory.join("..2026_01_01")).expect("created");
    fs::write(directory.join("..2026_01_01/a.toml"), "data_dir = 'other'").expect("written");
    symlink("..2026_01_01", directory.join("..data")).expect("linked");
    symlink("..data/a.toml", directory.join("a.toml")).expect("linked");
    let config = load(&folder, &[]).expect("valid");
    assert_eq!((config.files.len(), config.data_dir), (2, folder.path().join("other")));

    symlink("nowhere", directory.join("b.toml")).expect("linked");
    assert_eq!(load(&folder, &[]).expect_err("a dangling link"), "conf.d/b.toml cannot be read");
}

#[test]
fn errors_name_the_drop_in_and_its_line() {
    for (text, expected) in [
        ("\n[listen", "conf.d/b.toml:2: "),
        ("\n\ngroup = 5", "conf.d/b.toml:3: `group` must be a quoted string"),
        ("\ngroup = 'Demo!'", "conf.d/b.toml:2: `group` must be 1 to 40"),
        ("[listen]\nnodes = 'a:1'", "conf.d/b.toml:2: unknown key `listen.nodes`; did you mean `node`?"),
        ("\nlimits.client_streams = 1", "conf.d/b.toml:2: `limits.client_streams` is 1"),
        ("[servers]\npassword_file = 'gone'", "conf.d/b.toml:2: `servers.password_file` names gone,"),
        ("\n[webhooks.chat]\nbody = ''", "conf.d/b.toml:2: `webhooks.chat.url` is missing"),
        ("peers = [\n'1=a:1',\n'b:1',\n]", "conf.d/b.toml:3: `peers` is wrong: `b:1` has no id"),
        ("peers = '1=a:1'", "conf.d/b.toml:1: `peers` must be a list in square brackets, not a string"),
        ("peers = ['1=a:1', '1=b:1']", "conf.d/b.toml:1: `peers` lists node 1 twice"),
        ("peers = ['1=a:1', '2=A:1']", "conf.d/b.toml:1: `peers` lists the address a:1 twice"),
        ("peers = ['1=0.0.0.0:1']", "conf.d/b.toml:1: `peers` has 0.0.0.0:1, a wildcard"),
        ("discover = ['a,b']", "conf.d/b.toml:1: `discover` is wrong: `a,b` is not one address"),
        ("discover = ['a', 'a:3306']", "conf.d/b.toml:1: `discover` lists a:3306 twice"),
        ("[[discover]]\nserver = 'a'\nalais = 'x'", "conf.d/b.toml:3: unknown key `discover.alais`; did you"),
        ("discover = [{ server = 'a', alias = 'x y' }]", "conf.d/b.toml:1: `discover` is wrong: `x y` is"),
    ] {
        let folder =
            folder(&[("a.toml", "group = 'first'\n"), ("b.toml", text), ("c.toml", "profile = 'wan'")]);
        let error = load(&folder, &[]).expect_err(text);
        assert!(error.starts_with(expected), "\n{error}\nlacks\n{expected}");
    }
}

#[test]
fn variables_override_the_files_unless_they_are_empty() {
    let folder = folder(&[WILDCARD, ("a.toml", "datacenter = 'file'\ndiscover = ['old']")]);
    let variables = [
        ("QUORATE_NODE_ID", " 2\n"),
        ("QUORATE_PEERS", "1=a:7101, 2=b:7102,"),
        ("QUORATE_DATACENTER", ""),
        ("QUORATE_DISCOVER", "db1,orders=db2:3307"),
        ("QUORATE_HOLD_UPGRADE", "True"),
        ("QUORATE_PORT", "tcp://10.0.0.1:7201"),
    ];
    let config = load(&folder, &variables).expect("valid");
    assert_eq!((config.node_id, config.hold_upgrade, config.datacenter.as_deref()), (2, true, Some("file")));
    assert_eq!(config.listen.node_advertised().to_string(), "b:7102");
    assert_eq!(config.listen.client_advertised().to_string(), "b:7201");
    let listed = [
        ListedServer { server: Address::new("db1", 3306), alias: None },
        ListedServer { server: Address::new("db2", 3307), alias: Some("orders".into()) },
    ];
    assert_eq!(config.discover, listed);
    assert_eq!(config.variables.len(), 4);

    let text = "a\"\ngroup = 'other' \\";
    let variables = [
        ("QUORATE_DATACENTER", text),
        ("QUORATE_ADVERTISE_NODE", "n:1"),
        ("QUORATE_ADVERTISE_CLIENT", "c:2"),
    ];
    let config = load(&folder, &variables).expect("valid");
    assert_eq!((config.group.as_str(), config.datacenter.as_deref()), ("demo", Some(text)));
    assert_eq!(config.listen.names(), ["n", "c"]);
}

#[test]
fn a_pod_takes_its_id_from_its_peer_entry_or_its_ordinal() {
    let folder = folder(&[("peers.toml", "peers = ['1=q-0.q:1', '4=q-1.q:1', '3=q-2.q:1']")]);
    for (ordinal, id, expected) in [("0", "", 1), ("other-11", "", 12), ("q-1", "", 4), ("q-1", "7", 7)] {
        let config =
            load(&folder, &[("QUORATE_NODE_ORDINAL", ordinal), ("QUORATE_NODE_ID", id)]).expect("valid");
        assert_eq!(
            (config.node_id, config.data_dir),
            (expected, folder.path().join(format!("data-{expected}")))
        );
    }
}

#[test]
fn a_bad_variable_is_refused_with_its_name_and_cause() {
    for (name, value, cause) in [
        ("QUORATE_NODE_ID", "one", "is not a whole number"),
        ("QUORATE_NODE_ID", "0", "nodes are numbered from 1"),
        ("QUORATE_NODE_ORDINAL", "-1", "neither a number"),
        ("QUORATE_NODE_ORDINAL", "quorate-7d9f-x2", "neither a number"),
        ("QUORATE_PEERS", "1=a", "no port"),
        ("QUORATE_PEERS", "1=a:1,1=b:1", "lists node 1 twice"),
        ("QUORATE_ADVERTISE_NODE", "$(POD).q:7101", "was not expanded"),
        ("QUORATE_ADVERTISE_CLIENT", "0.0.0.0:1", "wildcard"),
        ("QUORATE_DISCOVER", "[\"db1\"]", "without quotes"),
        ("QUORATE_HOLD_UPGRADE", "maybe", "neither true nor false"),
    ] {
        let error = load(&folder(&[]), &[(name, value)]).expect_err(value);
        assert!(error.contains(name) && error.contains(cause), "{error}");
    }
}
