//! Tests of what the proxy reads from the text of a request.

use super::*;

/// Analyzes a text whole and byte by byte, which must make no difference.
fn analyze(text: &str) -> Effects {
    let (mut whole, mut bytewise) = (Analyzer::new(true), Analyzer::new(true));
    whole.feed(text.as_bytes());
    text.bytes().for_each(|byte| bytewise.feed(&[byte]));
    let effects = whole.finish();
    assert_eq!(effects, bytewise.finish(), "{text}");
    effects
}

#[test]
fn ordinary_statements_leave_no_state() {
    for text in [
        "SELECT COUNT(*), 'a@b := GET_LOCK(1)' FROM t WHERE id IN (1, 2) -- @c := 1",
        "INSERT INTO shop.orders (a, b) VALUES (1, NOW()) ON DUPLICATE KEY UPDATE b = VALUES(b)",
        "UPDATE `t` SET a = 'it''s \\' @x' /* @y */ WHERE b = @@server_id # @z",
        "CREATE TABLE t (a VARCHAR(10), KEY by_a (a))",
        "GRANT SELECT ON *.* TO 'app'@'%'",
        "SET GLOBAL max_connections = 10, wait_timeout = 5",
        "SET autocommit = 0",
    ] {
        let effects = analyze(text);
        let has_state = effects.obstacle.is_some()
            || effects.changes.settings
            || effects.uses.user_variables
            || effects.uses.named_locks
            || effects.uses.stored_programs
            || effects.doubts.is_unterminated;
        assert!(!has_state, "{text}: {effects:?}");
    }
}

#[test]
fn state_is_found_wherever_the_server_would_run_it() {
    for text in
        ["SELECT @a:=1", "SELECT 1 /*!50000 , @a := 1 */", "SELECT 1--(@a := 1)", "DO 1; SET @`a` = 1"]
    {
        assert!(analyze(text).uses.user_variables, "{text}");
    }
    for text in ["CALL p", "SELECT f(1)", "SELECT shop.now()", "SELECT `abs`(1)", "SET time_zone = f()"] {
        assert!(analyze(text).uses.stored_programs, "{text}");
    }
    assert!(analyze("SELECT `GET_LOCK` /* wait */ ('a', 1)").uses.named_locks);
    for (text, reason) in [
        ("create or replace temporary table t (a int)", Reason::TemporaryTables),
        (
            "SET STATEMENT max_statement_time = 1 FOR CREATE TEMPORARY TABLE t (a INT)",
            Reason::TemporaryTables,
        ),
        ("PREPARE s FROM 'SELECT 1'", Reason::PreparedStatements),
        ("HANDLER t OPEN", Reason::Locks),
        ("LOCK INSTANCE FOR BACKUP", Reason::Locks),
        ("BEGIN NOT ATOMIC DO 1; END", Reason::UnknownState),
        ("SET ROLE reader, sql_select_limit = 1", Reason::UnknownState),
        ("SET @@session.timestamp = 1", Reason::UnknownState),
    ] {
        assert_eq!(analyze(text).obstacle, Some(reason), "{text}");
    }
    assert_eq!(analyze("FLUSH TABLES WITH READ LOCK").locks_tables, Some(true));
}

#[test]
fn only_session_variables_are_carried() {
    let effects =
        analyze("SET a = IF(1, 2, 3), @@GLOBAL.b = 1, `c` = 'x,y', GLOBAL d = 1, e = 1, LOCAL f = 1");
    assert_eq!(effects.variables, ["a", "c", "f"]);
    assert!(analyze("SET TRANSACTION READ ONLY").transaction.sets_next);
    assert!(analyze("SET @@transaction_isolation = 'SERIALIZABLE'").transaction.sets_next);
    assert!(!analyze("SET SESSION TRANSACTION READ ONLY").transaction.sets_next);
}

#[test]
fn a_kill_has_an_id_only_if_the_request_holds_nothing_else() {
    assert_eq!(analyze("/* x */ kill query 12;").kill, Some(Kill::Id { id: 12, query: true, soft: false }));
    for text in [
        "KILL 1 + 1",
        "KILL ?",
        "KILL @id",
        "KILL (7",
        "KILL 7)",
        "EXECUTE IMMEDIATE 'kill 7'",
        "DO 1; KILL 7",
        "KILL 7; KILL USER a",
    ] {
        assert_eq!(analyze(text).kill, Some(Kill::Computed), "{text}");
    }
    for text in ["KILL (7)", "KILL CONNECTION '7'", "/*!50000 KILL 7 */", "KILL HARD 0x07 -- now"] {
        assert_eq!(analyze(text).kill, Some(Kill::Id { id: 7, query: false, soft: false }), "{text}");
    }
    assert_eq!([analyze("KILL QUERY ID 7").kill, analyze("KILL CONNECTION_ID()").kill], [None, None]);
}

#[test]
fn only_constant_settings_can_be_repeated() {
    for text in
        ["SET NAMES utf8mb4, @@SESSION.sql_mode = CONCAT(@@sql_mode, ',ANSI')", "USE `shop`", "SET a = -1"]
    {
        assert!(!analyze(text).replay.is_unrepeatable, "{text}");
    }
    for value in
        ["@b", "@@timestamp", "RAND()", "(SELECT b FROM t)", "CURRENT_DATE", "1, GLOBAL b = 2", "1; DO 1"]
    {
        assert!(analyze(&format!("SET a = {value}")).replay.is_unrepeatable, "{value}");
    }
}
