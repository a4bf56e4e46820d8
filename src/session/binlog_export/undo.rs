//! Reads the tail of a server's binlogs, and checks that its settings and tables let that be undone exactly.

use super::{
    PATIENCE,
    tail::{ChangedTable, Scan},
};
use crate::{
    ResultSet, Row, Session, SessionError,
    binlog_dump::{BinlogDump, EventPiece},
    literal,
};
use quorate_model::{
    binlog_export::ExportSelection,
    grants::Grants,
    gtid::GtidSet,
    rewind::{Inexact, Tail, TailError, Undo, lacking_grants},
    server::Flavor,
};

/// The error of a source that cannot send its binlog.
const UNREADABLE_BINLOG: u16 = 1236;
/// The largest statement that a session sends.
const PACKET_MAX: usize = (16 << 20) - 1_024;
/// The settings that change how row events are applied, each with the value that does not.
const SETTINGS: [(&str, &str); 5] = [
    ("slave_exec_mode", "STRICT"),
    ("replica_exec_mode", "STRICT"),
    ("slave_run_triggers_for_rbr", "NO"),
    ("replicate_rewrite_db", ""),
    // It would be removed with the channel.
    ("REPLICATION FILTER FOR CHANNEL", ""),
];
const REWRITES: &str = "SELECT 'replicate_rewrite_db' AS variable_name, FILTER_RULE AS value \
    FROM performance_schema.replication_applier_global_filters WHERE FILTER_NAME='REPLICATE_REWRITE_DB' \
    UNION ALL SELECT 'REPLICATION FILTER FOR CHANNEL', FILTER_RULE FROM performance_schema.replication_applier_filters \
    WHERE CONFIGURED_BY LIKE '%FOR_CHANNEL'";
const CASCADES: &str = "SELECT CONSTRAINT_SCHEMA AS child_schema, TABLE_NAME AS child, CONSTRAINT_NAME AS name, \
    UNIQUE_CONSTRAINT_SCHEMA AS parent_schema, REFERENCED_TABLE_NAME AS parent, \
    DELETE_RULE NOT IN ('RESTRICT','NO ACTION') AS on_delete, UPDATE_RULE NOT IN ('RESTRICT','NO ACTION') AS on_update \
    FROM information_schema.REFERENTIAL_CONSTRAINTS \
    WHERE DELETE_RULE NOT IN ('RESTRICT','NO ACTION') OR UPDATE_RULE NOT IN ('RESTRICT','NO ACTION')";

/// Returns the variable that lists the transactions in a server's binlogs.
pub fn binlog_state_variable(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MySql => "@@GLOBAL.gtid_executed",
        Flavor::MariaDb => "@@GLOBAL.gtid_binlog_state",
    }
}

impl From<SessionError> for TailError {
    fn from(error: SessionError) -> Self {
        Self::Unread(error.to_string())
    }
}

impl Session {
    /// Reads the tail that begins with the first selected transaction of a server that has `executed`. `dump` is a second
    /// session, which cannot be used afterwards.
    pub async fn read_tail(
        &mut self,
        dump: &mut Self,
        selection: ExportSelection,
        executed: &GtidSet,
    ) -> Result<Tail, TailError> {
        let (flavor, errant) = (self.flavor(), selection.wanted.clone());
        let sets = self.run(&format!("SELECT {}", binlog_state_variable(flavor)), PATIENCE).await?;
        let binlog_state = sets.first().and_then(|set| GtidSet::parse(flavor, set.first()?.only()?).ok());
        let binlog_state = binlog_state.ok_or_else(|| TailError::Unread("it shows no GTID state".into()))?;
        let (file, preceding) =
            self.first_binlog(&selection).await?.ok_or_else(|| Inexact::Missing(errant.clone()))?;
        let purged = selection.within(&preceding);
        if !purged.is_empty() {
            return Err(Inexact::Missing(purged).into());
        }
        let scan = dump.scan(selection, (file, BinlogDump::FIRST_EVENT), preceding).await?;
        self.check_exact(&scan).await?;
        let (kept, mut executed) = (scan.kept(executed)?, executed.clone());
        executed.merge(&scan.all());
        Ok(Tail {
            executed,
            errant,
            kept,
            binlog_state,
            logged_errant: scan.errant,
            after_gap: scan.after_gap,
            start: scan.start,
            last_restart: scan.last_restart,
            has_returned_to_a_client: scan.has_returned_to_a_client,
            transactions: scan.transactions,
            tables: scan.tables.into_values().map(|table| table.rows).collect(),
        })
    }

    /// Reads a known tail again, and returns the statements that undo it.
    pub async fn read_undo(&mut self, dump: &mut Self, tail: &Tail) -> Result<Undo, TailError> {
        let Some(start) = tail.start.clone() else { return Ok(Undo::default()) };
        let none = GtidSet::empty(self.flavor());
        let selection = ExportSelection { wanted: tail.executed.clone(), shared: none.clone() };
        let scan = dump.scan(selection, start, none).await?;
        if scan.transactions != tail.transactions
            || !scan.tables.values().map(|table| &table.rows).eq(&tail.tables)
        {
            return Err(Inexact::Damaged("they have changed since they were read".into()).into());
        }
        self.check_exact(&scan).await
    }

    async fn scan(
        &mut self,
        selection: ExportSelection,
        (file, position): (String, u32),
        preceding: GtidSet,
    ) -> Result<Scan, TailError> {
        let mut dump = BinlogDump::start(self, (&file, position), PATIENCE).await?;
        let mut scan = Scan::new(selection, file, preceding);
        loop {
            match dump.next().await {
                Ok(Some(EventPiece::First(event))) => scan.push(&event)?,
                Ok(Some(EventPiece::Continuation(_))) => {}
                Ok(None) => return Ok(scan.check_closed().map(|()| scan)?),
                Err(error) if error.code() == Some(UNREADABLE_BINLOG) => {
                    return Err(Inexact::Damaged(error.to_string()).into());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the statements that undo a scan's tail, if the server would apply them exactly.
    async fn check_exact(&mut self, scan: &Scan) -> Result<Undo, TailError> {
        let names = SETTINGS.map(|(name, _)| literal(name)).join(",");
        let mut sql = format!(
            "SHOW GRANTS; SHOW GLOBAL VARIABLES WHERE Variable_name IN ('max_allowed_packet',{names})"
        );
        if self.flavor() == Flavor::MySql && self.version().at_least((8, 0, 0)) {
            sql = format!("{sql}; {REWRITES}");
        }
        let sets = self.run(&sql, PATIENCE).await?;
        let grants =
            Grants::parse(sets.iter().take(1).flat_map(ResultSet::rows).filter_map(|row| row.only()));
        let lacking = lacking_grants(self.flavor(), self.version(), &grants);
        if !lacking.is_empty() {
            return Err(Inexact::Grants(lacking).into());
        }
        let undo = scan.undo();
        let longest = undo.statements.iter().map(String::len).max().unwrap_or(0);
        for row in sets.iter().skip(1).flat_map(ResultSet::rows) {
            let name = row.get("variable_name").unwrap_or_default();
            match SETTINGS.iter().find(|(setting, _)| *setting == name) {
                Some((_, plain)) if row.get("value").unwrap_or_default() != *plain => {
                    return Err(Inexact::Setting(name.into()).into());
                }
                None if row.number("value").is_none_or(|limit| longest >= PACKET_MAX.min(limit)) => {
                    return Err(Inexact::RowTooLarge.into());
                }
                _ => {}
            }
        }
        let may_cascade = |table: &&ChangedTable| {
            table.rows.schema != "quorate" && table.rows.updated + table.rows.deleted > 0
        };
        let cascades = match scan.tables.values().any(|table| may_cascade(&table)) {
            true => self.run(CASCADES, PATIENCE).await?,
            false => Vec::new(),
        };
        for table in scan.tables.values() {
            let columns = self.check_table(table).await?;
            self.check_cascades(table, &columns, &cascades).await?;
        }
        Ok(undo)
    }

    /// Returns the names of the table's columns, if it is an ordinary InnoDB table with the columns of its events.
    async fn check_table(&mut self, changed: &ChangedTable) -> Result<Vec<String>, TailError> {
        let (schema, table) = (&changed.rows.schema, &changed.rows.table);
        let which = format!("WHERE TABLE_SCHEMA={} AND TABLE_NAME={}", literal(schema), literal(table));
        let sql = format!(
            "SELECT TABLE_TYPE='BASE TABLE' AND ENGINE='InnoDB' FROM information_schema.TABLES {which}; \
             SELECT COLUMN_NAME AS name, DATA_TYPE AS kind, GENERATION_EXPRESSION AS formula FROM information_schema.COLUMNS {which} ORDER BY ORDINAL_POSITION"
        );
        let sets = self.run(&sql, PATIENCE).await?;
        // The server keeps the tables of `mysql` in caches too.
        if schema == "mysql" || sets.first().and_then(|set| set.first()?.only()) != Some("1") {
            return Err(Inexact::NotInnoDb(format!("{schema}.{table}")).into());
        }
        let rows = || sets.iter().skip(1).flat_map(ResultSet::rows);
        let text = |row: Row<'_>, column| row.get(column).unwrap_or_default().to_lowercase();
        let formulas: String = rows().map(|row| text(row, "formula")).collect();
        let mut timestamps =
            rows().filter(|row| row.get("kind") == Some("timestamp")).map(|row| text(row, "name"));
        if timestamps
            .any(|name| formulas.contains(&format!("`{name}`")) || formulas.contains(&format!("\"{name}\"")))
        {
            return Err(Inexact::TimeZone(format!("{schema}.{table}")).into());
        }
        let columns: Vec<_> = rows().map(|row| text(row, "name")).collect();
        match changed.widths.iter().all(|width| *width == columns.len()) {
            true => Ok(columns),
            false => Err(Inexact::OtherColumns(format!("{schema}.{table}")).into()),
        }
    }

    /// Fails if the table's changes may have cascaded.
    async fn check_cascades(
        &mut self,
        changed: &ChangedTable,
        columns: &[String],
        cascades: &[ResultSet],
    ) -> Result<(), TailError> {
        let parent = format!("{}.{}", changed.rows.schema, changed.rows.table);
        for key in cascades.iter().flat_map(ResultSet::rows) {
            let text = |column| key.get(column).unwrap_or_default();
            if format!("{}.{}", text("parent_schema"), text("parent")).to_lowercase() != parent.to_lowercase()
            {
                continue;
            }
            let mut has_cascaded = changed.rows.deleted > 0 && text("on_delete") != "0";
            if changed.rows.updated > 0 && text("on_update") != "0" {
                let [schema, table, name] =
                    ["child_schema", "child", "name"].map(|column| literal(text(column)));
                let sql = format!(
                    "SELECT REFERENCED_COLUMN_NAME FROM information_schema.KEY_COLUMN_USAGE WHERE TABLE_SCHEMA={schema} \
                     AND TABLE_NAME={table} AND CONSTRAINT_NAME={name} AND REFERENCED_COLUMN_NAME IS NOT NULL"
                );
                let sets = self.run(&sql, PATIENCE).await?;
                let index = |name: &str| columns.iter().position(|column| *column == name.to_lowercase());
                let referenced: Vec<_> =
                    sets.iter().flat_map(ResultSet::rows).map(|row| index(row.only()?)).collect();
                has_cascaded |= referenced.is_empty()
                    || referenced
                        .iter()
                        .any(|index| index.is_none_or(|index| changed.updated_columns.contains(&index)));
            }
            if has_cascaded {
                return Err(Inexact::Cascade {
                    parent,
                    child: format!("{}.{}", text("child_schema"), text("child")),
                }
                .into());
            }
        }
        Ok(())
    }
}
