//! Parses the options of orchestrator and orchestrator-client, in both spellings: `-i db1` and
//! `--instance=db1`.

use std::collections::BTreeMap;

use super::commands::Command;

/// The options that take a value: each one's canonical name, and its aliases in either program.
const VALUE_OPTIONS: &[(&str, &[&str])] = &[
    ("command", &["c"]),
    ("instance", &["i"]),
    ("destination", &["d", "s", "sibling"]),
    ("alias", &["a"]),
    ("owner", &["o"]),
    ("reason", &["r"]),
    ("duration", &["u"]),
    ("promotion-rule", &["R"]),
    ("tag", &["t"]),
    ("pool", &["l"]),
    ("hostname", &["H"]),
    ("path", &["P"]),
    ("query", &["q", "statement"]),
    ("binlog", &["n"]),
    ("seconds", &["S"]),
    ("pattern", &[]),
    ("default-port", &["D"]),
    ("api", &["U"]),
    ("auth", &["b"]),
    ("headers-auth", &["e"]),
    ("config", &[]),
];

/// Options without a value that have an effect.
const SWITCHES: [&str; 6] = ["noop", "debug", "verbose", "quiet", "stack", "version"];

/// Flags that are accepted because they request what is always true here: the client does not register
/// itself, always goes through Raft, and does not map host names.
const ALWAYS_ON: [&str; 4] =
    ["skip-unresolve", "skip-unresolve-check", "skip-continuous-registration", "ignore-raft-setup"];

/// Flags that are not supported, each with the reason.
const REFUSED: [(&str, &str); 4] = [
    ("strict", "every move gets the same checks"),
    ("skip-binlog-search", "a move without GTID always searches the binlogs for a Pseudo-GTID marker"),
    ("grab-election", "use `-c raft-elect-leader --hostname HOST`"),
    ("enable-database-update", "there is no backend database"),
];

/// The parsed command line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    given: BTreeMap<&'static str, String>,
    /// Values from the environment and from `--config`. A command need not use them.
    defaults: BTreeMap<&'static str, String>,
}

impl Options {
    /// Parses a command line.
    pub fn read(arguments: Vec<String>) -> Result<Self, String> {
        let mut options = Self::default();
        if let Ok(instance) = std::env::var("ORCHESTRATOR_INSTANCE") {
            options.set_default("instance", instance);
        }
        let mut rest = arguments.into_iter();
        while let Some(argument) = rest.next() {
            let bare = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
            let Some(option) = bare.filter(|name| !name.is_empty()) else {
                // A positional argument: one of orchestrator's modes, or a command that lacks its `-c`.
                match argument.as_str() {
                    "cli" => continue,
                    "help" => return Ok(Self::help()),
                    "http" => return Err("start a node with `quorate serve`".into()),
                    _ => {
                        return Err(format!(
                            "unexpected argument `{argument}`; write -c COMMAND -i SERVER ..."
                        ));
                    }
                }
            };
            let (name, value) = match option.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (option, None),
            };
            if matches!(name, "h" | "help") {
                return Ok(Self::help());
            }
            if options.read_switch(name, value.as_deref())? {
                continue;
            }
            let known =
                VALUE_OPTIONS.iter().find(|(known, aliases)| *known == name || aliases.contains(&name));
            let (name, _) = known.ok_or_else(|| format!("unknown option `{argument}`"))?;
            // `-d --noop` results from an empty shell variable. `--noop` must not be taken as the value, or
            // the dry run would be lost.
            let next = || rest.next().filter(|next| !matches!(next.as_str(), "--noop" | "-noop"));
            let value = value.or_else(next).ok_or_else(|| format!("`{argument}` needs a value"))?;
            options.set(name, value)?;
        }
        options.check()
    }

    fn help() -> Self {
        Self { given: [("command", "help".to_owned())].into(), ..Self::default() }
    }

    fn set(&mut self, name: &'static str, value: String) -> Result<(), String> {
        match self.given.insert(name, value.clone()) {
            Some(earlier) if earlier != value => {
                Err(format!("--{name} is given twice: `{earlier}` and `{value}`"))
            }
            _ => Ok(()),
        }
    }

    /// Sets the value that an option has unless the command line gives it.
    pub(crate) fn set_default(&mut self, name: &'static str, value: String) {
        self.defaults.insert(name, value);
    }

    /// Reads an option that takes no value, or `=true` or `=false`. Returns false for other options.
    fn read_switch(&mut self, name: &str, value: Option<&str>) -> Result<bool, String> {
        let switch = SWITCHES.into_iter().find(|known| *known == name);
        let refused = REFUSED.into_iter().find(|(known, _)| *known == name);
        if switch.is_none() && refused.is_none() && !ALWAYS_ON.contains(&name) {
            return Ok(false);
        }
        let is_on = match value.unwrap_or("true").to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => true,
            "false" | "f" | "0" => false,
            other => return Err(format!("--{name} must be true or false, not `{other}`")),
        };
        match (switch, refused) {
            (Some(name), _) => self.set(name, is_on.to_string())?,
            (_, Some((_, why))) if is_on => return Err(format!("--{name} is not supported: {why}")),
            _ => {}
        }
        Ok(true)
    }

    fn check(self) -> Result<Self, String> {
        let http_option =
            ["api", "auth", "headers-auth"].into_iter().find(|name| self.given.contains_key(name));
        match http_option {
            Some(name) => Err(format!(
                "--{name} is not supported: this client uses gRPC. Set QUORATE_ENDPOINTS to the \
                 nodes' client addresses (HOST:PORT, comma-separated), and authenticate with \
                 QUORATE_LOGIN_FILE or a client certificate"
            )),
            None => Ok(self),
        }
    }

    /// Returns the value of an option on the command line. An empty value counts as none.
    pub fn given(&self, name: &str) -> Option<&str> {
        self.given.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    /// Returns the value of an option, or its default.
    pub fn get(&self, name: &str) -> Option<&str> {
        let default = || self.defaults.get(name).map(|value| value.trim()).filter(|value| !value.is_empty());
        self.given(name).or_else(default)
    }

    /// Returns whether an option without a value is set.
    pub fn is_on(&self, name: &str) -> bool {
        self.given(name) == Some("true")
    }

    /// Returns the options on the command line that only some commands use.
    pub fn specific(&self) -> impl Iterator<Item = &'static str> {
        let is_general = |name: &str| {
            SWITCHES.contains(&name) || ["command", "config", "default-port", "owner"].contains(&name)
        };
        self.given.keys().copied().filter(move |name| !is_general(name) && self.given(name).is_some())
    }

    /// Returns a server's name with the default port, if one is set and the name has no port.
    pub fn with_port(&self, server: &str) -> String {
        match self.get("default-port").filter(|port| *port != "3306" && !server.contains(':')) {
            Some(port) => format!("{server}:{port}"),
            None => server.to_owned(),
        }
    }

    /// Returns the command's name, with deprecated spellings replaced by the current one.
    pub fn command(&self) -> String {
        quorate_orchestrator::canonical_endpoint(self.get("command").unwrap_or_default())
    }

    /// Returns whether the user asked for help.
    pub(crate) fn wants_help(&self) -> bool {
        self.command() == "help"
    }

    /// Returns a copy of the options for each server listed in `-i`, if the command acts on a server.
    pub(crate) fn per_server(&self, command: &Command) -> Vec<Self> {
        let instance = self.get("instance").filter(|_| command.takes_server());
        let servers: Vec<&str> = instance
            .map(|all| all.split([',', ' ', '\n', '\r', '\t']).filter(|server| !server.is_empty()).collect())
            .unwrap_or_default();
        if servers.len() < 2 {
            return vec![self.clone()];
        }
        let for_server = |server: &&str| {
            let mut options = self.clone();
            options.given.insert("instance", (*server).to_owned());
            options
        };
        servers.iter().map(for_server).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Options, String> {
        Options::read(line.split_whitespace().map(str::to_owned).collect())
    }

    #[test]
    fn short_and_long_options_are_parsed() {
        for line in [
            "-c start-slave -i db1 -u 2h",
            "--command=start-slave --instance db1 -duration=2h",
            "-debug cli -i=db1 -c start-replica --duration 2h --noop",
        ] {
            let options = read(line).unwrap();
            assert_eq!(options.command(), "start-replica", "{line}");
            assert_eq!(
                (options.get("instance"), options.get("duration")),
                (Some("db1"), Some("2h")),
                "{line}"
            );
        }
        for (line, part) in [
            ("topology", "write -c COMMAND"),
            ("-c", "needs a value"),
            ("-c topology --colour red", "unknown option `--colour`"),
            ("-c topology -U http://x:3000", "QUORATE_ENDPOINTS"),
            ("http", "quorate serve"),
            ("-c relocate --strict", "not supported"),
            ("-c relocate --noop=maybe", "true or false"),
            ("-c begin-downtime -r --noop", "needs a value"),
            ("-c relocate -d db1 -s db2", "given twice"),
        ] {
            assert!(read(line).unwrap_err().contains(part), "{line}");
        }
    }
}
