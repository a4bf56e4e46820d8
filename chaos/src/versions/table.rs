//! Renders the results as a Markdown table with a row per test and a column per server version.

use super::{
    TESTS,
    cell::{Cell, CellResult},
};
use crate::flavor::Flavor;

/// Returns the table, followed by the reason for each skipped live test. The cells must be ordered by column.
pub fn render(results: &[(Cell, CellResult)]) -> String {
    let columns: Vec<_> = results.chunk_by(|(a, _), (b, _)| a.version.name == b.version.name).collect();
    let mut text = row("Test", columns.iter().map(|column| heading(&column[0].0)));
    text += &format!("|{}\n", "---|".repeat(columns.len() + 1));
    for test in TESTS.into_iter().filter(|test| results.iter().any(|(cell, _)| cell.test == *test)) {
        let labels = columns.iter().map(|column| {
            let found = column.iter().find(|(cell, _)| cell.test == test);
            found.map_or("-", |(_, result)| result.label()).to_owned()
        });
        text += &row(&format!("`{}`", test.name()), labels);
    }
    let mut notes = String::new();
    for (cell, result) in results {
        let CellResult::PartlySkipped(reasons) = result else { continue };
        for reason in reasons {
            notes += &format!("- Skipped in `{}` on {}: {reason}\n", cell.test.name(), heading(cell));
        }
    }
    if notes.is_empty() { text } else { format!("{text}\n{notes}") }
}

fn heading(cell: &Cell) -> String {
    let product = if cell.version.flavor == Flavor::Mysql { "MySQL" } else { "MariaDB" };
    format!("{product} {}", cell.release)
}

fn row(first: &str, others: impl Iterator<Item = String>) -> String {
    format!("| {first} | {} |\n", others.collect::<Vec<_>>().join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{install::version::ServerVersion, release::Release, versions::Test};

    #[test]
    fn the_table_shows_only_what_ran_and_explains_skips() {
        let [older, newer] = ServerVersion::upgrade_path(Flavor::Mysql);
        let cell = |test, version, number| Cell {
            test,
            version,
            release: Release { is_mariadb: false, number },
            server: "mysqld".into(),
        };
        let live = Test::Live("live_probe");
        let results = [
            (cell(live, older, [8, 0, 33]), CellResult::PartlySkipped(["no IPv6".to_owned()].into())),
            (cell(live, newer, [8, 4, 2]), CellResult::Passed),
            (cell(Test::Upgrade, newer, [8, 4, 2]), CellResult::Failed),
        ];
        let expected = [
            "| Test | MySQL 8.0.33 | MySQL 8.4.2 |",
            "|---|---|---|",
            "| `live_probe` | partly skipped | passed |",
            "| `server-upgrade` | - | FAILED |",
            "",
            "- Skipped in `live_probe` on MySQL 8.0.33: no IPv6",
        ];
        assert_eq!(render(&results).lines().collect::<Vec<_>>(), expected);
    }
}
