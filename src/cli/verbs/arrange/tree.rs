//! A tree as people write it: a server a line, each below its source and further in, as `quorate topology` prints it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
    process::Command,
};

use crate::{
    cli::{error::CliError, show},
    model::address::Address,
    proto::v1::{self as pb, arrange_request::Edge},
    wire::pem,
};

const HELP: &str = "\
# Move lines and change how far in they stand: each server replicates from the next one above it that stands further out.
# What stands in [] is not read. Who is not named stays where it is. An empty file changes nothing.
";

/// The edges of a tree. What stands around it is left out; a line in it that names no server is an error: whoever stands below that
/// one would get another source.
pub fn edges(text: &str) -> Result<Vec<Edge>, String> {
    let mut above: Vec<(usize, &str)> = Vec::new();
    let (mut edges, mut names, mut indent) = (Vec::new(), BTreeSet::new(), None);
    let text = text.replace("\r\n", "\n");
    for (number, line) in text.split(['\n', '\r']).enumerate() {
        let wrong = |why: String| format!("line {}: {why}", number + 1);
        let Some(Line { front, signed, name }) = Line::read(line).map_err(wrong)? else { continue };
        let is_tab = |c: char| c == '\t';
        if front.chars().any(|c| *indent.get_or_insert(is_tab(c)) != is_tab(c)) {
            return Err(wrong(
                "tabs and spaces are mixed, so how far in it stands is not clear: use one of them".into(),
            ));
        }
        if !names.insert(name) {
            return Err(wrong(format!("{name} stands there twice")));
        }
        // The sign stands where the name of a line without one would.
        let depth = front.chars().count() + usize::from(signed);
        above.retain(|(other, _)| *other < depth);
        edges.extend(above.last().map(|(_, source)| Edge { server: name.into(), source: (*source).into() }));
        above.push((depth, name));
    }
    match edges.is_empty() {
        true => Err("there is no tree in it: nobody stands below anybody".into()),
        false => Ok(edges),
    }
}

/// A line that names a server.
struct Line<'a> {
    /// The blanks before it.
    front: &'a str,
    signed: bool,
    name: &'a str,
}

impl<'a> Line<'a> {
    /// `None`: a remark, a heading, a problem's sentence.
    fn read(line: &'a str) -> Result<Option<Self>, String> {
        let (front, rest) = line.split_at(line.len() - line.trim_start().len());
        let unsigned = rest.trim_start_matches(['+', '-']);
        let (signed, rest) = (unsigned.len() < rest.len(), unsigned.trim_start());
        // An IPv6 address begins with a bracket of its own.
        let own = rest.find("]:").filter(|_| rest.starts_with('[')).unwrap_or(0);
        let name = rest[..rest[own..].find(['[', '#', '<']).map_or(rest.len(), |end| own + end)].trim_end();
        match name.parse::<Address>() {
            Ok(_) => Ok(Some(Self { front, signed, name })),
            Err(_) if name.is_empty() => Ok(None),
            Err(_) if !signed && is_prose(name, front.is_empty()) => Ok(None),
            Err(why) => Err(why.to_string()),
        }
    }
}

/// Whether these are words about the tree, or the rest of a line that a terminal folded.
fn is_prose(text: &str, is_at_the_margin: bool) -> bool {
    let first = text.split_once(char::is_whitespace).map(|(first, _)| first);
    text.ends_with(']') || first.is_some_and(|first| is_at_the_margin || first.parse::<Address>().is_err())
}

/// A file, or the standard input.
pub fn read(file: &str) -> Result<String, CliError> {
    let mut bytes = Vec::new();
    let read = match file {
        "-" => std::io::stdin().read_to_end(&mut bytes).map(drop),
        file => std::fs::read(file).map(|read| bytes = read),
    };
    read.map_err(|error| CliError::usage(format!("{file} cannot be read: {error}")))?;
    Ok(as_text(bytes))
}

/// However an editor saved it. Names of servers are ASCII: a remark in another encoding does no harm.
fn as_text(bytes: Vec<u8>) -> String {
    String::from_utf8_lossy(&pem::plain(bytes)).into_owned()
}

/// The tree of now, as somebody changed it in his editor.
pub fn edited(cluster: &pb::Cluster) -> Result<String, CliError> {
    let tree = show::tree::members(&cluster.members, show::paint::Paint(false));
    let file = std::env::temp_dir().join(format!("quorate-{}.tree", uuid::Uuid::new_v4()));
    let failed = |what: &str, error: std::io::Error| CliError::local(format!("{what}: {error}"));
    std::fs::write(&file, format!("{HELP}{}", show::fit::fit(&tree, None)))
        .map_err(|error| failed("the tree cannot be written", error))?;
    let editor = ["VISUAL", "EDITOR"].into_iter().find_map(|name| std::env::var(name).ok());
    let editor = editor.unwrap_or_else(|| "vi".into());
    // It may have arguments of its own.
    let status = Command::new("sh").arg("-c").arg(format!("{editor} \"$1\"")).arg("sh").arg(&file).status();
    let text = std::fs::read(&file).map(as_text);
    let _ = std::fs::remove_file(&file);
    match status.map_err(|error| failed("no editor could be started", error))?.success() {
        true => text.map_err(|error| failed("the tree cannot be read again", error)),
        false => Err(CliError::local(format!("`{editor}` failed; nothing was done"))),
    }
}

/// The tree as it would be, with whom each moved server follows now.
pub fn after(cluster: &pb::Cluster, planned: &pb::Operation) -> String {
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
        let place = if depth == 0 { String::new() } else { format!("{}+ ", "  ".repeat(depth - 1)) };
        let change = match moved.get(server).map(|job| job.from.as_str()) {
            None => String::new(),
            Some("") => "   <- followed nobody".to_owned(),
            Some(from) => format!("   <- followed {from}"),
        };
        text.push_str(&format!("{place}{server}{change}\n"));
        let replicas = below.get(server).into_iter().flatten().rev();
        next.extend(replicas.map(|replica| (depth + 1, *replica)));
    }
    text
}

/// Those who follow nobody, or somebody outside; the first last.
fn roots<'a>(below: &BTreeMap<&'a str, Vec<&'a str>>) -> Vec<(usize, &'a str)> {
    let is_member = |name: &str| below.values().flatten().any(|server| *server == name);
    let tops = below.iter().filter(|(source, _)| !is_member(source)).flat_map(|(_, servers)| servers);
    tops.rev().map(|server| (0, *server)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wished_tree_shows_who_moved() {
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
        let expected = "a:1\n+ b:1\n  + c:1   <- followed a:1\n    + d:1   <- followed nobody\n";
        assert_eq!(after(&cluster, &planned), expected);
    }

    fn read(text: &str) -> Result<Vec<(String, String)>, String> {
        Ok(edges(text)?.into_iter().map(|edge| (edge.server, edge.source)).collect())
    }

    #[test]
    fn a_printed_tree_is_read_with_all_that_stands_around_it() {
        let text = "orders (mysql), primary epoch 1, asynchronous\n\
                    db1:3306     [0s,ok,8.4.2,rw,ROW,>>,GTID]\n\
                    + db2:3306   [0s,ok,8.4.2,ro,ROW,>>,GTID]\n\
                    \x20 - db3:3306 [null,nonreplicating,8.4.2,ro]\n\
                    + db4:3306   [0s,ok]\n\
                    replica_not_replicating: db3:3306 does not replicate\n";
        let edge = |a: &str, b: &str| (format!("db{a}:3306"), format!("db{b}:3306"));
        assert_eq!(read(text), Ok(vec![edge("2", "1"), edge("3", "2"), edge("4", "1")]));
        // As a person writes it, without signs.
        assert_eq!(read("db1:3306\n  db2:3306\n    db3:3306\n"), Ok(vec![edge("2", "1"), edge("3", "2")]));
    }

    #[test]
    fn what_makes_no_tree_is_refused_by_name() {
        for (text, why) in [
            ("db1:3306\n+ db2:3306\n+ db2:3306\n", "twice"),
            ("db1:3306\n+ db 2\n", "line 2"),
            ("db1:3306\n  db2\n    db3:3306\n", "line 2"),
            ("db1\n+ db2:3306\n  + db3:3306\n", "line 1"),
            ("db1:3306\n    db2:3306\n\tdb3:3306\n", "line 3: tabs and spaces"),
            ("db1:3306\n+ db2:3306\n  + db1:3306\n", "twice"),
            ("", "no tree"),
        ] {
            assert!(read(text).unwrap_err().contains(why), "{text}");
        }
    }

    #[test]
    fn a_tree_means_the_same_however_it_was_saved() {
        let plain = "[::1]:3306 [0s,ok]\n+ db2:3306 [0s,ok]\n  + db3:3306 # Zürich\n";
        let wanted = read(plain).unwrap();
        assert_eq!(wanted[0], ("db2:3306".to_owned(), "[::1]:3306".to_owned()));
        let marked = format!("\u{feff}{plain}");
        for bytes in [
            marked.clone().into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            plain.chars().map(|c| c as u8).collect(),
            plain.replace('\n', "\r\n").into_bytes(),
            plain.replace('\n', "\r").into_bytes(),
            plain.replace("  +", "\t+").into_bytes(),
            plain.replace(' ', "\u{a0}").into_bytes(),
        ] {
            assert_eq!(read(&as_text(bytes.clone())).as_ref(), Ok(&wanted), "{bytes:?}");
        }
    }
}
