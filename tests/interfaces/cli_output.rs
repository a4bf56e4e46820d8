//! Tests the output and exit codes of the subcommands, by running the real binary against a fake node.
//! To regenerate the golden files, run `UPDATE_GOLDENS=1 cargo test --test interfaces cli_output` and review the diff.

mod drill;
mod failures;
mod fleet;
mod import;
mod init;
mod link;
mod policy_file;
mod prints;
mod released;
mod reseed;
mod status;
mod tls;

use crate::api_grpc::fake;
use crate::api_grpc::tls as tls_files;
use crate::api_grpc::world;
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

/// The exit code and output of a finished command.
struct Output {
    code: i32,
    out: String,
    err: String,
}

/// Runs `quorate` with these arguments against these nodes.
async fn run_at(endpoints: &[String], args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    for name in
        ["QUORATE_TLS_CA", "QUORATE_TLS_CERT", "QUORATE_TLS_KEY", "QUORATE_TLS_NAME", "NO_COLOR", "COLUMNS"]
    {
        command.env_remove(name);
    }
    command.env("QUORATE_ENDPOINTS", endpoints.join(",")).env("QUORATE_BY", "anna").args(args);
    let run = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    Output { code: run.status.code().unwrap_or(-1), out: text(&run.stdout), err: text(&run.stderr) }
}

async fn run(node: SocketAddr, args: &[&str]) -> Output {
    run_at(&[node.to_string()], args).await
}

/// Asserts that the output equals `golden/NAME`, or writes that file if `UPDATE_GOLDENS` is set.
fn check(name: &str, actual: &str) {
    let path: PathBuf =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/interfaces/cli_output/golden").join(name);
    if std::env::var_os("UPDATE_GOLDENS").is_some() {
        fs::write(&path, actual).unwrap();
        return;
    }
    let expected = fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(actual, expected, "{name} differs; the top of main.rs says how to regenerate it");
}

/// Compares a subcommand's text and JSON output with their golden files.
async fn check_both(node: SocketAddr, name: &str, args: &[&str]) {
    let output = run(node, args).await;
    assert_eq!((output.code, output.err.as_str()), (0, ""), "{args:?}: {}", output.out);
    check(&format!("{name}.txt"), &output.out);
    let mut args = args.to_vec();
    args.push("--json");
    let output = run(node, &args).await;
    assert_eq!((output.code, output.err.as_str()), (0, ""), "{args:?}: {}", output.out);
    check(&format!("{name}.json"), &output.out);
}
