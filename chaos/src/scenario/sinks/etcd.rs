//! A real etcd cluster of three members, of which the one that the nodes use freezes.

use crate::{
    install::{self, bundle::Bundle},
    process::{Proc, ProcessSpec},
    scenario::primary_faults,
    test_env::TestEnv,
    wait,
};
use anyhow::{Context, Result};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use rustix::process::Signal;
use std::{
    fs,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

const KEY: &str = "mysql/master/orders";
const TIMEOUT: Duration = Duration::from_secs(60);

struct Member {
    port: u16,
    process: Proc,
}

/// Freezes one etcd member and kills the primary. The sink's timeout is an hour, so only the per-endpoint
/// timeout can get the leader past the frozen member.
pub async fn member_frozen(env: &mut TestEnv<'_>) -> Result<()> {
    let members = start(env)?;
    let urls: Vec<String> =
        members.iter().map(|member| format!("http://127.0.0.1:{}", member.port)).collect();
    for member in &members {
        let is_up = async || range(member.port).await.ok().filter(|response| response.contains("revision"));
        wait::every(Duration::from_millis(100), "etcd to elect a leader", TIMEOUT, is_up).await?;
    }
    for node in &env.group.nodes {
        let file = node.log().with_file_name("quorate.toml");
        let store = format!("\n[stores.kv]\netcd = {urls:?}\nprefix = \"mysql/master\"\n");
        fs::write(&file, fs::read_to_string(&file)? + &store)?;
        node.signal(Signal::HUP)?;
    }
    env.group.json(&["alias", &env.primary().address(), "orders"]).await?;
    let sinks = r#"sinks={"kv": {"to": {"store": "kv"}, "timeout_ms": 3600000}}"#;
    env.group.json(&["policy", "set", sinks]).await?;
    until_published(&members[2], &env.primary().address()).await?;

    members[0].process.signal(Signal::STOP)?;
    members[0].process.wait_stopped().await?;
    let killed = Instant::now();
    let old = env.primary().address();
    let watch = async {
        let changed = async || published(&members[2]).await.filter(|value| *value != base64(&old));
        wait::every(Duration::from_millis(50), "etcd to hold another primary", TIMEOUT, changed)
            .await
            .map(|_| killed.elapsed())
    };
    let (recovered, took) = tokio::join!(primary_faults::kill(env), watch);
    recovered?;
    env.record.notes.push(format!("etcd held the new primary {} ms after the kill", took?.as_millis()));
    until_published(&members[2], &env.primary().address()).await
}

fn start(env: &TestEnv<'_>) -> Result<Vec<Member>> {
    let program = install::program(&Bundle::etcd(), "etcd")?;
    let ports: Vec<_> = (0..3).map(|n| (env.net.port(2379 + 2 * n), env.net.port(2380 + 2 * n))).collect();
    let peers: Vec<String> =
        ports.iter().map(|(_, peer)| format!("m{peer}=http://127.0.0.1:{peer}")).collect();
    let start_one = |&(port, peer): &(u16, u16)| {
        let data = env.run_dir.path().join(format!("etcd-{peer}"));
        // An earlier run may have left its data.
        let _ = fs::remove_dir_all(&data);
        let args = [
            format!("--name=m{peer}"),
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls=http://127.0.0.1:{port}"),
            format!("--advertise-client-urls=http://127.0.0.1:{port}"),
            format!("--listen-peer-urls=http://127.0.0.1:{peer}"),
            format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"),
            format!("--initial-cluster={}", peers.join(",")),
        ];
        let start = ProcessSpec {
            name: format!("etcd-{peer}"),
            program: program.clone(),
            args: args.map(Into::into).into(),
            env: Vec::new(),
            log: data.with_extension("log"),
            namespace: None,
        };
        Ok(Member { port, process: Proc::start(env.run_dir, start)? })
    };
    ports.iter().map(start_one).collect()
}

async fn until_published(member: &Member, address: &str) -> Result<()> {
    let holds = async || published(member).await.filter(|value| *value == base64(address));
    wait::every(Duration::from_millis(50), &format!("etcd to hold {address}"), TIMEOUT, holds).await.map(drop)
}

/// Returns the primary that a member holds, in base64.
async fn published(member: &Member) -> Option<String> {
    let response: serde_json::Value = serde_json::from_str(&range(member.port).await.ok()?).ok()?;
    Some(response["kvs"][0]["value"].as_str()?.to_owned())
}

async fn range(port: u16) -> Result<String> {
    let body = format!(r#"{{"key": "{}"}}"#, base64(KEY));
    let exchange = async {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        let request = format!("POST /v3/kv/range HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response.split_once("\r\n\r\n").context("the response has no body")?.1.to_owned())
    };
    timeout(Duration::from_secs(1), exchange).await?
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}
