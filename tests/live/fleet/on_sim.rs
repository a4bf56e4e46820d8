//! Runs a script on the simulated servers, in virtual time.

use std::collections::BTreeMap;

use super::executors::Executors;
use quorate_core::{
    step::{Action, SourceOptions, Step},
    structure::Target,
};
use quorate_model::{
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Flavor, ServerId},
};

use crate::fleet::{
    line::{Condition, Fault, Line, Script, ScriptAction},
    observations::ServerNumbers,
};
use test_support::fleet::{
    Account, Answer, ChangeSource, ConnectResult, Fleet, Kill, OpenNet, ServerNo, ServerOutput, ServerSpec,
    SessionNo, Statement, Ticket,
};

/// Timeout for every wait, in virtual milliseconds.
const WAIT_TIMEOUT_MS: u64 = 120_000;

struct Client {
    session: SessionNo,
    ticket: Option<Ticket>,
    response: Option<String>,
}

pub struct SimRun {
    flavor: Flavor,
    fleet: Fleet,
    now_ms: u64,
    clients: BTreeMap<&'static str, Client>,
    executors: Executors,
    executed: BTreeMap<usize, GtidSet>,
    names: ServerNumbers,
    observations: Vec<String>,
}

/// Runs a script on simulated servers and returns its observations.
pub fn run(script: &Script, flavor: Flavor) -> Vec<String> {
    let specs: Vec<ServerSpec> = (1..=script.servers as u32)
        .map(|number| ServerSpec { net_timeout_ms: 2_000, ..ServerSpec::ordinary(flavor, number) })
        .collect();
    let names = ServerNumbers {
        uuids: specs.iter().enumerate().filter_map(|(at, spec)| Some((spec.uuid.clone()?, at + 1))).collect(),
        addresses: specs.iter().enumerate().map(|(at, spec)| (spec.address.clone(), at + 1)).collect(),
    };
    let mut run = SimRun {
        flavor,
        fleet: Fleet::new(specs),
        now_ms: 0,
        clients: BTreeMap::new(),
        executors: Executors::new(),
        executed: BTreeMap::new(),
        names,
        observations: Vec::new(),
    };
    // Like the real servers, they were made writable after their first start, and restart read-only.
    for server in 1..=script.servers {
        run.fleet.edit_config_file(server_no(server), |config| {
            (config.read_only, config.super_read_only) = (true, flavor == Flavor::MySql);
        });
    }
    for line in (script.lines)(flavor) {
        run.run_line(&line);
        run.settle();
    }
    run.observations
}

fn server_no(server: usize) -> ServerNo {
    ServerNo(server - 1)
}

impl SimRun {
    /// Processes all events that are due and delivers the responses to the clients.
    fn settle(&mut self) {
        self.fleet.advance(self.now_ms, &mut OpenNet);
        for happened in self.executors.take_outputs().into_iter().chain(self.fleet.take_outputs()) {
            match happened {
                ServerOutput::Answered { session, ticket, answer } => {
                    let client = self.clients.values_mut().find(|client| client.session == session);
                    if let Some(client) = client.filter(|client| client.ticket == Some(ticket)) {
                        client.response = Some(describe_answer(&answer));
                    }
                }
                ServerOutput::Closed { session, .. } => {
                    let client = self.clients.values_mut().find(|client| client.session == session);
                    if let Some(client) = client.filter(|client| client.response.is_none()) {
                        client.response = Some("closed".to_owned());
                    }
                }
            }
        }
    }

    /// Advances virtual time until `done` returns true. Returns false on a timeout.
    fn advance_until(&mut self, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.now_ms + WAIT_TIMEOUT_MS;
        loop {
            self.settle();
            if done(self) {
                return true;
            }
            let step = self.fleet.next_ms().unwrap_or(u64::MAX).max(self.now_ms + 1).min(self.now_ms + 100);
            if step > end {
                return false;
            }
            self.now_ms = step;
        }
    }

    fn record(&mut self, line: &Line, what: impl std::fmt::Display) {
        self.observations.push(format!("{line}: {what}"));
    }

    fn run_line(&mut self, line: &Line) {
        match line {
            Line::Login(name, at, account) => {
                let outcome = self.fleet.connect(server_no(*at), name, *account, self.now_ms);
                if let ConnectResult::Greeted(session) = outcome {
                    self.clients.insert(name, Client { session, ticket: None, response: None });
                }
                self.record(line, describe_login(&outcome));
            }
            Line::Sends(name, statements) => {
                let client = self.clients.get_mut(name).expect("a client of the script");
                client.ticket = Some(self.fleet.send(client.session, statements.clone(), self.now_ms));
                client.response = None;
            }
            Line::Response(name) => {
                let has_request = self.clients[name].ticket.is_some();
                self.advance_until(|run| !has_request || run.clients[name].response.is_some());
                let client = self.clients.get_mut(name).expect("a client of the script");
                client.ticket = None;
                // An idle client counts as "ok" unless it was disconnected. The real runner checks this with
                // a query.
                let quiet = if has_request { "nothing" } else { "ok" };
                let heard = client.response.take().unwrap_or_else(|| quiet.to_owned());
                self.record(line, heard);
            }
            Line::NoResponseYet(name) => {
                self.settle();
                let heard = self.clients[name].response.clone();
                self.record(line, format!("{heard:?}"));
            }
            Line::Disconnects(name) => {
                let session = self.clients[name].session;
                self.fleet.hang_up(session, self.now_ms);
            }
            Line::RunSql(at, statements) => {
                let result = self.operator(*at, statements.clone());
                self.record(line, result);
            }
            Line::ChangeSource(at, to, sets_auto_position) => {
                let source = self.fleet.server(server_no(*to)).spec.address.clone();
                let sets_auto_position = *sets_auto_position;
                let change = ChangeSource {
                    source,
                    heartbeat_ms: 500,
                    connect_retry_s: 1,
                    sets_auto_position,
                    position: None,
                };
                let result = self.operator(*at, vec![Statement::ChangeSource(String::new(), change)]);
                self.record(line, result);
            }
            Line::Kills(at, name, connection) => {
                let id = Fleet::connection_id(self.clients[name].session);
                let kill = match connection {
                    true => Statement::KillConnection(id),
                    false => Statement::KillQuery(id),
                };
                let result = self.operator(*at, vec![kill]);
                self.record(line, result);
            }
            Line::Fault(at, fault) => self.fault(*at, fault),
            Line::Until(at, fact) => {
                let became_true = self.advance_until(|run| run.condition_holds(*at, fact));
                self.record(line, if became_true { "yes" } else { "never" });
            }
            Line::RecordFacts(at) => {
                let facts = self.facts(*at);
                let result = self.names.facts(&facts);
                self.record(line, result);
            }
            Line::Rows(at) => {
                let rows = format!("{:?}", self.fleet.server(server_no(*at)).log.rows());
                self.record(line, rows);
            }
            Line::Step(at, action, ms) => self.step(line, *at, action, 1, *ms),
            Line::StepOutcome(at, action, ms) => self.step(line, *at, action, 1, *ms),
            Line::OtherStep(at, action, ms) => self.step(line, *at, action, 2, *ms),
            Line::NewExecutor => self.executors.replace(1),
        }
    }

    /// Runs statements in a new operator session and returns the outcome.
    fn operator(&mut self, at: usize, what: Vec<Statement>) -> String {
        let ConnectResult::Greeted(session) =
            self.fleet.connect(server_no(at), "op", Account::Admin, self.now_ms)
        else {
            return "not let in".to_owned();
        };
        let ticket = Some(self.fleet.send(session, what, self.now_ms));
        self.clients.insert("operator", Client { session, ticket, response: None });
        self.advance_until(|stage| stage.clients["operator"].response.is_some());
        self.fleet.hang_up(session, self.now_ms);
        self.clients
            .remove("operator")
            .and_then(|client| client.response)
            .unwrap_or_else(|| "nothing".to_owned())
    }

    fn fault(&mut self, at: usize, fault: &Fault) {
        let (no, now) = (server_no(at), self.now_ms);
        match fault {
            Fault::Kill => self.fleet.kill(no, Kill::Process, now),
            Fault::Boot => {
                self.fleet.restart(no, now);
                self.advance_until(|stage| stage.fleet.server(no).runs());
            }
            Fault::Freeze => self.fleet.freeze(no, now),
            Fault::Thaw => self.fleet.thaw(no, now),
            Fault::Follow(source) => self.fleet.follow(no, ServerNo(source - 1), 500, 1),
            Fault::Errant(row) => self.fleet.write_errant(no, *row, now),
            Fault::Unlogged(row) => self.fleet.write_unlogged(no, *row, now),
            Fault::HoldApplier(_) => self.fleet.hold_applier(no, true, now),
            Fault::LetApplierGo => self.fleet.hold_applier(no, false, now),
            Fault::Saturate => self.fleet.saturate(no, now),
            Fault::Rest(ms) => {
                let end = now + ms;
                self.advance_until(|stage| stage.now_ms >= end);
            }
        }
    }

    fn facts(&mut self, at: usize) -> ServerFacts {
        let session = self.fleet.connect(server_no(at), "looker", Account::Probe, self.now_ms);
        let ConnectResult::Greeted(session) = session else { panic!("no facts of server {at}: {session:?}") };
        self.fleet.send(session, vec![Statement::ReadFacts(true)], self.now_ms);
        self.fleet.advance(self.now_ms, &mut OpenNet);
        let done = self.fleet.take_outputs();
        self.fleet.hang_up(session, self.now_ms);
        let facts = done.into_iter().find_map(|happened| match happened {
            ServerOutput::Answered { session: of, answer, .. } if of == session => {
                match answer.replies.last() {
                    Some(test_support::fleet::Reply::Facts(facts)) => Some(ServerFacts::clone(facts)),
                    _ => None,
                }
            }
            _ => None,
        });
        let facts = facts.expect("facts");
        self.executed.insert(at, facts.executed.clone());
        facts
    }

    fn condition_holds(&mut self, at: usize, fact: &Condition) -> bool {
        self.settle();
        let waiting = self.fleet.server(server_no(at)).waiting_commits();
        let busy = self.fleet.server(server_no(at)).sessions.values();
        match fact {
            Condition::CommitsWait => return waiting > 0,
            Condition::Busy(n) => return busy.filter(|session| session.running.is_some()).count() == *n,
            _ => {}
        }
        let other = match fact {
            Condition::HasApplied(other) | Condition::HasReceived(other)
                if self.fleet.server(server_no(*other)).runs() =>
            {
                Some(self.facts(*other).executed)
            }
            Condition::HasApplied(other) | Condition::HasReceived(other) => self.executed.get(other).cloned(),
            _ => None,
        };
        let facts = self.facts(at);
        crate::fleet::condition_holds(&facts, fact, other.as_ref())
    }

    fn step(&mut self, line: &Line, at: usize, script_action: &ScriptAction, node: u64, within_ms: u64) {
        let expected_server = match script_action {
            ScriptAction::ReadFactsOf(other) => *other,
            _ => at,
        };
        let spec = &self.fleet.server(server_no(at)).spec;
        let target = Target {
            server: ServerId(format!("s{at}")),
            identity: self.fleet.server(server_no(expected_server)).spec.identity(),
            address: spec.address.clone(),
        };
        let action = self.action(script_action);
        let end = self.executors.run(
            (&mut self.fleet, &mut self.now_ms),
            node,
            &Step::new(target, action),
            within_ms,
        );
        let outcome = match line {
            Line::StepOutcome(..) => crate::fleet::observations::kind(&end).to_owned(),
            _ => self.names.end(&end),
        };
        self.record(line, outcome);
    }

    fn action(&self, kind: &ScriptAction) -> Action {
        let source = |to: usize| SourceOptions {
            source: self.fleet.server(server_no(to)).spec.address.clone(),
            heartbeat_ms: 500,
            connect_retry_s: 1,
            gtid_slave_pos: None,
        };
        crate::fleet::action(self.flavor, kind, source, &self.executed)
    }
}

fn describe_answer(answer: &Answer) -> String {
    answer.error.as_ref().map_or_else(|| "ok".to_owned(), |error| format!("error {}", error.code))
}

fn describe_login(outcome: &ConnectResult) -> &'static str {
    match outcome {
        ConnectResult::Greeted(_) => "let in",
        ConnectResult::Refused => "refused",
        ConnectResult::Silent => "silent",
        ConnectResult::TooManyConnections => "too many connections",
        ConnectResult::ShuttingDown => "shutting down",
        ConnectResult::OfflineMode => "offline",
    }
}
