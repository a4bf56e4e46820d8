//! The client subcommands: parse the command line, call a node and print the response. They use only the
//! public API. `main` handles the subcommands that run the daemon or the proxy.

pub mod args;
mod commands;
mod confirm;
mod connect;
mod duration;
pub mod entry;
mod error;
mod json;
pub mod orchestrator;
mod retry;
mod show;

use std::{
    io::{IsTerminal, Write},
    process::ExitCode,
};

use clap::FromArgMatches as _;

use self::show::{
    layout::render,
    style::{Style, sanitize},
};
pub use self::{
    args::{Cli, Color, Command, Connect, NodesCommand, ProxyArgs},
    connect::{channels, login},
    duration::DurationArg,
    error::{CliError, EXIT_FAILED, EXIT_NO_LEADER, EXIT_UNREACHABLE, EXIT_USAGE},
};

/// A reported terminal width below this is treated as unknown.
const MIN_COLUMNS: usize = 40;

/// The output format of a subcommand.
pub struct Printer {
    json: bool,
    paint: Style,
    /// Width of the terminal, or `None` if the output goes to a pipe or a file.
    columns: Option<usize>,
}

impl Printer {
    fn new(cli: &Cli) -> Self {
        let terminal = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        let paint = match cli.color {
            Color::Auto => terminal,
            Color::Always => true,
            Color::Never => false,
        };
        Self { json: cli.json, paint: Style(paint), columns: terminal_columns() }
    }

    /// Prints a response as JSON or as text, as the user requested.
    fn print<J: serde::Serialize>(
        &self,
        json: impl FnOnce() -> J,
        human: impl FnOnce(Style) -> String,
    ) -> Result<(), CliError> {
        let text = match self.json {
            true => json::pretty(&json()),
            false => render(&human(self.paint), self.columns),
        };
        write_out(&sanitize(&text, self.json))
    }

    /// Prints a response whose text must not be wrapped or shortened, such as commands to copy or a
    /// difference to review.
    fn print_verbatim(
        &self,
        json: impl FnOnce() -> serde_json::Value,
        human: impl FnOnce() -> String,
    ) -> Result<(), CliError> {
        let text = if self.json { json::pretty(&json()) } else { human() };
        write_out(&sanitize(&text, self.json))
    }

    /// Prints one item of a stream on one line.
    fn print_line(
        &self,
        json: impl FnOnce() -> serde_json::Value,
        human: impl FnOnce(Style) -> String,
    ) -> Result<(), CliError> {
        let text = if self.json { format!("{}\n", json()) } else { human(self.paint) };
        write_out(&sanitize(&text, self.json))
    }
}

/// Returns the width of the terminal on standard output. `COLUMNS` overrides it, and also applies when there
/// is no terminal.
fn terminal_columns() -> Option<usize> {
    let from_env = std::env::var("COLUMNS").ok().and_then(|text| text.parse().ok());
    let from_terminal =
        || rustix::termios::tcgetwinsize(std::io::stdout()).ok().map(|size| usize::from(size.ws_col));
    from_env.or_else(from_terminal).filter(|columns| *columns >= MIN_COLUMNS)
}

/// Writes to standard output. Exits successfully if the reader has closed the pipe, as `| head` does.
fn write_out(text: &str) -> Result<(), CliError> {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => Err(CliError::local(format!("cannot write the output: {error}"))),
        Ok(()) => Ok(()),
    }
}

/// Parses the command line. If it is invalid, prints an error (as JSON with `--json`) and exits with code 2.
/// `--version` also prints `commit`.
pub fn parse(commit: &str) -> Cli {
    let version: &str = format!("{} ({commit})", env!("CARGO_PKG_VERSION")).leak();
    let command = args::parser().version(version);
    try_parse(command).unwrap_or_else(|error| {
        // `--help` and `--version` also arrive as errors. Parsing has failed, so look for `--json` in the raw
        // arguments.
        if error.use_stderr() && std::env::args_os().skip(1).any(|word| word == "--json") {
            let text = error.render().to_string();
            let text = text.trim().trim_start_matches("error: ");
            // Its exit code is the one below.
            let _ = report(&CliError::usage(text), true);
            std::process::exit(i32::from(EXIT_USAGE));
        }
        error.exit()
    })
}

fn try_parse(mut command: clap::Command) -> Result<Cli, clap::Error> {
    let mut words: Vec<_> = std::env::args_os().collect();
    if matches!(&words[..], [_, help, all] if (help == "help" || help == "--help") && all == "--all") {
        command = args::listing_all(command);
        words.pop();
    }
    // The help is printed during parsing, before the flag has a value.
    let has_color = |when: &str| {
        words.windows(2).any(|pair| pair[0] == "--color" && pair[1] == when)
            || words.iter().any(|word| *word == *format!("--color={when}"))
    };
    if has_color("never") {
        command = command.color(clap::ColorChoice::Never);
    } else if has_color("always") {
        command = command.color(clap::ColorChoice::Always);
    }
    let matches = command.try_get_matches_from_mut(words)?;
    let mut cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    if let (Command::Init(init), Some((_, of_init))) = (&mut cli.verb, matches.subcommand()) {
        init.default_replication_user(of_init);
    }
    args::check_applicable(&cli, &matches)
        .map_err(|why| command.error(clap::error::ErrorKind::ArgumentConflict, why))?;
    Ok(cli)
}

/// Runs a client subcommand and prints its result.
pub async fn run(cli: Cli) -> ExitCode {
    let printer = Printer::new(&cli);
    match commands::run(cli, &printer).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report(&error, printer.json),
    }
}

/// Prints an error to standard error, as JSON with `--json`, and returns its exit code.
pub fn report(error: &CliError, json: bool) -> ExitCode {
    let text = if json { error.json().to_string() } else { error.human() };
    eprintln!("{}", sanitize(&text, json));
    ExitCode::from(error.exit)
}
