//! Refuses the flags that clap accepts but that the chosen command would ignore.

use clap::{ArgMatches, parser::ValueSource};

use super::{ArrangeCommand, Cli, Command, NodesCommand, PolicyCommand, Switch};

/// The ids and spellings of the flags for connecting to a running node.
const CONNECTION_FLAGS: [(&str, &str); 10] = [
    ("endpoints", "--endpoint"),
    ("tls_ca", "--tls-ca"),
    ("tls_cert", "--tls-cert"),
    ("tls_key", "--tls-key"),
    ("tls_name", "--tls-name"),
    ("login_file", "--login-file"),
    ("timeout", "--timeout"),
    ("stale", "--stale"),
    ("by", "--by"),
    ("request_id", "--request-id"),
];

/// Returns an error that names a flag which was typed and would have no effect. Environment variables are
/// shared by all commands, so they are not checked.
pub fn check_applicable(cli: &Cli, matches: &ArgMatches) -> Result<(), String> {
    let mut command = matches;
    while let Some((_, subcommand)) = command.subcommand() {
        command = subcommand;
    }
    let is_typed = |id: &str| command.value_source(id) == Some(ValueSource::CommandLine);
    let why = match &cli.verb {
        Command::Serve { .. }
        | Command::Nodes(NodesCommand::Restore { .. } | NodesCommand::Rebuild { .. }) => {
            let Some((_, flag)) = CONNECTION_FLAGS.into_iter().find(|(id, _)| is_typed(id)) else {
                return Ok(());
            };
            return Err(format!(
                "{flag} is for commands that connect to a node; this command takes its settings from --config"
            ));
        }
        Command::Init(_) | Command::Certificate(_) | Command::Manpages { .. } => {
            let Some((_, flag)) = CONNECTION_FLAGS.into_iter().find(|(id, _)| is_typed(id)) else {
                return Ok(());
            };
            return Err(format!(
                "{flag} is for commands that connect to a node; this command only writes files"
            ));
        }
        Command::Policy(PolicyCommand::Apply { .. }) if cli.connect.stale => {
            "--stale cannot be used with `policy apply`, which compares the file with the leader's policy"
        }
        Command::Policy(PolicyCommand::Apply { .. }) if cli.connect.request_id.is_some() => {
            "--request-id cannot be used with `policy apply`, which is always safe to repeat"
        }
        Command::Discover { file: Some(_), .. } if cli.connect.request_id.is_some() => {
            "--request-id cannot be used with --file, which is always safe to repeat"
        }
        Command::Discover { file: None, .. } if is_typed("parallel") => "--parallel needs --file",
        Command::Policy(PolicyCommand::Export) if cli.json => {
            "--json cannot be used with `policy export`; use `policy get --json`"
        }
        Command::Proxy(_) => {
            let flags =
                [("json", "--json"), ("stale", "--stale"), ("by", "--by"), ("request_id", "--request-id")];
            let Some((_, flag)) = flags.into_iter().find(|(id, _)| is_typed(id)) else { return Ok(()) };
            return Err(format!("{flag} cannot be used with `proxy`"));
        }
        Command::Nodes(NodesCommand::Backup { .. }) if cli.connect.stale => {
            "--stale cannot be used for a backup, which is always taken from the leader"
        }
        Command::Completions { .. } if cli.json => "--json cannot be used with `completions`",
        Command::Topology { plain: true, .. } if cli.json => "--json cannot be used with --plain",
        Command::Topology { table: true, .. } if cli.json => "--json cannot be used with --table",
        Command::Events(events) if events.follow && events.from.is_some() && is_typed("limit") => {
            "--limit cannot be used with both --follow and --from: every event from that index on is shown"
        }
        Command::Arrange(ArrangeCommand::SemiSync { switch: Switch::Off, .. }) if is_typed("acks") => {
            "--acks cannot be used with `semi-sync off`"
        }
        Command::Arrange(ArrangeCommand::SemiSync {
            switch: Switch::Off, across_datacenters: true, ..
        }) => "--across-datacenters cannot be used with `semi-sync off`",
        _ => return Ok(()),
    };
    Err(why.to_owned())
}
