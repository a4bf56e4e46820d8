//! The table of orchestrator's commands. Each row has the command's name, a template of its `/api/...` path
//! and its output format. In a template, `{name}` is a required option and `[name]` an optional one.

use super::{
    options::Options,
    show::OutputFormat::{self, *},
};
use quorate_model::suggest::similar_names;
use quorate_orchestrator as orchestrator;

/// One of orchestrator's commands.
#[derive(Debug)]
pub struct Command {
    name: &'static str,
    template: &'static str,
    /// The part of the response that is printed.
    pub show: OutputFormat,
}

macro_rules! commands {
    ($($name:literal $template:literal $show:expr;)*) => {
        const COMMANDS: &[Command] = &[$(Command { name: $name, template: $template, show: $show }),*];
    };
}

commands! {
    "ack-all-recoveries" "ack-all-recoveries?comment={reason}" Text;
    "ack-cluster-recoveries" "ack-recovery/cluster/{cluster}?comment={reason}" Text;
    "ack-instance-recoveries" "ack-recovery/instance/{instance}?comment={reason}" Key;
    "active-nodes" "status" Field("/RaftHealthyMembers");
    "all-clusters-masters" "masters" Server;
    "all-instances" "all-instances" Server;
    "api" "{path}" Json;
    "async-discover" "async-discover/{instance}" Server;
    "begin-downtime" "begin-downtime/{instance}/{owner}/{reason}/[duration]" Key;
    "begin-maintenance" "begin-maintenance/{instance}/{owner}/{reason}?duration=[duration]" Key;
    "bulk-instances" "bulk-instances" Key;
    "bulk-promotion-rules" "bulk-promotion-rules" Rules;
    "can-replicate-from" "can-replicate-from/{instance}/{destination}" IfTrue;
    "can-replicate-from-gtid" "can-replicate-from-gtid/{instance}/{destination}" IfTrue;
    "change-master-credentials" "change-master-credentials/{instance}" Server;
    "check-global-recoveries" "check-global-recoveries" Text;
    "cluster-pool-instances" "cluster-pool-instances" Pools;
    "clusters" "clusters" Text;
    "clusters-alias" "clusters-info" Aliases(',');
    "delay-replication" "delay-replication/{instance}/{seconds}" Nothing;
    "detach-replica" "detach-replica/{instance}" Server;
    "detach-replica-master-host" "detach-replica-master-host/{instance}" Server;
    "disable-global-recoveries" "disable-global-recoveries" Text;
    "disable-semi-sync-master" "disable-semi-sync-master/{instance}" Server;
    "disable-semi-sync-replica" "disable-semi-sync-replica/{instance}" Server;
    "discover" "discover/{instance}" Server;
    "dominant-dc" "masters" MostCommonDatacenter;
    "downtimed" "downtimed/[cluster]" Server;
    "enable-global-recoveries" "enable-global-recoveries" Text;
    "enable-semi-sync-master" "enable-semi-sync-master/{instance}" Server;
    "enable-semi-sync-replica" "enable-semi-sync-replica/{instance}" Server;
    "end-downtime" "end-downtime/{instance}" Key;
    "end-maintenance" "end-maintenance/{instance}" Key;
    "find" "find?pattern={pattern}" Server;
    "flush-binary-logs" "flush-binary-logs/{instance}" Server;
    "force-master-failover" "force-master-failover/{cluster}" Successor;
    "force-master-takeover" "force-master-takeover/{cluster}/{destination}" Successor;
    "forget" "forget/{instance}" Nothing;
    "forget-cluster" "forget-cluster/{cluster}" Nothing;
    "get-candidate-replica" "get-candidate-replica/{instance}" Key;
    "get-cluster-heuristic-lag" "cluster-info/{cluster}" Field("/HeuristicLag");
    "graceful-master-takeover" "graceful-master-takeover/{cluster}/[destination]" Successor;
    "graceful-master-takeover-auto" "graceful-master-takeover-auto/{cluster}/[destination]" Successor;
    "gtid-errant-inject-empty" "gtid-errant-inject-empty/{instance}" Server;
    "gtid-errant-reset-master" "gtid-errant-reset-master/{instance}" Server;
    "in-maintenance" "in-maintenance/{instance}" Text;
    "instance" "instance/{instance}" Server;
    "instance-status" "instance-status/{instance}" Text;
    "is-replicating" "instance/{instance}" IfThreads(1);
    "is-replication-stopped" "instance/{instance}" IfThreads(0);
    "locate-gtid-errant" "locate-gtid-errant/{instance}" Text;
    "make-co-master" "make-co-master/{instance}" Moved;
    "master-pos-wait" "master-pos-wait/{instance}/{binlog}" Key;
    "match" "match/{instance}/{destination}" Moved;
    "match-replicas" "match-replicas/{instance}/{destination}?pattern=[pattern]" Server;
    "match-up" "match-up/{instance}" Moved;
    "match-up-replicas" "match-up-replicas/{instance}?pattern=[pattern]" Server;
    "move-below" "move-below/{instance}/{destination}" Moved;
    "move-equivalent" "move-equivalent/{instance}/{destination}" Moved;
    "move-gtid" "move-gtid/{instance}/{destination}" Moved;
    "move-replicas-gtid" "move-replicas-gtid/{instance}/{destination}?pattern=[pattern]" Server;
    "move-up" "move-up/{instance}" Moved;
    "move-up-replicas" "move-up-replicas/{instance}?pattern=[pattern]" Server;
    "purge-binary-logs" "purge-binary-logs/{instance}/{binlog}" Server;
    "raft-elect-leader" "raft-yield-hint/{hostname}" Text;
    "raft-health" "raft-health" Text;
    "raft-leader" "raft-leader" Text;
    "raft-leader-hostname" "status" Field("/ActiveNode/Hostname");
    "reattach-replica" "reattach-replica/{instance}" Server;
    "reattach-replica-master-host" "reattach-replica-master-host/{instance}" Server;
    "recover" "recover/{instance}/[destination]" Key;
    "recover-lite" "recover-lite/{instance}/[destination]" Key;
    "register-candidate" "register-candidate/{instance}/{promotion-rule}" Key;
    "regroup-replicas" "regroup-replicas/{instance}" Key;
    "regroup-replicas-bls" "regroup-replicas/{instance}" Key;
    "regroup-replicas-gtid" "regroup-replicas/{instance}" Key;
    "regroup-replicas-pgtid" "regroup-replicas/{instance}" Key;
    "relocate" "relocate/{instance}/{destination}" Moved;
    "relocate-replicas" "relocate-replicas/{instance}/{destination}?pattern=[pattern]" Server;
    "rematch" "rematch/{instance}" Moved;
    "replication-analysis" "replication-analysis" Analysis;
    "repoint" "repoint/{instance}/[destination]" Moved;
    "repoint-replicas" "repoint-replicas/{instance}/[destination]?pattern=[pattern]" Server;
    "reset-replica" "reset-replica/{instance}" Server;
    "resolve" "resolve/{instance}" Key;
    "restart-replica" "restart-replica/{instance}" Server;
    "search" "search?s={text}" Server;
    "set-heuristic-domain-instance" "master/{cluster}" Server;
    "set-read-only" "set-read-only/{instance}" Server;
    "set-writeable" "set-writeable/{instance}" Server;
    "show-resolve-hosts" "hostname-resolve-cache" Nothing;
    "show-unresolve-hosts" "hostname-resolve-cache" Nothing;
    "skip-query" "skip-query/{instance}" Server;
    "start-replica" "start-replica/{instance}" Server;
    "stop-replica" "stop-replica/{instance}" Server;
    "stop-replica-nice" "stop-replica-nice/{instance}" Server;
    "submit-masters-to-kv-stores" "submit-masters-to-kv-stores/[cluster]" Text;
    "submit-pool-instances" "submit-pool-instances/{pool}?instances={instance}" Text;
    "tag" "tag/{instance}?tag={tag}" Key;
    "tag-value" "tag-value/{instance}?tag={tag}" Text;
    "tagged" "tagged?tag={tag}" Key;
    "tags" "tags/{instance}" Text;
    "take-master" "take-master/{instance}" Moved;
    "take-siblings" "take-siblings/{instance}" Moved;
    "topology" "topology/{cluster}" Text;
    "topology-tabulated" "topology-tabulated/{cluster}" Text;
    "topology-tags" "topology-tags/{cluster}" Text;
    "untag" "untag/{instance}?tag={tag}" Key;
    "untag-all" "untag-all?tag={tag}" Key;
    "which-broken-replicas" "instance-replicas/{instance}" Broken;
    "which-cluster" "cluster-info/{cluster}" Field("/ClusterName");
    "which-cluster-alias" "cluster-info/{cluster}" Field("/ClusterAlias");
    "which-cluster-domain" "cluster-info/{cluster}" Field("/ClusterDomain");
    "which-cluster-gh-ost-replicas" "cluster-osc-replicas/{cluster}" Server;
    "which-cluster-instances" "cluster/{cluster}" Server;
    "which-cluster-master" "master/{cluster}" Server;
    "which-cluster-osc-replicas" "cluster-osc-replicas/{cluster}" Server;
    "which-cluster-osc-running-replicas" "cluster-osc-replicas/{cluster}" Running;
    "which-downtimed-instances" "downtimed/[cluster]" Server;
    "which-gtid-errant" "instance/{instance}" Field("/GtidErrant");
    "which-heuristic-cluster-pool-instances" "heuristic-cluster-pool-instances/{cluster}/[pool]" Server;
    "which-heuristic-domain-instance" "master/{cluster}" Server;
    "which-instance" "instance/{instance}" Server;
    "which-lost-in-recovery" "lost-in-recovery" Server;
    "which-master" "instance/{instance}" Source;
    "which-replicas" "instance-replicas/{instance}" Server;
}

/// Commands that inspect orchestrator's own database or process, each with what to use instead.
const UNSUPPORTED_COMMANDS: &[(&str, &str)] = &[
    ("access-token", "roles are set in each node's configuration file (docs/reference/api.md)"),
    ("continuous", "use `quorate serve`"),
    ("dump-config", "use `quorate policy get`"),
    (
        "correlate-binlog-pos",
        "`relocate --noop` shows whether a move is possible, and a move finds its coordinates itself",
    ),
    (
        "correlate-relaylog-pos",
        "`relocate --noop` shows whether a move is possible, and a move finds its coordinates itself",
    ),
    ("custom-command", "Quorate has no agents on database hosts"),
    ("find-binlog-entry", "search the binlogs with mysqlbinlog"),
    (
        "internal-suggest-promoted-replacement",
        "`quorate plan CLUSTER` says which server would be promoted, and why",
    ),
    ("last-executed-relay-entry", "read the relay log with mysqlbinlog"),
    ("redeploy-internal-db", "Quorate has no backend database"),
    ("which-api", "use `quorate nodes status`"),
];

/// Looks up the command named by `-c`. A name that is not in the table is passed on as an API path, unless it
/// looks like a typo.
pub fn find(options: &Options) -> Result<&'static Command, String> {
    let name = options.command();
    if let Some(found) = COMMANDS.iter().find(|command| command.name == name) {
        return Ok(found);
    }
    if let Some((_, instead)) = UNSUPPORTED_COMMANDS.iter().find(|(known, _)| *known == name) {
        return Err(format!("{name} is not supported: {instead}"));
    }
    match name.as_str() {
        "" => Err("no command was given; `-c help` lists the commands".to_owned()),
        // For an unsupported endpoint, the API's error says what to use instead.
        _ => {
            static OTHER: Command = Command { name: "", template: "{command}", show: Text };
            let is_known = orchestrator::is_no_op_or_unsupported(&name);
            let names = COMMANDS.iter().map(|command| command.name.to_owned());
            let suggestions = if is_known { Vec::new() } else { similar_names(&name, names) };
            if suggestions.is_empty() {
                Ok(&OTHER)
            } else {
                Err(format!("unknown command {name}; did you mean {}?", suggestions.join(", ")))
            }
        }
    }
}

/// Returns the help text, which lists every command with its options.
pub fn help() -> String {
    let names = COMMANDS.iter().map(|command| {
        let parts = command.template.split(['/', '?', '=']).filter_map(placeholder);
        let options = parts.map(|(name, required)| {
            let usage = match name {
                "cluster" => "-i SERVER|-a ALIAS".to_owned(),
                "instance" => "-i SERVER".to_owned(),
                "text" => "--pattern ...".to_owned(),
                "destination" => "-d SERVER".to_owned(),
                name => format!("--{name} ..."),
            };
            if required { format!(" {usage}") } else { format!(" [{usage}]") }
        });
        format!("  -c {}{}\n", command.name, options.collect::<String>())
    });
    let head = "orchestrator's commands, sent to the nodes in QUORATE_ENDPOINTS. `quorate help` lists \
         Quorate's own.\n";
    head.to_owned() + &names.collect::<String>()
}

impl Command {
    /// Refuses an option that this command would ignore.
    pub fn check(&self, options: &Options) -> Result<(), String> {
        let command = options.command();
        if orchestrator::is_unsupported(&command) {
            return Ok(());
        }
        let used: Vec<&str> =
            self.template.split(['/', '?', '=']).filter_map(placeholder).map(|(name, _)| name).collect();
        let is_used = |name: &&str| match *name {
            "instance" | "alias" if used.contains(&"cluster") => true,
            "pattern" if used.contains(&"text") => true,
            "instance" if used.contains(&"text") => options.given("pattern").is_none(),
            name => used.contains(&name),
        };
        match options.specific().find(|name| !is_used(name)) {
            Some(name) => {
                Err(format!("{command} does not take --{name}; `-c help` lists the options of each command"))
            }
            None => Ok(()),
        }
    }

    /// Returns the output format of the `orchestrator` binary, which can differ from that of the client
    /// script.
    pub(crate) fn binary_output_format(&self) -> OutputFormat {
        match self.name {
            "clusters-alias" => Aliases('\t'),
            "forget" => Key,
            "make-co-master" | "take-master" | "take-siblings" => Server,
            "repoint-replicas" => Moved,
            _ => self.show,
        }
    }

    /// Returns whether the command acts on the server given by `-i`, which may then list several servers.
    pub(crate) fn takes_server(&self) -> bool {
        self.template.contains("/{instance}")
    }

    /// Returns the request's path below `/api/`, and its query parameters.
    pub fn request(&self, options: &Options) -> Result<(String, Vec<(String, String)>), String> {
        if self.template == "{path}" {
            let path = options.get("path").ok_or("`-c api` needs --path")?;
            let (path, query) = path.split_once('?').unwrap_or((path, ""));
            let decode = |text: &str| {
                orchestrator::decode(&text.replace('+', " "))
                    .ok_or_else(|| format!("`{text}` has invalid percent-encoding"))
            };
            let pairs = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
                let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                Ok((decode(name)?, decode(value)?))
            });
            return Ok((path.to_owned(), pairs.collect::<Result<_, String>>()?));
        }
        let (path, query) = self.template.split_once('?').unwrap_or((self.template, ""));
        let mut parts = Vec::new();
        for part in path.split('/') {
            parts.extend(expand(part, options)?.map(|value| path_segments(part, &value, options)));
        }
        let mut pairs = Vec::new();
        for (name, template) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            pairs.extend(expand(template, options)?.map(|value| (name.to_owned(), value)));
        }
        Ok((parts.join("/"), pairs))
    }
}

/// Returns the option that a part of a template refers to, and whether it is required.
fn placeholder(part: &str) -> Option<(&str, bool)> {
    let between = |open, close| part.strip_prefix(open).and_then(|part: &str| part.strip_suffix(close));
    let required = between('{', '}').map(|name| (name, true));
    required.or_else(|| between('[', ']').map(|name| (name, false)))
}

/// Returns the value of a part of a template, or `None` for an optional option that was not given.
fn expand(part: &str, options: &Options) -> Result<Option<String>, String> {
    let Some((name, required)) = placeholder(part) else { return Ok(Some(part.to_owned())) };
    let given = match name {
        "cluster" => options
            .get("alias")
            .map(str::to_owned)
            .or_else(|| options.get("instance").map(|server| options.with_port(server))),
        "text" => options.get("pattern").or_else(|| options.get("instance")).map(str::to_owned),
        "command" => Some(options.command()),
        "promotion-rule" => Some(options.get(name).unwrap_or("prefer").to_owned()),
        "owner" => Some(options.get(name).map_or_else(crate::connect::whoami, str::to_owned)),
        name => options.get(name).map(str::to_owned),
    };
    match given {
        None if required => {
            let name = match name {
                "cluster" => "instance or --alias",
                "text" => "pattern",
                name => name,
            };
            Err(format!("--{name} is required"))
        }
        given => Ok(given),
    }
}

/// Encodes a value for a path. A server becomes two segments, host and port.
fn path_segments(part: &str, value: &str, options: &Options) -> String {
    let port = options.get("default-port").unwrap_or("3306");
    match placeholder(part) {
        Some(("instance" | "destination", _)) => {
            let (host, port) = value.rsplit_once(':').unwrap_or((value, port));
            format!("{}/{}", percent_encode(host), percent_encode(port))
        }
        Some(_) => percent_encode(value),
        None => value.to_owned(),
    }
}

/// Percent-encodes text for use as one path segment.
pub fn percent_encode(text: &str) -> String {
    let byte = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' | b':' => {
            char::from(byte).to_string()
        }
        other => format!("%{other:02X}"),
    };
    text.bytes().map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_for(line: &str) -> Result<String, String> {
        let options = Options::read(line.split_whitespace().map(str::to_owned).collect())?;
        let command = find(&options)?;
        command.check(&options)?;
        let (path, query) = command.request(&options)?;
        let query: Vec<String> = query.into_iter().map(|(name, value)| format!("{name}={value}")).collect();
        Ok(if query.is_empty() { path } else { format!("{path}?{}", query.join("&")) })
    }

    #[test]
    fn a_command_line_is_a_request() {
        for (line, request) in [
            ("-c relocate -i db3 -d db2:3307", "relocate/db3/3306/db2/3307"),
            ("-c topology -i db3", "topology/db3"),
            ("-c topology -i db3 -a orders", "topology/orders"),
            (
                "-c begin-downtime -i db3 -o anna -r disk/raid -u 2h",
                "begin-downtime/db3/3306/anna/disk%2Fraid/2h",
            ),
            ("-c graceful-master-takeover -a orders", "graceful-master-takeover/orders"),
            (
                "-c graceful-master-takeover-auto -a orders -d db2",
                "graceful-master-takeover-auto/orders/db2/3306",
            ),
            ("-c ack-cluster-recoveries -a orders -r seen", "ack-recovery/cluster/orders?comment=seen"),
            ("-c relocate-replicas -i db1 -d db2", "relocate-replicas/db1/3306/db2/3306"),
            (
                "-c relocate-replicas -i db1 -d db2 --pattern eu",
                "relocate-replicas/db1/3306/db2/3306?pattern=eu",
            ),
            ("-c downtimed", "downtimed"),
            ("-c enslave-master -i db2", "take-master/db2/3306"),
            ("-c topology -i db3 -D 3307", "topology/db3:3307"),
            ("-c tag -i db2 --tag role=backup", "tag/db2/3306?tag=role=backup"),
            ("-c api --path search?s=a%20b&noop", "search?s=a b&noop="),
            ("-c api --path search?s=db", "search?s=db"),
            ("-c reset-hostname-resolve-cache", "reset-hostname-resolve-cache"),
            ("-c enable-gtid -i db2", "enable-gtid"),
        ] {
            assert_eq!(request_for(line).as_deref(), Ok(request), "{line}");
        }
        for (line, why) in [
            ("-c relocate -i db3", "--destination is required"),
            ("-c topology", "--instance or --alias is required"),
            ("-c relocat -i db3", "did you mean relocate"),
            ("-c dump-config", "quorate policy get"),
            ("-a orders", "no command was given"),
            ("-c move-up -i db3 -d db1", "does not take --destination"),
            ("-c force-master-failover -a orders -d db2", "does not take --destination"),
            ("-c flush-binary-logs -i db3 --binlog binlog.000009", "does not take --binlog"),
        ] {
            assert!(request_for(line).unwrap_err().contains(why), "{line}: {:?}", request_for(line));
        }
    }

    #[test]
    fn commands_are_sorted_and_unique() {
        assert!(COMMANDS.windows(2).all(|pair| pair[0].name < pair[1].name));
    }
}
