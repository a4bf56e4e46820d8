//! Generates sessions from `sessions.txt`, whose first lines describe its format.

use crate::{flavor::Flavor, sql::Account};
use mysql_common::constants::CapabilityFlags as Flags;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

/// The accounts and their schemas. `fixtures.sql` says what each may see.
pub const ACCOUNTS: [(Account, &str); 5] = [
    (account("plain"), "plain"),
    (account("owner"), "coded"),
    (account("ungranted"), "coded"),
    (account("blind"), "coded"),
    (account("exotic"), "exotic"),
];

const fn account(user: &'static str) -> Account {
    Account { user, password: "compared-61" }
}

pub struct Script {
    pub account: Account,
    /// Empty for a login without a schema.
    pub schema: &'static str,
    pub capabilities: u32,
    pub commands: Vec<String>,
    /// The commands before which the primary changes.
    pub moves_at: Vec<usize>,
}

impl Script {
    /// Returns how many commands run before the change with this index.
    pub fn pause(&self, change: usize) -> usize {
        self.moves_at.get(change).copied().unwrap_or(usize::MAX)
    }
}

/// Commands that leave one kind of state, and commands that show it.
#[derive(Default)]
struct Topic {
    /// The state belongs to one server, so these sessions do not move.
    is_local: bool,
    actions: Vec<&'static str>,
    probes: Vec<&'static str>,
}

pub struct Grammar {
    flavor: Flavor,
    topics: Vec<Topic>,
}

/// Returns the lines that apply to the flavor.
fn lines(text: &'static str, flavor: Flavor) -> impl Iterator<Item = &'static str> {
    let (own, other) =
        if flavor == Flavor::Mysql { ("mysql: ", "mariadb: ") } else { ("mariadb: ", "mysql: ") };
    let applies = move |line: &&str| !line.is_empty() && !line.starts_with('#') && !line.starts_with(other);
    text.lines().filter(applies).map(move |line| line.trim_start_matches(own))
}

/// Returns the statements that create the schemas. Those after `[A B]` run in each of these schemas.
pub fn fixtures(flavor: Flavor) -> Vec<String> {
    let mut statements = Vec::new();
    for (schemas, body) in
        include_str!("fixtures.sql").split("\n[").filter_map(|section| section.split_once("]\n"))
    {
        for schema in schemas.split(' ') {
            statements.extend([format!("CREATE DATABASE IF NOT EXISTS {schema}"), format!("USE {schema}")]);
            statements.extend(lines(body, flavor).map(str::to_owned));
        }
    }
    statements
}

impl Grammar {
    pub fn of(flavor: Flavor, version: [u32; 3]) -> Self {
        let mut topics: Vec<Topic> = Vec::new();
        for line in lines(include_str!("sessions.txt"), flavor) {
            // After `SET ROLE NONE`, MySQL 8.0 denies the account's own grants on the current schema until a `USE`.
            let line = match line.starts_with("SET ROLE ") && version[..2] == [8, 0] {
                true => "SET ROLE {reader|NONE; USE $db|missing}",
                false => line,
            };
            match (topics.last_mut().filter(|_| !line.starts_with('[')), line.strip_prefix("? ")) {
                (None, _) => topics.push(Topic { is_local: line.ends_with("local"), ..Topic::default() }),
                (Some(topic), Some(probe)) => topic.probes.push(probe),
                (Some(topic), None) => topic.actions.push(line),
            }
        }
        Self { flavor, topics }
    }

    /// Returns a session on up to three topics, which meets `changes` changes of the primary, or none.
    pub fn script(&self, rng: &mut StdRng, changes: usize) -> Script {
        let (account, schema) = ACCOUNTS[rng.random_range(0..ACCOUNTS.len())];
        let count = rng.random_range(1..=3);
        let topics: Vec<&Topic> = self.topics.sample(rng, count).collect();
        // A new MariaDB session has the `FOUND_ROWS()` of an earlier one.
        let mut commands = expand(&["SELECT 1 LIMIT {0|1}"], rng);
        for _ in 0..rng.random_range(2..=5) {
            let topic = topics[rng.random_range(0..count)];
            commands.extend(expand(&topic.actions, rng));
            if rng.random() {
                commands.extend(expand(&topics[rng.random_range(0..count)].probes, rng));
            }
        }
        let moves = rng.random_ratio(5, 6) && topics.iter().all(|topic| !topic.is_local);
        let mut moves_at: Vec<_> =
            (0..changes).filter(|_| moves).map(|_| rng.random_range(0..=commands.len())).collect();
        moves_at.sort();
        commands.extend(topics.iter().cycle().take(3 * count).flat_map(|topic| expand(&topic.probes, rng)));
        commands.push("!ping".into());
        let optional = [
            Flags::CLIENT_DEPRECATE_EOF,
            Flags::CLIENT_SESSION_TRACK,
            Flags::CLIENT_FOUND_ROWS,
            Flags::CLIENT_INTERACTIVE,
        ];
        // MySQL's default authentication is a plugin.
        let plugins = (self.flavor == Flavor::Mysql || rng.random()).then_some(&Flags::CLIENT_PLUGIN_AUTH);
        Script {
            account,
            schema: if rng.random_ratio(1, 20) { "" } else { schema },
            capabilities: optional.iter().filter(|_| rng.random()).chain(plugins).map(Flags::bits).sum(),
            commands: commands.iter().map(|command| command.replace("$db", schema)).collect(),
            moves_at,
        }
    }
}

/// Picks a line and one of each of its alternatives, innermost first, and returns its commands.
fn expand(lines: &[&str], rng: &mut StdRng) -> Vec<String> {
    let mut line = lines.choose(rng).copied().unwrap_or_default().to_owned();
    while let Some((end, start)) = line.find('}').and_then(|end| Some((end, line[..end].rfind('{')?))) {
        let alternatives: Vec<&str> = line[start + 1..end].split('|').collect();
        let chosen = alternatives[rng.random_range(0..alternatives.len())].to_owned();
        line.replace_range(start..=end, &chosen);
    }
    line.split(" >> ").map(str::to_owned).collect()
}
