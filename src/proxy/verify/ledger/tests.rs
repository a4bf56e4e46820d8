//! Tests of the ledger, by example and against a model of a primary.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;
use Verdict::{Close, Pass, Wait};

const ON: Counters =
    Counters { is_on: true, no_times: 0, no_tx: 0, yes_tx: 1_000, clients: 1, wait_sessions: 0 };
const OFF: Counters = Counters { is_on: false, no_times: 1, ..ON };

/// A ledger with a clock that advances at every use.
struct Bench {
    ledger: Ledger,
    now: Instant,
    started: Instant,
    connection_id: u32,
}

impl Bench {
    fn new(mutant: Option<Mutant>) -> Self {
        let (started, ledger) = (Instant::now(), Ledger { mutant, ..Ledger::default() });
        let mut bench = Self { ledger, now: started + Duration::from_secs(900), started, connection_id: 50 };
        bench.log_in();
        bench
    }

    fn after(&mut self, ms: u64) -> Instant {
        self.now += Duration::from_millis(ms);
        self.now
    }

    fn log_in(&mut self) {
        self.connection_id += 1;
        let seen = self.after(1);
        let uptime = Duration::from_secs((seen - self.started).as_secs());
        self.ledger.on_session(Run { seen, uptime, connection_id: self.connection_id });
    }

    fn restart(&mut self) {
        (self.started, self.connection_id) = (self.after(500), 0);
        self.after(500);
    }

    fn read_all(&mut self, counters: Counters, is_strict: Option<bool>, position: Option<u64>) {
        let (began, finished) = (self.after(1), self.after(1));
        self.ledger.on_reading(Reading { began, finished, counters, is_strict, position });
    }

    fn read(&mut self, counters: Counters) {
        self.read_all(counters, None, None);
    }

    /// Returns the answer to a new request of an old connection.
    fn answer(&mut self) -> Answer {
        Answer {
            first_asked: self.started,
            asked: self.after(60),
            arrived: self.after(1),
            mode: Verify::Each,
        }
    }

    fn judge(&self, answer: &Answer) -> Verdict {
        self.ledger.judge(Duty::Required, answer)
    }
}

#[test]
fn a_release_holds_all_answers_until_a_later_commit_is_acknowledged() {
    let mut bench = Bench::new(None);
    bench.read(ON);
    let released = bench.answer();
    assert_eq!(bench.judge(&released), Wait);
    bench.read(Counters { no_tx: 1, yes_tx: 1_005, ..ON });
    let later = bench.answer();
    bench.read(Counters { no_tx: 1, yes_tx: 1_005, ..ON });
    assert_eq!((bench.judge(&released), bench.judge(&later)), (Wait, Wait));
    bench.read(Counters { no_tx: 1, yes_tx: 1_006, ..ON });
    assert_eq!((bench.judge(&released), bench.judge(&later)), (Pass, Pass));
}

#[test]
fn a_retry_waits_even_if_the_release_came_before_the_first_reading() {
    for (mutant, expected) in [(None, Wait), (Some(Mutant::RetryPassed), Pass)] {
        for has_seen_it in [true, false] {
            let (mut bench, counted) = (Bench::new(mutant), Counters { no_tx: 1, ..ON });
            bench.read(if has_seen_it { ON } else { counted });
            bench.read(counted);
            let retry = bench.answer();
            bench.read(counted);
            assert_eq!(bench.judge(&retry), expected);
        }
    }
}

#[test]
fn without_gtids_a_new_request_passes_so_that_it_can_cover_a_release() {
    let (mut bench, counted) = (Bench::new(None), Counters { no_tx: 1, ..ON });
    bench.read(ON);
    let released = bench.answer();
    bench.read(counted);
    let later = bench.answer();
    bench.read(counted);
    bench.ledger.on_lack_of_gtids();
    assert_eq!((bench.judge(&released), bench.judge(&later)), (Wait, Pass));
}

#[test]
fn an_answer_passes_once_enough_ackers_have_what_was_committed_after_it() {
    for (mutant, expected) in [(None, Wait), (Some(Mutant::EarlierCopyCounts), Pass)] {
        let (mut bench, [one, other]) = (Bench::new(mutant), ["db2", "db3"].map(|it| Address::new(it, 3306)));
        bench.read(Counters { no_tx: 1, ..ON });
        let (earlier, began, later) = (bench.answer(), bench.after(1), bench.answer());
        bench.read(Counters { no_tx: 1, ..ON });
        bench.ledger.on_copy(&one, began, 2);
        bench.ledger.on_copy(&one, bench.now, 2);
        assert_eq!(bench.judge(&earlier), Wait);
        bench.ledger.on_copy(&other, began, 2);
        assert_eq!((bench.judge(&earlier), bench.judge(&later)), (Pass, expected));
    }
}

#[test]
fn a_new_session_continues_the_readings_unless_the_server_has_restarted() {
    for (restarts, expected) in [(false, Pass), (true, Close)] {
        let mut bench = Bench::new(None);
        bench.read(ON);
        let answer = bench.answer();
        if restarts {
            bench.restart();
        }
        bench.log_in();
        bench.read(ON);
        assert_eq!(bench.judge(&answer), expected);
    }
}

#[test]
fn a_primary_without_semi_sync_serves_reads_while_nothing_commits() {
    let mut bench = Bench::new(None);
    bench.read_all(OFF, None, Some(7));
    for (position, expected) in [(Some(7), Pass), (Some(8), Wait), (None, Wait), (None, Wait)] {
        let answer = bench.answer();
        bench.read_all(OFF, None, position);
        assert_eq!(bench.judge(&answer), expected);
    }
}

#[test]
fn a_lease_needs_commits_that_complete() {
    let flowing = Counters { yes_tx: 1_001, ..ON };
    for (counters, expected) in [
        (flowing, Pass),
        (Counters { wait_sessions: 1, ..flowing }, Wait),
        (Counters { clients: 0, ..flowing }, Wait),
    ] {
        let mut bench = Bench::new(None);
        [ON, flowing, counters].into_iter().for_each(|counters| bench.read(counters));
        let [early, late] = [(); 2].map(|()| Answer { mode: Verify::Lease, ..bench.answer() });
        assert_eq!((bench.judge(&early), bench.judge(&late)), (expected, Wait));
    }
}

#[test]
fn semi_sync_that_can_time_out_holds_nothing_at_a_fallback() {
    let mut bench = Bench::new(None);
    for counters in [ON, Counters { no_tx: 9, ..OFF }, ON] {
        bench.read_all(counters, counters.is_on.then_some(false), None);
        let answer = bench.answer();
        assert_eq!(bench.ledger.judge(Duty::NotNeeded, &answer), Pass);
    }
}

/// Follows a primary that becomes protected and unprotected again, while the proxy keeps an old exemption.
fn border(mutant: Option<Mutant>, duty: Duty) -> [Verdict; 4] {
    let mut bench = Bench::new(mutant);
    let verdict = |bench: &mut Bench, counters, is_strict, is_confirmed_first| {
        let (answer, before) = (bench.answer(), bench.now);
        bench.read_all(counters, is_strict, None);
        bench.ledger.on_confirmation(if is_confirmed_first { before } else { bench.now });
        bench.ledger.judge(duty, &answer)
    };
    let unprotected = verdict(&mut bench, OFF, None, false);
    bench.read_all(ON, Some(true), None);
    let shutdown = verdict(&mut bench, OFF, Some(true), false);
    let switched_off = verdict(&mut bench, OFF, Some(false), true);
    [unprotected, shutdown, switched_off, verdict(&mut bench, OFF, None, false)]
}

#[test]
fn an_exemption_ends_with_protection_and_returns_only_when_the_leader_confirms_it() {
    use Mutant::{EarlierConfirmationCounts, ExemptionOutlivesProtection, ShutdownEndsProtection};
    for duty in [Duty::Suspended, Duty::NotNeeded] {
        assert_eq!(border(None, duty), [Pass, Wait, Wait, Pass]);
        for mutant in [ExemptionOutlivesProtection, ShutdownEndsProtection, EarlierConfirmationCounts] {
            assert_ne!(border(Some(mutant), duty), border(None, duty), "{mutant:?}");
        }
    }
}

#[test]
fn an_announced_switch_off_reads_no_variable_but_needs_the_leader() {
    let mut bench = Bench::new(None);
    bench.read(ON);
    assert!(bench.ledger.needs_settings(Duty::Required, &OFF));
    for counters in [ON, OFF, OFF] {
        let (ledger, duty) = (&bench.ledger, Duty::Suspended);
        assert!(!ledger.needs_settings(duty, &counters) && !ledger.needs_position(duty, &counters));
        bench.read(counters);
    }
    let answer = bench.answer();
    bench.read(OFF);
    assert_eq!(bench.ledger.judge(Duty::Suspended, &answer), Wait);
    bench.ledger.on_confirmation(bench.now);
    assert_eq!(bench.ledger.judge(Duty::Suspended, &answer), Pass);
}

#[test]
fn a_request_that_is_sent_ahead_does_not_clear_a_released_commit() {
    for (mutant, expected) in [(None, Wait), (Some(Mutant::RequestsAheadIgnored), Pass)] {
        let mut bench = Bench::new(mutant);
        bench.read(ON);
        bench.read(Counters { no_times: 1, ..ON });
        let (asked, arrived) = (bench.after(1), bench.after(1));
        bench.read(Counters { no_times: 1, ..ON });
        let answer = Answer { first_asked: bench.started, asked, arrived, mode: Verify::Each };
        assert_eq!(bench.judge(&answer), expected);
    }
}

/// A primary, its acker and its clients. Commits are numbered.
#[derive(Default)]
struct Model {
    counters: Counters,
    logged: u64,
    /// The acker has the commits up to this one, except for those in `lost`.
    acknowledged: u64,
    lost: Vec<u64>,
    /// Commits that wait for an acknowledgement, and those whose OK is on its way, each with the time of its request.
    waiting: Vec<(u64, Instant)>,
    answered: Vec<(u64, Instant)>,
}

impl Model {
    fn commit(&mut self, asked: Instant) {
        self.logged += 1;
        if self.counters.is_on { &mut self.waiting } else { &mut self.answered }.push((self.logged, asked));
    }

    fn acknowledge(&mut self) {
        if let Some((last, _)) = self.waiting.last() {
            self.acknowledged = *last;
            self.counters.yes_tx += self.waiting.len() as u64;
            self.answered.append(&mut self.waiting);
        }
    }

    fn release(&mut self) {
        self.counters.no_tx += self.waiting.len() as u64;
        self.answered.append(&mut self.waiting);
    }

    fn switch(&mut self) {
        self.release();
        self.counters.no_times += u64::from(self.counters.is_on);
        self.counters.is_on ^= true;
    }
}

/// Runs random events, and then heals everything. Returns the number of false successes.
fn simulate(seed: u64, mutant: Option<Mutant>) -> usize {
    let (mut random, mut bench) = (StdRng::seed_from_u64(seed), Bench::new(mutant));
    let mut model = Model { counters: ON, ..Model::default() };
    let (mut held, mut in_flight, mut false_successes) = (Vec::<(u64, Answer)>::new(), None, 0);
    bench.read(ON);
    let healing = [0, 30, 65, 66, 80, 65, 66, 80, 0, 30, 50, 65, 66, 80, 65, 66, 80];
    let events: Vec<u32> = (0..150).map(|_| random.random_range(0..100)).collect();
    for (step, event) in events.iter().chain(&healing).enumerate() {
        if step == events.len() && !model.counters.is_on {
            model.switch();
        }
        let now = bench.after(random.random_range(1..40));
        match event {
            0..30 => model.commit(now),
            30..38 => model.acknowledge(),
            38..44 => model.release(),
            44..50 => model.switch(),
            50..65 => held.extend(model.answered.drain(..).map(|(number, asked)| {
                (number, Answer { first_asked: bench.started, asked, arrived: now, mode: Verify::Each })
            })),
            65..80 => _ = in_flight.get_or_insert((now, model.counters, model.logged)),
            80..96 => {
                if let Some((began, counters, logged)) = in_flight.take() {
                    let position = (!counters.is_on).then_some(logged);
                    bench.ledger.on_reading(Reading {
                        began,
                        finished: now,
                        counters,
                        is_strict: None,
                        position,
                    });
                }
            }
            // A reset shows only if the server has acknowledged more commits before it than after it.
            96..98 if model.counters.yes_tx >= ON.yes_tx => {
                model.counters = Counters { no_times: 0, no_tx: 0, yes_tx: 0, ..model.counters };
            }
            98 => {
                model.lost.extend(model.acknowledged + 1..=model.logged);
                (model.waiting, model.answered, in_flight) = Default::default();
                model.counters = Counters { yes_tx: 0, ..ON };
                bench.restart();
                bench.log_in();
            }
            _ => {
                in_flight = None;
                bench.log_in();
            }
        }
        held.retain(|(number, answer)| {
            let verdict = bench.judge(answer);
            let is_safe = *number <= model.acknowledged && !model.lost.contains(number);
            false_successes += usize::from(verdict == Pass && !is_safe);
            verdict == Wait
        });
    }
    assert!(mutant.is_some() || held.is_empty(), "seed {seed}: answers are held on a healthy primary");
    false_successes
}

#[test]
fn no_commit_is_confirmed_that_the_acker_lacks() {
    for seed in 0..3_000 {
        assert_eq!(simulate(seed, None), 0, "seed {seed}");
    }
}

#[test]
fn the_model_catches_a_mutant_of_each_rule() {
    for mutant in [
        Mutant::EarlierReadingCounts,
        Mutant::ReleaseIgnored,
        Mutant::FallbackIgnored,
        Mutant::ResetIgnored,
        Mutant::CommitsWhileOffIgnored,
        Mutant::DoubtEndsByItself,
        Mutant::RestartIgnored,
    ] {
        assert!((0..3_000).any(|seed| simulate(seed, Some(mutant)) > 0), "{mutant:?} survives");
    }
}
