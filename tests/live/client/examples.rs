//! Runs the clients in `examples/` against real nodes: each watches the primary, triggers a switchover and
//! acknowledges a failover.

use std::{
    fs::{self, File},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command},
};

use quorate_model::server::Flavor;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};

use crate::{
    client::{TestEnv, python},
    servers::one_at_a_time,
};
use test_support::node::until;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// One example client.
struct Example {
    name: &'static str,
    /// The program, followed by its script if it is an interpreter.
    program: Vec<PathBuf>,
}

impl Example {
    fn command(&self, env: &TestEnv, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program[0]);
        command.args(&self.program[1..]).env_remove("QUORATE_TLS_CA");
        command.arg(format!("127.0.0.1:{}", env.group.nodes[1].client_port)).args(arguments);
        command
    }

    /// Runs the client, asserts that it succeeded, and returns its output.
    fn run(&self, env: &TestEnv, arguments: &[&str]) -> String {
        let output = self.command(env, arguments).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{} {arguments:?}: {errors}", self.name);
        String::from_utf8(output.stdout).unwrap()
    }
}

/// A running `watch`. Dropping it kills its process group, because the shell script has children.
struct Watch {
    name: &'static str,
    process: Child,
    output: PathBuf,
}

impl Watch {
    fn start(example: &Example, env: &TestEnv) -> Self {
        let output = env.group.folder.path().join(format!("watch-{}", example.name));
        let mut command = example.command(env, &["watch", "orders"]);
        command.stdout(File::create(&output).unwrap()).process_group(0);
        Self { name: example.name, process: command.spawn().unwrap(), output }
    }

    fn wait_for(&mut self, primary: &str) {
        let line = format!("primary: {primary}\n");
        until(&format!("the {} watch prints {primary}", self.name), || {
            assert!(self.process.try_wait().unwrap().is_none(), "the {} watch exited", self.name);
            fs::read_to_string(&self.output).unwrap().ends_with(&line)
        });
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
    }
}

/// Returns the Rust example. `scripts/test` has already built it, but `cargo test --test live` has not.
fn rust_example() -> PathBuf {
    let program = Path::new(env!("CARGO_BIN_EXE_quorate")).with_file_name("examples").join("client");
    if !program.exists() {
        let mut build = Command::new(env!("CARGO"));
        build.args(["build", "--package", "quorate-example", "--example", "client"]).current_dir(ROOT);
        assert!(build.status().unwrap().success(), "the Rust example does not build");
    }
    program
}

/// Returns the examples that can run here, and prints a "skipped" line for each of the others.
fn examples() -> Vec<Example> {
    let folder = Path::new(ROOT).join("examples");
    let mut examples = vec![Example { name: "Rust", program: vec![rust_example()] }];
    if let Some(python) = python() {
        examples.push(Example { name: "Python", program: vec![python, folder.join("client.py")] });
    }
    match ["grpcurl", "jq"].into_iter().find(|tool| Command::new(tool).arg("--version").output().is_err()) {
        Some(tool) => eprintln!("skipped: examples/grpcurl.sh, because {tool} is not installed"),
        None => examples.push(Example { name: "grpcurl", program: vec![folder.join("grpcurl.sh")] }),
    }
    examples
}

fn summary(env: &TestEnv) -> Value {
    env.group.json(2, &["clusters"])[0].clone()
}

/// Waits until the primary can be replaced and every watch has printed it, and returns its address.
fn settle(env: &TestEnv, watches: &mut [Watch]) -> String {
    until("a switchover is possible", || {
        let output = env.group.at(2, &["switchover", "orders", "--dry-run", "--json"]);
        let plan: Value = serde_json::from_str(&output.out).unwrap_or_default();
        plan["blocked_by"] == json!([]) && env.is_healthy() && summary(env)["problems"] == json!([])
    });
    let primary = summary(env)["primary"].as_str().unwrap().to_owned();
    for watch in watches {
        watch.wait_for(&primary);
    }
    primary
}

pub async fn watch_switch_over_and_acknowledge(flavor: Flavor) {
    let _guard = one_at_a_time().await;
    let examples = examples();
    let Some(env) = TestEnv::start(flavor).await else { return };
    env.group.json(2, &["discover", &env.address(1), "--alias", "orders"]);
    settle(&env, &mut []);
    let mut watches: Vec<Watch> = examples.iter().map(|example| Watch::start(example, &env)).collect();

    for example in &examples {
        let name = example.name;
        let old = settle(&env, &mut watches);
        let printed = example.run(&env, &["switchover", "orders"]);
        let new = settle(&env, &mut watches);
        assert_ne!(new, old, "{name}");
        assert_eq!(printed, format!("switched over from {old} to {new}\n"), "{name}");

        let forced = ["failover", "orders", "--waive", "verdict", "--waive", "loss"];
        let plan = env.group.json(2, &[&forced[..], &["--dry-run"]].concat());
        assert!(plan["lost"] != "" || plan["loss_doubt"] != "", "a waived loss is not ruled out: {plan}");
        let failover = env.group.json(2, &forced);
        let (id, comment) = (failover["id"].to_string(), "the \"disk\" was replaced");
        let printed = example.run(&env, &["ack", "orders", comment]);
        assert!(printed.contains(&format!("acknowledged recovery {id}\n")), "{name}: {printed}");
        let record = env.group.json(2, &["recovery", &id]);
        assert_eq!(record["acknowledged"]["comment"], comment, "{name}: {record}");

        let refused = example.command(&env, &["switchover", "no-such-cluster"]).output().unwrap();
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && errors.contains("no-such-cluster"), "{name}: {errors}");
    }
    settle(&env, &mut watches);
}
