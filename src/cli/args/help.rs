//! The layout of `--help`: the subcommands grouped by task, and the examples of each subcommand.

use std::fmt::Write as _;

use clap::{Arg, CommandFactory as _};

use super::Cli;

/// The top-level subcommands by task, in the order of the help.
#[rustfmt::skip]
const GROUPS: &[(&str, &[&str])] = &[
    ("Monitor clusters", &["status", "clusters", "topology", "problems", "explain", "events"]),
    ("Prepare for a failure", &["check", "plan", "candidate", "promotion-rule", "semi-sync", "drill", "drills"]),
    ("Fail over and switch over", &["switchover", "failover", "set-primary", "recoveries", "recovery", "ack"]),
    ("Control automatic recovery", &["recoveries-enabled", "downtime", "maintenance", "observations", "settings", "policy"]),
    ("Change the replication topology", &["move", "regroup", "swap", "pair", "arrange", "detach", "attach", "operations"]),
    ("Maintain and repair servers", &["drain", "evacuate", "return", "retire", "replica", "errant", "rewind", "reseed", "reseeds", "confirm", "read-only", "delay", "flush-logs", "purge-logs"]),
    ("Add, name and remove clusters", &["discover", "import", "take-over", "alias", "credentials", "tag", "forget"]),
    ("Run Quorate", &["init", "certificate", "serve", "proxy", "nodes", "support-bundle", "completions", "manpages"]),
];

/// The subcommands of a normal week, which `--help` lists.
#[rustfmt::skip]
const EVERYDAY: &[(&str, &[&str])] = &[
    ("Monitor clusters", &["status", "topology", "problems", "explain", "events"]),
    ("Prepare for a failure", &["check", "plan", "semi-sync", "drill"]),
    ("Fail over and switch over", &["switchover", "failover", "recoveries", "recovery", "ack"]),
    ("Maintain and repair servers", &["drain", "return", "errant", "rewind", "reseed"]),
    ("Set up", &["init", "discover", "policy", "nodes"]),
];

/// Example command lines, without the leading `quorate`. The help of a subcommand shows those that start with
/// its name.
const EXAMPLES: &[&str] = &[
    "ack 4711 --comment 'disk replaced'",
    "ack --cluster orders --comment 'reviewed, ticket T-1234'",
    "alias db1:3306 orders",
    "alias orders --remove",
    "arrange orders --edit",
    "arrange orders tree.txt --dry-run",
    "attach db3:3306",
    "candidate orders",
    "certificate node 4 quorate4.example",
    "certificate node 1 quorate1.example --out renewed/node-1",
    "certificate client oncall",
    "certificate server db1.example 10.0.0.11",
    "check orders",
    "check db1:3306",
    "clusters",
    "clusters --json",
    "clusters --page-size 100",
    "completions bash",
    "confirm db1:3306",
    "credentials",
    "credentials invoices billing",
    "delay db4:3306 1h",
    "delay db4:3306 0s",
    "detach db3:3306",
    "discover db1.example:3306 --alias orders",
    "discover db7.example --alias invoices --credentials billing",
    "discover --file servers.txt",
    "downtime db1:3306 --for 2h --why 'kernel upgrade'",
    "downtime db1:3306 --end",
    "drain db2:3306 --for 1h --why 'kernel upgrade'",
    "drill orders --dry-run",
    "drill orders --to db2:3306",
    "drill orders --yes --quiet",
    "drills orders",
    "drills orders --id 4711",
    "errant orders",
    "errant db1:3306 --export db1.binlog",
    "errant db3:3306 --adopt --dry-run",
    "evacuate --datacenter dc1 --for 4h --why 'power maintenance'",
    "events --cluster orders -n 20",
    "events --follow --json",
    "explain orders",
    "explain DeadPrimary",
    "explain CLUSTER_BLOCKED",
    "failover orders --dry-run",
    "failover orders --waive verdict --waive loss",
    "flush-logs db1:3306",
    "forget --server db4:3306",
    "forget orders --dry-run",
    "import orchestrator --config orc.json --api http://orc:3000 --dry-run",
    "import orchestrator --config orc.json --sqlite orchestrator.db",
    "init",
    "init --node q1=dc1 --node q2=dc2 --node q3=dc3 --servers-ca cas.pem",
    "init --node 127.0.0.1 --node 127.0.0.1 --node 127.0.0.1 --dir trial",
    "init --credentials billing --servers-ca billing-ca.pem",
    "maintenance orders --for 30m --why 'network change'",
    "maintenance orders --end",
    "manpages /usr/local/share/man/man1",
    "move db3:3306 db4:3306 --below db2:3306 --dry-run",
    "move --replicas-of db2:3306 --below db5:3306 --matching 'db-eu-*'",
    "move db3:3306 --up",
    "nodes init 1=10.0.0.1:7101 2=10.0.1.1:7101 3=10.0.2.1:7101",
    "nodes status",
    "nodes add 4=10.0.3.1:7101",
    "nodes make-voter 4",
    "nodes remove 2",
    "nodes replace 2 4=10.0.3.1:7101",
    "nodes transfer-leader 2",
    "nodes finish-upgrade",
    "nodes finish-upgrade --failover-without-semi-sync=true",
    "nodes backup quorate.backup",
    "nodes restore --config /etc/quorate/quorate.toml quorate.backup",
    "nodes rebuild --config /etc/quorate/quorate.toml --unsafe",
    "observations orders",
    "operations orders --limit 5",
    "operations --cancel 812",
    "pair db2:3306",
    "pair db2:3306 --end",
    "plan orders",
    "policy apply policy.toml --dry-run",
    "policy apply policy.toml",
    "policy export",
    "policy get --changed",
    "policy get --cluster orders block_for_ms",
    "policy set block_for_ms=1h silence_ms=1500",
    "policy set drain_policy=next_candidate --dry-run",
    "policy set --cluster orders allow_known_loss=false",
    "policy unset silence_ms",
    "policy unset --cluster orders allow_known_loss",
    "problems",
    "problems orders",
    "promotion-rule db2:3306 prefer",
    "promotion-rule db4:3306 must-not --for 1d",
    "proxy --listen 127.0.0.1:3306=orders",
    "proxy --listen /run/quorate/orders.sock=orders",
    "proxy --listen 127.0.0.1:3307=orders:replicas,max-lag=5s,or-primary",
    "purge-logs db1:3306 --before binlog.000120 --dry-run",
    "read-only on db3:3306",
    "recoveries orders --limit 5",
    "recoveries-enabled observe --why 'trial beside orchestrator'",
    "recoveries-enabled off --cluster orders --why 'migration'",
    "recoveries-enabled on",
    "recovery 4711",
    "regroup db2:3306 --dry-run",
    "replica stop db3:3306",
    "replica skip db3:3306 --dry-run",
    "rewind db1:3306 --dry-run",
    "reseed db1:3306 --dry-run",
    "reseed db1:3306 --from db3:3306",
    "reseed db5:3306 --cluster orders",
    "reseed db1:3306 --cancel",
    "reseed 4711 --show",
    "reseeds orders",
    "retire db3:3306",
    "return db2:3306",
    "return --datacenter dc1",
    "semi-sync on orders --acks 2",
    "semi-sync on orders --across-datacenters",
    "semi-sync off orders",
    "set-primary db2:3306 --dry-run",
    "serve --config /etc/quorate/quorate.toml",
    "serve --config /etc/quorate/quorate.toml --check",
    "settings",
    "status",
    "status orders",
    "support-bundle incident.tar.gz",
    "swap db3:3306 --dry-run",
    "switchover orders --dry-run",
    "switchover orders --to db2:3306",
    "tag db3:3306 --set role=backup",
    "tag orders --set domain=orders.db.example",
    "tag db3:3306 --remove role",
    "take-over db1.example:3306 --dry-run",
    "topology orders",
    "topology orders --table",
];

const GLOBAL_OPTIONS_HINT: &str = "`quorate --help` lists the global options, such as --endpoint and --json.";

/// Returns the command-line parser with its complete help.
pub fn parser() -> clap::Command {
    let root = Cli::command();
    let others =
        root.get_subcommands().count() - EVERYDAY.iter().map(|(_, names)| names.len()).sum::<usize>();
    let hint = format!("`quorate help --all` also lists the other {others} commands.\n\n");
    let template = template(&(grouped_subcommands(&root, EVERYDAY) + &hint));
    // clap copies a global option into every subcommand that does not define it. Defining hidden copies keeps
    // these options from burying a subcommand's own options and examples.
    let globals: Vec<Arg> =
        root.get_arguments().filter(|arg| arg.is_global_set()).map(|arg| arg.clone().hide(true)).collect();
    root.help_template(template).mut_subcommands(|command| with_examples(command, "").args(&globals))
}

/// Returns the parser with every subcommand in its help.
pub(crate) fn listing_all(parser: clap::Command) -> clap::Command {
    let template = template(&grouped_subcommands(&parser, GROUPS));
    parser.help_template(template)
}

fn template(subcommands: &str) -> String {
    format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{subcommands}Global options:\n{{options}}{{after-help}}"
    )
}

fn grouped_subcommands(root: &clap::Command, groups: &[(&str, &[&str])]) -> String {
    let width = groups.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut text = String::new();
    for (heading, names) in groups {
        let _ = writeln!(text, "{heading}:");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(text, "  {:<width$}  {about}", command.get_name());
        }
        text.push('\n');
    }
    text
}

/// Appends the examples to the help of a subcommand and of those below it. `parent` is empty or ends with a
/// space.
fn with_examples(command: clap::Command, parent: &str) -> clap::Command {
    let path = format!("{parent}{} ", command.get_name());
    let notes = command.get_after_help().map(|notes| format!("{notes}\n\n")).unwrap_or_default();
    let examples = EXAMPLES.iter().filter(|example| format!("{example} ").starts_with(&path));
    let examples: String = examples.map(|example| format!("  quorate {example}\n")).collect();
    command
        .after_help(format!("{notes}Examples:\n{examples}\n{GLOBAL_OPTIONS_HINT}"))
        .mut_subcommands(|subcommand| with_examples(subcommand, &path))
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    /// Returns every subcommand at any depth.
    fn descendants(command: &clap::Command) -> Vec<&clap::Command> {
        command.get_subcommands().flat_map(|child| [vec![child], descendants(child)].concat()).collect()
    }

    /// Splits a command line at the spaces outside single quotes.
    fn arguments(line: &str) -> Vec<&str> {
        let mut arguments = vec!["quorate"];
        for (index, part) in line.split('\'').enumerate() {
            match index % 2 {
                0 => arguments.extend(part.split_whitespace()),
                _ => arguments.push(part),
            }
        }
        arguments
    }

    #[test]
    fn every_subcommand_is_in_exactly_one_group() {
        let root = Cli::command();
        let mut defined: Vec<&str> = root.get_subcommands().map(clap::Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
    }

    #[test]
    fn the_help_lists_the_everyday_commands_and_says_how_to_see_all() {
        let (short, long) =
            (parser().render_help().to_string(), listing_all(parser()).render_help().to_string());
        let listed = |help: &str| {
            let lists = |name: &str| help.contains(&format!("\n  {name}  "));
            Cli::command().get_subcommands().filter(|command| lists(command.get_name())).count()
        };
        assert_eq!((listed(&short), listed(&long)), (23, Cli::command().get_subcommands().count()));
        assert!(short.contains("`quorate help --all`"), "{short}");
    }

    #[test]
    fn the_list_of_subcommands_and_the_examples_fit_80_columns() {
        let examples: String = EXAMPLES.iter().map(|example| format!("  quorate {example}\n")).collect();
        let text = grouped_subcommands(&Cli::command(), GROUPS) + &examples;
        let too_wide: Vec<&str> = text.lines().filter(|line| line.len() > 80).collect();
        assert!(too_wide.is_empty(), "{too_wide:#?}");
    }

    #[test]
    fn every_subcommand_has_an_example_and_describes_its_arguments() {
        for command in descendants(&parser()) {
            let name = command.get_name();
            let footer = command.get_after_help().unwrap().to_string();
            assert!(footer.contains("Examples:\n  quorate "), "`{name}` has no example");
            for arg in command.get_arguments() {
                let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
                assert!(help.split(' ').count() >= 3, "`{name}`: {} is described as `{help}`", arg.get_id());
            }
        }
    }

    #[test]
    fn every_example_is_a_valid_command_line() {
        for example in EXAMPLES {
            let matches = parser().try_get_matches_from(arguments(example));
            let matches = matches.unwrap_or_else(|error| panic!("{example}: {error}"));
            let cli = Cli::from_arg_matches(&matches).unwrap();
            assert_eq!(super::super::check_applicable(&cli, &matches), Ok(()), "{example}");
        }
    }

    #[test]
    fn global_options_work_before_and_after_a_subcommand() {
        for line in [
            "--timeout 5s --json --endpoint a:1,b:2 nodes status",
            "nodes --timeout 5s --json --endpoint a:1,b:2 status",
            "nodes status --timeout 5s --json --endpoint a:1,b:2",
        ] {
            let cli = Cli::from_arg_matches(&parser().get_matches_from(arguments(line))).unwrap();
            assert_eq!((cli.connect.timeout.ms(), cli.json), (5_000, true), "{line}");
            assert_eq!(cli.connect.endpoints, ["a:1", "b:2"], "{line}");
        }
    }
}
