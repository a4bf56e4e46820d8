//! Parses and edits the topology trees of `quorate arrange`. As in the output of `quorate topology`, each
//! server has a line, below its source and indented further.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv6Addr,
    process::Command,
};

use crate::{error::CliError, show};
use quorate_model::address::Address;
use quorate_proto::v1::{self as pb, arrange_request::Edge};
use quorate_wire::text_file;

const HELP: &str = "\
# Move and indent the lines: each server replicates from the nearest line above
# it that is indented less. Text in [] is ignored. Servers that are not listed
# stay where they are. An empty file changes nothing.
";

/// Parses a tree into its replication edges. Text around the tree is ignored. A line inside the tree that is
/// not a server is an error, because skipping it would give the servers below it the wrong source.
pub fn edges(text: &str) -> Result<Vec<Edge>, String> {
    let mut above: Vec<(usize, &str)> = Vec::new();
    let (mut edges, mut names, mut indent) = (Vec::new(), BTreeSet::new(), None);
    let text = text.replace("\r\n", "\n");
    for (number, line) in text.split(['\n', '\r']).enumerate() {
        let at_line = |why: String| format!("line {}: {why}", number + 1);
        let Some(Line { indentation: front, has_sign: signed, name }) = Line::read(line).map_err(at_line)?
        else {
            continue;
        };
        let is_tab = |c: char| c == '\t';
        if front.chars().any(|c| *indent.get_or_insert(is_tab(c)) != is_tab(c)) {
            return Err(at_line("the indentation mixes tabs and spaces; use only one of them".into()));
        }
        if !names.insert(name) {
            return Err(at_line(format!("{name} is listed twice")));
        }
        // A sign counts as one more column of indentation, so that `+ db2` is below an unindented `db1`.
        let depth = front.chars().count() + usize::from(signed);
        above.retain(|(other, _)| *other < depth);
        edges.extend(above.last().map(|(_, source)| Edge { server: name.into(), source: (*source).into() }));
        above.push((depth, name));
    }
    match edges.is_empty() {
        true => Err("no tree was found: no server is indented below another".into()),
        false => Ok(edges),
    }
}

/// A line that names a server.
struct Line<'a> {
    /// The line's leading whitespace.
    indentation: &'a str,
    has_sign: bool,
    name: &'a str,
}

impl<'a> Line<'a> {
    /// Parses a line. Returns `None` for a comment, a heading or a problem's description.
    fn read(line: &'a str) -> Result<Option<Self>, String> {
        let (front, rest) = line.split_at(line.len() - line.trim_start().len());
        let unsigned = rest.trim_start_matches(['+', '-']);
        let (signed, rest) = (unsigned.len() < rest.len(), unsigned.trim_start());
        // The brackets of an IPv6 address do not start the ignored `[...]` part.
        let bracketed = rest.strip_prefix('[').and_then(|rest| rest.split_once(']'));
        let ipv6 =
            bracketed.filter(|(host, after)| after.starts_with(':') || host.parse::<Ipv6Addr>().is_ok());
        let ipv6_end = ipv6.map_or(0, |(host, _)| host.len() + 1);
        let name = rest[..rest[ipv6_end..].find(['[', '#', '<']).map_or(rest.len(), |end| ipv6_end + end)]
            .trim_end();
        // The node resolves a host without a port, so any port will do to validate the name.
        let has_port = name.contains(':') && !name.ends_with(']');
        let address = if has_port { name.parse::<Address>() } else { format!("{name}:1").parse() };
        match address {
            Ok(_) => Ok(Some(Self { indentation: front, has_sign: signed, name })),
            Err(_) if name.is_empty() => Ok(None),
            Err(_) if !signed && is_prose(name, front.is_empty()) => Ok(None),
            Err(_) => Err(format!("`{name}` is not a server; write HOST:PORT or HOST")),
        }
    }
}

/// Returns whether the text is a sentence printed with the tree, or the remainder of a line that was wrapped.
fn is_prose(text: &str, is_unindented: bool) -> bool {
    let first = text.split_once(char::is_whitespace).map(|(first, _)| first);
    text.ends_with(']') || first.is_some_and(|first| is_unindented || first.parse::<Address>().is_err())
}

/// Reads a file, or standard input for `-`.
pub fn read(file: &str) -> Result<String, CliError> {
    text_file::read_or_stdin(file.as_ref())
        .map_err(|error| CliError::usage(format!("{file} cannot be read: {error}")))
}

/// Opens the current tree in the user's editor and returns the edited text.
pub fn edited(cluster: &pb::Cluster) -> Result<String, CliError> {
    let tree = show::tree::members(cluster, false, show::style::Style(false));
    let file = std::env::temp_dir().join(format!("quorate-{}.tree", uuid::Uuid::new_v4()));
    let failed = |what: &str, error: std::io::Error| CliError::local(format!("{what}: {error}"));
    std::fs::write(&file, format!("{HELP}{}", show::layout::render(&tree, None)))
        .map_err(|error| failed("cannot write the tree to a temporary file", error))?;
    let editor = ["VISUAL", "EDITOR"].into_iter().find_map(|name| std::env::var(name).ok());
    let editor = editor.unwrap_or_else(|| "vi".into());
    // Run it through a shell, because the variable may contain arguments.
    let status = Command::new("sh").arg("-c").arg(format!("{editor} \"$1\"")).arg("sh").arg(&file).status();
    let text = text_file::read(&file);
    let _ = std::fs::remove_file(&file);
    match status.map_err(|error| failed("cannot start the editor", error))?.success() {
        true => text.map_err(|error| failed("cannot read the edited tree", error)),
        false => Err(CliError::local(format!("`{editor}` failed; nothing was changed"))),
    }
}

/// Formats the tree as it will be after the operation, with the current source of each server that moves.
pub(crate) fn planned_tree(cluster: &pb::Cluster, planned: &pb::Operation) -> String {
    let moved: BTreeMap<&str, &pb::operation::Job> =
        planned.jobs.iter().filter(|job| !job.to.is_empty()).map(|job| (job.server.as_str(), job)).collect();
    let mut below: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in &cluster.members {
        let source = moved.get(member.address.as_str()).map_or(member.source.as_str(), |job| &job.to);
        below.entry(source).or_default().push(&member.address);
    }
    let mut text = String::new();
    let mut next: Vec<(usize, &str)> = roots(&below);
    while let Some((depth, server)) = next.pop() {
        let prefix = if depth == 0 { String::new() } else { format!("{}+ ", "  ".repeat(depth - 1)) };
        let change = match moved.get(server).map(|job| job.from.as_str()) {
            None => String::new(),
            Some("") => "   <- had no source".to_owned(),
            Some(from) => format!("   <- was below {from}"),
        };
        text.push_str(&format!("{prefix}{server}{change}\n"));
        let replicas = below.get(server).into_iter().flatten().rev();
        next.extend(replicas.map(|replica| (depth + 1, *replica)));
    }
    text
}

/// Returns the servers that have no source in the cluster, in reverse order for use as a stack.
fn roots<'a>(below: &BTreeMap<&'a str, Vec<&'a str>>) -> Vec<(usize, &'a str)> {
    let is_member = |name: &str| below.values().flatten().any(|server| *server == name);
    let tops = below.iter().filter(|(source, _)| !is_member(source)).flat_map(|(_, servers)| servers);
    tops.rev().map(|server| (0, *server)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_planned_tree_marks_moved_servers() {
        let member = |address: &str, source: &str| pb::Member {
            address: address.into(),
            source: source.into(),
            ..Default::default()
        };
        let members = vec![member("a:1", ""), member("b:1", "a:1"), member("c:1", "a:1"), member("d:1", "")];
        let job = |server: &str, from: &str, to: &str| pb::operation::Job {
            server: server.into(),
            from: from.into(),
            to: to.into(),
            ..Default::default()
        };
        let jobs = vec![job("c:1", "a:1", "b:1"), job("d:1", "", "c:1")];
        let cluster = pb::Cluster { members, ..Default::default() };
        let planned = pb::Operation { jobs, ..Default::default() };
        let expected = "a:1\n+ b:1\n  + c:1   <- was below a:1\n    + d:1   <- had no source\n";
        assert_eq!(planned_tree(&cluster, &planned), expected);
    }

    fn read(text: &str) -> Result<Vec<(String, String)>, String> {
        Ok(edges(text)?.into_iter().map(|edge| (edge.server, edge.source)).collect())
    }

    #[test]
    fn the_full_output_of_topology_is_parsed() {
        let text = "orders (mysql), primary epoch 1, asynchronous\n\
                    db1:3306     [0s,ok,8.4.2,rw,ROW,>>,GTID]\n\
                    + db2:3306   [0s,ok,8.4.2,ro,ROW,>>,GTID]\n\
                    \x20 - db3:3306 [null,nonreplicating,8.4.2,ro]\n\
                    + db4:3306   [0s,ok]\n\
                    replica_not_replicating: db3:3306 does not replicate\n";
        let edge = |a: &str, b: &str| (format!("db{a}:3306"), format!("db{b}:3306"));
        assert_eq!(read(text), Ok(vec![edge("2", "1"), edge("3", "2"), edge("4", "1")]));
        // A handwritten tree has no signs.
        assert_eq!(read("db1:3306\n  db2:3306\n    db3:3306\n"), Ok(vec![edge("2", "1"), edge("3", "2")]));
    }

    #[test]
    fn a_host_needs_no_port() {
        let edge = |server: &str, source: &str| (server.to_owned(), source.to_owned());
        let edges = read("db1\n+ db2:3306\n  + [::1] [0s,ok]\n");
        assert_eq!(edges, Ok(vec![edge("db2:3306", "db1"), edge("[::1]", "db2:3306")]));
    }

    #[test]
    fn an_invalid_tree_is_rejected_with_its_line() {
        for (text, why) in [
            ("db1:3306\n+ db2:3306\n+ db2:3306\n", "twice"),
            ("db1:3306\n+ db 2\n", "line 2"),
            ("db1:3306\n  db2:x\n    db3:3306\n", "line 2"),
            ("db1:\n+ db2:3306\n  + db3:3306\n", "line 1"),
            ("db1:3306\n    db2:3306\n\tdb3:3306\n", "line 3: the indentation mixes tabs and spaces"),
            ("db1:3306\n+ db2:3306\n  + db1:3306\n", "twice"),
            ("", "no tree"),
        ] {
            assert!(read(text).unwrap_err().contains(why), "{text}");
        }
    }

    #[test]
    fn the_kind_of_whitespace_does_not_change_a_tree() {
        let plain = "[::1]:3306 [0s,ok]\n+ db2:3306 [0s,ok]\n  + db3:3306 # Zürich\n";
        let wanted = read(plain).unwrap();
        assert_eq!(wanted[0], ("db2:3306".to_owned(), "[::1]:3306".to_owned()));
        for text in [plain.replace("  +", "\t+"), plain.replace(' ', "\u{a0}")] {
            assert_eq!(read(&text).as_ref(), Ok(&wanted), "{text:?}");
        }
    }
}
