//! Taking a cluster over from a group that is gone.

use quorate_model::server::Flavor;

use crate::servers::{Install, PASSWORD, REPL_PASSWORD, Server, one_at_a_time};
use test_support::node::{Group, until};

const MARKER: &str =
    "SELECT MAX(TABLE_NAME) FROM information_schema.TABLES WHERE TABLE_NAME LIKE 'in\\_care\\_of\\_%'";

/// The ownership marker cannot be replaced while the primary is read-only.
pub async fn fails_until_the_marker_is_replaced(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(install) = Install::find(flavor) else { return };
    let (primary, replica) = (Server::start(&install, 1, &[]).await, Server::start(&install, 2, &[]).await);
    replica.replicate_from(&primary).await;
    let address = primary.address().to_string();
    let new_group = || {
        let group = Group::with_passwords(1, PASSWORD, REPL_PASSWORD);
        group.init();
        group
    };
    let first = new_group();
    first.json(1, &["discover", &address]);
    primary.until("the first group writes its marker", MARKER, |marker| marker.is_some()).await;
    drop(first);
    let old_marker = primary.value(MARKER).await;

    primary.sql("SET GLOBAL read_only=ON").await;
    let second = new_group();
    let take_over = || second.at(1, &["take-over", &address, "--request-id", "once"]);
    for _ in 0..2 {
        let output = take_over();
        assert!(
            output.code == 1 && output.err.contains("it was not taken over"),
            "{} {}",
            output.out,
            output.err
        );
    }
    primary.sql("SET GLOBAL read_only=OFF").await;
    until("the take-over succeeds", || take_over().code == 0);
    assert_ne!(primary.value(MARKER).await, old_marker);
}

/// MariaDB has no UUID that shows a member under a second name.
pub async fn a_second_name_is_no_second_cluster(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(install) = Install::find(flavor) else { return };
    let (primary, replica) = (Server::start(&install, 1, &[]).await, Server::start(&install, 2, &[]).await);
    replica.replicate_from(&primary).await;
    let group = Group::with_passwords(1, PASSWORD, REPL_PASSWORD);
    group.init();
    group.json(1, &["discover", &primary.address().to_string()]);
    primary.until("the group writes its marker", MARKER, |marker| marker.is_some()).await;

    let output = group.at(1, &["discover", &format!("localhost:{}", primary.address().port)]);
    assert!(output.code == 0 && output.out.contains("is already known"), "{} {}", output.out, output.err);
    assert_eq!(group.json(1, &["clusters"]).as_array().map(Vec::len), Some(1));
}
