//! The processes that run the simulated servers. There are several if one would exceed the limit on open
//! files.

use crate::{
    harness_error::harness_failure,
    process::{Proc, ProcessSpec},
    run_dir::RunDir,
    template::tail,
    wait,
};
use anyhow::{Context, Result};
use chaos_farm::{
    control::{Report, Request},
    floor,
    layout::{Layout, MEMBERS},
};
use clap::Args;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::Duration;

/// The most connections that one node opens to one server.
const CONNECTIONS_PER_NODE: usize = 3;
/// Open files that are left for anything but servers and their connections.
const SPARE_FILES: usize = 100;
const RESPOND_WITHIN: Duration = Duration::from_secs(30);

/// Arguments of the hidden subcommand that runs one process of simulated servers.
#[derive(Args)]
pub struct ServeArgs {
    first_cluster: usize,
    end_cluster: usize,
    primaries_in_first_datacenter: usize,
    control_socket: PathBuf,
}

/// Serves until the process is killed.
pub fn serve(args: &ServeArgs) -> Result<u8> {
    let layout = Layout { primaries_in_first: args.primaries_in_first_datacenter };
    chaos_farm::serve(layout, args.first_cluster..args.end_cluster, &args.control_socket)?;
    Ok(0)
}

/// The running servers. Dropping this kills them.
pub struct SimulatedServers {
    pub layout: Layout,
    /// Number of clusters.
    pub clusters: usize,
    /// Each process with the path of its control socket.
    processes: Vec<(Proc, PathBuf)>,
    socket: UnixDatagram,
}

impl SimulatedServers {
    /// Starts the servers and waits until all of them listen.
    pub async fn start(
        run: &RunDir,
        layout: Layout,
        clusters: usize,
        nodes: u64,
    ) -> Result<SimulatedServers> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
        let files = maximum.map_or(usize::MAX, |maximum| maximum as usize).saturating_sub(SPARE_FILES);
        if files < clusters * MEMBERS {
            return Err(harness_failure("a node needs an open file for each server; raise `ulimit -Hn`"));
        }
        let per_process =
            (files / (MEMBERS * (1 + CONNECTIONS_PER_NODE * nodes as usize))).clamp(1, clusters);
        let directory = run.sockets().join(format!("fleet{clusters}"));
        let _ = std::fs::remove_dir_all(&directory);
        std::fs::create_dir(&directory)?;
        let log = run.path().join("simulated-servers.log");
        let mut processes = Vec::new();
        for first in (0..clusters).step_by(per_process) {
            let path = directory.join(first.to_string());
            let numbers = [first, clusters.min(first + per_process), layout.primaries_in_first];
            let words = ["simulated-servers".to_owned()].into_iter().chain(numbers.map(|n| n.to_string()));
            let spec = ProcessSpec {
                name: "simulated servers".into(),
                program: std::env::current_exe()?,
                args: words.map(Into::into).chain([path.clone().into_os_string()]).collect(),
                env: Vec::new(),
                log: log.clone(),
                namespace: None,
            };
            processes.push((Proc::start(run, spec)?, path));
        }
        for (process, path) in &processes {
            let settled = async || (path.exists() || process.ended()).then_some(());
            wait::until("the simulated servers to listen", RESPOND_WITHIN, settled).await?;
            if process.ended() {
                return Err(harness_failure(format!("the simulated servers did not start:\n{}", tail(&log))));
            }
        }
        let socket = UnixDatagram::bind(directory.join("harness"))?;
        socket.set_read_timeout(Some(RESPOND_WITHIN))?;
        Ok(SimulatedServers { layout, clusters, processes, socket })
    }

    /// Sends a request to every process, and returns the sum of their reports.
    pub fn request(&self, request: &Request) -> Result<Report> {
        let (request, mut buffer) = (serde_json::to_vec(request)?, vec![0; 256 * 1024]);
        let mut reports = Vec::new();
        for (_, path) in &self.processes {
            let length = self.socket.send_to(&request, path).and_then(|_| self.socket.recv(&mut buffer));
            let length = length.context("the simulated servers do not respond")?;
            reports.push(serde_json::from_slice(&buffer[..length])?);
        }
        Ok(reports.into_iter().reduce(Report::merge).unwrap_or_default())
    }

    pub fn report(&self) -> Result<Report> {
        self.request(&Request::Report)
    }

    /// Returns the CPU time of one probe in a bare loop. It blocks the calling thread for `duration`.
    pub fn measure_floor(&self, duration: Duration) -> Result<Duration> {
        floor::measure(self.layout, self.clusters, duration)
            .map_err(|error| harness_failure(format!("measuring the floor: {error}")))
    }
}
