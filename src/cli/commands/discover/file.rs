//! Parses the file of `quorate discover --file`: one server per line, optionally followed by an alias.

use std::collections::{BTreeMap, btree_map::Entry};

use crate::error::CliError;
use quorate_model::{address::Address, filters::to_alias, text::sanitize_text};
use quorate_wire::text_file;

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
    let text = text_file::read_or_stdin(path.as_ref()).map_err(unreadable)?;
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
    let rows: Vec<(usize, Vec<&str>)> =
        (1..).zip(text.lines().map(fields)).filter(|(_, row)| !row.is_empty()).collect();
    for (at, (line, row)) in rows.iter().enumerate() {
        let added = match at == 0 && may_be_title(row[0], rows[1..].iter().map(|(_, row)| row[0])) {
            true => Err(format!(
                "{} may be a title; start it with `#`, or write HOST:PORT",
                quoted(&row.join(" "))
            )),
            false => parse_row(*line, row).and_then(|new| add(&mut servers, new)),
        };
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

fn quoted(text: &str) -> String {
    format!("`{}`", sanitize_text(text, QUOTED_MAX))
}

/// Splits a line. A blank line and a comment have no fields.
fn fields(line: &str) -> Vec<&str> {
    // Concatenated files have byte order marks in the middle, and a DOS file may end in Ctrl-Z.
    let line = line.split('#').next().unwrap_or_default().trim_matches(['\u{feff}', '\u{1a}']);
    line.split(|c: char| c.is_whitespace() || matches!(c, ',' | ';'))
        .map(|field| field.trim_matches(['"', '\'']))
        .filter(|field| !field.is_empty())
        .collect()
}

/// Returns whether the first word of a file is written unlike the hosts below it. Any word could be a host name.
fn may_be_title<'a>(word: &str, hosts: impl Iterator<Item = &'a str> + Clone) -> bool {
    let is_plain_word = |word: &str| {
        word.chars().all(|c| c.is_alphabetic() || "-_".contains(c))
            || word.chars().all(|c| c.is_ascii_digit() || c == '-')
    };
    let has_capital = |word: &str| word.contains(char::is_uppercase) && !word.contains([':', '.', '=']);
    let stands_out = |is_odd: &dyn Fn(&str) -> bool| is_odd(word) && !hosts.clone().any(is_odd);
    hosts.clone().next().is_some() && (stands_out(&is_plain_word) || stands_out(&has_capital))
}

fn parse_row(line: usize, fields: &[&str]) -> Result<ListedServer, String> {
    let (server, alias) = match *fields {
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
        _ => Ok(ListedServer { line, address, alias: alias.map(str::to_owned) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_separators_and_duplicates_are_accepted() {
        let text = "\u{feff}# fleet\n\ndb1\n  db2:3307\tshop # note\n\"db3\";\"crm\"\n,,\ndb1:3306,orders\n\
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

    #[test]
    fn a_title_is_not_taken_for_a_host() {
        for title in
            ["Inventory", "Database servers", "production,,", "Q3 fleet", "2027-01-09", "name;cluster"]
        {
            let errors = parse(&format!("\n{title}\ndb1\ndb2.example:3306 shop\n")).unwrap_err();
            assert!(
                matches!(&errors[..], [only] if only.starts_with("line 2: ") && only.contains("title")),
                "{errors:?}"
            );
        }
        for hosts in ["alpha\nbeta", "mysql", "DB1\nDB2", "alpha:3306\ndb2", "db1\ndb2.example"] {
            assert_eq!(parse(hosts).unwrap().len(), hosts.lines().count(), "{hosts}");
        }
    }
}
