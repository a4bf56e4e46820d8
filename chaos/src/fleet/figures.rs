//! The figures of one fleet size, and the table that shows several sizes side by side.

use serde_json::{Map, Value};

/// The results for one fleet size.
pub struct Figures {
    pub servers: usize,
    /// Descriptions of wrong outcomes.
    pub violations: Vec<String>,
    rows: Vec<Row>,
}

struct Row {
    /// The key in JSON.
    key: String,
    /// The text in the table's first column; `None` for a value that appears only in JSON.
    label: Option<String>,
    value: Value,
}

impl Figures {
    pub fn new(servers: usize) -> Figures {
        Figures { servers, violations: Vec::new(), rows: Vec::new() }
    }

    /// Adds a figure. NaN stands for one that could not be measured.
    pub fn add(&mut self, key: impl Into<String>, label: impl Into<String>, value: impl Into<Value>) {
        self.rows.push(Row { key: key.into(), label: Some(label.into()), value: value.into() });
    }

    /// Adds a value that is too long for the table.
    pub fn add_detail(&mut self, key: &str, value: impl Into<Value>) {
        self.rows.push(Row { key: key.into(), label: None, value: value.into() });
    }

    pub fn json(&self) -> Map<String, Value> {
        self.rows.iter().map(|row| (row.key.clone(), row.value.clone())).collect()
    }

    fn cell(&self, key: &str) -> String {
        match self.rows.iter().find(|row| row.key == key).map(|row| &row.value) {
            None | Some(Value::Null) => "-".into(),
            Some(Value::Bool(yes)) => if *yes { "yes" } else { "no" }.into(),
            Some(value) => match value.as_f64().filter(|_| value.is_f64()) {
                Some(number) if number.abs() < 1.0 => format!("{number:.2}"),
                Some(number) if number.abs() < 20.0 => format!("{number:.1}"),
                Some(number) => format!("{number:.0}"),
                None => value.to_string(),
            },
        }
    }
}

/// Returns a Markdown table with one column for each fleet size.
pub fn table(columns: &[Figures]) -> String {
    let mut labels: Vec<(&str, &str)> = Vec::new();
    for row in columns.iter().flat_map(|column| &column.rows) {
        if let Some(label) = row.label.as_deref().filter(|_| labels.iter().all(|(key, _)| *key != row.key)) {
            labels.push((&row.key, label));
        }
    }
    let width = labels.iter().map(|(_, label)| label.chars().count()).max().unwrap_or(0);
    let line = |label: &str, cell: &dyn Fn(&Figures) -> String| {
        let cells: Vec<String> = columns.iter().map(|column| format!("{:>6}", cell(column))).collect();
        format!("| {label:<width$} | {} |\n", cells.join(" | "))
    };
    let mut text = line("servers", &|column| column.servers.to_string());
    text += &line(&"-".repeat(width), &|_| "-----:".into());
    for (key, label) in &labels {
        text += &line(label, &|column| column.cell(key));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_a_column_for_each_size_and_marks_missing_figures() {
        let (mut small, mut large) = (Figures::new(100), Figures::new(1000));
        small.add("cpu", "CPU (µs)", 123.4);
        small.add("count", "count", 3);
        small.add_detail("series", vec![1, 2]);
        large.add("cpu", "CPU (µs)", f64::NAN);
        let expected = "| servers  |    100 |   1000 |\n\
                        | -------- | -----: | -----: |\n\
                        | CPU (µs) |    123 |      - |\n\
                        | count    |      3 |      - |\n";
        assert_eq!(table(&[small, large]), expected);
    }
}
