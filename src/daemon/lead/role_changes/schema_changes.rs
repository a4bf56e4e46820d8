//! Finds the online schema changes that a switchover would interrupt, by the tables into which they copy.

use super::{RoleChanges, planning::READ_TIMEOUT};
use quorate_core::structure::Member;
use quorate_model::{server::Flavor, text::sanitize_text};

/// The longest list of tables in a warning.
const TABLES_MAX: usize = 300;

/// Returns the query for the copies of gh-ost and of pt-online-schema-change. It needs no privilege on the tables themselves.
fn query(flavor: Flavor) -> String {
    let tables = match flavor {
        Flavor::MySql => {
            "SELECT OBJECT_SCHEMA AS db, OBJECT_NAME AS name FROM performance_schema.table_io_waits_summary_by_table"
        }
        Flavor::MariaDb => {
            "SELECT SUBSTRING_INDEX(NAME,'/',1) AS db, SUBSTRING_INDEX(SUBSTRING_INDEX(NAME,'/',-1),'#',1) AS name \
             FROM information_schema.INNODB_SYS_TABLES"
        }
    };
    let copies = |suffix| {
        format!("GROUP_CONCAT(DISTINCT IF(RIGHT(name,4)='{suffix}',CONCAT(db,'.',name),NULL) SEPARATOR ', ')")
    };
    format!("SELECT {}, {} FROM ({tables}) AS copies WHERE LEFT(name,1)='_'", copies("_gho"), copies("_new"))
}

impl RoleChanges {
    /// Returns a warning for each tool that has such a table on the primary. It may also have left one behind.
    pub(super) async fn schema_changes(&self, primary: &Member) -> Vec<String> {
        let sql = query(primary.identity.flavor);
        let row = self.node.within(READ_TIMEOUT, self.node.ports.servers.query(&primary.address, &sql)).await;
        let warning = |(tool, tables): (&str, Option<String>)| {
            Some(format!(
                "{} has {}, named as {tool} names its copies. If that is running, the switchover interrupts it, and it must \
                 start over",
                primary.address,
                sanitize_text(&tables?, TABLES_MAX)
            ))
        };
        let row = row.and_then(Result::ok).unwrap_or_default();
        ["gh-ost", "pt-online-schema-change"].into_iter().zip(row).filter_map(warning).collect()
    }
}
