//! Tests of the resolver against a scripted name server, in virtual time.

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    testing::{NameServer, Reply},
    *,
};

const HOST: &str = "db1.test";
const SLOW_LOOKUP: Duration = Duration::from_secs(5);

fn at(n: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, n], 3306))
}

/// Connects in a network in which only `listening` accept, and the other addresses refuse.
async fn connect(dns: &NameServer, listening: &[u8]) -> Result<SocketAddr, ConnectFailure<()>> {
    let attempt = |found: Vec<SocketAddr>| async move {
        found.into_iter().find(|address| listening.iter().any(|n| at(*n) == *address)).ok_or(())
    };
    let connected = async { dns.resolver.resolve(HOST, 3306).await.unwrap().connect(None, attempt).await };
    timeout(2 * CONFIRM_WITHIN, connected).await.expect("the connection waits for the name server")
}

#[tokio::test(start_paused = true)]
async fn connections_use_the_last_address_and_share_one_lookup() {
    let dns = NameServer::knowing(HOST).await;
    dns.age().await;
    dns.set(Reply::Silence);
    let began = Instant::now();
    for _ in 0..3 {
        for result in join_all((0..10).map(|_| connect(&dns, &[1]))).await {
            assert_eq!(result, Ok(at(1)));
        }
    }
    assert!(began.elapsed() < 2 * HEAD_START);
    assert_eq!(dns.lookups(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_failed_lookup_keeps_the_last_address() {
    let dns = NameServer::knowing(HOST).await;
    dns.set(Reply::Error);
    for _ in 0..2 {
        dns.age().await;
        assert_eq!(connect(&dns, &[1]).await, Ok(at(1)));
    }
    assert!(dns.resolver.resolve("unknown.test", 3306).await.is_err());
    assert_eq!(dns.resolver.lock().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_first_lookup_outlives_the_caller_that_gave_up() {
    let dns = NameServer::new(Reply::Silence);
    assert!(timeout(SLOW_LOOKUP, dns.resolver.resolve(HOST, 3306)).await.is_err());
    dns.set(Reply::Loopback(1));
    sleep(SLOW_LOOKUP).await;
    dns.set(Reply::Silence);
    assert_eq!(connect(&dns, &[1]).await, Ok(at(1)));
}

#[tokio::test(start_paused = true)]
async fn a_moved_name_is_followed_although_its_old_address_accepts() {
    let dns = NameServer::knowing(HOST).await;
    dns.set(Reply::Loopback(2));
    sleep(FRESH_FOR).await;
    assert_eq!(connect(&dns, &[1, 2]).await, Ok(at(2)));
}

#[tokio::test(start_paused = true)]
async fn a_refusal_at_a_fresh_address_causes_a_lookup() {
    let dns = NameServer::knowing(HOST).await;
    assert_eq!((connect(&dns, &[1]).await, dns.lookups()), (Ok(at(1)), 1));
    dns.set(Reply::Loopback(2));
    assert_eq!(connect(&dns, &[2]).await, Ok(at(2)));
}

#[tokio::test(start_paused = true)]
async fn a_slow_lookup_redirects_an_attempt_that_hangs() {
    let dns = NameServer::knowing(HOST).await;
    dns.age().await;
    dns.set(Reply::Silence);
    let destination = dns.resolver.resolve(HOST, 3306).await.unwrap();
    let attempt = |found: Vec<SocketAddr>| {
        dns.set(Reply::Loopback(2));
        async move { if found == [at(1)] { pending().await } else { Ok::<_, ()>(found) } }
    };
    assert_eq!(timeout(SLOW_LOOKUP, destination.connect(None, attempt)).await, Ok(Ok(vec![at(2)])));
}

#[tokio::test(start_paused = true)]
async fn only_a_lookup_confirms_a_failure() {
    for (reply, is_confirmed) in [(Reply::Loopback(1), true), (Reply::Error, false), (Reply::Silence, false)]
    {
        for age in [Duration::ZERO, FRESH_FOR] {
            let dns = NameServer::knowing(HOST).await;
            dns.set(reply);
            sleep(age).await;
            let failure = ConnectFailure { error: (), is_confirmed };
            assert_eq!((connect(&dns, &[]).await, dns.lookups()), (Err(failure), 2), "{reply:?} {age:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn prefetching_renews_only_old_names() {
    let dns = NameServer::new(Reply::Loopback(1));
    for (lookups, then) in [(1, FRESH_FOR), (1, RENEW_AFTER), (2, FRESH_FOR)] {
        dns.resolver.prefetch(HOST);
        dns.resolver.prefetch("::1");
        sleep(then).await;
        assert_eq!(dns.lookups(), lookups);
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_stops_resolving_when_its_lookup_fails_or_is_overdue() {
    let dns = NameServer::knowing(HOST).await;
    assert!(!dns.resolver.has_stopped_resolving("unknown.test"));
    assert_eq!(dns.lookups(), 1);
    for (reply, after, has_stopped) in [
        (Reply::Silence, SLOW_LOOKUP, false),
        (Reply::Silence, OVERDUE_AFTER, true),
        (Reply::Error, HEAD_START, true),
    ] {
        sleep(RENEW_AFTER).await;
        dns.set(reply);
        assert!(!dns.resolver.has_stopped_resolving(HOST));
        sleep(after).await;
        assert_eq!(dns.resolver.has_stopped_resolving(HOST), has_stopped, "{reply:?} {after:?}");
        dns.set(Reply::Loopback(1));
        sleep(HEAD_START).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_address_expires_soon_after_a_deletion_and_late_in_an_outage() {
    for (reply, kept) in [(Reply::Deleted, KEPT_AFTER_DELETION), (Reply::Error, KEPT_IN_OUTAGE)] {
        let dns = NameServer::knowing(HOST).await;
        dns.set(reply);
        for pause in [FRESH_FOR, kept - 2 * FRESH_FOR] {
            sleep(pause).await;
            assert_eq!(connect(&dns, &[1]).await, Ok(at(1)), "{reply:?}");
        }
        sleep(2 * FRESH_FOR).await;
        assert!(dns.resolver.resolve(HOST, 3306).await.is_err(), "{reply:?}");
        assert!(dns.resolver.has_stopped_resolving(HOST));
        dns.set(Reply::Loopback(2));
        assert_eq!(connect(&dns, &[2]).await, Ok(at(2)));
    }
}
