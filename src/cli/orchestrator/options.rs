//! Options of orchestrator and of its client, in either way of writing them: `-i db1`, `--instance=db1`.

use std::collections::BTreeMap;

use super::commands::Command;

/// What an option is called here, and its other names. A letter is an option of its own in both programs.
const NAMES: &[(&str, &[&str])] = &[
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

/// Options without a value that ask for what always holds here: a client registers nowhere, goes through Raft, and maps no names.
const ALWAYS_ON: [&str; 4] =
    ["skip-unresolve", "skip-unresolve-check", "skip-continuous-registration", "ignore-raft-setup"];

/// Options without a value that cannot be honoured, with the reason.
const REFUSED: [(&str, &str); 4] = [
    ("strict", "every move gets the same checks"),
    ("skip-binlog-search", "a move without GTID always searches the binlogs for a Pseudo-GTID marker"),
    ("grab-election", "use `-c raft-elect-leader --hostname HOST`"),
    ("enable-database-update", "there is no backend database"),
];

/// What was written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    given: BTreeMap<&'static str, String>,
    /// Values from the environment and from `--config`. A command need not use them.
    defaults: BTreeMap<&'static str, String>,
}

impl Options {
    /// Reads a command line.
    pub fn read(arguments: Vec<String>) -> Result<Self, String> {
        let mut options = Self::default();
        if let Ok(instance) = std::env::var("ORCHESTRATOR_INSTANCE") {
            options.set_default("instance", instance);
        }
        let mut rest = arguments.into_iter();
        while let Some(argument) = rest.next() {
            let bare = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
            let Some(written) = bare.filter(|name| !name.is_empty()) else {
                // `orchestrator cli`, and a command without -c.
                match argument.as_str() {
                    "cli" => continue,
                    "help" => return Ok(Self::help()),
                    "http" => return Err("nodes are started by `quorate serve`".into()),
                    _ => return Err(format!("`{argument}`: write -c COMMAND -i SERVER ...")),
                }
            };
            let (name, value) = match written.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (written, None),
            };
            if matches!(name, "h" | "help") {
                return Ok(Self::help());
            }
            if options.read_switch(name, value.as_deref())? {
                continue;
            }
            let known = NAMES.iter().find(|(known, others)| *known == name || others.contains(&name));
            let (name, _) = known.ok_or_else(|| format!("there is no option `{argument}`"))?;
            // In `-d --noop`, an empty shell variable has left the value out. The dry run must not become that value.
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
    pub fn set_default(&mut self, name: &'static str, value: String) {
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
            other => return Err(format!("--{name} is true or false, not `{other}`")),
        };
        match (switch, refused) {
            (Some(name), _) => self.set(name, is_on.to_string())?,
            (_, Some((_, why))) if is_on => return Err(format!("--{name} is not supported: {why}")),
            _ => {}
        }
        Ok(true)
    }

    fn check(self) -> Result<Self, String> {
        let elsewhere =
            ["api", "auth", "headers-auth"].into_iter().find(|name| self.given.contains_key(name));
        match elsewhere {
            Some(name) => Err(format!(
                "--{name}: by this name the program asks the nodes in QUORATE_ENDPOINTS (HOST:PORT of their client ports, \
                 with commas), as QUORATE_LOGIN_FILE or a certificate says who you are"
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

    /// The command, by its newest name.
    pub fn command(&self) -> String {
        crate::orchestrator::newest(self.get("command").unwrap_or_default())
    }

    /// Whether somebody wants to know what there is.
    pub fn wants_help(&self) -> bool {
        self.command() == "help"
    }

    /// One set of options for each server that was named, where the command is about one.
    pub fn each(&self, command: &Command) -> Vec<Self> {
        let instance = self.get("instance").filter(|_| command.is_about_a_server());
        let named: Vec<&str> = instance
            .map(|all| all.split([',', ' ', '\n', '\r', '\t']).filter(|one| !one.is_empty()).collect())
            .unwrap_or_default();
        if named.len() < 2 {
            return vec![self.clone()];
        }
        let with = |one: &&str| {
            let mut options = self.clone();
            options.given.insert("instance", (*one).to_owned());
            options
        };
        named.iter().map(with).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Options, String> {
        Options::read(line.split_whitespace().map(str::to_owned).collect())
    }

    #[test]
    fn both_ways_of_writing_are_read() {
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
            ("-c topology --colour red", "no option `--colour`"),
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
