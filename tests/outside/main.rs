//! A program that uses the released library: it applies logs to a state, plans a failover and starts a node.
//!
//! It compiles against release 72005cbd too, and `tests/released/72005cbd/program.txt` is what it prints there. `--print` prints instead
//! of comparing, and may be followed by another file of logs.

use std::{collections::BTreeMap, error::Error, fmt::Write as _, io::Read as _, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use quorate::{
    core::{
        plan::{
            choose::DecisionInputs,
            preview::{self, PreviewRequest},
            revoked,
        },
        replicated::{Change, Command, Outcome, RecoveryKind, State},
        step::{Step, StepEnd},
        structure::Target,
    },
    daemon::{
        actors,
        ports::{Ports, Probe, Servers, host::SystemHost, peers::GrpcPeers},
    },
    executor::Permit,
    model::{address::Address, facts::ServerFacts, server::ServerId},
    probe::{ProbeEvent, ProbeSettings, ProbeTarget},
    raft::{Options, Raft},
    session::{ReadError, SessionError},
};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
};
use tonic::transport::{Server, server::TcpIncoming};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Logs with every command of feature level 12, separated by empty lines. An entry is a command or a set of voters.
const LOGS: &[u8] = include_bytes!("../released/72005cbd/logs.jsonl.gz");
/// The command that adopts a cluster, and the facts of its replicas.
const CLUSTER: &str = include_str!("../released/72005cbd/cluster.json");

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip_while(|word| word != "--print").collect();
    let mut logs = String::new();
    match arguments.get(1) {
        Some(file) => logs = std::fs::read_to_string(file)?,
        None => drop(flate2::read::GzDecoder::new(LOGS).read_to_string(&mut logs)?),
    }
    let (adoption, facts): (Change, _) = serde_json::from_str(CLUSTER)?;
    let mut output = String::new();
    for log in logs.split_terminator("\n\n") {
        apply(log, &mut output)?;
    }
    plan(adoption.clone(), facts, &mut output)?;
    tokio::runtime::Runtime::new()?.block_on(start_node(adoption, &mut output))?;
    match arguments.is_empty() {
        true => assert_eq!(output, include_str!("../released/72005cbd/program.txt")),
        false => print!("{output}"),
    }
    Ok(())
}

fn apply(log: &str, output: &mut String) -> Result<()> {
    let (mut state, mut done) = (State::default(), BTreeMap::<&str, u32>::new());
    for (line, index) in log.lines().zip(1..) {
        if let Ok(voters) = serde_json::from_str(line) {
            state.set_voters(voters);
            continue;
        }
        let command: Command = serde_json::from_str(line)?;
        assert_eq!(serde_json::to_string(&command)?, line);
        if let Outcome::Done { .. } = state.apply(index, &command) {
            *done.entry(command.change.name()).or_default() += 1;
        }
    }
    Ok(writeln!(
        output,
        "{} commands of {} kinds give {}",
        done.values().sum::<u32>(),
        done.len(),
        state.hash()
    )?)
}

fn plan(change: Change, facts: BTreeMap<ServerId, ServerFacts>, output: &mut String) -> Result<()> {
    let mut state = State::default();
    state.apply(
        1,
        &Command { at_ms: 1, wall_ms: 1, node: 1, term: 1, by: "test".into(), request_id: None, change },
    );
    let cluster = state.clusters.values().next().ok_or("the cluster was not adopted")?;
    let request = PreviewRequest {
        kind: RecoveryKind::Failover,
        to: None,
        waived: Vec::new(),
        kill_writers: false,
        revoked: revoked::select(cluster, |_| false),
        semi_sync: None,
    };
    let decision =
        preview::decide(&state, cluster, &request, &DecisionInputs { facts, ..Default::default() })?;
    for (stage, steps) in preview::stages(&state, cluster, &request, &decision) {
        writeln!(output, "{stage}: {}", steps.iter().map(Step::to_string).collect::<Vec<_>>().join(", "))?;
    }
    Ok(())
}

async fn start_node(change: Change, output: &mut String) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut options = Options::new(1, "released", folder.path().join("1"));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    (options.node_addr, options.free_bytes_min) = (listener.local_addr()?.to_string(), 0);
    let raft = Raft::open(options).await?;
    tokio::spawn(
        Server::builder().add_service(raft.grpc_service()).serve_with_incoming(TcpIncoming::from(listener)),
    );
    let (watched, mut targets) = mpsc::unbounded_channel();
    let node = actors::start(Ports {
        log: Arc::new(raft.clone()),
        peers: Arc::new(GrpcPeers::new(raft.clone())),
        servers: Arc::new(SilentServers(watched)),
        host: Arc::new(SystemHost::new(Arc::default(), Arc::default())),
    });
    raft.init([(1, raft.own_info())].into()).await?;
    raft.leadership().wait_for(|leadership| leadership.is_leader).await?;
    let (_, outcome) = node.tools.group.submit(change, "test", None).await?;
    let members = node.tools.read(|state| state.clusters.values().map(|it| it.members.len()).sum::<usize>());
    writeln!(
        output,
        "node {} has adopted {members} servers: {}",
        node.tools.node_id(),
        matches!(outcome, Outcome::Done { .. })
    )?;
    let mut addresses = Vec::new();
    for _ in 0..members {
        addresses.push(targets.recv().await.ok_or("the observer has ended")?.address.to_string());
    }
    addresses.sort();
    writeln!(output, "it watches {}", addresses.join(", "))?;
    raft.shutdown().await;
    Ok(())
}

/// An outside implementation of a port, which reports the servers that the node wants to watch.
struct SilentServers(mpsc::UnboundedSender<ProbeTarget>);

struct SilentProbe;

impl Probe for SilentProbe {
    fn urgent(&self, _: Duration) -> oneshot::Receiver<ProbeEvent> {
        oneshot::channel().1
    }
    fn reprobe(&self) {}
    fn inventory_now(&self) {}
    fn set(&self, _: ProbeSettings) {}
    fn discard(&self) {}
}

impl Servers for SilentServers {
    fn watch(&self, target: ProbeTarget, _: ProbeSettings, _: mpsc::Sender<ProbeEvent>) -> Box<dyn Probe> {
        drop(self.0.send(target));
        Box::new(SilentProbe)
    }
    fn read(&self, _: &Address) -> BoxFuture<'_, std::result::Result<ServerFacts, ReadError>> {
        Box::pin(async { Err(ReadError::Session(SessionError::Refused)) })
    }
    fn prepare(&self, _: &Target) {}
    fn forget(&self, _: &ServerId) {}
    fn drop_all(&self) {}
    fn drop_busy(&self) {}
    fn set_nodes(&self, _: Vec<u64>) {}
    fn open(
        &self,
        _: &Target,
        _: Duration,
    ) -> BoxFuture<'static, std::result::Result<tokio::time::Instant, String>> {
        Box::pin(async { Err("there is no server".to_owned()) })
    }
    fn run(&self, _: Permit, _: Step, _: Duration) -> BoxFuture<'static, StepEnd> {
        Box::pin(async { StepEnd::Refused { why: "there is no server".into() } })
    }
}
