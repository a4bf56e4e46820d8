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
    show::OutputFormat,
};
use super::{Cli, connect::Session, error::CliError, show::style::sanitize, write_out};
use quorate_import::config::Config;
use quorate_orchestrator::{self as orchestrator, ApiError, ApiRequest, ApiResponse};

/// The program names that select this client.
const PROGRAM_NAMES: [&str; 2] = ["orchestrator", "orchestrator-client"];

/// Returns whether the program was started under one of orchestrator's names.
pub fn is_invoked_as_orchestrator(program: Option<&OsString>) -> bool {
    let name = program.map(Path::new).and_then(Path::file_name).and_then(|name| name.to_str());
    name.is_some_and(|name| PROGRAM_NAMES.contains(&name))
}

/// Runs the command that the arguments name.
pub async fn run(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments = arguments.map(|argument| argument.to_string_lossy().into_owned());
    match try_run(arguments.collect()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}", sanitize(&error.text, false));
            ExitCode::from(error.exit)
        }
    }
}

async fn try_run(arguments: Vec<String>) -> Result<(), CliError> {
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
    for options in options.per_server(command) {
        let text = match run_command(&nodes, command, &options).await {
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
        let columns: Vec<_> = text.split('\t').map(|column| sanitize(column, false)).collect();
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
fn is_orchestrator_binary() -> bool {
    std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with(PROGRAM_NAMES[0]))
}

async fn run_command(nodes: &Nodes, command: &Command, options: &Options) -> Result<String, ApiError> {
    let (path, query) = command.request(options).map_err(ApiError::invalid)?;
    if options.is_on("debug") || options.is_on("verbose") {
        eprintln!("request: /api/{}", sanitize(&path, false));
    }
    if let (Some(alias), Some(server)) = (options.get("alias"), options.given("instance")) {
        let server = options.with_port(server);
        if cluster_name(nodes, alias).await? != cluster_name(nodes, &server).await? {
            return Err(ApiError::invalid(format!("{server} is not in the cluster {alias}")));
        }
    }
    let ApiResponse { status, body } =
        orchestrator::respond(nodes, &ApiRequest::parse(&path, query)?).await?;
    let mut body = body.into_value();
    if status != 200 {
        return Err(ApiError::new("NOT_SUCCEEDED", body.as_str().unwrap_or("failed")));
    }
    let show = if is_orchestrator_binary() { command.binary_output_format() } else { command.show };
    if show == OutputFormat::Json {
        orchestrator::complete(nodes, &mut body).await;
    }
    Ok(show::text(show, &body))
}

async fn cluster_name(nodes: &Nodes, hint: &str) -> Result<serde_json::Value, ApiError> {
    let request = ApiRequest::parse(&format!("cluster-info/{}", commands::percent_encode(hint)), Vec::new())?;
    Ok(orchestrator::respond(nodes, &request).await?.body.into_value()["ClusterName"].take())
}
