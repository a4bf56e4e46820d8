//! Checks that every server holds each transaction of several statements either completely or not at all,
//! whether or not its commit was acknowledged.

use super::{Verdict, evidence::Evidence};

pub fn check(evidence: &Evidence) -> Verdict {
    let mut violations = Vec::new();
    for (server, counts) in &evidence.row_counts_by_server {
        for transaction in &evidence.transactions {
            let (id, rows) = (transaction.id, transaction.rows);
            if let Some(held) = counts.get(&id).filter(|held| **held != rows) {
                violations.push(format!("server {server} has {held} of the {rows} rows of transaction {id}"));
            }
        }
    }
    violations.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::evidence::Transaction;
    use std::collections::BTreeMap;

    #[test]
    fn a_part_of_a_transaction_is_a_violation() {
        let violations = |counts: &[(i64, usize)]| {
            let evidence = Evidence {
                transactions: vec![Transaction { id: 7, rows: 4, ack: None }],
                row_counts_by_server: BTreeMap::from([(3, counts.iter().copied().collect())]),
                ..Evidence::quiet()
            };
            check(&evidence).violations
        };
        assert!(violations(&[]).is_empty() && violations(&[(6, 1), (7, 4)]).is_empty());
        assert_eq!(violations(&[(7, 3)]), ["server 3 has 3 of the 4 rows of transaction 7"]);
    }
}
