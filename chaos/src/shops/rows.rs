//! The table of dimensions: everything that a shop may have beyond the production guide's cluster.
//!
//! To add a dimension, add a row. No check needs to know about it, because the checks read the servers.

use super::{
    applications::{Application, LAG_TABLE},
    blueprint::{Blueprint, Format},
    shop::Servers,
};
use crate::flavor::Flavor::{self, Mariadb, Mysql};

/// What a row can be turned on for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Cluster,
    /// All servers, one of them, or all but one.
    Servers,
    /// One replica.
    Replica,
}

pub struct Row {
    pub name: &'static str,
    pub about: &'static str,
    pub scope: Scope,
    /// The only flavor that has it.
    pub flavor: Option<Flavor>,
    /// The share of shops that try to turn it on.
    pub percent: u32,
    /// Rows with which it cannot be combined.
    pub excludes: &'static [&'static str],
    pub servers_min: usize,
    pub apply: fn(&mut Blueprint, Servers),
}

const fn row(
    scope: Scope,
    name: &'static str,
    about: &'static str,
    apply: fn(&mut Blueprint, Servers),
) -> Row {
    Row { name, about, scope, flavor: None, percent: 8, excludes: &[], servers_min: 2, apply }
}

impl Row {
    const fn only_on(self, flavor: Flavor) -> Row {
        // The row is then as frequent among all shops as one that both flavors have.
        Row { flavor: Some(flavor), percent: self.percent * 3 / 2, ..self }
    }

    const fn in_percent(self, percent: u32) -> Row {
        Row { percent, ..self }
    }

    const fn without(self, excludes: &'static [&'static str]) -> Row {
        Row { excludes, ..self }
    }

    const fn with_servers(self, servers_min: usize) -> Row {
        Row { servers_min, ..self }
    }
}

/// The rows of each dimension.
pub const DIMENSIONS: [(&str, &[Row]); 5] = [
    ("Replication", REPLICATION),
    ("Topology", TOPOLOGY),
    ("Server settings", SETTINGS),
    ("Channel options", CHANNELS),
    ("Applications", APPLICATIONS),
];

pub fn all() -> impl Iterator<Item = &'static Row> {
    DIMENSIONS.into_iter().flat_map(|(_, rows)| rows)
}

pub fn named(name: &str) -> Option<&'static Row> {
    all().chain(FLEETS).find(|row| row.name == name)
}

/// The datacenter of server 1, 2 and so on.
const THREE_DATACENTERS: &[&str] = &["dc1", "dc1", "dc2", "dc3", "dc2", "dc3", "dc1", "dc2", "dc3"];

pub const LAZY_REDO: &str = "--innodb-flush-log-at-trx-commit=0";
pub const RELAY_LOG_RECOVERY: &str = "--relay-log-recovery=ON";
const OWN_MARKERS: &str = "binlog_marks_ms=1000";

use Scope::{Cluster, Replica, Servers as AnyServers};

const REPLICATION: &[Row] = &[
    row(Cluster, "positions", "no GTIDs; Pseudo-GTID markers", |shop, all| {
        by_position(shop, all);
        if shop.flavor == Mysql {
            shop.add_option(all, "--gtid-mode=OFF");
        }
    })
    .in_percent(25),
    row(Replica, "position", "one replica without GTIDs", by_position).without(&["positions"]),
    row(Replica, "forgotten-position", "by position, while failovers use GTIDs", |shop, servers| {
        shop.each(servers).for_each(|server| server.by_position = true);
    })
    .with_servers(4)
    .without(&["positions", "position"]),
    row(Cluster, "semi-sync", "each commit waits for one replica", |shop, _| {
        shop.semi_sync = Some("semi-sync on shop");
    })
    .in_percent(42),
    row(Cluster, "remote-semi-sync", "semi-sync across datacenters", |shop, _| {
        shop.datacenters = THREE_DATACENTERS;
        shop.semi_sync = Some("semi-sync on shop --across-datacenters");
    })
    .in_percent(18)
    .with_servers(4)
    .without(&["semi-sync"]),
    row(Cluster, "two-acks", "each commit waits for two replicas", |shop, _| {
        shop.semi_sync = Some("semi-sync on shop --acks 2");
    })
    .only_on(Mysql)
    .with_servers(4)
    .without(&["semi-sync", "remote-semi-sync"]),
    row(Cluster, "lossy-failover", "the policy allows a failover without semi-sync", |shop, _| {
        shop.policy.push("failover_without_semi_sync=true");
    })
    .in_percent(55),
    row(Cluster, "no-known-loss", "the policy forbids a known loss", |shop, _| {
        shop.policy.push("allow_known_loss=false");
    }),
    row(Cluster, "unattended", "nobody acknowledges a recovery, so the cooldown applies", |_, _| ())
        .in_percent(25),
    row(AnyServers, "stock-heartbeats", "a heartbeat every 30 s", |shop, servers| {
        shop.add_channel_option(
            servers,
            shop.pick("SOURCE_HEARTBEAT_PERIOD=30", "MASTER_HEARTBEAT_PERIOD=30"),
        );
    }),
];

const TOPOLOGY: &[Row] = &[
    row(Cluster, "chain", "the last server replicates from the one before", |shop, _| {
        let last = shop.servers.len();
        shop.servers[last - 1].source = Some(last - 1);
    })
    .in_percent(25)
    .with_servers(3),
    row(Cluster, "long-chain", "from server 3 on, each replicates from the one before", |shop, _| {
        shop.servers.iter_mut().skip(2).for_each(|server| server.source = Some(server.number - 1));
    })
    .in_percent(5)
    .with_servers(4)
    .without(&["chain"]),
    row(Replica, "pair", "the primary also replicates from this server", |shop, replica| {
        shop.servers[0].source = replica.named();
    })
    .without(&["chain", "long-chain"]),
    row(Replica, "late-replica", "is added after the discovery and `semi-sync on`", |shop, replica| {
        shop.each(replica).for_each(|server| (server.joins_late, server.can_be_source) = (true, false));
    })
    .with_servers(3),
    row(Cluster, "datacenters", "the servers are in three datacenters", |shop, _| {
        shop.datacenters = THREE_DATACENTERS
    }),
    row(Cluster, "five-nodes", "five nodes instead of three", |shop, _| shop.nodes = 5).in_percent(4),
    row(Replica, "delayed", "applies 3 s late", |shop, replica| {
        shop.add_channel_option(replica, shop.pick("SOURCE_DELAY=3", "MASTER_DELAY=3"));
    }),
    row(Replica, "filtered", "ignores one table", |shop, replica| {
        shop.add_option(replica, "--replicate-ignore-table=app.cache");
        shop.each(replica).for_each(|server| server.can_be_source = false);
    })
    .in_percent(12),
    row(Replica, "must-not", "is never promoted", |shop, replica| shop.add_rule(replica, "must-not"))
        .in_percent(15),
    row(Replica, "prefer", "is the preferred candidate", |shop, replica| shop.add_rule(replica, "prefer"))
        .without(&["must-not"]),
    row(Replica, "multi-source", "also replicates from another cluster", |shop, replica| {
        shop.each(replica)
            .for_each(|server| (server.has_second_source, server.can_be_source) = (true, false));
    })
    .in_percent(5),
    row(
        Cluster,
        "outside-source",
        "the primary replicates from a server without Quorate's account",
        |shop, _| {
            shop.is_fed = true;
        },
    )
    .in_percent(20)
    .without(&["pair", "positions", "multi-source", "restricted-applier", "statement-format"]),
    row(Replica, "no-logged-updates", "does not log what it applies", unlogged),
    row(Replica, "no-binlog", "has no binlog", |shop, replica| {
        unlogged(shop, replica);
        shop.add_option(replica, "--skip-log-bin");
    })
    .in_percent(5),
    row(
        Cluster,
        "filtering-source",
        "the last server replicates from one that ignores a table",
        |shop, _| {
            let last = shop.servers.len();
            shop.servers[last - 1].source = Some(last - 1);
            shop.add_option(Servers::Only(last - 1), "--replicate-ignore-table=app.cache");
        },
    )
    .in_percent(15)
    .with_servers(4)
    .without(&["pair", "channel-filter"]),
];

const SETTINGS: &[Row] = &[
    row(AnyServers, "statement-format", "binlog_format=STATEMENT", |shop, servers| {
        set_format(shop, servers, Format::Statement);
    })
    .in_percent(20),
    row(AnyServers, "mixed-format", "binlog_format=MIXED", |shop, servers| {
        set_format(shop, servers, Format::Mixed)
    })
    .only_on(Mysql)
    .in_percent(6)
    .without(&["statement-format"]),
    row(AnyServers, "row-format", "binlog_format=ROW", |shop, servers| {
        set_format(shop, servers, Format::Row)
    })
    .only_on(Mariadb)
    .in_percent(35)
    .without(&["statement-format"]),
    row(AnyServers, "minimal-row-image", "binlog_row_image=MINIMAL", |shop, servers| {
        shop.add_option(servers, "--binlog-row-image=MINIMAL");
    }),
    row(AnyServers, "no-checksums", "binlog_checksum=NONE", |shop, servers| {
        shop.add_option(servers, "--binlog-checksum=NONE");
    }),
    row(AnyServers, "binlog-compression", "compressed binlogs", |shop, servers| {
        shop.add_option(servers, shop.pick("--binlog-transaction-compression=ON", "--log-bin-compress=ON"));
    })
    .in_percent(12),
    row(AnyServers, "small-binlogs", "binlogs rotate every few seconds", |shop, servers| {
        shop.add_option(servers, "--max-binlog-size=131072");
    }),
    row(AnyServers, "parallel-appliers", "four applier threads", |shop, servers| {
        shop.add_option(servers, "--slave-parallel-threads=4");
    })
    .only_on(Mariadb)
    .in_percent(25),
    row(AnyServers, "unordered-commits", "replica_preserve_commit_order=OFF", |shop, servers| {
        shop.add_option(servers, "--replica-preserve-commit-order=OFF");
    })
    .only_on(Mysql),
    row(Cluster, "domain-each", "each server has its own GTID domain", |shop, all| {
        shop.each(all).for_each(|server| server.options.push(format!("--gtid-domain-id={}", server.number)));
    })
    .only_on(Mariadb),
    row(AnyServers, "no-strict-mode", "gtid_strict_mode=OFF", |shop, servers| {
        shop.add_option(servers, "--gtid-strict-mode=OFF");
    })
    .only_on(Mariadb),
    row(AnyServers, "idempotent", "replica_exec_mode=IDEMPOTENT", |shop, servers| {
        shop.add_option(servers, shop.pick("--replica-exec-mode=IDEMPOTENT", "--slave-exec-mode=IDEMPOTENT"));
    }),
    row(Cluster, "init-rpl-role", "init_rpl_role=SLAVE", |shop, all| {
        shop.add_option(all, "--init-rpl-role=SLAVE")
    })
    .only_on(Mariadb)
    .in_percent(20),
    row(
        Cluster,
        "durable-init-rpl-role",
        "init_rpl_role=SLAVE with innodb_flush_log_at_trx_commit=3",
        |shop, all| {
            shop.add_option(all, "--init-rpl-role=SLAVE");
            shop.add_option(all, "--innodb-flush-log-at-trx-commit=3");
        },
    )
    .only_on(Mariadb)
    .in_percent(20)
    .without(&["init-rpl-role"]),
    row(AnyServers, "skip-replica-start", "replication does not start with the server", |shop, servers| {
        shop.add_option(servers, shop.pick("--skip-replica-start", "--skip-slave-start"));
    })
    .without(&["positions", "position", "forgotten-position"]),
    row(AnyServers, "relay-log-recovery", "relay_log_recovery=ON", |shop, servers| {
        shop.add_option(servers, RELAY_LOG_RECOVERY);
    }),
    row(Cluster, "binary-collation", "a case-sensitive default collation", |shop, all| {
        shop.add_option(all, "--character-set-server=utf8mb4");
        shop.add_option(all, "--collation-server=utf8mb4_bin");
    }),
    row(Cluster, "statement-time-limit", "max_statement_time=2, and clients that wait", |shop, all| {
        shop.add_option(all, "--max-statement-time=2");
        // An account's own limit replaces the global one.
        shop.local_statements.push("ALTER USER root@localhost, root@'%' WITH MAX_STATEMENT_TIME 3600");
        patient_writers(shop);
    })
    .only_on(Mariadb)
    .in_percent(20),
    row(AnyServers, "lazy-redo", "innodb_flush_log_at_trx_commit=0", |shop, servers| {
        shop.add_option(servers, LAZY_REDO);
    })
    .without(&["durable-init-rpl-role"]),
];

const CHANNELS: &[Row] = &[
    row(Cluster, "named-channel", "the channels have a name", |shop, _| shop.channel_name = "main"),
    row(Replica, "channel-filter", "its named channel ignores one table", |shop, replica| {
        shop.channel_name = "main";
        shop.add_option(replica, "--replicate-ignore-table=main:app.cache");
        for server in shop.each(replica) {
            let filter = "CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE=(app.cache) FOR CHANNEL 'main'";
            server.channel_statements.push(filter);
            server.can_be_source = false;
        }
    })
    .only_on(Mysql)
    .in_percent(6),
    row(AnyServers, "retries", "other limits for reconnecting", |shop, servers| {
        let retries = shop.pick("SOURCE_CONNECT_RETRY=2, SOURCE_RETRY_COUNT=5000", "MASTER_CONNECT_RETRY=2");
        shop.add_channel_option(servers, retries);
    }),
    row(AnyServers, "few-retries", "an IO thread gives up after two attempts to connect", |shop, servers| {
        let retries = shop.pick("SOURCE_CONNECT_RETRY=2, SOURCE_RETRY_COUNT=2", "MASTER_CONNECT_RETRY=2");
        shop.add_channel_option(servers, retries);
        if shop.flavor == Mariadb {
            shop.add_option(servers, "--master-retry-count=2");
        }
    })
    .without(&["retries"])
    .in_percent(6),
    row(
        AnyServers,
        "stock-retries",
        "an IO thread waits 60 s between attempts to connect",
        |shop, servers| {
            shop.add_channel_option(servers, shop.pick("SOURCE_CONNECT_RETRY=60", "MASTER_CONNECT_RETRY=60"));
        },
    )
    .without(&["retries", "few-retries"])
    .in_percent(15),
    row(AnyServers, "channel-tls", "replication is encrypted", |shop, servers| {
        shop.offers_tls = true;
        shop.add_channel_option(servers, shop.pick("SOURCE_SSL=1", "MASTER_SSL=1"));
    }),
    row(AnyServers, "channel-compression", "replication is compressed", |shop, servers| match shop.flavor {
        Mysql => shop.add_channel_option(servers, "SOURCE_COMPRESSION_ALGORITHMS='zstd'"),
        Mariadb => shop.add_option(servers, "--slave-compressed-protocol=ON"),
    }),
    row(AnyServers, "source-bind", "SOURCE_BIND", |shop, servers| {
        shop.add_channel_option(servers, "SOURCE_BIND='{host}'");
    })
    .only_on(Mysql),
    row(AnyServers, "gtid-only", "GTID_ONLY and REQUIRE_ROW_FORMAT", |shop, servers| {
        shop.add_channel_option(servers, "REQUIRE_ROW_FORMAT=1, GTID_ONLY=1");
        shop.each(servers).for_each(|server| server.needs_rows = true);
    })
    .only_on(Mysql)
    .without(&["positions", "position", "forgotten-position"]),
    row(AnyServers, "applier-account", "PRIVILEGE_CHECKS_USER, with every schema", |shop, servers| {
        checked_applier(shop, servers, "GRANT ALL ON *.* TO applier@localhost");
    })
    .only_on(Mysql),
    row(AnyServers, "restricted-applier", "PRIVILEGE_CHECKS_USER, with one schema", |shop, servers| {
        checked_applier(shop, servers, "GRANT ALL ON app.* TO applier@localhost");
    })
    .only_on(Mysql)
    .in_percent(5)
    .without(&["applier-account", "events"]),
];

const APPLICATIONS: &[Row] = &[
    row(Cluster, "keyless-updates", "updates and deletes in a table without a key", |shop, _| {
        shop.applications.push(Application::KeylessUpdates);
    }),
    row(Cluster, "large-statements", "statements of 200 kB", |shop, _| {
        shop.applications.push(Application::LargeStatements);
    }),
    // Their rows contain UUID(), which a statement does not replicate.
    row(Cluster, "large-transactions", "transactions of 24 MB", |shop, _| shop.has_large_transactions = true)
        .in_percent(6)
        .without(&["statement-format"]),
    row(Cluster, "pool", "a pool that keeps its connections until they break", |shop, _| {
        shop.applications.push(Application::Pool);
    }),
    row(
        Cluster,
        "impatient-pool",
        "a pool that times out and reconnects; max_connections=151",
        |shop, all| {
            shop.add_option(all, "--max-connections=151");
            shop.applications.push(Application::ImpatientPool);
        },
    )
    .in_percent(20),
    row(Cluster, "query-timeouts", "a driver that sends KILL QUERY after 0.5 s", |shop, _| {
        shop.applications.push(Application::QueryTimeouts);
    })
    .in_percent(15),
    row(Cluster, "temporary-tables", "a job that uses a temporary table", |shop, _| {
        shop.applications.push(Application::TemporaryTables);
    }),
    row(Cluster, "heartbeat-writer", "a row that is rewritten five times a second", |shop, _| {
        shop.applications.push(Application::Heartbeat);
    }),
    row(Cluster, "batch-domain", "batch jobs in a GTID domain of their own", |shop, _| {
        shop.local_statements.push("GRANT BINLOG REPLAY ON *.* TO app");
        shop.applications.push(Application::BatchDomain);
    })
    .only_on(Mariadb),
    row(Cluster, "events", "a scheduled event", |shop, all| {
        shop.add_option(all, "--event-scheduler=ON");
        shop.local_statements.push(shop.pick(
            "GRANT EVENT, SET_ANY_DEFINER ON *.* TO quorate",
            "GRANT EVENT, SET USER, BINLOG ADMIN ON *.* TO quorate",
        ));
        shop.logged_statements.push(
            "CREATE DEFINER=app EVENT app.tick ON SCHEDULE EVERY 1 SECOND \
             DO INSERT INTO app.entries SELECT 0 FROM app.control WHERE is_open",
        );
    }),
    row(Replica, "reports", "reports hold a table that the primary alters", |shop, replica| {
        shop.add_application(replica, Application::Reports);
        shop.applications.push(Application::Migrations);
    }),
    row(Replica, "backups", "backups take the global read lock", |shop, replica| {
        shop.add_application(replica, Application::Backups);
    }),
    row(Replica, "local-write", "has a row that was written there", |shop, replica| {
        shop.each(replica).for_each(|server| server.has_local_write = true);
    })
    .in_percent(12),
    row(Replica, "local-heartbeat", "writes its own row to the heartbeat table", local_heartbeat)
        .only_on(Mariadb),
    row(Cluster, "query-killer", "a job that kills the session of a statement after 3 s", |shop, _| {
        shop.applications.push(Application::QueryKiller);
        patient_writers(shop);
    }),
    row(Cluster, "empty-deletes", "a DELETE that matches no row", |shop, _| {
        shop.applications.push(Application::EmptyDeletes);
    })
    .in_percent(12),
    // A marker is a DDL statement outside the schema `app`.
    row(Cluster, "shop-markers", "the shop writes orchestrator's markers, and Quorate none", |shop, _| {
        shop.local_statements.push("GRANT DROP ON `_pseudo_gtid_`.* TO app");
        shop.policy.retain(|key| *key != OWN_MARKERS);
        shop.applications.push(Application::Markers);
    })
    .in_percent(15)
    .without(&["restricted-applier", "init-rpl-role", "durable-init-rpl-role"]),
];

/// Published fleets, which are too large to be drawn. Only a shop's file can name them.
const FLEETS: &[Row] = &[
    row(Cluster, "github", "GitHub's tree of 2016", |shop, all| {
        by_position(shop, all);
        set_format(shop, all, Format::Statement);
        shop.add_option(all, shop.pick("--gtid-mode=OFF", "--gtid-strict-mode=OFF"));
        for (replica, source) in [(3, 2), (4, 2), (7, 6), (9, 8)] {
            shop.servers[replica - 1].source = Some(source);
        }
        unlogged(shop, Servers::Only(7));
        shop.add_option(Servers::Only(7), "--skip-log-bin");
        shop.add_channel_option(Servers::Only(9), shop.pick("SOURCE_DELAY=3", "MASTER_DELAY=3"));
        shop.datacenters = THREE_DATACENTERS;
    })
    .with_servers(9),
    row(
        Cluster,
        "wikimedia",
        "a Wikimedia section: 1 and 4 are the primaries of two datacenters",
        |shop, all| {
            shop.each(all)
                .for_each(|server| server.options.push(format!("--gtid-domain-id={}", server.number)));
            shop.add_option(all, "--gtid-strict-mode=OFF");
            set_format(shop, all, Format::Row);
            for (replica, source) in [(5, 4), (6, 4), (7, 3), (8, 7)] {
                shop.servers[replica - 1].source = Some(source);
            }
            shop.add_option(Servers::Only(7), "--replicate-ignore-table=app.cache");
            shop.add_option(Servers::Only(8), "--replicate-ignore-table=app.cache");
            by_position(shop, Servers::Only(4));
            local_heartbeat(shop, Servers::Only(4));
            shop.policy.push("allow_other_datacenter=false");
            shop.datacenters = &["eqiad", "eqiad", "eqiad", "codfw", "codfw", "codfw", "eqiad", "eqiad"];
        },
    )
    .only_on(Mariadb)
    .with_servers(8),
    row(Cluster, "circle", "the primary also replicates from server 4, by position", |shop, _| {
        (shop.servers[0].source, shop.servers[0].by_position) = (Some(4), true);
    })
    .with_servers(4),
];

fn patient_writers(shop: &mut Blueprint) {
    if !shop.applications.contains(&Application::PatientWriters) {
        shop.applications.push(Application::PatientWriters);
    }
}

fn local_heartbeat(shop: &mut Blueprint, replica: Servers) {
    shop.local_statements.extend(LAG_TABLE);
    shop.policy.push(r#"lag_by={"table": "heartbeat.heartbeat"}"#);
    shop.add_application(replica, Application::LagHeartbeats);
}

/// Lets these servers replicate by file and position, and prepares Quorate as the manual says.
fn by_position(shop: &mut Blueprint, servers: Servers) {
    shop.each(servers).for_each(|server| server.by_position = true);
    shop.policy.push("failover_by_position=true");
    if !shop.applications.contains(&Application::Markers) {
        shop.policy.push(OWN_MARKERS);
    }
    if shop.flavor == Mysql {
        shop.local_statements.push("GRANT SYSTEM_USER ON *.* TO quorate");
    }
}

fn unlogged(shop: &mut Blueprint, servers: Servers) {
    shop.add_option(servers, shop.pick("--log-replica-updates=OFF", "--log-slave-updates=OFF"));
    shop.each(servers).for_each(|server| server.can_be_source = false);
}

fn set_format(shop: &mut Blueprint, servers: Servers, format: Format) {
    shop.add_option(servers, &format!("--binlog-format={format:?}"));
    shop.each(servers).for_each(|server| server.format = format);
    if format == Format::Statement {
        // The clients' SYSDATE() must give equal rows on all servers.
        shop.add_option(Servers::All, "--sysdate-is-now");
    }
}

fn checked_applier(shop: &mut Blueprint, servers: Servers, grant: &'static str) {
    shop.local_statements.extend([
        "CREATE USER applier@localhost",
        "GRANT REPLICATION_APPLIER, SESSION_VARIABLES_ADMIN ON *.* TO applier@localhost",
        grant,
    ]);
    shop.add_channel_option(servers, "PRIVILEGE_CHECKS_USER='applier'@'localhost', REQUIRE_ROW_FORMAT=1");
    shop.each(servers).for_each(|server| server.needs_rows = true);
}
