//! Parses the file of `quorate discover --file`: one server per line, optionally followed by an alias.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io::Read,
};

use crate::error::CliError;
use quorate_model::{address::Address, filters::to_alias, text::sanitize_text};
use quorate_wire::pem;

/// The maximum size of the file.
const BYTES_MAX: u64 = 8 << 20;
/// The port that is assumed if an address has none.
const SERVER_PORT: u16 = 3306;
/// The most characters of a line that an error quotes.
const QUOTED_MAX: usize = 60;
/// The most invalid lines that an error describes.
const ERRORS_MAX: usize = 10;
/// The words that start the heading of a table rather than a host name.
const HEADINGS: [&str; 8] =
    ["address", "addresses", "host", "hostname", "hosts", "instance", "server", "servers"];

/// A server that the file lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedServer {
    /// The number of the first line that lists the server.
    pub line: usize,
    pub address: Address,
    pub alias: Option<String>,
}

/// Reads the file, or standard input for `-`.
pub fn read(path: &str) -> Result<Vec<ListedServer>, CliError> {
    let name = if path == "-" { "standard input" } else { path };
    let unreadable = |error: std::io::Error| CliError::usage(format!("{name} cannot be read: {error}"));
    let source: Box<dyn Read> = match path {
        "-" => Box::new(std::io::stdin()),
        path => Box::new(std::fs::File::open(path).map_err(unreadable)?),
    };
    let mut bytes = Vec::new();
    source.take(BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(CliError::usage(format!("{name} is larger than {} MiB; split it", BYTES_MAX >> 20)));
    }
    // Names are ASCII, so invalid bytes are harmless in a comment and refused anywhere else.
    let text = String::from_utf8_lossy(&pem::normalize(bytes)).into_owned();
    match parse(&text) {
        Ok(servers) if servers.is_empty() => Err(CliError::usage(format!("{name} lists no server"))),
        Ok(servers) => Ok(servers),
        Err(errors) => {
            let mut text = format!("{name} has invalid lines; nothing was changed");
            errors.iter().take(ERRORS_MAX).for_each(|error| text.push_str(&format!("\n  {error}")));
            if errors.len() > ERRORS_MAX {
                text.push_str(&format!("\n  ... and {} more", errors.len() - ERRORS_MAX));
            }
            Err(CliError::usage(text))
        }
    }
}

/// Returns the distinct servers in the order of the file, or one error for each invalid line.
fn parse(text: &str) -> Result<Vec<ListedServer>, Vec<String>> {
    let (mut servers, mut errors) = (BTreeMap::new(), Vec::new());
    for (line, text) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        let added =
            parse_line(line, text).and_then(|parsed| parsed.map_or(Ok(()), |new| add(&mut servers, new)));
        errors.extend(added.err().map(|why| format!("line {line}: {why}")));
    }
    let mut servers: Vec<ListedServer> = servers.into_values().collect();
    servers.sort_by_key(|server| server.line);
    if errors.is_empty() { Ok(servers) } else { Err(errors) }
}

fn add(servers: &mut BTreeMap<Address, ListedServer>, new: ListedServer) -> Result<(), String> {
    match servers.entry(new.address.clone()) {
        Entry::Vacant(vacant) => drop(vacant.insert(new)),
        Entry::Occupied(mut known) => match (known.get().alias.clone(), new.alias) {
            (Some(first), Some(second)) if first != second => {
                return Err(format!("{} already has the alias {first}", new.address));
            }
            (first, second) => known.get_mut().alias = first.or(second),
        },
    }
    Ok(())
}

/// Parses one line. Returns `None` if it is blank or a comment.
fn parse_line(line: usize, text: &str) -> Result<Option<ListedServer>, String> {
    let quoted = |text: &str| format!("`{}`", sanitize_text(text, QUOTED_MAX));
    // Concatenated files have byte order marks in the middle, and a DOS file may end in Ctrl-Z.
    let text = text.split('#').next().unwrap_or_default().trim_matches(['\u{feff}', '\u{1a}']);
    let fields: Vec<&str> = text
        .split(|c: char| c.is_whitespace() || matches!(c, ',' | ';'))
        .map(|field| field.trim_matches(['"', '\'']))
        .filter(|field| !field.is_empty())
        .collect();
    let (server, alias) = match fields[..] {
        [] => return Ok(None),
        [first, ..] if HEADINGS.contains(&first.to_ascii_lowercase().as_str()) => {
            return Err(format!("{} looks like a heading; start it with `#`", quoted(first)));
        }
        // The configuration key `discover` uses this form.
        [field] => field.split_once('=').map_or((field, None), |(alias, server)| (server, Some(alias))),
        [server, alias] => (server, Some(alias)),
        _ => return Err("expected HOST[:PORT] and at most one alias".into()),
    };
    let is_address_char = |c: char| c.is_ascii_alphanumeric() || "-_.:[]%".contains(c);
    if !server.chars().all(is_address_char) || !server.contains(|c: char| c.is_ascii_alphanumeric()) {
        return Err(format!("{} is not HOST[:PORT]", quoted(server)));
    }
    let address = Address::parse_with_port(server, SERVER_PORT).map_err(|error| error.to_string())?;
    match alias {
        Some(alias) if alias.is_empty() || to_alias(alias) != alias => {
            Err(format!("{} is not an alias (1 to 64 letters, digits, -, _, .)", quoted(alias)))
        }
        Some(port) if port.parse::<u16>().is_ok() && !server.ends_with(&format!(":{}", address.port)) => {
            Err(format!("{} may be a port or an alias; write HOST:PORT", quoted(port)))
        }
        _ => Ok(Some(ListedServer { line, address, alias: alias.map(str::to_owned) })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_separators_and_duplicates_are_accepted() {
        let text = "\u{feff}# fleet\r\n\r\ndb1\r\n  db2:3307\tshop # note\r\"db3\";\"crm\"\n,,\ndb1:3306,orders\n\
                    web=db4\n::1\ndb5:3306 42\ndb2:3307";
        let describe = |server: ListedServer| {
            format!("{} {} {}", server.line, server.address, server.alias.unwrap_or_default())
        };
        let servers: Vec<String> = parse(text).unwrap().into_iter().map(describe).collect();
        let expected = [
            "3 db1:3306 orders",
            "4 db2:3307 shop",
            "5 db3:3306 crm",
            "8 db4:3306 web",
            "9 [::1]:3306 ",
            "10 db5:3306 42",
        ];
        assert_eq!(servers, expected);
    }

    #[test]
    fn an_invalid_or_ambiguous_line_is_refused_with_its_number() {
        for (line, why) in [
            ("db2:99999", "the port is not a number"),
            ("db2 3307", "may be a port"),
            ("db2:3306 db3:3306", "is not an alias"),
            ("db2 shop east", "at most one alias"),
            ("Host,Alias", "heading"),
            ("db2|shop", "is not HOST[:PORT]"),
            ("- db2", "is not HOST[:PORT]"),
            ("db1 shop", "already has the alias orders"),
        ] {
            let errors = parse(&format!("db1 orders\n{line}\n")).unwrap_err();
            assert!(
                errors.len() == 1 && errors[0].starts_with("line 2: ") && errors[0].contains(why),
                "{errors:?}"
            );
        }
    }
}
