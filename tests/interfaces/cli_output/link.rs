//! The program under the names `orchestrator` and `orchestrator-client`.

use std::{net::SocketAddr, os::unix::process::CommandExt as _, process::Command};

use crate::{
    api_grpc::{fake::Fake, world::Log},
    cli_output::Output,
};

async fn run_as(name: &str, node: SocketAddr, line: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.arg0(name).env_clear().env("QUORATE_ENDPOINTS", node.to_string()).args(line.split(' '));
    let run = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    Output { code: run.status.code().unwrap_or(-1), out: text(run.stdout), err: text(run.stderr) }
}

#[tokio::test(flavor = "multi_thread")]
async fn noop_changes_nothing() {
    let fake = Fake::leading(Log::with_orders());
    let node = fake.serve().await;
    for line in [
        "-c relocate -i db3 -d db1 --noop",
        "--noop -c graceful-master-takeover -a orders -d db2",
        "-c begin-downtime -i db4 -r disk --noop=true",
        "-c tag -i db4 --tag old -noop",
        "-c forget -i db3 --noop",
        "-c disable-global-recoveries --noop",
        "-c api --path forget-cluster/orders --noop",
        "-c reelect --noop",
    ] {
        let output = run_as("orchestrator", node, line).await;
        assert!(
            output.code == 0 && output.out.starts_with("noop, nothing was changed"),
            "{line}: {}{}",
            output.out,
            output.err
        );
    }
    let refused = run_as("orchestrator", node, "-c relocate -i db2 -d db3 --noop").await;
    assert!(refused.code != 0 && refused.err.contains("cannot replicate from"), "{}", refused.err);
    assert!(fake.submitted.lock().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_print_what_the_old_binary_printed() {
    let node = Fake::leading(Log::with_orders()).serve().await;
    for (line, expected) in [
        ("-c clusters-alias", "db1:3306\torders\n"),
        ("-c instance-status -i db1", "[0s,ok,8.4.2,rw,ROW,>>,GTID]\n"),
        ("-c find --pattern ^db[24]:", "db2:3306\ndb4:3306\n"),
        ("-c tag -i db2,db4 --tag role=backup", "db2:3306\ndb4:3306\n"),
        ("-c tags -i db2", "role=backup\n"),
        ("-c tag-value -i db2 --tag role", "backup\n"),
        ("-c untag -i db2 --tag role", "db2:3306\n"),
        ("-c tagged --tag role", "db4:3306\n"),
        ("-c untag-all --tag role=backup", "db4:3306\n"),
        ("-c submit-pool-instances --pool web -i db2,db4", "web\n"),
        ("-c cluster-pool-instances", "db1:3306\torders\tweb\tdb2:3306\ndb1:3306\torders\tweb\tdb4:3306\n"),
        ("-c register-candidate -i db4", "db4:3306\n"),
        ("-c bulk-promotion-rules", "db4:3306 prefer\n"),
        ("-c which-master -i db1", ""),
    ] {
        let output = run_as("orchestrator", node, line).await;
        assert_eq!((output.code, output.out.as_str()), (0, expected), "{line}: {}", output.err);
    }
    assert_eq!(run_as("orchestrator-client", node, "-c clusters-alias").await.out, "db1:3306,orders\n");
}
