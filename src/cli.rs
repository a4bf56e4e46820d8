//! The client commands: parse, ask a node, print. They know the API and nothing else of the program; `serve` alone
//! goes to the daemon, by way of `main`.

pub mod args;
mod connect;
mod duration;
mod error;
mod fate;
mod json;
pub mod orchestrator;
mod show;
mod verbs;

use std::{
    io::{IsTerminal, Write},
    process::ExitCode,
};

use clap::{CommandFactory as _, FromArgMatches as _};

use self::show::{
    fit::fit,
    paint::{Paint, harmless},
};
pub use self::{
    args::{Cli, Color, Connect, NodesVerb, ProxyArgs, Verb},
    connect::{login, ways},
    error::{CliError, EXIT_FAILED, EXIT_NO_LEADER, EXIT_UNREACHABLE, EXIT_USAGE},
};

/// A terminal that says that it is narrower does not know.
const NARROWEST: usize = 40;

/// How and where a command prints.
pub struct Printer {
    json: bool,
    paint: Paint,
    /// Columns of the terminal that it goes to, if it goes to one.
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
        Self { json: cli.json, paint: Paint(paint), columns: columns() }
    }

    /// Prints the answer in the form that was asked for.
    fn print(
        &self,
        json: impl FnOnce() -> serde_json::Value,
        human: impl FnOnce(Paint) -> String,
    ) -> Result<(), CliError> {
        let text = match self.json {
            true => format!("{:#}\n", json()),
            false => fit(&human(self.paint), self.columns),
        };
        write_out(&harmless(&text, self.json))
    }

    /// Prints one object a line, for streams.
    fn print_line(
        &self,
        json: impl FnOnce() -> serde_json::Value,
        human: impl FnOnce(Paint) -> String,
    ) -> Result<(), CliError> {
        let text = if self.json { format!("{}\n", json()) } else { human(self.paint) };
        write_out(&harmless(&text, self.json))
    }
}

/// Columns of the terminal behind the standard output. `COLUMNS` has the last word, also where there is none.
fn columns() -> Option<usize> {
    let told = std::env::var("COLUMNS").ok().and_then(|text| text.parse().ok());
    let seen = || rustix::termios::tcgetwinsize(std::io::stdout()).ok().map(|size| usize::from(size.ws_col));
    told.or_else(seen).filter(|columns| *columns >= NARROWEST)
}

/// A reader that went away (`| head`) is no error of ours.
fn write_out(text: &str) -> Result<(), CliError> {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => Err(CliError::local(format!("cannot write the answer: {error}"))),
        Ok(()) => Ok(()),
    }
}

/// Reads the command line; exits with 2 and an error, as JSON with `--json`, when it makes no sense.
pub fn parse() -> Cli {
    try_parse().unwrap_or_else(|error| {
        // Help and version come this way, too. Whatever could not be read, this word was meant.
        if error.use_stderr() && std::env::args_os().skip(1).any(|word| word == "--json") {
            let text = error.render().to_string();
            let text = text.trim().trim_start_matches("error: ");
            report(&CliError::usage(text), true);
            std::process::exit(i32::from(EXIT_USAGE));
        }
        error.exit()
    })
}

fn try_parse() -> Result<Cli, clap::Error> {
    let mut command = Cli::command();
    let matches = command.try_get_matches_from_mut(std::env::args_os())?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    args::check_applicable(&cli, &matches)
        .map_err(|why| command.error(clap::error::ErrorKind::ArgumentConflict, why))?;
    Ok(cli)
}

/// Runs a client command and prints what came of it.
pub async fn run(cli: Cli) -> ExitCode {
    let printer = Printer::new(&cli);
    match verbs::run(cli, &printer).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report(&error, printer.json),
    }
}

/// Prints an error to the standard error output, as JSON with `--json`.
pub fn report(error: &CliError, json: bool) -> ExitCode {
    let text = if json { error.json().to_string() } else { error.human() };
    eprintln!("{}", harmless(&text, json));
    ExitCode::from(error.exit)
}
