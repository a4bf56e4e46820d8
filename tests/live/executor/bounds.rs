//! Checks that a step is refused if nothing was sent to the server, and that its outcome is unknown if a
//! statement was sent and timed out.

use mysql_async::prelude::Queryable;

use super::*;

on_both! {
    another_server_under_that_address_is_refused,
    an_expired_permit_sends_nothing,
    a_permit_from_before_a_pause_sends_nothing,
    a_session_younger_than_the_permit_sends_nothing,
    a_step_on_a_frozen_server_has_an_unknown_outcome_and_drops_the_session,
    a_fence_sent_to_a_frozen_server_takes_effect_when_it_thaws,
    a_prepared_session_is_reopened_after_it_is_dropped_or_killed,
    a_missing_grant_is_refused_with_the_servers_message,
    a_silent_source_does_not_delay_a_stop_beyond_its_deadline,
}

async fn another_server_under_that_address_is_refused(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let mut target = server.target().await;
    target.identity.server_id += 1;
    let end = run(&executor, &target, Action::Fence).await;
    eprintln!("{end}");
    assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
    let mut target = server.target().await;
    target.identity.server_uuid = Some("00000000-0000-0000-0000-000000000001".into());
    let end = run(&executor, &target, Action::MakeReadOnly { lock_wait_s: 1 }).await;
    eprintln!("{end}");
    assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
    assert!(server.facts().await.writable());
}

async fn an_expired_permit_sends_nothing(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    for _ in 0..2 {
        // In the second round the permit is newer than the open session, so its expiry is the only reason to
        // refuse it.
        let expired = Permit { expires: Instant::now(), ..permit() };
        let step = Step::new(target.clone(), Action::Fence);
        let end = executor.execute(&expired, &step, WAIT_TIMEOUT).await;
        let why = end.to_string();
        assert!(matches!(end, StepEnd::Refused { .. }) && why.contains("expired"), "{end}");
        // Leaves a session open for the second round.
        done(run(&executor, &target, Action::ReadFacts).await);
    }
    assert!(server.facts().await.writable());
}

/// A leader that stalls during a recovery resumes with a permit that has not expired, although another node
/// may have taken over in the meantime.
async fn a_permit_from_before_a_pause_sends_nothing(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    let pulse = executor.stall_detector();
    pulse.heartbeat(false);
    let before = permit();
    let step = Step::new(target.clone(), Action::Fence);
    for open in [false, true] {
        // Signals a stall. A permit issued afterwards is valid, so the read below works and leaves a session
        // open for the second round.
        pulse.heartbeat(true);
        let end = executor.execute(&before, &step, WAIT_TIMEOUT).await;
        let why = end.to_string();
        assert!(
            matches!(end, StepEnd::Refused { .. }) && why.contains("paused"),
            "session open: {open}, {end}"
        );
        done(run(&executor, &target, Action::ReadFacts).await);
    }
    assert!(server.facts().await.writable());
    // The stall detector has not run yet, so the stall must be inferred from the time since its last
    // heartbeat.
    pulse.heartbeat(false);
    tokio::time::sleep(Duration::from_millis(300)).await;
    let end = run_within(&executor, &step, WAIT_TIMEOUT).await;
    assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
    assert!(server.facts().await.writable());
}

/// A permit does not cover a session that is opened later, because the next leader may already have verified
/// that this node has no sessions on the server.
async fn a_session_younger_than_the_permit_sends_nothing(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let step = Step::new(server.target().await, Action::Fence);
    let before = permit();
    let end = executor.execute(&before, &step, WAIT_TIMEOUT).await;
    assert!(matches!(&end, StepEnd::Refused { why } if why.contains("no open session")), "{end}");
    executor.open(&step.target, WAIT_TIMEOUT).await.expect("a session");
    let end = executor.execute(&before, &step, WAIT_TIMEOUT).await;
    assert!(matches!(&end, StepEnd::Refused { why } if why.contains("opened after the permit")), "{end}");
    assert!(server.facts().await.writable());
    done(executor.execute(&permit(), &step, WAIT_TIMEOUT).await);
    assert!(!server.facts().await.writable());
}

async fn a_step_on_a_frozen_server_has_an_unknown_outcome_and_drops_the_session(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    done(run(&executor, &target, Action::ReadFacts).await);
    server.freeze();
    let step = Step::new(target.clone(), Action::MakeReadOnly { lock_wait_s: 1 });
    let end = run_within(&executor, &step, Duration::from_millis(300)).await;
    assert!(matches!(end, StepEnd::Unknown { .. }), "{end}");
    // The session was dropped and a new one cannot be opened, so nothing is sent.
    let end = run_within(&executor, &step, Duration::from_millis(300)).await;
    assert!(matches!(end, StepEnd::Refused { .. }), "{end}");
    let thawed = Instant::now();
    server.thaw();
    // The earlier statement takes effect now or never: the next step kills the old session first and reads
    // the state again.
    let report = done(run(&executor, &target, make_writable(install.flavor)).await);
    eprintln!("{}", report.note);
    assert!(session_opened_at(&executor, &target).await >= thawed);
    assert!(server.facts().await.writable());
}

async fn a_fence_sent_to_a_frozen_server_takes_effect_when_it_thaws(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    done(run(&executor, &target, Action::ReadFacts).await);
    server.freeze();
    let step = Step::new(target.clone(), Action::Fence);
    let end = run_within(&executor, &step, Duration::from_millis(100)).await;
    let thawed = Instant::now();
    server.thaw();
    assert!(matches!(end, StepEnd::Unknown { .. }), "{end}");
    server.until("the fence has taken effect", "SELECT @@GLOBAL.read_only", |on| on == Some("1")).await;
    // Only the next fence is conclusive. It runs in a new session, after the old one is gone.
    let report = done(run(&executor, &target, Action::Fence).await);
    assert!(session_opened_at(&executor, &target).await >= thawed);
    assert!(!report.facts.expect("facts").writable());
}

async fn a_prepared_session_is_reopened_after_it_is_dropped_or_killed(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let executor = executor(1);
    let target = server.target().await;
    executor.prepare(&target);
    // On MySQL 5.7 a killed session may keep its lock for a while, and the next one then takes a spare.
    let lock_holder =
        "SELECT IFNULL(IS_USED_LOCK('quorate/exec/live/1+1'), IS_USED_LOCK('quorate/exec/live/1'))";
    server.until("a session is open", lock_holder, |id| id.is_some()).await;
    let first = server.value(lock_holder).await;
    executor.drop_all();
    server.until("a second session is open", lock_holder, |id| id.is_some() && id != first.as_deref()).await;
    let second = server.value(lock_holder).await.expect("a session");
    server.sql(&format!("KILL {second}")).await;
    server.until("a third session is open", lock_holder, |id| id.is_some_and(|id| id != second)).await;
    executor.forget(&target.server);
    server.until("no session is open", lock_holder, |id| id.is_none()).await;
}

async fn a_missing_grant_is_refused_with_the_servers_message(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let revoke = match install.flavor {
        Flavor::MySql => "REVOKE SYSTEM_VARIABLES_ADMIN ON *.* FROM 'quorate'@'%'",
        Flavor::MariaDb => "REVOKE READ_ONLY ADMIN ON *.* FROM 'quorate'@'%'",
    };
    server.sql(revoke).await;
    let executor = executor(1);
    let target = server.target().await;
    let end = run(&executor, &target, Action::MakeReadOnly { lock_wait_s: 1 }).await;
    eprintln!("{end}");
    let StepEnd::Refused { why } = end else { panic!("{end}") };
    assert!(why.contains("READ") || why.contains(&install.translate("SYSTEM_VARIABLES_ADMIN")), "{why}");
    assert!(server.facts().await.writable());
}

async fn a_silent_source_does_not_delay_a_stop_beyond_its_deadline(install: Install) {
    let (primary, replica) = pair(&install).await;
    let executor = executor(1);
    let target = replica.target().await;
    done(run(&executor, &target, Action::ReadFacts).await);
    primary.freeze();
    let stop = Step::new(target.clone(), Action::StopReceiver { channel: channel() });
    let end = run_within(&executor, &stop, WAIT_TIMEOUT).await;
    primary.thaw();
    assert!(end.is_done(), "{end}");
    // Now the IO thread connects to a host that accepts the connection but never sends a greeting.
    let black_hole = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a listener");
    let port = black_hole.local_addr().expect("an address").port();
    let mut options = primary.as_source();
    options.source.port = port;
    let point = Action::Point { channel: channel(), options, semi_sync_replica: None, wait: false };
    done(run(&executor, &target, point).await);
    let _held = black_hole.accept().await.expect("the receiver connects");
    let end = run_within(&executor, &stop, Duration::from_millis(400)).await;
    eprintln!("{end}");
    assert!(matches!(end, StepEnd::Unknown { .. } | StepEnd::Done(_)), "{end}");
    let _ = replica.root().await.query_drop("SELECT 1").await;
}
