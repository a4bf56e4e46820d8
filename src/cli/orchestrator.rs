//! The orchestrator-compatible client. When the binary is run through a link named `orchestrator` or
//! `orchestrator-client`, it accepts their options and prints their output formats. Each command is
//! translated to an endpoint of the compatible `/api/...`, which is evaluated in this process with gRPC calls
//! to the nodes.

mod commands;
mod nodes;
mod options;
mod show;

use std::{ffi::OsString, path::Path, process::ExitCode};

use clap::Parser as _;
use tokio::sync::Mutex;

use self::{
    commands::Command,
    nodes::{DRY_RUN, Nodes},
    options::Options,
    show::Show,
};
use super::{Cli, connect::Session, error::CliError, show::style::harmless, write_out};
use crate::{
    import::config::Config,
    orchestrator::{self, Answer, Asked, Failed},
};

/// The program names that select this client.
const NAMES: [&str; 2] = ["orchestrator", "orchestrator-client"];

/// Returns whether the program was started under one of orchestrator's names.
pub fn is_called(program: Option<&OsString>) -> bool {
    let name = program.map(Path::new).and_then(Path::file_name).and_then(|name| name.to_str());
    name.is_some_and(|name| NAMES.contains(&name))
}

/// Runs the command that the arguments name.
pub async fn run(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments = arguments.map(|argument| argument.to_string_lossy().into_owned());
    match answered(arguments.collect()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}", harmless(&error.text, false));
            ExitCode::from(error.exit)
        }
    }
}

async fn answered(arguments: Vec<String>) -> Result<(), CliError> {
    let mut options = Options::read(arguments).map_err(CliError::usage)?;
    if options.is_on("version") {
        return write_out(concat!("quorate ", env!("CARGO_PKG_VERSION"), "\n"));
    }
    if options.wants_help() {
        return write_out(&commands::help());
    }
    let command = commands::find(&options).map_err(CliError::usage)?;
    command.check(&options).map_err(CliError::usage)?;
    read_config(&mut options)?;
    // Parse a dummy command line to read the connection options from the environment, as `quorate` itself
    // does.
    let connect =
        Cli::try_parse_from(["quorate", "clusters"]).map_err(|e| CliError::usage(e.to_string()))?.connect;
    let session = Mutex::new(Session::new(&connect)?);
    let nodes =
        Nodes { session, noop: options.is_on("noop"), owner: options.get("owner").map(str::to_owned) };
    for options in options.each(command) {
        let text = match once(&nodes, command, &options).await {
            Ok(text) => text,
            Err(failed) if failed.reason == DRY_RUN => {
                format!("noop, nothing was changed: {}\n", failed.text)
            }
            Err(failed) if options.is_on("stack") => {
                return Err(CliError::local(format!("{}: {}", failed.reason, failed.text)));
            }
            Err(failed) => return Err(CliError::local(failed.text)),
        };
        // Tabs separate the columns of some commands.
        let columns: Vec<String> = text.split('\t').map(|column| harmless(column, false)).collect();
        write_out(&columns.join("\t"))?;
    }
    Ok(())
}

/// Reads the default port from the `--config` file. No other key of that file affects a client.
fn read_config(options: &mut Options) -> Result<(), CliError> {
    let Some(file) = options.get("config") else { return Ok(()) };
    let port = Config::read_default_port(Path::new(file)).map_err(CliError::usage)?;
    if !options.is_on("quiet") {
        eprintln!(
            "note: only DefaultInstancePort is read from --config; everything else comes from \
             Quorate's policy"
        );
    }
    if let Some(port) = port {
        options.set_default("default-port", port.to_string());
    }
    Ok(())
}

/// Returns whether the program stands in for the `orchestrator` binary, whose output differs in places from
/// that of the `orchestrator-client` script.
fn is_binary() -> bool {
    std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with(NAMES[0]))
}

async fn once(nodes: &Nodes, command: &Command, options: &Options) -> Result<String, Failed> {
    let (path, query) = command.request(options).map_err(Failed::invalid)?;
    if options.is_on("debug") || options.is_on("verbose") {
        eprintln!("request: /api/{}", harmless(&path, false));
    }
    if let (Some(alias), Some(server)) = (options.get("alias"), options.given("instance")) {
        let server = options.with_port(server);
        if cluster_name(nodes, alias).await? != cluster_name(nodes, &server).await? {
            return Err(Failed::invalid(format!("{server} is not in the cluster {alias}")));
        }
    }
    let Answer { status, mut body } = orchestrator::respond(nodes, &Asked::read(&path, query)?).await?;
    if status != 200 {
        return Err(Failed::new("NOT_SUCCEEDED", body.as_str().unwrap_or("failed")));
    }
    let show = if is_binary() { command.show_of_binary() } else { command.show };
    if show == Show::Json {
        orchestrator::complete(nodes, &mut body).await;
    }
    Ok(show::text(show, &body))
}

async fn cluster_name(nodes: &Nodes, hint: &str) -> Result<serde_json::Value, Failed> {
    let request = Asked::read(&format!("cluster-info/{}", commands::coded(hint)), Vec::new())?;
    Ok(orchestrator::respond(nodes, &request).await?.body["ClusterName"].take())
}
