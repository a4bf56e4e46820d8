//! The conditions of the guarantee, which the nodes notice without `check`.

use quorate_model::server::Flavor;

use crate::{client::TestEnv, servers::one_at_a_time};
use test_support::node::until;

impl TestEnv {
    /// Waits until a problem and the topology both have a condition with this text, or neither has.
    fn await_condition(&self, text: &str, is_expected: bool) {
        until(&format!("`{text}` is {}", if is_expected { "named" } else { "gone" }), || {
            let cluster = self.group.json(1, &["topology", "orders"]);
            [&cluster["problems"], &cluster["durability"]["conditions"]]
                .iter()
                .all(|list| list.to_string().contains(text) == is_expected)
        });
    }
}

pub async fn a_changed_setting_or_account_is_named_until_it_is_undone(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::start(flavor).await else { return };
    env.adopt();
    until("semi-sync is on", || env.group.at(1, &["semi-sync", "on", "orders"]).code == 0);
    let (primary, replica) = (&env.servers[0], &env.servers[1]);
    for (value, is_expected) in [(7, true), (1, false)] {
        replica.sql(&format!("SET GLOBAL sync_binlog={value}")).await;
        env.await_condition("sync_binlog is 7", is_expected);
    }

    env.succeeds(&["policy", "set", "inventory_interval_ms=1000"]);
    if flavor == Flavor::MariaDb {
        let _session = primary.app().await;
        env.await_condition("cannot see whether these users can write through read_only: app", true);
    } else {
        replica.sql("SET GLOBAL read_only=ON, super_read_only=OFF").await;
        env.await_condition("without super_read_only", true);
    }
    primary.sql("GRANT SELECT ON mysql.* TO quorate").await;
    env.await_condition("read_only: admin@%", true);
    for other in ["root@", "quorate@", "app@", "cannot see"] {
        env.await_condition(other, false);
    }
    if primary.facts().await.version.at_least((8, 0, 0)) {
        let privilege = if flavor == Flavor::MySql { "CONNECTION_ADMIN" } else { "READ_ONLY ADMIN" };
        let roles = format!("CREATE ROLE low, high; GRANT {privilege} ON *.* TO low; GRANT low TO high");
        primary.sql(&format!("{roles}; GRANT high TO app")).await;
        env.await_condition("app@%", true);
        primary.sql("REVOKE high FROM app").await;
        env.await_condition("app@%", false);
    }
    if flavor == Flavor::MariaDb {
        primary.sql("CREATE PROCEDURE app.add_row() INSERT INTO app.t (v) VALUES (3)").await;
        env.await_condition("app.add_row", true);
    }
}
