//! Restores the replication filters of a MySQL channel.

use quorate_model::channel_setup::ChannelSetup;
use quorate_session::{channel_setups::FILTER_MAX, literal};

/// Returns the statement that gives a MySQL channel its filters. The server ignores those in its configuration for a channel
/// that does not exist at its start. A list that was too long to be recorded whole is left out.
pub(super) fn filter_statement(setup: &ChannelSetup) -> Option<String> {
    let quoted = |name: &str| format!("`{}`", name.trim_matches(['(', ')']).replace('`', "``"));
    let clause = |(filter, list): (&String, &String)| {
        let entry = |entry: &str| match entry.split_once('.') {
            _ if filter.contains("_wild_") => literal(entry),
            Some((schema, table)) if filter.ends_with("_table") => {
                format!("{}.{}", quoted(schema), quoted(table))
            }
            _ if filter != "replicate_rewrite_db" => quoted(entry),
            _ if entry.starts_with('(') => format!("({}", quoted(entry)),
            _ => format!("{})", quoted(entry)),
        };
        format!("{filter}=({})", list.split(',').map(entry).collect::<Vec<_>>().join(","))
    };
    let whole = setup.filters.iter().filter(|(_, list)| list.chars().count() <= FILTER_MAX);
    let clauses = whole.map(clause).reduce(|all, more| format!("{all}, {more}"))?;
    Some(format!("CHANGE REPLICATION FILTER {clauses} FOR CHANNEL {}", literal(&setup.name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_written_as_names_or_literals() {
        let mut setup = ChannelSetup::new("old", "db:1".parse().unwrap(), "repl");
        let filters =
            [("do_db", "a,b`"), ("do_table", "a.t"), ("rewrite_db", "(a,b),(c,d)"), ("wild_do_table", "a.%")];
        setup.filters = filters.map(|(name, list)| (format!("replicate_{name}"), list.to_owned())).into();
        let expected = "CHANGE REPLICATION FILTER replicate_do_db=(`a`,`b```), replicate_do_table=(`a`.`t`), \
            replicate_rewrite_db=((`a`,`b`),(`c`,`d`)), replicate_wild_do_table=('a.%') FOR CHANNEL 'old'";
        assert_eq!(filter_statement(&setup).unwrap(), expected);
    }
}
