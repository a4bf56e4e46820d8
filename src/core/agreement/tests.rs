//! One test for each quorum rule.

use super::*;
use crate::analysis::Evidence;

fn voters() -> BTreeMap<u64, String> {
    (1..=3).map(|n| (n, format!("i{n}"))).collect()
}

fn failure(hard: bool, urgent: bool) -> Finding {
    Finding::Failure {
        class: Class::Primary,
        code: Code::DeadPrimary,
        evidence: Evidence {
            primary: if hard {
                PrimaryEvidence::Gone { how: "connection refused".into() }
            } else {
                PrimaryEvidence::Silent { for_ms: 1_300 }
            },
            replicas: vec![],
            hard,
            urgent_round_done: urgent,
            needs_canary: false,
            text: String::new(),
        },
    }
}

fn verdict_of(node: u64, finding: Finding) -> DatedVerdict {
    DatedVerdict {
        verdict: Verdict {
            node,
            incarnation: format!("i{node}"),
            sequence: 10,
            cluster: ClusterId("c".into()),
            epoch: 4,
            subject: ServerId("p".into()),
            finding,
        },
        age_ms: 5,
    }
}

/// Calls `judge` with the vote context that these tests share.
fn with_context<T>(newest: Option<&BTreeMap<u64, Verdict>>, judge: impl FnOnce(&VoteContext<'_>) -> T) -> T {
    let (voters, cluster, subject) = (voters(), ClusterId("c".into()), ServerId("p".into()));
    judge(&VoteContext {
        voters: &voters,
        cluster: &cluster,
        epoch: 4,
        subject: &subject,
        fresh_for_ms: 2_000,
        newest,
    })
}

fn judge(dated_verdicts: &[DatedVerdict]) -> Result<AgreedFailure, Refusal> {
    judge_with(dated_verdicts, None)
}

fn judge_with(
    dated_verdicts: &[DatedVerdict],
    newest: Option<&BTreeMap<u64, Verdict>>,
) -> Result<AgreedFailure, Refusal> {
    with_context(newest, |question| agree(question, dated_verdicts))
}

#[test]
fn a_majority_of_hard_verdicts_agrees() {
    let agreed = judge(&[verdict_of(1, failure(true, false)), verdict_of(3, failure(true, false))]).unwrap();
    assert_eq!((agreed.class, agreed.code, agreed.hard), (Class::Primary, Code::DeadPrimary, true));
    assert_eq!(agreed.nodes, BTreeSet::from([1, 3]));
}

#[test]
fn repeated_verdicts_of_one_node_count_once() {
    let once = verdict_of(2, failure(true, true));
    assert!(matches!(judge(&[once.clone(), once]), Err(Refusal::NoMajority { have: 1, need: 2, .. })));
}

#[test]
fn non_voters_and_wiped_nodes_do_not_count() {
    let stranger = verdict_of(9, failure(true, true));
    assert!(judge(&[verdict_of(1, failure(true, true)), stranger]).is_err());
    let mut wiped = verdict_of(2, failure(true, true));
    wiped.verdict.incarnation = "another".into();
    assert!(judge(&[verdict_of(1, failure(true, true)), wiped]).is_err());
}

#[test]
fn stale_outdated_blind_and_foreign_verdicts_do_not_count() {
    let good = verdict_of(1, failure(true, true));
    let mut stale = verdict_of(2, failure(true, true));
    stale.age_ms = 2_001;
    let mut other_epoch = verdict_of(2, failure(true, true));
    other_epoch.verdict.epoch = 3;
    let mut other_subject = verdict_of(2, failure(true, true));
    other_subject.verdict.subject = ServerId("q".into());
    let blind = verdict_of(2, Finding::Blind { why: "own pause".into() });
    for second in [stale, other_epoch, other_subject, blind] {
        assert!(judge(&[good.clone(), second.clone()]).is_err(), "{second:?}");
    }
}

#[test]
fn a_verdict_older_than_the_newest_applied_does_not_count() {
    let newer = BTreeMap::from([(2, Verdict { sequence: 11, ..verdict_of(2, Finding::Healthy).verdict })]);
    let both = [verdict_of(1, failure(true, true)), verdict_of(2, failure(true, true))];
    assert!(judge_with(&both, Some(&newer)).is_err());
    let same = BTreeMap::from([(2, verdict_of(2, failure(true, true)).verdict)]);
    assert!(judge_with(&both, Some(&same)).is_ok());
}

#[test]
fn soft_evidence_needs_a_finished_urgent_round_on_each_node() {
    assert!(judge(&[verdict_of(1, failure(false, true)), verdict_of(2, failure(false, false))]).is_err());
    assert!(
        !judge(&[verdict_of(1, failure(false, true)), verdict_of(2, failure(false, true))]).unwrap().hard
    );
}

#[test]
fn one_healthy_verdict_overrides_soft_evidence_but_not_hard_evidence() {
    let soft = [
        verdict_of(1, failure(false, true)),
        verdict_of(2, failure(false, true)),
        verdict_of(3, Finding::Healthy),
    ];
    assert!(matches!(judge(&soft), Err(Refusal::StillAnswers { node: 3, .. })));
    let hard = [
        verdict_of(1, failure(true, true)),
        verdict_of(2, failure(true, true)),
        verdict_of(3, Finding::Healthy),
    ];
    assert!(judge(&hard).is_ok());
}

#[test]
fn majorities_are_of_the_voters() {
    assert_eq!([1, 2, 3, 4, 5].map(majority), [1, 2, 2, 3, 3]);
}

fn requests_canary(urgent: bool) -> Finding {
    let Finding::Failure { evidence, .. } = failure(false, urgent) else { unreachable!("it is a failure") };
    Finding::Failure {
        class: Class::None,
        code: Code::UnreachablePrimary,
        evidence: Evidence { needs_canary: true, ..evidence },
    }
}

#[test]
fn a_canary_check_needs_a_majority_and_no_healthy_verdict() {
    let (voters, cluster, subject) = (voters(), ClusterId("c".into()), ServerId("p".into()));
    let question = VoteContext {
        voters: &voters,
        cluster: &cluster,
        epoch: 4,
        subject: &subject,
        fresh_for_ms: 2_000,
        newest: None,
    };
    let judge = |dated_verdicts: &[DatedVerdict]| agree_on_canary_check(&question, dated_verdicts);
    let ask = |node| verdict_of(node, requests_canary(true));
    assert_eq!(judge(&[ask(1), ask(2)]), Ok(BTreeSet::from([1, 2])));
    assert!(matches!(judge(&[ask(1), ask(1)]), Err(Refusal::NoMajority { have: 1, .. })));
    assert!(matches!(judge(&[ask(1), ask(9)]), Err(Refusal::NoMajority { have: 1, .. })), "not a voter");
    let old = DatedVerdict { age_ms: 2_001, ..ask(2) };
    assert!(matches!(judge(&[ask(1), old]), Err(Refusal::NoMajority { have: 1, .. })));
    let unasked = verdict_of(2, requests_canary(false));
    assert!(judge(&[ask(1), unasked]).is_err(), "node 2 has not finished its urgent round");
    let healthy = verdict_of(3, Finding::Healthy);
    assert!(matches!(judge(&[ask(1), ask(2), healthy]), Err(Refusal::StillAnswers { node: 3, .. })));
    // A request for a canary check is not a vote for a failover.
    assert!(agree(&question, &[ask(1), ask(2), ask(3)]).is_err());
}

/// Regression test for simulation seed 3000084. The primary was back and accepted writes, and all voters
/// reported it healthy, but the candidate kept catching up for seven seconds.
#[test]
fn a_failure_is_over_when_a_majority_freshly_calls_the_primary_healthy() {
    let is_over = |dated_verdicts: &[DatedVerdict]| {
        with_context(None, |question| super::is_healthy_again(question, dated_verdicts))
    };
    let healthy = |node| verdict_of(node, Finding::Healthy);
    assert!(is_over(&[healthy(1), healthy(3), verdict_of(2, failure(true, true))]));
    assert!(!is_over(&[healthy(1), verdict_of(2, failure(true, true))]), "one observer");
    assert!(!is_over(&[healthy(1), healthy(1), healthy(9)]), "a duplicate and a non-voter");
    let old = DatedVerdict { age_ms: 3_000, ..healthy(2) };
    assert!(!is_over(&[healthy(1), old]), "stale");
    let mut later = healthy(2);
    later.verdict.epoch = 5;
    assert!(!is_over(&[healthy(1), later]), "of another epoch");
}

fn stalled(for_ms: u64) -> Finding {
    let Finding::Failure { class, evidence, .. } = failure(false, false) else { unreachable!() };
    let evidence = Evidence { primary: PrimaryEvidence::CannotCommit { for_ms }, ..evidence };
    Finding::Failure { class, code: Code::PrimaryCannotCommit, evidence }
}

#[test]
fn stalled_commits_start_a_failover_once_a_majority_has_seen_them_for_the_delay() {
    let verdicts =
        [verdict_of(1, stalled(20_000)), verdict_of(2, stalled(14_000)), verdict_of(3, Finding::Healthy)];
    let agreed = judge(&verdicts).unwrap();
    assert_eq!((agreed.class, agreed.code), (Class::Primary, Code::PrimaryCannotCommit));
    let due = [0, 14_000, 15_000].map(|delay_ms| is_failover_due(&agreed, 3, &verdicts, delay_ms));
    assert_eq!(due, [false, true, false]);
}

#[test]
fn a_node_that_sees_stalled_commits_does_not_help_to_call_the_primary_dead() {
    let silent = |node| verdict_of(node, failure(false, true));
    assert!(matches!(
        judge(&[verdict_of(1, stalled(3_000)), silent(2)]),
        Err(Refusal::NoMajority { have: 1, .. })
    ));
    let all = [verdict_of(1, stalled(3_000)), silent(2), silent(3)];
    assert!(matches!(judge(&all), Err(Refusal::StillAnswers { node: 1, .. })));
}

#[test]
fn a_failure_is_over_once_a_voter_reaches_the_primary_and_no_majority_can_report_it() {
    let (dead, blind) = (|| failure(true, true), || Finding::Blind { why: "stalled".into() });
    let cut_off = || match failure(false, true) {
        Finding::Failure { evidence, .. } => {
            Finding::Failure { class: Class::None, code: Code::UnreachablePrimary, evidence }
        }
        other => other,
    };
    for (second, third, first_age_ms, expected) in [
        (cut_off(), cut_off(), 5, true),
        (cut_off(), dead(), 5, true),
        (dead(), dead(), 5, false),
        (dead(), blind(), 5, false),
        (cut_off(), cut_off(), 60_000, false),
        (Finding::Healthy, dead(), 60_000, true),
    ] {
        let first = DatedVerdict { age_ms: first_age_ms, ..verdict_of(1, Finding::Healthy) };
        let verdicts = [first, verdict_of(2, second), verdict_of(3, third)];
        assert_eq!(
            with_context(None, |question| is_failure_over(question, &verdicts)),
            expected,
            "{verdicts:?}"
        );
    }
}
