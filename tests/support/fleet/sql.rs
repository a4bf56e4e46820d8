//! The SQL interface of the simulated servers. It translates what the real executor sends into [`Statement`]s, and
//! their replies into the result sets that a real server returns.
//!
//! Unknown SQL causes a panic, so that no new statement of the executor can stay outside the simulation.

mod parse;
mod results;

use quorate_session::{BatchResult, ResultSet, SessionError};

use self::results::Shape;
use super::{Answer, SqlError, Statement};

/// One round trip.
pub struct Batch {
    pub statements: Vec<Statement>,
    /// For each SQL statement: how many of `statements` it stands for, and the form of its result.
    shapes: Vec<(usize, Shape)>,
}

impl Batch {
    /// Translates `;`-separated statements. They run after `setup`, which returns no result.
    pub fn parse(setup: Statement, sql: &str) -> Self {
        let mut batch = Self { statements: vec![setup], shapes: Vec::new() };
        for text in sql.split("; ") {
            let Some((statements, shape)) = parse::statement(text.trim()) else {
                panic!("the simulated servers do not know this statement: {text}");
            };
            batch.shapes.push((statements.len(), shape));
            batch.statements.extend(statements);
        }
        batch
    }

    /// Converts the server's response.
    pub fn result(&self, answer: Answer) -> BatchResult {
        let (mut sets, mut done): (Vec<ResultSet>, usize) = (Vec::new(), 1);
        for (count, shape) in &self.shapes {
            done += count;
            match answer.replies.get(done - 1) {
                Some(reply) => sets.push(shape.render(reply)),
                None => break,
            }
        }
        let error =
            |SqlError { code, message }| SessionError::Server { code, state: "HY000".into(), message };
        BatchResult { sets, error: answer.error.map(error) }
    }
}
