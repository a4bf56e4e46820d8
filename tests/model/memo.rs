//! Memoizes calls into Quorate's code. Worlds differ mostly in their steps and servers, and share a small
//! number of state machines and replicated states. Each of those, and each of their transitions, is computed
//! once.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeSet, HashMap},
    fmt::Debug,
    hash::Hash,
    rc::Rc,
};

use quorate_core::{
    operation::promotion::{Context, Effect, Event, PromotionMachine, StepId},
    plan::choose::DecisionInputs,
    refusal::Refusal,
    replicated::{Change, Command, EventKind, Outcome, Phase, RecoveryKind, State},
    step::Step,
};

use crate::{
    fingerprint, samples,
    servers::{GtidCounts, StepResult},
    world::World,
};

/// An interned value, with a unique number and a fingerprint that is cached for one model time.
#[derive(Debug)]
pub struct Interned<T> {
    pub value: T,
    pub number: u32,
    fingerprint: Cell<(u64, u64)>,
}

/// A compact, hashable form of the state machine's `Event`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Input {
    Begin { resumed: bool },
    Step { id: StepId, end: StepResult },
    Fence { node: usize, end: StepResult },
    Committed { done: bool },
    Answers,
    Cancel,
    Tick,
}

/// An effect that the state machine asks its driver to carry out.
#[derive(Debug)]
pub enum DriverEffect {
    Run { id: StepId, step: Rc<Step>, mark: u64, deadline_ms: u64 },
    FenceEverywhere { step: Rc<Step>, mark: u64, deadline_ms: u64 },
    Propose(Rc<Interned<Change>>),
    Over,
}

/// The result of one transition of the state machine.
#[derive(Debug)]
pub struct Transition {
    pub machine: Rc<Interned<PromotionMachine>>,
    pub effects: Vec<DriverEffect>,
}

/// The result of applying a log entry.
#[derive(Debug)]
pub struct Applied {
    pub state: Rc<Interned<State>>,
    pub outcome: Outcome,
    /// The violation, if the entry broke an invariant of the replicated state.
    pub violation: Option<String>,
}

/// The parts of a replicated state that the model reads most often.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    pub primary: usize,
    pub running: Option<RunningRecovery>,
    /// The rejoin tasks, as `(id, server)`.
    pub rejoin_tasks: Vec<(u64, usize)>,
    pub blocked: bool,
    pub enabled: bool,
    /// Whether an operator's request has been applied.
    pub request_applied: bool,
}

/// A summary of the running recovery.
#[derive(Debug, Clone, Copy)]
pub struct RunningRecovery {
    pub id: u64,
    pub kind: RecoveryKind,
    pub phase: Phase,
    pub undoing: bool,
    /// Whether this is an automatic failover that has not touched a server yet, so that a takeover needs
    /// fresh verdicts.
    pub needs_verdicts: bool,
    pub old_primary: usize,
}

type Table<K, V> = HashMap<K, Rc<V>>;
/// The machine's number, the state's number, the input, the old primary's known GTID set, the node and the
/// time.
type MoveKey = (u32, u32, Input, GtidCounts, usize, u64);
/// The state's number, the change's number, the node, the term, whether there is a request id, and the time.
type EntryKey = (u32, u32, usize, u64, bool, u64);

#[derive(Default)]
struct Memo {
    next: u32,
    machines: Table<(u64, u64, u64), Interned<PromotionMachine>>,
    states: Table<(u64, u64), Interned<State>>,
    changes: Table<u64, Interned<Change>>,
    summaries: Table<u32, Summary>,
    moves: Table<MoveKey, Transition>,
    entries: Table<(u64, EntryKey), Applied>,
}

thread_local! {
    static MEMO: RefCell<Memo> = RefCell::default();
}

impl<T: Debug> Interned<T> {
    /// Returns the value's fingerprint at `now_ms`, computing it with `make` if it is not cached.
    pub fn fingerprint(&self, now_ms: u64, make: impl FnOnce(&T) -> u64) -> u64 {
        match self.fingerprint.get() {
            (at, print) if at == now_ms => print,
            _ => {
                let print = make(&self.value);
                self.fingerprint.set((now_ms, print));
                print
            }
        }
    }
}

fn intern<K: Hash + Eq, T>(
    table: &mut Table<K, Interned<T>>,
    next: &mut u32,
    key: K,
    print: (u64, u64),
    value: T,
) -> Rc<Interned<T>> {
    let fresh = || {
        *next += 1;
        Rc::new(Interned { value, number: *next, fingerprint: Cell::new(print) })
    };
    table.entry(key).or_insert_with(fresh).clone()
}

/// Returns the numbers of distinct machines, replicated states and machine transitions.
pub fn sizes() -> (usize, usize, usize) {
    MEMO.with_borrow(|memo| (memo.machines.len(), memo.states.len(), memo.moves.len()))
}

/// Clears the cache before another exploration.
pub fn clear() {
    MEMO.with_borrow_mut(|memo| *memo = Memo { next: memo.next, ..Memo::default() });
}

pub fn machine(machine: PromotionMachine, now_ms: u64) -> Rc<Interned<PromotionMachine>> {
    let (print, names) = fingerprint::with_names(now_ms, &machine);
    MEMO.with_borrow_mut(|memo| {
        intern(&mut memo.machines, &mut memo.next, (print, names, now_ms), (now_ms, print), machine)
    })
}

pub fn state(state: State, now_ms: u64) -> Rc<Interned<State>> {
    let print = fingerprint::of_state(now_ms, &state);
    MEMO.with_borrow_mut(|memo| {
        intern(&mut memo.states, &mut memo.next, (print, now_ms), (now_ms, print), state)
    })
}

pub fn change(change: Change) -> Rc<Interned<Change>> {
    let print = fingerprint::of(0, &change);
    MEMO.with_borrow_mut(|memo| intern(&mut memo.changes, &mut memo.next, print, (0, print), change))
}

/// Returns the cached summary of a state.
pub fn summary(state: &Interned<State>) -> Rc<Summary> {
    let found = MEMO.with_borrow(|memo| memo.summaries.get(&state.number).cloned());
    found.unwrap_or_else(|| {
        let made = Rc::new(Summary::of(&state.value));
        MEMO.with_borrow_mut(|memo| memo.summaries.insert(state.number, made.clone()));
        made
    })
}

/// Calls `Machine::advance`, memoized.
pub fn advance(
    machine: &Interned<PromotionMachine>,
    state: &Interned<State>,
    input: Input,
    known: GtidCounts,
    (node, fencers): (usize, usize),
    now_ms: u64,
) -> Rc<Transition> {
    let key = (machine.number, state.number, input, known, node, now_ms);
    let found = MEMO.with_borrow(|memo| memo.moves.get(&key).cloned());
    found.unwrap_or_else(|| {
        let flavor = samples::cluster(&state.value).flavor;
        let known = DecisionInputs {
            old_primary: Some(samples::gtid_set(flavor, known)),
            marks: samples::caught_up(flavor),
            ..DecisionInputs::default()
        };
        let fencers: BTreeSet<u64> = (0..fencers).map(World::node_id).collect();
        let context = Context {
            state: &state.value,
            known: &known,
            node: World::node_id(node),
            fencers: &fencers,
            now_ms,
        };
        let mut moved = machine.value.clone();
        let effects = moved.advance(input.event(now_ms), &context);
        let wanted = effects.into_iter().filter_map(driver_effect).collect();
        let made = Rc::new(Transition { machine: self::machine(moved, now_ms), effects: wanted });
        MEMO.with_borrow_mut(|memo| memo.moves.insert(key, made.clone()));
        made
    })
}

fn driver_effect(effect: Effect) -> Option<DriverEffect> {
    let mark = |step: &Step| fingerprint::of(0, &step.action);
    Some(match effect {
        Effect::Run { id, step, deadline_ms } => {
            DriverEffect::Run { id, mark: mark(&step), step: Rc::new(step), deadline_ms }
        }
        Effect::FenceEverywhere { step, deadline_ms } => {
            DriverEffect::FenceEverywhere { mark: mark(&step), step: Rc::new(step), deadline_ms }
        }
        Effect::Propose(change) => DriverEffect::Propose(self::change(change)),
        Effect::Record(_) => return None,
        Effect::Over => DriverEffect::Over,
    })
}

impl Input {
    fn event(self, now_ms: u64) -> Event {
        match self {
            Self::Begin { resumed } => Event::Begin { resumed },
            Self::Step { id, end } => Event::StepEnded { id, end: end.to_step_end(), began_ms: now_ms },
            Self::Fence { node, end } => {
                Event::FenceEnded { node: World::node_id(node), end: end.to_step_end() }
            }
            Self::Committed { done: true } => {
                Event::Committed { outcome: Outcome::Done { id: 0, acknowledged: Vec::new() } }
            }
            Self::Committed { done: false } => {
                Event::Committed { outcome: Outcome::Refused(Refusal::Invalid("refused".into())) }
            }
            Self::Answers => Event::PrimaryAnswers { how: "model".into() },
            Self::Cancel => Event::Cancel { why: "model".into() },
            Self::Tick => Event::Tick,
        }
    }
}

/// Calls `State::apply` for the log entry at `index`, memoized.
pub fn apply(
    index: u64,
    state: &Interned<State>,
    change: &Interned<Change>,
    node: usize,
    term: u64,
    request_id: Option<&str>,
    now_ms: u64,
) -> Rc<Applied> {
    let key = (index, (state.number, change.number, node, term, request_id.is_some(), now_ms));
    let found = MEMO.with_borrow(|memo| memo.entries.get(&key).cloned());
    found.unwrap_or_else(|| {
        let command = Command {
            at_ms: now_ms,
            wall_ms: 0,
            node: World::node_id(node),
            term,
            by: "model".into(),
            request_id: request_id.map(str::to_owned),
            change: change.value.clone(),
        };
        let mut after = state.value.clone();
        let outcome = after.apply_entry(index, &command);
        let audit = std::mem::take(&mut after.audit);
        let ended =
            audit.iter().filter(|a| a.kind == EventKind::RecoveryEnded).filter_map(|a| a.recovery).collect();
        let broken =
            crate::invariants::check_log_entry(&state.value, &after, &command, &outcome, ended).err();
        let made = Rc::new(Applied { state: self::state(after, now_ms), outcome, violation: broken });
        MEMO.with_borrow_mut(|memo| memo.entries.insert(key, made.clone()));
        made
    })
}

impl Summary {
    fn of(state: &State) -> Self {
        let cluster = samples::cluster(state);
        let running = state.recoveries.values().find(|r| r.running()).map(|r| RunningRecovery {
            id: r.id,
            kind: r.kind,
            phase: r.phase,
            undoing: r.is_rolling_back(),
            needs_verdicts: r.phase == Phase::Started
                && !r.side_effects
                && !r.is_rolling_back()
                && r.kind == RecoveryKind::Failover,
            old_primary: samples::number(&r.old_primary.server),
        });
        Self {
            primary: samples::number(cluster.primary.as_ref().expect("the cluster always has a primary")),
            running,
            rejoin_tasks: state
                .rejoin_tasks
                .values()
                .map(|o| (o.id, samples::number(&o.target.server)))
                .collect(),
            blocked: state.cooldowns.values().any(|block| block.lifted.is_none()),
            enabled: state.recoveries_switch.enabled,
            request_applied: !state.requests.is_empty(),
        }
    }
}
