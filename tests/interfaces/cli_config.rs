//! Tests that errors in a node's configuration file name the file, line and key, say what to do, and never
//! show a password.

use std::{fs, path::Path};

use quorate_config::{Config, Secret};
use tempfile::TempDir;

const CANARY: &str = "canary-7f3a";

const VALID: &str = r#"
node_id  = 1
group    = "demo"
data_dir = "data"

[listen]
node   = "127.0.0.1:7101"
client = "127.0.0.1:7201"

[tls]
plaintext = true

[servers]
user = "quorate"
password_file = "servers.password"

[replication]
user = "repl"
password_file = "replication.password"
"#;

fn folder() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("servers.password"), format!("{CANARY}\n")).unwrap();
    fs::write(folder.path().join("replication.password"), format!("{CANARY}-2\r\nsecond line\n")).unwrap();
    folder
}

fn load(folder: &TempDir, text: &str) -> Result<Config, String> {
    let file = folder.path().join("quorate.toml");
    fs::write(&file, text).unwrap();
    Config::load(&file).map_err(|error| {
        let mut text = error.to_string().replace(&format!("{}/", folder.path().display()), "");
        let mut cause = std::error::Error::source(&error);
        while let Some(error) = cause {
            text.push_str(&format!(": {error}"));
            cause = error.source();
        }
        assert!(!text.contains(CANARY), "the error reveals a password: {text}");
        text
    })
}

fn error(text: &str) -> String {
    load(&folder(), text).expect_err("the configuration is invalid")
}

fn valid_with(from: &str, to: &str) -> String {
    assert!(VALID.contains(from), "{from}");
    VALID.replace(from, to)
}

#[test]
fn a_minimal_file_is_accepted() {
    let folder = folder();
    let config = load(&folder, VALID).unwrap();
    assert_eq!(config.data_dir, folder.path().join("data"));
    assert_eq!(config.servers.password, Secret::new(CANARY));
    assert_eq!(config.replication.password, Secret::new(format!("{CANARY}-2")));
    assert_eq!(config.servers.tls, None);
    assert_eq!(config.listen.node_advertised().to_string(), "127.0.0.1:7101");
    assert!(config.tls.node().is_none());
}

#[test]
fn no_output_format_shows_a_password() {
    let config = load(&folder(), VALID).unwrap();
    let secret = &config.servers.password;
    for text in [
        format!("{config:?}"),
        format!("{config:#?}"),
        format!("{secret} {secret:?}"),
        serde_json::to_string(secret).unwrap(),
    ] {
        assert!(!text.contains(CANARY), "{text}");
    }
}

#[test]
fn unknown_keys_get_a_suggestion() {
    for (from, to, expected) in [
        ("node_id  = 1", "node_di = 1", "quorate.toml:2: unknown key `node_di`; did you mean `node_id`?"),
        (
            "client = \"",
            "clients = \"",
            "quorate.toml:8: unknown key `listen.clients`; did you mean `client`? (allowed here: \
             node, client, ",
        ),
        (
            "plaintext = true",
            "plaintext = true\npassword_file = \"x\"",
            "quorate.toml:12: unknown key `tls.password_file`; it belongs in `[servers]`",
        ),
        (
            "plaintext = true",
            "plaintext = true\ndata_dir = \"x\"",
            "unknown key `tls.data_dir`; it belongs above the first section",
        ),
        (
            "[tls]",
            "silence_ms = 1200\n[tls]",
            "unknown key `listen.silence_ms`; this is a policy key, shared by all nodes: set it with \
             `quorate policy set silence_ms=...`",
        ),
        ("[tls]", "[tsl]\n[tls]", "unknown key `tsl`; did you mean `tls`?"),
    ] {
        let error = error(&valid_with(from, to));
        assert!(error.contains(expected), "\n{error}\nlacks\n{expected}");
    }
}

#[test]
fn a_password_in_the_file_is_refused_and_not_shown() {
    let error =
        error(&valid_with("password_file = \"servers.password\"", &format!("password = \"{CANARY}\"")));
    assert!(
        error.contains("unknown key `servers.password`; passwords cannot be stored in this file"),
        "{error}"
    );
}

#[test]
fn a_password_given_as_a_variable_name_is_not_shown() {
    let text = valid_with("password_file = \"servers.password\"", &format!("password_env = \"{CANARY}\""));
    assert!(error(&text).contains("`servers.password_env` names an environment variable that is not set"));
}

#[test]
fn wrong_values_name_the_key_and_what_is_allowed() {
    for (from, to, expected) in [
        ("node_id  = 1", "node_id = \"1\"", "quorate.toml:2: `node_id` must be a whole number, not a string"),
        ("node_id  = 1", "node_id = 0", "quorate.toml:2: `node_id` is 0; nodes are numbered from 1"),
        ("node_id  = 1", "node_id = -1", "`node_id` must be a whole number"),
        ("node_id  = 1\n", "", "quorate.toml: `node_id` is missing"),
        ("\"demo\"", "\"Demo!\"", "quorate.toml:3: `group` must be 1 to 40 characters from a-z, 0-9 and `-`"),
        ("plaintext = true", "plaintext = \"yes\"", "`tls.plaintext` must be true or false, not a string"),
        ("[listen]", "profile = \"man\"\n[listen]", "`profile` must be one of lan, wan"),
        ("127.0.0.1:7101", "127.0.0.1", "`listen.node` is wrong: `127.0.0.1` is not an address: no port"),
        (
            "127.0.0.1:7101",
            "0.0.0.0:7101",
            "`listen.node` is 0.0.0.0:7101, a wildcard address that others cannot connect to: set \
             `listen.advertise_node`",
        ),
        ("127.0.0.1:7201", "127.0.0.1:7101", "`listen.client` is 127.0.0.1:7101, the same as `listen.node`"),
        (
            "plaintext = true",
            "",
            "`tls.node_cert` is missing: the node port has no certificates, and `tls.plaintext` is not true",
        ),
        ("plaintext = true", "plaintext = true\nnode_ca = \"x\"", "`tls.node_cert` is missing"),
        (
            "user = \"quorate\"",
            "user = \"quorate\"\ntls = \"required\"",
            "`servers.tls_ca` is missing; `servers.tls = \"required\"` needs it",
        ),
        ("user = \"quorate\"\n", "", "`servers.user` is empty or missing"),
        (
            "servers.password",
            "nothing.here",
            "`servers.password_file` names nothing.here, which cannot be read: No such file",
        ),
        (
            "password_file = \"replication.password\"",
            "",
            "`replication.password_file` is missing; set it or `password_env`",
        ),
        ("[tls]", "[tls", "quorate.toml:10: "),
        ("group    = \"demo\"", "group = demo", "quorate.toml:3: "),
        ("node_id  = 1", "node_id = 1\nnode_id = 2", "duplicate key"),
    ] {
        let error = error(&valid_with(from, to));
        assert!(error.contains(expected), "\n{error}\nlacks\n{expected}");
    }
}

#[test]
fn client_limits_have_defaults_and_a_valid_range() {
    let limits = load(&folder(), VALID).unwrap().limits;
    assert_eq!((limits.client_connections, limits.client_streams), (1_024, 16_384));
    let with = |line: &str| valid_with("[tls]", &format!("[limits]\n{line}\n[tls]"));
    let limits = load(&folder(), &with("client_streams = 100")).unwrap().limits;
    assert_eq!((limits.client_connections, limits.client_streams), (1_024, 100));
    for (line, expected) in [
        (
            "client_connections = 7",
            "quorate.toml:11: `limits.client_connections` is 7; it must be 8 to 1000000",
        ),
        ("client_streams = 1000001", "`limits.client_streams` is 1000001; it must be 8 to 1000000"),
        ("client_streams = -1", "`limits.client_streams`"),
        ("client_stream = 9", "unknown key `limits.client_stream`; did you mean `client_streams`?"),
    ] {
        let error = error(&with(line));
        assert!(error.contains(expected), "\n{error}\nlacks\n{expected}");
    }
}

#[test]
fn a_missing_section_is_named() {
    let text = VALID.split("[replication]").next().unwrap().to_owned();
    assert!(
        error(&text).contains("`replication` is missing: add a section `[replication]`"),
        "{}",
        error(&text)
    );
}

#[test]
fn an_empty_password_is_refused() {
    let folder = folder();
    fs::write(folder.path().join("servers.password"), "\n").unwrap();
    assert!(load(&folder, VALID).unwrap_err().contains("`servers.password_file` names an empty password"));
}

/// Certificate problems are reported when the file is loaded, not later when connections to the node fail.
mod certificates {
    use super::*;
    use rcgen::{CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};

    fn new_ca(name: &str) -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    /// Issues a certificate and writes it to `FILE.pem` and its key to `FILE.key`.
    fn leaf(
        folder: &Path,
        file: &str,
        names: &[&str],
        issuer: &CertifiedIssuer<'static, KeyPair>,
        expired: bool,
    ) {
        let names: Vec<String> = names.iter().map(|n| (*n).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        if expired {
            params.not_before = date_time_ymd(2020, 1, 1);
            params.not_after = date_time_ymd(2020, 2, 1);
        }
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, issuer).unwrap();
        fs::write(folder.join(format!("{file}.pem")), certificate.pem()).unwrap();
        fs::write(folder.join(format!("{file}.key")), key.serialize_pem()).unwrap();
    }

    fn with_tls() -> String {
        valid_with(
            "plaintext = true",
            "node_ca = \"ca.pem\"\nnode_cert = \"node.pem\"\nnode_key = \"node.key\"\n\
             client_ca = \"ca.pem\"\nclient_cert = \"client.pem\"\nclient_key = \"client.key\"",
        )
    }

    fn prepared() -> (TempDir, CertifiedIssuer<'static, KeyPair>) {
        let folder = folder();
        let ca = new_ca("ours");
        fs::write(folder.path().join("ca.pem"), ca.pem()).unwrap();
        leaf(folder.path(), "node", &["node-1.demo.quorate"], &ca, false);
        leaf(folder.path(), "client", &["localhost"], &ca, false);
        (folder, ca)
    }

    #[test]
    fn valid_certificates_are_accepted() {
        let (folder, _) = prepared();
        let config = load(&folder, &with_tls()).unwrap();
        assert_eq!(config.tls.node().unwrap().cert, folder.path().join("node.pem"));
        assert!(config.tls.client().is_some() && config.warnings().is_empty());
    }

    /// Clients cannot connect until the certificate is replaced, but the node can still monitor and fail
    /// over.
    #[test]
    fn an_expired_client_port_certificate_is_only_a_warning() {
        let (folder, ca) = prepared();
        leaf(folder.path(), "client", &["localhost"], &ca, true);
        let config = load(&folder, &with_tls()).unwrap();
        assert!(config.warnings()[0].contains("`tls.client_cert`"), "{:?}", config.warnings());
    }

    #[test]
    fn invalid_certificates_are_rejected_with_the_reason() {
        let assert_rejected = |make: &dyn Fn(&Path, &CertifiedIssuer<'static, KeyPair>), expected: &str| {
            let (folder, ca) = prepared();
            make(folder.path(), &ca);
            let error = load(&folder, &with_tls()).unwrap_err();
            assert!(error.contains(expected), "\n{error}\nlacks\n{expected}");
        };
        assert_rejected(
            &|f, ca| leaf(f, "node", &["node-1.demo.quorate"], ca, true),
            "`tls.node_cert` names node.pem, which expired 2",
        );
        assert_rejected(
            &|f, _| leaf(f, "node", &["node-1.demo.quorate"], &new_ca("theirs"), false),
            "`tls.node_cert` names node.pem, which was not issued by the CA in `tls.node_ca`",
        );
        assert_rejected(
            &|f, ca| leaf(f, "node", &["node-2.demo.quorate"], ca, false),
            "which lacks this node's name `node-1.demo.quorate` (its DNS names: node-2.demo.quorate)",
        );
        assert_rejected(
            &|f, _| fs::write(f.join("client.pem"), "hello").unwrap(),
            "`tls.client_cert` names client.pem, which contains no PEM certificate",
        );
        assert_rejected(
            &|f, _| fs::remove_file(f.join("node.key")).unwrap(),
            "`tls.node_key` names node.key, which cannot be read: No such file",
        );
        assert_rejected(
            &|f, _| fs::copy(f.join("node.pem"), f.join("node.key")).map(|_| ()).unwrap(),
            "`tls.node_key` names node.key, which contains no PEM private key",
        );
    }
}
