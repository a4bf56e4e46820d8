//! The start lock: a user-level lock that keeps an executor session from being killed inside `START REPLICA`.
//!
//! That statement creates a thread and then waits for it. If it is killed while it waits, its session ends and the
//! server shows the thread as stopped, but the thread starts a moment later. So a session holds this lock for each
//! start, and whoever kills an executor session holds it for the kill.

use quorate_session::ResultSet;

/// Takes the lock. After a second the caller goes on without it, because a start that hangs must still be killed.
pub(super) const ACQUIRE: &str = "SELECT GET_LOCK('quorate/start',1) AS quorate_start_lock";
pub(super) const RELEASE: &str = "SELECT RELEASE_LOCK('quorate/start') AS quorate_start_lock";

/// Returns whether a statement starts a replication thread.
pub(super) fn is_start(statement: &str) -> bool {
    statement.starts_with("START REPLICA") || statement.starts_with("START SLAVE")
}

/// Returns the statements that run `statement`, under the lock if it needs that.
pub(super) fn around(statement: &str) -> Vec<&str> {
    if is_start(statement) { vec![ACQUIRE, statement, RELEASE] } else { vec![statement] }
}

/// Removes the results of the statements that [`around`] has added. Those of `statements` begin at index `first`. An
/// error may have ended `sets` anywhere.
pub(super) fn remove_results(sets: &mut Vec<ResultSet>, first: usize, statements: &[String]) {
    for (index, _) in (first..).zip(statements).filter(|(_, statement)| is_start(statement)) {
        for added in [index, index + 1] {
            if added < sets.len() {
                sets.remove(added);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_callers_results_remain_wherever_a_batch_ends() {
        let statements = ["STOP SLAVE", "START SLAVE 'a'", "START SLAVE 'b'", "SELECT 2"].map(str::to_owned);
        let sent: Vec<&str> =
            ["guard"].into_iter().chain(statements.iter().flat_map(|it| around(it))).collect();
        assert_eq!(sent.len(), 9);
        let result = |sql: &&str| ResultSet::new(vec!["sql".into()], vec![vec![Some((*sql).to_owned())]]);
        for done in 0..=sent.len() {
            let mut sets: Vec<ResultSet> = sent[..done].iter().map(result).collect();
            remove_results(&mut sets, 1, &statements);
            let remaining: Vec<&str> = sets.iter().filter_map(|set| set.first()?.get("sql")).collect();
            let own: Vec<&str> = sent[..done].iter().copied().filter(|sql| !sql.contains("_LOCK")).collect();
            assert_eq!(remaining, own, "{done}");
        }
    }
}
