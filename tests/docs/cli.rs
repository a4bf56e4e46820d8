//! Generates the table of commands in docs/cli.md from the argument parser.

use std::{collections::BTreeSet, fmt::Write};

use clap::{Arg, ArgAction, Command, CommandFactory};
use quorate::cli::Cli;

use crate::generated;

const PAGE: &str = "docs/cli.md";

/// Formats an argument as `--to SERVER`, `CLUSTER` or `on|off`.
fn shape(arg: &Arg) -> String {
    let value = match (arg.get_possible_values(), arg.get_value_names()) {
        (values, _) if !values.is_empty() && arg.get_action().takes_values() => {
            values.iter().map(|v| v.get_name()).collect::<Vec<_>>().join("|")
        }
        (_, Some(names)) => names.join(" "),
        _ => arg.get_id().as_str().to_uppercase(),
    };
    let value = value.replace('_', "-");
    let many = if matches!(arg.get_action(), ArgAction::Append) { " ..." } else { "" };
    match arg.get_long() {
        Some(long) if arg.get_action().takes_values() => format!("--{long} {value}{many}"),
        Some(long) => format!("--{long}"),
        None => format!("{value}{many}"),
    }
}

/// Formats a command with its positional and required arguments. A required group is shown as alternatives.
fn usage(path: &str, command: &Command) -> String {
    let own: Vec<&Arg> = command.get_arguments().filter(|arg| !arg.is_global_set()).collect();
    let required: Vec<_> = command.get_groups().filter(|group| group.is_required_set()).collect();
    let (mut line, mut listed) = (path.to_owned(), BTreeSet::new());
    for arg in &own {
        let group = required.iter().find(|group| group.get_args().any(|id| id == arg.get_id()));
        let shown = match group {
            Some(group) if listed.insert(group.get_id()) => {
                let members = own.iter().filter(|other| group.get_args().any(|id| id == other.get_id()));
                format!("({})", members.map(|arg| shape(arg)).collect::<Vec<_>>().join(" | "))
            }
            Some(_) => continue,
            None if arg.is_required_set() => shape(arg),
            None if arg.is_positional() => format!("[{}]", shape(arg)),
            None => continue,
        };
        write!(line, " {shown}").unwrap();
    }
    line
}

fn add_rows(path: &str, command: &Command, table: &mut String) {
    for subcommand in command.get_subcommands() {
        let path = format!("{path}{}", subcommand.get_name());
        if subcommand.has_subcommands() {
            add_rows(&format!("{path} "), subcommand, table);
            continue;
        }
        let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
        writeln!(table, "| `{}` | {about} |", usage(&path, subcommand).replace('|', "\\|")).unwrap();
    }
}

#[test]
fn the_table_of_commands_is_current() {
    let mut table = "| command | description |\n|---|---|\n".to_owned();
    add_rows("", &Cli::command(), &mut table);
    generated::part(PAGE, "verbs", &table);
}
