//! The `quorate` binary: the daemon (`serve`), the proxy, disaster recovery of a stopped node, and the client
//! subcommands.
#![forbid(unsafe_code)]

use std::{future::Future, io::IsTerminal, path::Path, process::ExitCode};

use quorate_cli::{self as cli, CliError, Color, Command, Connect, NodesCommand, ProxyArgs, args::LogFormat};
use quorate_config::Config;
use quorate_core::mutant;
use quorate_daemon::process::{disaster_recovery::RecoveredGroup, entry, log_writer::LogWriter};
use quorate_proxy as proxy;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of Tokio worker threads. In a node this is the control thread, which is idle nearly all the time,
/// and a second worker would be woken at every event only to find no work. Probing, clients and blocking work
/// (disk, DNS) run on separate threads.
const WORKERS: usize = 1;

fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    let is_orchestrator = cli::orchestrator::is_invoked_as_orchestrator(arguments.next().as_ref());
    let parsed = if is_orchestrator { None } else { Some(cli::parse(quorate_stamp::commit!())) };
    let json = parsed.as_ref().is_some_and(|cli| cli.json);
    let runtime =
        match tokio::runtime::Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return cli::report(&CliError::local(format!("cannot start: {error}")), json),
        };
    let Some(cli) = parsed else {
        return runtime.block_on(cli::entry::orchestrator_client(arguments.collect()));
    };
    let result = runtime.block_on(async {
        match &cli.verb {
            Command::Serve { config, check: true, .. } => check(config, json).await,
            Command::Serve { config, observe_only, log_format, .. } => {
                serve(config, *observe_only, *log_format, cli.color).await
            }
            Command::Proxy(args) => proxy(args.clone(), &cli.connect, cli.color).await,
            Command::Nodes(NodesCommand::Restore { config, backup }) => {
                let config = load(config)?;
                rescue(entry::restore(&config, backup), json).await
            }
            Command::Nodes(NodesCommand::Rebuild { config, .. }) => {
                let config = load(config)?;
                rescue(entry::rebuild(&config), json).await
            }
            _ => return Ok(cli::entry::client(cli).await),
        }
        .map(|()| ExitCode::SUCCESS)
    });
    result.unwrap_or_else(|error| cli::report(&error, json))
}

fn load(file: &Path) -> Result<Config, CliError> {
    Config::load(file).map_err(|error| CliError::local(chain(&error.into())))
}

async fn check(file: &Path, json: bool) -> Result<(), CliError> {
    let config = load(file)?;
    let mut warnings = [config.warnings(), config.access_warnings()].concat();
    match entry::check_group(&config).await {
        Ok(None) => {}
        Ok(Some(obstacle)) => return Err(CliError::local(obstacle.to_string())),
        Err(error) => {
            warnings.push(format!("cannot read the group's feature level from `data_dir`: {error}"))
        }
    }
    let files: Vec<String> = config.files.iter().map(|file| file.display().to_string()).collect();
    if json {
        let (file, variables) = (file.display().to_string(), &config.variables);
        println!(
            "{}",
            serde_json::json!({"file": file, "files": files, "variables": variables, "warnings": warnings})
        );
    } else {
        warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        println!("{} is valid", file.display());
        // The first file is the one named above.
        files.iter().skip(1).for_each(|file| println!("  merged {file}"));
        config.variables.iter().for_each(|name| println!("  applied ${name}"));
    }
    Ok(())
}

async fn serve(file: &Path, observe_only: bool, log_format: LogFormat, color: Color) -> Result<(), CliError> {
    // Otherwise the allocator reuses free pages that are still resident, and a node's memory creeps up for many hours.
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    let config = load(file)?;
    let injected = mutant::chosen().map_err(|unknown| CliError::local(unknown.to_string()))?;
    let journal = journal()?;
    start_log(journal.clone(), log_format, color);
    if let Some(mistake) = injected {
        tracing::warn!(?mistake, "this node is running with an injected bug, for testing");
    }
    config.access_warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    let result = entry::serve(config, observe_only).await;
    journal.finish();
    result.map_err(|error| CliError::local(chain(&error)))
}

async fn proxy(args: ProxyArgs, connect: &Connect, color: Color) -> Result<(), CliError> {
    let ProxyArgs {
        listen,
        config,
        user,
        password_file,
        server_ca,
        hold,
        held_max,
        threads,
        http,
        log_format,
    } = args;
    let journal = journal()?;
    start_log(journal.clone(), log_format, color);
    let options = proxy::Options {
        listen,
        config,
        hold: hold.0,
        held_max,
        threads,
        http,
        user,
        password_file,
        server_ca,
    };
    let nodes = || {
        let text = |error: CliError| anyhow::anyhow!(error.text);
        let (ways, login) = (cli::channels(connect).map_err(text)?, cli::login(connect).map_err(text)?);
        Ok(proxy::Nodes { ways, login, timeout: connect.timeout.0 })
    };
    let result = proxy::entry::run(options, &nodes, connect.tls_cert.clone()).await;
    journal.finish();
    result.map_err(|error| CliError::local(chain(&error)))
}

fn journal() -> Result<LogWriter, CliError> {
    LogWriter::start(std::io::stderr())
        .map_err(|error| CliError::local(format!("cannot start the log writer: {error}")))
}

async fn rescue(
    work: impl Future<Output = anyhow::Result<RecoveredGroup>>,
    json: bool,
) -> Result<(), CliError> {
    let group = work.await.map_err(|error| CliError::local(chain(&error)))?;
    let RecoveredGroup { incarnation, generation, log_index, kept } = group;
    if json {
        let kept = kept.map(|path| path.display().to_string());
        println!(
            "{}",
            serde_json::json!({
                "incarnation": incarnation, "generation": generation, "log_index": log_index, "kept": kept,
            })
        );
        return Ok(());
    }
    println!(
        "created a new group with this node as its only member, from the state at log index {log_index}"
    );
    if let Some(kept) = kept {
        println!("the old data was moved to {}", kept.display());
    }
    println!(
        "Next steps:\n  1. Make sure that the lost nodes never start again.\n  2. Start this node with `quorate serve`.\n  3. Add nodes with `quorate nodes add`, using new ids.\n  4. Check each cluster with `quorate status`.\n  5. Run `quorate recoveries-enabled on`."
    );
    Ok(())
}

fn start_log(journal: LogWriter, format: LogFormat, color: Color) {
    // h2 warns about every malformed frame, so anyone who can reach a port could fill the disk. openraft
    // warns about every heartbeat to a node that is down, which `raft::peers` reports only once.
    let filter = std::env::var("QUORATE_LOG")
        .ok()
        .and_then(|filter| filter.parse().ok())
        .unwrap_or_else(|| tracing_subscriber::EnvFilter::new("info,openraft=error,h2=error"));
    let colour = match color {
        Color::Auto => std::io::stderr().is_terminal(),
        Color::Always => true,
        Color::Never => false,
    };
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || journal.clone());
    match format {
        LogFormat::Json => {
            log.json().flatten_event(true).with_current_span(false).with_span_list(false).init()
        }
        _ => log.with_ansi(colour).init(),
    }
}

/// Formats an error and its causes on one line.
fn chain(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
