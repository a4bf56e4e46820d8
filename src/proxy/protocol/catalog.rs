//! What the views, triggers, column defaults and routines that an account can reach may do to its sessions.
//!
//! None of this code shows in a client's text. Code that the account may not read is assumed to leave any state.

mod scan;

use std::{
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hasher as _},
    ops::BitOr,
};

use super::{
    builtins,
    counters::Counters,
    dialect::Dialect,
    effects::{Access, Results},
    snapshot::{PLAIN_RESULTS, Request, Row},
};

pub(super) const SYSTEM_SCHEMAS: [&str; 4] = ["information_schema", "mysql", "performance_schema", "sys"];

/// The hash of a table's name in lower case, without its schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TableName(u64);

impl TableName {
    pub(super) fn new(name: &[u8]) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(name);
        Self(hasher.finish())
    }
}

/// What some stored code may do to the session that runs it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reach {
    /// The code runs statements, and not only expressions.
    pub runs_statements: bool,
    calls_routines: bool,
    creates_temporary_tables: bool,
    /// A part of the code cannot be read.
    is_opaque: bool,
    /// The code is a package, or is not in SQL, so it has variables that no query shows.
    pub has_private_state: bool,
    pub leaves: Results,
    pub reads: Results,
}

impl BitOr for Reach {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self {
            runs_statements: self.runs_statements || other.runs_statements,
            calls_routines: self.calls_routines || other.calls_routines,
            creates_temporary_tables: self.creates_temporary_tables || other.creates_temporary_tables,
            is_opaque: self.is_opaque || other.is_opaque,
            has_private_state: self.has_private_state || other.has_private_state,
            leaves: self.leaves | other.leaves,
            reads: self.reads | other.reads,
        }
    }
}

/// The stored code of one account.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    views: Reach,
    triggers_and_defaults: Reach,
    routines: Reach,
    /// A stored function has a name that the proxy takes for a built-in one.
    shadows_builtin: bool,
    has_hidden_routines: bool,
    has_sequences: bool,
    /// The server uses row format, or no session has created a temporary table since it started.
    has_no_logged_temporary_tables: bool,
    /// Whether everything with this name is an InnoDB table.
    is_innodb: HashMap<TableName, bool>,
    /// The number of `SET` statements that `init_connect` runs.
    pub(super) initial_sets: u64,
}

impl Catalog {
    /// Returns what must be assumed if the catalog cannot be read.
    pub fn unknown(dialect: Dialect) -> Self {
        let opaque = Reach { is_opaque: true, ..Reach::default() };
        let routines = Reach { reads: Results::DIAGNOSTICS, has_private_state: dialect.is_mariadb, ..opaque };
        Self { views: opaque, routines, has_sequences: dialect.is_mariadb, ..Self::default() }
    }

    /// Returns the commands that read the catalog in a new session.
    pub fn requests(dialect: Dialect, role: Option<Request>) -> Vec<Request> {
        let select = |columns, table, schema| {
            let system = SYSTEM_SCHEMAS.join("','");
            format!("SELECT {columns} FROM information_schema.{table} WHERE {schema} NOT IN ('{system}')")
        };
        // MySQL allows no default that depends on a session's state.
        let defaults = select("DISTINCT COLUMN_DEFAULT", "COLUMNS", "TABLE_SCHEMA")
            + " AND COLUMN_DEFAULT REGEXP '[(@]'";
        let on_mariadb = |text: &str| if dialect.is_mariadb { Request::query(text) } else { Request::ping() };
        vec![
            Request::query("SHOW SESSION STATUS LIKE 'Com_set_option'"),
            role.unwrap_or_else(Request::ping),
            Request::query(PLAIN_RESULTS),
            Request::query("SHOW GRANTS"),
            Request::query(select("TABLE_SCHEMA, TABLE_NAME, TABLE_TYPE, ENGINE", "TABLES", "TABLE_SCHEMA")),
            Request::query(select("VIEW_DEFINITION", "VIEWS", "TABLE_SCHEMA")),
            Request::query(select("ACTION_STATEMENT", "TRIGGERS", "EVENT_OBJECT_SCHEMA")),
            Request::query(select(
                "ROUTINE_DEFINITION, ROUTINE_NAME, ROUTINE_TYPE, ROUTINE_BODY",
                "ROUTINES",
                "ROUTINE_SCHEMA",
            )),
            on_mariadb(&defaults),
            on_mariadb(
                "SHOW GLOBAL STATUS WHERE Variable_name = 'Com_create_temporary_table' AND (Value = 0 OR @@binlog_format = 'ROW')",
            ),
        ]
    }

    /// Parses the rows of each of the [`Self::requests`].
    pub fn parse(dialect: Dialect, results: &[Vec<Row>]) -> Option<Self> {
        let [counters, _, _, grants, tables, views, triggers, routines, defaults, unlogged] = results else {
            return None;
        };
        let lower = |rows: &[Row], at| -> HashSet<Vec<u8>> {
            rows.iter().map(|row| column(row, at).to_ascii_lowercase().into_bytes()).collect()
        };
        let visible = scan::Visible { schemas: lower(tables, 0), routines: lower(routines, 1) };
        let scan = |rows: &[Row]| {
            rows.iter()
                .fold(Reach::default(), |all, row| all | scan::reach(column(row, 0), dialect, &visible))
        };
        let mut catalog = Self {
            views: scan(views),
            triggers_and_defaults: scan(triggers) | Reach { is_opaque: false, ..scan(defaults) },
            routines: scan(routines),
            has_no_logged_temporary_tables: !unlogged.is_empty(),
            initial_sets: Counters::parse(counters).sets(),
            ..Self::default()
        };
        catalog.triggers_and_defaults.runs_statements |= !triggers.is_empty();
        catalog.triggers_and_defaults.is_opaque |= !sees_all_triggers(grants);
        for row in routines {
            let (name, kind) = (column(row, 1).to_ascii_lowercase(), column(row, 2));
            catalog.shadows_builtin |= kind == "FUNCTION" && builtins::contains(name.as_bytes());
            catalog.routines.has_private_state |=
                !matches!(kind, "FUNCTION" | "PROCEDURE") || column(row, 3) != "SQL";
            catalog.has_hidden_routines |= column(row, 0).is_empty();
        }
        let all = catalog.views | catalog.triggers_and_defaults | catalog.routines;
        catalog.has_sequences = dialect.is_mariadb && (all.leaves | all.reads).intersects(Results::SEQUENCES);
        for row in tables {
            catalog.has_sequences |= column(row, 2) == "SEQUENCE";
            let name = TableName::new(column(row, 1).to_ascii_lowercase().as_bytes());
            *catalog.is_innodb.entry(name).or_insert(true) &=
                (column(row, 2), column(row, 3)) == ("BASE TABLE", "InnoDB");
        }
        Some(catalog)
    }

    /// Returns what a statement with this access may do beyond what its text shows.
    pub fn reach(&self, access: Access) -> Reach {
        let mut reach = match access {
            Access::Settings => return Reach::default(),
            Access::Expressions => Reach::default(),
            Access::Reads => self.views,
            Access::Writes | Access::Calls => self.views | self.triggers_and_defaults,
        };
        let all = self.views | self.triggers_and_defaults | self.routines;
        if access == Access::Calls || self.shadows_builtin || reach.calls_routines {
            reach = Reach { runs_statements: true, ..all };
        }
        if reach.is_opaque {
            let lasting = Results::INSERT_ID | Results::SEQUENCES.when(self.has_sequences);
            (reach.runs_statements, reach.has_private_state) = (true, all.has_private_state);
            reach.leaves |= lasting | Results::USER_VARIABLES | Results::NAMED_LOCKS;
            reach.reads |= lasting;
        }
        reach
    }

    /// Returns the results of earlier statements that a statement with this access may read through stored code.
    /// `FOUND_ROWS()` is defined only after a query.
    pub(super) fn reads(&self, access: Access, is_after_query: bool) -> Results {
        let assumed = Results::WARNINGS | Results::ROW_COUNT | Results::FOUND_ROWS.when(is_after_query);
        self.reach(access).reads | assumed.when(access == Access::Calls && self.has_hidden_routines)
    }

    /// Returns whether a routine may have left a temporary table that is in the binlog.
    pub fn may_log_temporary_tables(&self) -> bool {
        let reach = self.reach(Access::Calls);
        !self.has_no_logged_temporary_tables && (reach.is_opaque || reach.creates_temporary_tables)
    }

    /// Returns whether a statement on this table is a transaction.
    pub(super) fn is_transactional(&self, table: TableName) -> bool {
        self.is_innodb.get(&table) == Some(&true)
    }
}

fn column(row: &Row, at: usize) -> &str {
    row.get(at).and_then(Option::as_deref).unwrap_or_default()
}

/// Returns whether the account has the privilege `TRIGGER` wherever it may write. Otherwise the server hides triggers.
fn sees_all_triggers(grants: &[Row]) -> bool {
    let (mut is_global, mut is_in_each_grant) = (false, true);
    for (privileges, object) in grants.iter().filter_map(|row| column(row, 0).split_once(" ON ")) {
        let has = |names: &[&str]| privileges.split([' ', ',']).any(|word| names.contains(&word));
        let has_trigger = has(&["TRIGGER", "ALL"]);
        if has_trigger && privileges.starts_with("REVOKE") {
            return false;
        }
        is_global |= has_trigger && object.starts_with("*.*");
        is_in_each_grant &= has_trigger || !has(&["INSERT", "UPDATE", "DELETE"]);
    }
    is_global || is_in_each_grant
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog(grant: &str, triggers: &[&str], defaults: &[&str]) -> Catalog {
        let rows = |texts: &[&str]| texts.iter().map(|text| vec![Some((*text).to_owned())]).collect();
        let results = [&[], &[], &[], &[grant][..], &["shop"], &[], triggers, &[], defaults, &[]].map(rows);
        Catalog::parse(Dialect::of_version("10.11.9-MariaDB"), &results).unwrap()
    }

    const ALL: &str = "GRANT ALL PRIVILEGES ON `shop`.* TO `app`@`%`";

    #[test]
    fn a_default_that_reads_a_sequence_is_reached_by_writes() {
        let catalog = catalog(ALL, &[], &["lastval(`shop`.`ids`)", "current_timestamp()"]);
        assert_eq!(catalog.reach(Access::Reads), Reach::default());
        assert_eq!(catalog.reach(Access::Writes), Reach { reads: Results::SEQUENCES, ..Reach::default() });
    }

    #[test]
    fn code_that_cannot_be_read_may_leave_anything() {
        let may_assign = |grant, triggers: &[&str]| {
            catalog(grant, triggers, &[]).reach(Access::Writes).leaves.intersects(Results::USER_VARIABLES)
        };
        assert!(!may_assign(ALL, &["INSERT INTO shop.audit (a) VALUES (NEW.a, NOW())"]));
        assert!(may_assign("GRANT SELECT, INSERT ON `shop`.* TO `app`@`%`", &[]));
        for body in
            ["", "DO @a := 1", "CALL hidden", "SET NEW.a = hidden(1)", "INSERT INTO hidden.audit VALUES (1)"]
        {
            assert!(may_assign(ALL, &[body]), "{body}");
        }
    }
}
