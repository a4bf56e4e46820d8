//! Generates the reference in docs/reference/cli.md from the argument parser and the program's help.

use std::{collections::BTreeSet, fmt::Write, process};

use clap::{Arg, ArgAction, Command, CommandFactory, builder::StyledStr};
use quorate_cli::Cli;

use crate::docs::generated::{self, wrap};

const PAGE: &str = "docs/reference/cli.md";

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

/// Returns the help of a subcommand, or the main help if `path` is empty. Only the program's own help has the
/// groups of commands and the examples.
fn help(path: &str) -> String {
    let mut program = process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    let flag = (!path.starts_with("--help")).then_some("--help");
    program.args(path.split_whitespace().chain(flag)).env("COLUMNS", "100").env("NO_COLOR", "1");
    let output = program.output().unwrap();
    assert!(output.status.success(), "`{path} --help` failed");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the headings of the main help, each with the names of its subcommands.
fn groups() -> Vec<(String, Vec<String>)> {
    let help = help("--help --all");
    let (listing, _) = help.split_once("\nGlobal options:").unwrap();
    let name = |line: &str| line.split_whitespace().next().unwrap().to_owned();
    let groups = listing.split("\n\n").filter_map(|group| group.split_once(":\n"));
    groups.map(|(heading, lines)| (heading.to_owned(), lines.lines().map(name).collect())).collect()
}

/// Returns a command, or the commands below it if it has any, each with its path such as `nodes add`.
fn leaves(path: String, command: &Command) -> Vec<(String, &Command)> {
    if !command.has_subcommands() {
        return vec![(path, command)];
    }
    command
        .get_subcommands()
        .flat_map(|below| leaves(format!("{path} {}", below.get_name()), below))
        .collect()
}

fn sentence(text: Option<&StyledStr>) -> String {
    format!("{}.", text.map(ToString::to_string).unwrap_or_default().trim_end_matches('.'))
}

/// Formats an argument as a list item, with its default, its environment variable and its values.
fn describe(arg: &Arg) -> String {
    let short = arg.get_short().map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    let mut text = format!("{short}`{}`: {}", shape(arg), sentence(arg.get_long_help().or(arg.get_help())));
    if let Some(default) = arg.get_default_values().first()
        && arg.get_action().takes_values()
        && !arg.is_hide_default_value_set()
    {
        write!(text, " Default: `{}`.", default.to_string_lossy()).unwrap();
    }
    if let Some(variable) = arg.get_env() {
        write!(text, " Environment: `{}`.", variable.to_string_lossy()).unwrap();
    }
    let mut item = wrap("- ", &text);
    for value in arg.get_possible_values().iter().filter(|value| value.get_help().is_some()) {
        item += &wrap("  - ", &format!("`{}`: {}", value.get_name(), sentence(value.get_help())));
    }
    item
}

fn section(path: &str, command: &Command) -> String {
    let about = wrap("", &sentence(command.get_long_about().or(command.get_about())));
    let mut text = format!("\n### {path}\n\n{about}\nUsage: `{}`\n", usage(path, command));
    let arguments: String = command.get_arguments().filter(|arg| !arg.is_hide_set()).map(describe).collect();
    if !arguments.is_empty() {
        write!(text, "\n{arguments}").unwrap();
    }
    if let Some(notes) = command.get_after_help().map(ToString::to_string) {
        // Indented lines are laid out in columns, which only a code block keeps.
        if notes.contains("\n  ") {
            writeln!(text, "\n```text\n{notes}\n```").unwrap();
        } else {
            for paragraph in notes.split("\n\n") {
                write!(text, "\n{}", wrap("", paragraph)).unwrap();
            }
        }
    }
    let help = help(path);
    let (_, examples) = help.rsplit_once("Examples:\n").unwrap();
    let examples: Vec<&str> = examples.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    writeln!(text, "\n```sh\n{}\n```", examples.join("\n")).unwrap();
    text
}

#[test]
fn the_global_options_are_current() {
    let options: String = Cli::command().get_arguments().map(describe).collect();
    generated::part(PAGE, "options", &options);
}

#[test]
fn the_reference_of_commands_is_current() {
    let root = Cli::command();
    let (mut index, mut sections, mut listed) = (String::new(), String::new(), 0);
    for (heading, names) in groups() {
        writeln!(sections, "\n## {heading}").unwrap();
        let mut links = Vec::new();
        for name in &names {
            for (path, command) in leaves(name.clone(), root.find_subcommand(name).unwrap()) {
                links.push(format!("[`{path}`](#{})", path.replace(' ', "-")));
                sections += &section(&path, command);
            }
        }
        index += &wrap("- ", &format!("{heading}: {}", links.join(", ")));
        listed += names.len();
    }
    assert_eq!(listed, root.get_subcommands().count(), "the main help lists every subcommand");
    generated::part(PAGE, "index", &index);
    generated::part(PAGE, "commands", &sections);
}
