//! Test cases for the rules that set cluster and server aliases. Each case has a title, a setup, and the text
//! expected in the rule's final task.

use super::{NOTHING, Table};

#[rustfmt::skip]
pub(super) const TABLES: &[Table] = &[
    ("give the cluster an alias", &[
        ("the primary answers", |w| { w.cluster().alias = None; w.state.policy.cluster_alias_query = Some("SELECT shop eu".into()); }, "shop-eu"),
        ("a filter matches", |w| { w.cluster().alias = None; w.state.policy.cluster_aliases = vec![("^db1".into(), "shop".into())]; }, "shop"),
        ("it has an alias", |w| { w.cluster().alias = Some("orders".into()); w.state.policy.cluster_alias_query = Some("SELECT shop".into()); }, NOTHING),
    ]),
    ("ask a server for its alias", &[
        ("it answers", |w| w.state.policy.server_alias_query = Some("SELECT one".into()), "quorate:alias"),
        ("the query is wrong", |w| w.state.policy.server_alias_query = Some("SELCT".into()), "syntax error"),
    ]),
];
