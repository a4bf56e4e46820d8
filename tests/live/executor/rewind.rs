//! Rewinds generated schemas and transactions and compares all rows, and checks that every other case is left untouched.

use mysql_async::{Conn, Row, Value, prelude::Queryable as _};
use quorate_model::{
    binlog_export::ExportSelection,
    rewind::{RewindEnd, Tail, TailError},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::*;
use crate::servers::my_cnf::because;

on_both! {
    generated_transactions_are_undone_exactly,
    what_is_not_exact_is_refused,
    a_rewind_happens_once_or_not_at_all,
}

/// `read_only` alone does not stop such a client.
#[tokio::test(flavor = "multi_thread")]
async fn no_write_of_a_privileged_client_is_confirmed_during_a_rewind() {
    scenario(Flavor::MySql, a_privileged_client_writes).await;
}

async fn a_privileged_client_writes(install: Install) {
    let mut rig = Rig::start(&install).await;
    let schema = "CREATE TABLE t (id INT PRIMARY KEY); CREATE TABLE late (n INT); CREATE USER batch; GRANT SUPER, INSERT ON *.* TO batch";
    let shared = rig.reset(schema).await;
    rig.sql("INSERT INTO t VALUES (1)").await;
    let tail = rig.tail(&shared).await.unwrap();
    let undo = rig.executor.read_undo(&rig.server.address(), &tail).await.unwrap();
    let address = rig.server.address();
    let login = mysql_async::OptsBuilder::default()
        .ip_or_hostname(address.host)
        .tcp_port(address.port)
        .user(Some("batch"));
    let mut client = Conn::new(login.prefer_socket(false)).await.unwrap();
    // The lock holds the undo up until the client has written.
    rig.sql("BEGIN; SELECT * FROM t LOCK IN SHARE MODE").await;
    let mut holder = std::mem::replace(&mut rig.session, rig.server.root().await);
    let write = async {
        rig.server.until("the rewind has begun", "SELECT @@super_read_only", |it| it == Some("0")).await;
        client.query_drop("INSERT INTO r.late VALUES (1)").await
    };
    let release = async {
        let logged = "SELECT GTID_SUBTRACT(@@global.gtid_executed,'{}')<>'' OR @@global.gtid_owned<>''";
        let logged = logged.replace("{}", &tail.executed.to_string());
        rig.server.until("the client has written", &logged, |it| it == Some("1")).await;
        holder.query_drop("ROLLBACK").await.unwrap();
        holder.disconnect().await.unwrap();
    };
    let (end, written, ()) = tokio::join!(rig.step("1", &tail, Some(&undo)), write, release);
    assert!(written.is_err() && matches!(end, RewindEnd::Untouched(_)), "{written:?} {end:?}");
    assert_eq!(
        rig.server.value("SELECT COUNT(*) AND @@super_read_only FROM r.t").await.as_deref(),
        Some("1")
    );
}

const ROUNDS: u64 = 25;
/// Column types, each with two values. NULL is the third.
const TYPES: [(&str, [&str; 2]); 27] = [
    ("TINYINT", ["-128", "7"]),
    ("SMALLINT UNSIGNED", ["65535", "0"]),
    ("MEDIUMINT", ["-8388608", "1"]),
    ("BIGINT UNSIGNED", ["18446744073709551615", "2"]),
    ("FLOAT", ["0.1", "-3e38"]),
    ("DOUBLE", ["0.1", "1e-300"]),
    ("DECIMAL(65,30)", ["-1.000000000000000000000000000001", "99999"]),
    ("DECIMAL(7,7)", ["0.1234567", "0"]),
    ("DECIMAL(12,0)", ["123456789012", "-1"]),
    ("BIT(1)", ["1", "0"]),
    ("BIT(16)", ["65535", "256"]),
    ("BIT(19)", ["300000", "1"]),
    ("YEAR", ["2155", "1901"]),
    ("DATE", ["'9999-12-31'", "'1000-01-01'"]),
    ("TIME(1)", ["'-838:59:58.9'", "'00:00:00'"]),
    ("DATETIME(6)", ["'2026-03-29 02:30:00.000001'", "'1000-01-01'"]),
    ("TIMESTAMP(3) NULL DEFAULT NULL ON UPDATE CURRENT_TIMESTAMP(3)", ["'2001-01-01 00:00:00.5'", "NOW(3)"]),
    ("CHAR(255) CHARACTER SET utf8mb4", ["REPEAT('é',255)", "'A'"]),
    ("CHAR(3) CHARACTER SET latin1", ["'a'", "'A'"]),
    ("BINARY(4)", ["0x00ff", "''"]),
    ("VARCHAR(63) CHARACTER SET utf8mb4", ["'a '", "'A'"]),
    ("VARBINARY(256)", ["REPEAT(0x27,256)", "''"]),
    ("LONGBLOB", ["REPEAT(0x00,90000)", "'x'"]),
    ("ENUM('a','b')", ["'a'", "'b'"]),
    ("SET('a','b','c','d','e','f','g','h','i')", ["'a,i'", "''"]),
    ("JSON", ["'{\"k\": [1, 2.5, null]}'", "'0'"]),
    ("POINT", ["POINT(1,2)", "POINT(0,0)"]),
];
/// What else a generated table has.
const SHAPES: [&str; 6] = [
    ", PRIMARY KEY (id))",
    ")",
    ", UNIQUE (id), KEY (n))",
    ", PRIMARY KEY (id), UNIQUE (n))",
    ", PRIMARY KEY (id)) PARTITION BY HASH (id) PARTITIONS 3",
    ", s INT AS (n*2) STORED, v INT AS (n*3) VIRTUAL, PRIMARY KEY (id), KEY (v))",
];

struct Rig {
    server: Server,
    executor: Executor,
    session: Conn,
}

impl Rig {
    async fn start(install: &Install) -> Self {
        let server =
            Server::start(install, 1, &because("a rewind undoes row events", ["--binlog-format=ROW"])).await;
        let grants = match install.flavor {
            Flavor::MySql if install.is_mysql_5_7() => "REFERENCES",
            Flavor::MySql => "BINLOG_ADMIN, REFERENCES",
            Flavor::MariaDb => "BINLOG REPLAY, BINLOG ADMIN, REFERENCES",
        };
        server.sql(&format!("GRANT {grants} ON *.* TO quorate")).await;
        let session = server.root().await;
        Self { server, executor: executor(1), session }
    }

    /// Makes the server writable, with a new schema `r` and these statements run in it. Returns its transactions.
    async fn reset(&mut self, sql: &str) -> GtidSet {
        self.session = self.server.root().await;
        self.sql(&format!(
            "SET GLOBAL read_only=OFF; DROP DATABASE IF EXISTS r; CREATE DATABASE r; USE r; {sql}"
        ))
        .await;
        self.server.facts().await.executed
    }

    async fn sql(&mut self, sql: &str) {
        for statement in sql.split("; ").filter(|statement| !statement.is_empty()) {
            self.session.query_drop(statement).await.unwrap_or_else(|error| panic!("{statement}: {error}"));
        }
    }

    async fn rows(&self) -> Vec<String> {
        let (mut session, mut all) = (self.server.root().await, Vec::new());
        for table in session.query::<String, _>("SHOW TABLES FROM r").await.unwrap() {
            let rows: Vec<Row> = session.query(format!("SELECT * FROM r.`{table}`")).await.unwrap();
            let text = |value: &Value| value.as_sql(false);
            all.extend(
                rows.into_iter().map(|row| {
                    format!("{table} {}", Vec::from_iter(row.unwrap().iter().map(text)).join(","))
                }),
            );
        }
        all.sort();
        all
    }

    async fn tail(&mut self, shared: &GtidSet) -> Result<Tail, TailError> {
        let variable = if shared.flavor() == Flavor::MySql { "super_read_only" } else { "read_only" };
        self.server.sql(&format!("SET GLOBAL {variable}=ON")).await;
        let executed = self.server.facts().await.executed;
        let selection = ExportSelection { wanted: executed.subtract(shared), shared: shared.clone() };
        self.executor.read_tail(&self.server.address(), selection, &executed).await
    }

    async fn step(&self, mark: &str, tail: &Tail, undo: Option<&quorate_model::rewind::Undo>) -> RewindEnd {
        let target = self.server.target().await;
        self.executor
            .open_for(&Step::new(target.clone(), Action::KillPredecessors), WAIT_TIMEOUT)
            .await
            .unwrap();
        self.executor.rewind(&permit(), &target, (mark, tail, undo), WAIT_TIMEOUT).await.unwrap()
    }

    async fn rewind(&self, mark: &str, tail: &Tail) -> RewindEnd {
        let undo = self.executor.read_undo(&self.server.address(), tail).await.unwrap();
        self.step(mark, tail, Some(&undo)).await
    }
}

/// Returns a random change of a table with the columns `id`, `n` and `c0`, `c1` and so on, which have these types.
fn change(rng: &mut StdRng, table: usize, types: &[usize]) -> String {
    let (id, n, column) =
        (rng.random_range(0..12), rng.random_range(0..30), rng.random_range(0..types.len()));
    let values: Vec<&str> =
        types.iter().map(|kind| *TYPES[*kind].1.get(rng.random_range(0..3)).unwrap_or(&"NULL")).collect();
    let names = Vec::from_iter((0..types.len()).map(|n| format!("c{n}"))).join(",");
    let row = format!("INTO t{table} (id,n,{names}) VALUES ({id},{n},{})", values.join(","));
    match rng.random_range(0..9) {
        0..3 => format!("INSERT {row}"),
        3 => format!("REPLACE {row}"),
        4 => format!("INSERT {row} ON DUPLICATE KEY UPDATE n=n+31"),
        5 => format!("UPDATE t{table} SET c{column}={} WHERE id>={id}", values[column]),
        6 => format!("UPDATE t{table} SET id=id+1, n=n+1 ORDER BY id DESC"),
        7 => format!("DELETE FROM t{table} WHERE id%3={} LIMIT 2", id % 3),
        _ => (*["SAVEPOINT s", "ROLLBACK TO s", "BEGIN", "BEGIN", "COMMIT", "ROLLBACK"].choose(rng).unwrap())
            .to_owned(),
    }
}

async fn generated_transactions_are_undone_exactly(install: Install) {
    let mut rig = Rig::start(&install).await;
    for seed in 0..ROUNDS {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut schema = String::from("CREATE TABLE `lög 1` (id INT AUTO_INCREMENT PRIMARY KEY, n INT)");
        let mut tables = Vec::new();
        for table in 0..3 {
            let shape = SHAPES.choose(rng).unwrap();
            // Partitioned tables cannot have the last type.
            let kinds = TYPES.len() - usize::from(shape.contains("PARTITION"));
            let types: Vec<usize> =
                (0..rng.random_range(1..12)).map(|_| rng.random_range(0..kinds)).collect();
            let columns: String =
                types.iter().enumerate().map(|(n, kind)| format!(", c{n} {}", TYPES[*kind].0)).collect();
            schema += &format!("; CREATE TABLE t{table} (id INT NOT NULL, n INT{columns}{shape}");
            tables.push(types);
        }
        schema +=
            "; CREATE TRIGGER logged AFTER DELETE ON t0 FOR EACH ROW INSERT INTO `lög 1` (n) VALUES (OLD.n)";
        rig.reset(&schema).await;
        let mut write = async |rig: &mut Rig| {
            for _ in 0..60 {
                let table = rng.random_range(0..tables.len());
                // A duplicate key or an unknown savepoint is part of the workload.
                let _refused = rig.session.query_drop(change(rng, table, &tables[table])).await;
            }
            rig.sql("COMMIT").await;
        };
        write(&mut rig).await;
        let (rows, shared) = (rig.rows().await, rig.server.facts().await.executed);
        write(&mut rig).await;
        rig.sql("FLUSH BINARY LOGS; ANALYZE TABLE t1").await;
        write(&mut rig).await;
        assert!(rig.rows().await != rows, "seed {seed} changes nothing");
        let tail = rig.tail(&shared).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(rig.rewind(&seed.to_string(), &tail).await, RewindEnd::Rewound, "seed {seed}");
        assert!(rig.rows().await == rows, "seed {seed} leaves other rows: {schema}");
        assert_eq!(rig.server.facts().await.executed, shared, "seed {seed}");
    }
}

async fn what_is_not_exact_is_refused(install: Install) {
    const SCHEMA: &str = "CREATE TABLE p (id INT PRIMARY KEY, n INT); CREATE TABLE m (id INT) ENGINE=MyISAM; \
        CREATE TABLE c (p INT, FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE ON UPDATE SET NULL); \
        INSERT INTO p VALUES (1,1); INSERT INTO c VALUES (1)";
    let mut rig = Rig::start(&install).await;
    for (tail, reason) in [
        ("INSERT INTO p VALUES (2,2); INSERT INTO c VALUES (2); UPDATE p SET n=5; DELETE FROM c", None),
        ("DELETE FROM p", Some("a foreign key of r.c cascades from r.p")),
        ("UPDATE p SET id=2", Some("a foreign key of r.c cascades from r.p")),
        ("INSERT INTO m VALUES (1)", Some("r.m is not an ordinary InnoDB table")),
        (
            "SET sql_log_bin=0; CREATE TABLE g (t TIMESTAMP NULL, d DATE AS (DATE(t)) STORED); SET sql_log_bin=1; INSERT INTO g (t) VALUES (NOW())",
            Some("a generated column of r.g"),
        ),
        ("TRUNCATE c", Some("logged as a statement (TRUNCATE")),
        ("CREATE TABLE s SELECT * FROM p", Some("logged as a statement (CREATE")),
        ("SET binlog_format=STATEMENT; UPDATE p SET n=2", Some("logged as a statement (UPDATE")),
        ("SET binlog_row_image=MINIMAL; UPDATE p SET n=2", Some("whole rows of r.p")),
        ("XA START 'x'; UPDATE p SET n=2; XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'", Some("(XA")),
        ("UPDATE p SET n=2; SET sql_log_bin=0; ALTER TABLE p DROP n", Some("the columns of r.p differ")),
        ("UPDATE p SET n=2; SET GLOBAL slave_exec_mode=IDEMPOTENT", Some("_exec_mode")),
        (
            "UPDATE p SET n=2; SET sql_log_bin=0; REVOKE REFERENCES ON *.* FROM quorate",
            Some("GRANT REFERENCES ON"),
        ),
    ] {
        // That version refuses the statement when GTIDs are on.
        if install.is_mysql_5_7() && tail.starts_with("CREATE TABLE s SELECT") {
            continue;
        }
        let shared = rig.reset(SCHEMA).await;
        let rows = rig.rows().await;
        rig.sql(tail).await;
        match (rig.tail(&shared).await, reason) {
            (Err(TailError::Inexact(why)), Some(reason)) => {
                assert!(why.to_string().contains(reason), "{tail}: {why}")
            }
            (Ok(read), None) => {
                assert_eq!((rig.rewind("1", &read).await, rig.rows().await), (RewindEnd::Rewound, rows))
            }
            (other, _) => panic!("{tail}: {other:?}"),
        }
    }
}

async fn a_rewind_happens_once_or_not_at_all(install: Install) {
    const SCHEMA: &str =
        "CREATE TABLE k (n INT); CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO k VALUES (1),(1)";
    const TAIL: &str = "INSERT INTO t VALUES (1); DELETE FROM k LIMIT 1";
    let mut rig = Rig::start(&install).await;

    // The second undo fails, and takes the first with it.
    let shared = rig.reset(SCHEMA).await;
    rig.sql(&format!("{TAIL}; SET sql_log_bin=0; DELETE FROM t")).await;
    let (rows, tail) = (rig.rows().await, rig.tail(&shared).await.unwrap());
    assert_eq!(tail.has_returned_to_a_client, install.flavor == Flavor::MySql);
    assert!(matches!(rig.rewind("1", &tail).await, RewindEnd::Untouched(_)));
    assert_eq!((rig.rows().await, &rig.server.facts().await.executed), (rows, &tail.executed));

    // The server has applied a later transaction of the primary without logging it.
    if install.flavor == Flavor::MariaDb {
        let mut shared = rig.reset(SCHEMA).await;
        rig.sql(TAIL).await;
        shared.merge(&GtidSet::parse(Flavor::MariaDb, "0-99-1000").unwrap());
        assert_eq!(rig.tail(&shared).await, Err(quorate_model::rewind::Inexact::NoPosition.into()));
    }

    // A write has come after the tail was read.
    let shared = rig.reset(SCHEMA).await;
    rig.sql(TAIL).await;
    let tail = rig.tail(&shared).await.unwrap();
    let undo = rig.executor.read_undo(&rig.server.address(), &tail).await.unwrap();
    rig.sql("SET GLOBAL read_only=OFF; INSERT INTO t VALUES (2); SET GLOBAL read_only=ON").await;
    let rows = rig.rows().await;
    assert!(matches!(rig.step("2", &tail, Some(&undo)).await, RewindEnd::Untouched(_)));
    assert_eq!(rig.rows().await, rows);

    // The server crashes with the tail, and again after the reset of its binlogs.
    let shared = rig.reset(SCHEMA).await;
    let rows = rig.rows().await;
    rig.sql(TAIL).await;
    rig.server.kill();
    rig.server.boot().await;
    let tail = rig.tail(&shared).await.unwrap();
    let undo = rig.executor.read_undo(&rig.server.address(), &tail).await.unwrap();
    assert_eq!(rig.step("3", &tail, None).await, RewindEnd::NotBegun);
    assert_eq!(rig.step("3", &tail, Some(&undo)).await, RewindEnd::Rewound);
    let has_new_name =
        install.flavor == Flavor::MySql && rig.server.facts().await.version.at_least((8, 2, 0));
    rig.server
        .root()
        .await
        .query_drop(if has_new_name { "RESET BINARY LOGS AND GTIDS" } else { "RESET MASTER" })
        .await
        .unwrap();
    rig.server.kill();
    rig.server.boot().await;
    rig.executor = executor(2);
    assert_eq!(rig.step("3", &tail, Some(&undo)).await, RewindEnd::Rewound);
    assert_eq!((rig.rows().await, rig.server.facts().await.executed), (rows, shared));
}
