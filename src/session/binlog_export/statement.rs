//! Tells from the first words of a logged statement what it changes.

use quorate_model::errant::Effect;

/// The beginnings of the statements that change no rows or tables.
const HARMLESS: [(&str, Effect); 21] = [
    ("FLUSH", Effect::Nothing),
    // MariaDB's `ANALYZE DELETE` runs the statement.
    ("ANALYZE TABLE", Effect::Nothing),
    ("ANALYZE TABLES", Effect::Nothing),
    ("OPTIMIZE TABLE", Effect::Nothing),
    ("OPTIMIZE TABLES", Effect::Nothing),
    ("DROP TEMPORARY TABLE IF EXISTS", Effect::Nothing),
    ("GRANT", Effect::Accounts),
    ("REVOKE", Effect::Accounts),
    ("CREATE USER", Effect::Accounts),
    ("CREATE ROLE", Effect::Accounts),
    ("CREATE OR REPLACE USER", Effect::Accounts),
    ("CREATE OR REPLACE ROLE", Effect::Accounts),
    ("ALTER USER", Effect::Accounts),
    ("RENAME USER", Effect::Accounts),
    ("DROP USER", Effect::Accounts),
    ("DROP ROLE", Effect::Accounts),
    ("SET PASSWORD", Effect::Accounts),
    ("SET DEFAULT ROLE", Effect::Accounts),
    ("BEGIN", Effect::Nothing),
    ("COMMIT", Effect::Nothing),
    ("SAVEPOINT", Effect::Nothing),
];
/// The number of words in the longest of those.
const WORDS_MAX: usize = 5;
/// How a server logs the end of a session that had temporary tables.
const END_OF_SESSION: &str = "DROP /*!40005 TEMPORARY */ TABLE IF EXISTS ";

pub(super) fn effect(statement: &str) -> Effect {
    if statement.starts_with(END_OF_SESSION) {
        return Effect::Nothing;
    }
    let words = first_words(without_version_comment(statement.trim()));
    let begins_with = |beginning: &str| {
        let mut words = words.iter();
        beginning.split(' ').all(|expected| words.next().is_some_and(|it| it.eq_ignore_ascii_case(expected)))
    };
    HARMLESS.iter().find(|(beginning, _)| begins_with(beginning)).map_or(Effect::Data, |(_, effect)| *effect)
}

/// Returns the code of a statement that is one executable comment as a whole, and any other statement as it is.
fn without_version_comment(statement: &str) -> &str {
    let code = statement.strip_prefix("/*!").or_else(|| statement.strip_prefix("/*M!"));
    let code = code.and_then(|code| code.strip_suffix("*/")).filter(|code| !code.contains("*/"));
    code.map_or(statement, |code| code.trim_start_matches(|c: char| c.is_ascii_digit()))
}

/// Returns the words up to the first symbol or executable comment. Other comments count as spaces.
fn first_words(mut rest: &str) -> Vec<&str> {
    let mut words = Vec::new();
    while words.len() < WORDS_MAX {
        rest = rest.trim_start();
        let is_line_comment = rest.starts_with('#')
            || rest.strip_prefix("--").is_some_and(|it| it.starts_with(char::is_whitespace));
        if let Some(comment) =
            rest.strip_prefix("/*").filter(|it| !it.starts_with('!') && !it.starts_with("M!"))
        {
            rest = comment.split_once("*/").map_or("", |(_, after)| after);
        } else if is_line_comment {
            rest = rest.split_once('\n').map_or("", |(_, after)| after);
        } else {
            let is_symbol = |c: char| c.is_ascii() && !c.is_ascii_alphanumeric() && c != '_' && c != '$';
            let (word, after) = rest.split_at(rest.find(is_symbol).unwrap_or(rest.len()));
            if word.is_empty() {
                break;
            }
            words.push(word);
            rest = after;
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_beginnings_are_harmless() {
        for (statement, expected) in [
            ("FLUSH PRIVILEGES", Effect::Nothing),
            ("/* agent */ fLuSh\tTABLES", Effect::Nothing),
            ("-- nightly\n# job\nanalyze/**/table app.t", Effect::Nothing),
            ("/*!50001 FLUSH STATUS */", Effect::Nothing),
            ("DROP /*!40005 TEMPORARY */ TABLE IF EXISTS `t`", Effect::Nothing),
            ("create  user'b'@'%'", Effect::Accounts),
            ("CREATE OR REPLACE USER b", Effect::Accounts),
            ("GRANT SELECT ON app.* TO b", Effect::Accounts),
            ("/* FLUSH */ DELETE FROM app.t", Effect::Data),
            ("-- FLUSH\nTRUNCATE app.t", Effect::Data),
            ("/*!99999 FLUSH */ DROP TABLE app.t /* x */", Effect::Data),
            ("/*!50001 DROP TABLE */ flush", Effect::Data),
            ("/*M!100100 DROP TABLE */ flush", Effect::Data),
            ("ANALYZE DELETE FROM app.t", Effect::Data),
            ("CREATE TABLE user (id INT)", Effect::Data),
            ("CREATE /* USER */ TABLE t (id INT)", Effect::Data),
            ("DROP TABLE `user`", Effect::Data),
            ("REPAIR TABLE app.t", Effect::Data),
            ("SET STATEMENT max_statement_time=1 FOR DELETE FROM app.t", Effect::Data),
            ("", Effect::Data),
        ] {
            assert_eq!(effect(statement), expected, "{statement}");
        }
    }
}
