//! The statements of Pseudo-GTID markers.

/// The start of a marker statement.
const DROP: &str = "drop view if exists ";
/// The recognized markers, as a suffix of the schema and a prefix of the view name: Quorate's, orchestrator's
/// automatic ones, and those of the scheduled event that orchestrator documents.
const PATTERNS: [(&str, &str); 3] =
    [("quorate.", "mark_"), ("_pseudo_gtid_.", "_asc:"), (".", "_pseudo_gtid_hint__")];

/// Returns the statement for a marker with a valid name. It changes nothing and is logged verbatim in every binlog format.
pub(crate) fn statement(name: &str) -> Option<String> {
    let is_valid = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_valid.then(|| format!("DROP VIEW IF EXISTS quorate.`mark_{name}`"))
}

/// Returns the name of the marker that `statement` writes, if any. Only patterns with unique names count, or
/// a position could be found after the wrong marker.
pub(super) fn name(statement: &str) -> Option<String> {
    let (verb, rest) = statement.split_at_checked(DROP.len())?;
    let view = rest.split_whitespace().next().filter(|_| verb.eq_ignore_ascii_case(DROP))?.replace('`', "");
    let (schema, name) = view.split_at(view.find('.')? + 1);
    let is_marker =
        PATTERNS.iter().any(|(suffix, prefix)| schema.ends_with(suffix) && name.starts_with(prefix));
    is_marker.then(|| name.to_owned())
}

/// Returns whether both are markers of one Quorate group, and `name` has the later term or time.
pub(crate) fn is_later(name: &str, than: &str) -> bool {
    let both = origin(name).zip(origin(than));
    both.is_some_and(|((group, at), (other_group, other_at))| group == other_group && at > other_at)
}

fn origin(name: &str) -> Option<(&str, [u64; 2])> {
    let (rest, ms) = name.strip_prefix("mark_")?.rsplit_once('_')?;
    let (group, term) = rest.rsplit_once('_')?;
    Some((group, [u64::from_str_radix(term, 16).ok()?, u64::from_str_radix(ms, 16).ok()?]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_and_orchestrator_markers_are_recognized() {
        assert_eq!(name(&statement("17").unwrap()), Some("mark_17".into()));
        let theirs = "drop view if exists `meta`.`_pseudo_gtid_hint__asc:5:6`";
        assert_eq!(name(theirs), Some("_pseudo_gtid_hint__asc:5:6".into()));
        let automatic = "drop view if exists `_pseudo_gtid_`.`_asc:5a64a70e:00000001:c7b8`";
        assert_eq!(
            name(automatic),
            Some("_asc:5a64a70e:00000001:c7b8".into()),
            "the name excludes the schema"
        );
    }

    #[test]
    fn only_the_markers_of_one_group_have_an_order() {
        assert!(is_later("mark_g_2_10", "mark_g_2_f") && is_later("mark_g_3_1", "mark_g_2_f"));
        for name in ["mark_g_2_f", "mark_g_1_10", "mark_h_3_10", "mark_17", "_asc:5:6"] {
            assert!(!is_later(name, "mark_g_2_f"), "{name}");
        }
    }

    #[test]
    fn statements_that_may_repeat_are_not_markers() {
        for statement in [
            "BEGIN",
            "UPDATE mail SET `mark_read`=1",
            "DROP VIEW IF EXISTS `shop`.`mark_sheet`",
            "drop view if exists `meta`.`_pseudo_gtid_view`",
            "INSERT INTO notes VALUES ('DROP VIEW IF EXISTS quorate.`mark_1`')",
        ] {
            assert_eq!(name(statement), None, "{statement}");
        }
    }
}
