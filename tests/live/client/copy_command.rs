//! Runs `deploy/reseed/copy-mariadb` against real servers, and checks that each refusal leaves the recipient's data
//! alone. A local shell takes the place of SSH. The `reseed` scenario covers the copies that succeed.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use mysql_async::{Conn, prelude::Queryable};
use quorate_model::server::Flavor;
use tempfile::TempDir;

use crate::servers::{Install, Server, my_cnf::because, one_at_a_time};

/// The exit codes of a failure that may pass, and of one that would happen again.
const FAILED: i32 = 1;
const REFUSED: i32 = 2;
/// The exit code of a failure that may pass, and that came before anything was erased.
const UNTOUCHED: i32 = 3;
const UNDER_TEST: &str = "the command must refuse this setting";

struct Hosts {
    donor: Server,
    recipient: Server,
    dir: TempDir,
    /// The sessions that hold the locks, as a node's would.
    sessions: Vec<Conn>,
}

impl Hosts {
    async fn start() -> Option<Self> {
        let install = Install::find(Flavor::MariaDb)?;
        let target =
            std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from);
        let tools = target.join("servers/mariadb-backup/bin");
        if !tools.exists() {
            eprintln!("skipped: no mariadb-backup (run `cargo chaos install`)");
            return None;
        }
        let dir = TempDir::new().unwrap();
        let path = format!("{}/bin:{}", dir.path().display(), tools.display());
        fs::write(dir.path().join("ssh"), format!("PATH={path}:$PATH exec sh -c \"$2\"")).unwrap();
        fs::create_dir(dir.path().join("bin")).unwrap();
        let (donor, recipient) =
            (Server::start(&install, 1, &[]).await, Server::start(&install, 2, &[]).await);
        let mut hosts = Self { donor, recipient, dir, sessions: Vec::new() };
        hosts.prepare().await;
        Some(hosts)
    }

    async fn prepare(&mut self) {
        self.recipient.sql("INSERT INTO app.t (v) VALUES (7); SET GLOBAL read_only=ON").await;
        self.sessions.clear();
        for server in [&self.donor, &self.recipient] {
            self.log_in(server.port, server).await;
            let mut session = server.root().await;
            session.query_drop(format!("DO GET_LOCK('lock/{}', 30)", server.port)).await.unwrap();
            self.sessions.push(session);
        }
    }

    /// Makes the option file for `port` lead to `server`.
    async fn log_in(&self, port: u16, server: &Server) {
        let socket = server.value("SELECT @@socket").await.unwrap();
        let text = format!("[client]\nuser=admin\npassword=admin\nsocket={socket}\n");
        fs::write(self.dir.path().join(format!("{port}.cnf")), text).unwrap();
    }

    fn command(&self) -> Command {
        let dir = self.dir.path().display();
        let mut command = Command::new(root().join("deploy/reseed/copy-mariadb"));
        command.args(["--ssh", &format!("sh {dir}/ssh"), "--state-dir", &format!("{dir}/state")]);
        command.args([
            "--defaults-file",
            &format!("{dir}/{{port}}.cnf"),
            "--start",
            "false",
            "--stop",
            "false",
        ]);
        for (role, port) in [("DONOR", self.donor.port), ("RECIPIENT", self.recipient.port)] {
            command.env(format!("QUORATE_{role}_HOST"), "127.0.0.1");
            command.env(format!("QUORATE_{role}_PORT"), port.to_string());
            command.env(format!("QUORATE_{role}_LOCK"), format!("lock/{port}"));
        }
        command.env("QUORATE_RESEED_TOKEN", "5").stdin(Stdio::null());
        command
    }

    async fn expect(&self, command: &mut Command, code: i32, reason: &str) {
        let output = command.output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && error.contains(reason), "{reason}: {output:?}");
        assert_eq!(error.contains("untouched\n"), code != FAILED, "{error}");
        assert_eq!(self.recipient.value("SELECT MAX(v) FROM app.t").await.as_deref(), Some("7"), "{reason}");
        assert!(self.recipient.data().join("app/t.ibd").exists(), "{reason}");
    }

    /// Expects a refusal while the shell commands `script` take the place of `program` on the hosts.
    async fn expect_with(&self, (program, script): (&str, &str), arguments: &[&str], reason: &str) {
        let file = self.dir.path().join("bin").join(program);
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        self.expect(self.command().args(arguments), REFUSED, reason).await;
        fs::remove_file(file).unwrap();
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_and_the_wrong_server_are_refused() {
    let _turn = one_at_a_time().await;
    let Some(hosts) = Hosts::start().await else { return };
    hosts.expect(hosts.command().arg("--force"), REFUSED, "unknown option").await;
    hosts.expect(hosts.command().arg("--stop"), REFUSED, "needs a value").await;
    for (name, value, code, reason) in [
        ("QUORATE_DONOR_PORT", "33 06", REFUSED, "must be a number"),
        ("QUORATE_RECIPIENT_HOST", "db 2", REFUSED, "must be a host name"),
        ("QUORATE_DONOR_LOCK", "it's", REFUSED, "must be the name of a lock"),
        ("QUORATE_RECIPIENT_LOCK", "", UNTOUCHED, "could not reach the server"),
        ("QUORATE_RECIPIENT_LOCK", "held/elsewhere", UNTOUCHED, "another server than the node"),
        ("QUORATE_RESEED_TOKEN", "4", UNTOUCHED, "a later attempt has taken over"),
    ] {
        hosts.expect(hosts.command().env(name, value), code, reason).await;
    }
    let another_service = ("systemctl", "echo 1");
    hosts.expect_with(another_service, &["--stop", "systemctl stop mariadb"], "is not this server").await;
    hosts.log_in(hosts.recipient.port, &hosts.donor).await;
    hosts.expect(&mut hosts.command(), REFUSED, "the client reaches the server on port").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_cannot_succeed_erases_nothing() {
    let _turn = one_at_a_time().await;
    let Some(mut hosts) = Hosts::start().await else { return };
    hosts.expect_with(("mbstream", "exit 127"), &["--delete-first"], "mbstream does not run").await;
    hosts.expect_with(("mariadb-backup", "exit 1"), &["--delete-first"], "mariadb-backup failed").await;
    hosts.expect_with(("df", "echo 0"), &[], "has room for 0").await;

    // A check that went on to stop the recipient would fail.
    let mut check = hosts.command();
    check.args(["--delete-first", "--check"]).env_remove("QUORATE_RESEED_TOKEN").env("QUORATE_RESEED", "5");
    let output = check.output().unwrap();
    assert!(output.status.success() && !hosts.recipient.data().join(".quorate-copy").exists(), "{output:?}");

    hosts.recipient.sql("SET GLOBAL read_only=OFF").await;
    hosts.expect(hosts.command().arg("--delete-first"), REFUSED, "is writable or has replicas").await;
    hosts.recipient.sql("SET GLOBAL read_only=ON").await;
    hosts.expect(hosts.command().arg("--delete-first"), FAILED, "'false' failed").await;

    hosts.donor.sql("CREATE DATABASE certs").await;
    fs::create_dir(hosts.recipient.data().join("certs")).unwrap();
    fs::write(hosts.recipient.data().join("certs/ca.pem"), "").unwrap();
    hosts.expect(&mut hosts.command(), REFUSED, "which is not one").await;

    let elsewhere = hosts.dir.path().display();
    hosts.donor.sql(&format!("CREATE TABLE app.far (id INT) DATA DIRECTORY='{elsewhere}'")).await;
    hosts.expect(&mut hosts.command(), REFUSED, "DATA DIRECTORY").await;
    hosts.donor.sql("DROP TABLE app.far").await;

    // The test servers have no encryption plugin, so the client reports one on the donor.
    let script = format!(
        r#"case "$*" in *{}.cnf*"= 'ENCRYPTION'"*) echo 1 ;; *) PATH=${{PATH#*:}} exec mariadb "$@" ;; esac"#,
        hosts.donor.port
    );
    hosts.expect_with(("mariadb", &script), &[], "lacks the donor's encryption keys").await;

    let install = hosts.donor.install.clone();
    for (option, reason) in [
        ("--lower-case-table-names=1".to_owned(), "lower_case_table_names=1"),
        (format!("--aria-log-dir-path={}", hosts.dir.path().display()), "outside the datadir"),
    ] {
        hosts.recipient = Server::start(&install, 2, &because(UNDER_TEST, [option])).await;
        hosts.prepare().await;
        hosts.expect(&mut hosts.command(), REFUSED, reason).await;
    }
}
