//! The questions that `quorate init` asks on a terminal.

use std::{
    io::{self, BufRead, Write},
    path::{Path, PathBuf},
};

use super::{
    read_servers_ca,
    setup::{self, DEFAULT_DIR, DEFAULT_GROUP},
};
use crate::args::{InitArgs, ServersTls};

/// Asks for the nodes, and for each main setting that no flag has given.
pub fn complete(args: &mut InitArgs, input: &mut dyn BufRead, output: &mut dyn Write) -> io::Result<()> {
    let mut terminal = Terminal { input, output };
    let group = match args.group.clone() {
        Some(group) => group,
        None => terminal.ask("Name of the group", DEFAULT_GROUP, setup::parse_group)?,
    };
    writeln!(terminal.output, "Enter three or five nodes as HOST or HOST=DATACENTER, then an empty line.")?;
    loop {
        let node = terminal.ask(&format!("Node {}", args.nodes.len() + 1), "", |answer| {
            let mut with_answer = args.clone();
            with_answer.nodes.push(answer.to_owned());
            match (answer, args.nodes.is_empty()) {
                ("", true) => Err("enter at least one node".to_owned()),
                ("", false) => Ok(None),
                _ => setup::parse_nodes(&with_answer, &group).map(|_| Some(answer.to_owned())),
            }
        })?;
        let Some(node) = node else { break };
        args.nodes.push(node);
    }
    args.group = Some(group);
    if args.servers_tls.is_none() && args.servers_ca.is_none() {
        args.servers_tls =
            Some(terminal.ask("Connect to the database servers over TLS", "yes", parse_yes_no)?);
    }
    if args.servers_tls == Some(ServersTls::Required) && args.servers_ca.is_none() {
        let question = "File with the servers' CAs (empty: the new CA signs for the servers)";
        args.servers_ca = terminal.ask(question, "", |answer| match answer {
            "" => Ok(None),
            _ => parse_path(answer).and_then(|file| read_servers_ca(&file).map(|_| Some(file))),
        })?;
    }
    if args.dir.is_none() {
        args.dir = Some(terminal.ask("Directory for the files", DEFAULT_DIR, |answer| {
            let dir = parse_path(answer)?;
            match dir.join("ca.pem").exists() {
                true => Err(format!("{answer} already contains a CA")),
                false => Ok(dir),
            }
        })?);
    }
    Ok(())
}

fn parse_yes_no(answer: &str) -> Result<ServersTls, String> {
    match answer.to_ascii_lowercase().as_str() {
        "y" | "yes" | "required" => Ok(ServersTls::Required),
        "n" | "no" | "off" => Ok(ServersTls::Off),
        _ => Err("answer yes or no".to_owned()),
    }
}

/// Expands a leading `~`, as the shell does for a flag's value.
fn parse_path(answer: &str) -> Result<PathBuf, String> {
    match Path::new(answer).strip_prefix("~") {
        Ok(rest) => {
            std::env::home_dir().map(|home| home.join(rest)).ok_or_else(|| "write the full path".into())
        }
        Err(_) => Ok(answer.into()),
    }
}

struct Terminal<'a> {
    input: &'a mut dyn BufRead,
    output: &'a mut dyn Write,
}

impl Terminal<'_> {
    /// Repeats a question until `parse` accepts the answer. An empty answer stands for `default`.
    fn ask<T>(
        &mut self,
        question: &str,
        default: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> io::Result<T> {
        loop {
            let hint = if default.is_empty() { String::new() } else { format!(" [{default}]") };
            write!(self.output, "{question}{hint}: ")?;
            self.output.flush()?;
            let mut line = String::new();
            if self.input.read_line(&mut line)? == 0 {
                writeln!(self.output)?;
                return Err(io::Error::other("the input ended before the last question"));
            }
            let answer = line.trim();
            match parse(if answer.is_empty() { default } else { answer }) {
                Ok(value) => return Ok(value),
                Err(why) => writeln!(self.output, "  {why}")?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};

    /// Returns the completed arguments and the text that was shown.
    fn dialogue(flags: &[&str], answers: &str) -> io::Result<(InitArgs, String)> {
        let Command::Init(mut args) = Cli::parse_from([&["quorate", "init"][..], flags].concat()).verb else {
            unreachable!("the subcommand is init")
        };
        let mut shown = Vec::new();
        complete(&mut args, &mut answers.as_bytes(), &mut shown)?;
        Ok((args, String::from_utf8(shown).unwrap()))
    }

    #[test]
    fn an_invalid_answer_repeats_the_question() {
        let (args, shown) = dialogue(&[], "Main\n\n\na=dc1\r\na\nb:7101\n b \n\nmaybe\nNo\nout\n").unwrap();
        assert_eq!((args.group.as_deref(), args.dir), (Some("main"), Some("out".into())));
        assert_eq!(args.nodes, ["a=dc1", "b"]);
        assert_eq!(args.servers_tls, Some(ServersTls::Off));
        for cause in ["a group's name", "at least one", "listed twice", "has a port", "yes or no"] {
            assert!(shown.contains(cause), "{cause}: {shown}");
        }
    }

    #[test]
    fn flags_are_not_asked_for_and_the_end_of_input_aborts() {
        let flags = ["--group", "g", "--dir", "d", "--servers-tls", "off"];
        assert_eq!(dialogue(&flags, "a\n\n").unwrap().0.nodes, ["a"]);
        assert!(dialogue(&flags, "a\n").is_err());
    }
}
