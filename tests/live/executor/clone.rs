//! Tests that CLONE's own checks can be tried beforehand, and that a CLONE which fails them is seen to have dropped
//! nothing.

use quorate_core::operation::reseed::ReseedStep;
use quorate_model::copy::CloneState;

use super::*;
use crate::servers::my_cnf::because;

const DONOR_LIST: &str = "SELECT @@clone_valid_donor_list";

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_that_fails_its_checks_leaves_the_data_untouched() {
    scenario(Flavor::MySql, failed_checks).await;
}

async fn with_clone(install: &Install, number: u32) -> Server {
    let plugin = because("a reseed needs the CLONE plugin", ["--plugin-load-add=mysql_clone.so"]);
    let server = Server::start(install, number, &plugin).await;
    server.sql("GRANT BACKUP_ADMIN, CLONE_ADMIN, PERSIST_RO_VARIABLES_ADMIN ON *.* TO 'quorate'@'%'").await;
    server
}

async fn obstacle(executor: &Executor, recipient: &Target, donor: &Server) -> Option<String> {
    let mut trial = executor.open_clone_trial(recipient).await.unwrap();
    let obstacle = trial.run(&permit(), &donor.address()).await.unwrap();
    trial.finish(&permit()).await.unwrap();
    obstacle
}

async fn failed_checks(install: Install) {
    if install.is_mysql_5_7() {
        return;
    }
    let (donor, recipient) = (with_clone(&install, 1).await, with_clone(&install, 2).await);
    recipient.sql("INSERT INTO app.t (v) VALUES (7); SET GLOBAL super_read_only=ON").await;
    let (executor, target) = (executor(1), recipient.target().await);
    let access = executor.copy_access(&target.address).await.unwrap();
    assert!(access.plugins.contains("clone") && access.collations.contains("binary"));
    for name in ["innodb_data_file_path", "Ssl_server_not_after"] {
        assert!(access.setting(name).is_some(), "{name}");
    }
    let of_donor = executor.copy_access(&donor.address()).await.unwrap();
    assert!(of_donor.plugins.contains("clone") && of_donor.plugins.is_subset(&access.plugins));

    assert_eq!(obstacle(&executor, &target, &donor).await, None);
    assert_eq!(recipient.value(DONOR_LIST).await, None);
    recipient.sql("SET GLOBAL clone_valid_donor_list='db9:3306'").await;
    for (change, expected) in [
        ("SET GLOBAL collation_server=latin1_bin", "character_set_server"),
        ("ALTER USER 'quorate'@'%' ACCOUNT LOCK", "Access denied"),
    ] {
        donor.sql(change).await;
        let why = obstacle(&executor, &target, &donor).await.unwrap_or_default();
        assert!(why.contains(expected), "{change}: {why}");
        assert_eq!(recipient.value(DONOR_LIST).await.as_deref(), Some("db9:3306"));
    }

    let (executed, before) =
        (recipient.facts().await.executed, executor.clone_status(&target).await.unwrap());
    let session = executor.open_clone(&target).await.unwrap();
    assert!(session.run(&permit(), &donor.address(), &executed).await.is_err());
    session_opened_at(&executor, &target).await;
    done(executor.run_reseed_step(&permit(), &target, ReseedStep::StopClone, WAIT_TIMEOUT).await);
    let status = executor.clone_status(&target).await.unwrap();
    assert!(status.state == CloneState::NotStarted && !status.has_session, "{status:?}");
    assert_ne!(status.began, before.began);
    assert_eq!(recipient.value("SELECT MAX(v) FROM app.t").await.as_deref(), Some("7"));
}
