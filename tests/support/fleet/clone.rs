//! MySQL's `CLONE INSTANCE`: the recipient's data is erased at once, and replaced by the donor's at a restart.

use quorate_model::{address::Address, gtid::GtidSet};

use super::{
    Fleet, Item, ServerNo, SimServer,
    channel::Channel,
    execute::{Progress, fail},
    log::Log,
    net::Net,
    session::Wait,
    statement::code,
};

/// The copy advances by this many percent at this interval, while the donor is reachable.
const STEP_PERCENT: u64 = 20;
const STEP_MS: u64 = 400;

/// The last CLONE on a recipient.
#[derive(Debug, Clone, PartialEq)]
pub struct CloneReport {
    /// The state as `performance_schema.clone_status` shows it.
    pub state: &'static str,
    pub began_ms: u64,
    pub percent: u64,
    /// Whether the server has restarted since the copy began.
    pub is_restarted: bool,
    donor: Address,
    next_step_ms: u64,
}

const IN_PROGRESS: &str = "In Progress";

impl SimServer {
    /// Starts or resumes the statement.
    pub(super) fn clone_from(&mut self, donor: &Address, wait: Option<Wait>, now_ms: u64) -> Progress {
        if wait.is_none() && self.switches.super_read_only {
            return fail(code::READ_ONLY, "The server is running with the --super-read-only option");
        }
        if wait.is_none() {
            self.log = self.log.erased(&self.spec);
            self.facts_stale = true;
            self.clone = Some(CloneReport {
                state: IN_PROGRESS,
                began_ms: now_ms,
                percent: 0,
                is_restarted: false,
                donor: donor.clone(),
                next_step_ms: now_ms + STEP_MS,
            });
        }
        match self.clone.as_ref().is_some_and(|report| report.state == IN_PROGRESS) {
            true => Progress::Wait(Wait::Clone),
            false => fail(code::CLONE_FAILED, "Clone Donor Error"),
        }
    }

    pub(super) fn fail_clone(&mut self) {
        self.clone.iter_mut().for_each(|report| report.state = "Failed");
    }
}

impl Fleet {
    /// Advances the copy that runs on this server, if any.
    pub(super) fn copy_data(&mut self, no: ServerNo, net: &mut dyn Net) {
        let (now, server) = (self.now_ms, &self.servers[no.0]);
        let is_running = |report: &&CloneReport| report.state == IN_PROGRESS && !report.is_restarted;
        let Some(mut report) = server.clone.as_ref().filter(|_| server.runs()).filter(is_running).cloned()
        else {
            return;
        };
        if report.next_step_ms > now {
            return self.wake(report.next_step_ms, Item::Server(no));
        }
        self.due(Item::Server(no));
        let donor =
            self.server_at(&report.donor).filter(|donor| self.servers[donor.0].started_ms <= report.began_ms);
        let Some(donor) = donor else { return self.servers[no.0].fail_clone() };
        report.next_step_ms = now + STEP_MS;
        if self.servers[donor.0].runs() && net.path(donor, no).is_some() {
            report.percent += STEP_PERCENT;
        }
        if report.percent == 100 {
            report.state = "Completed";
            self.install_copy(no, donor);
        }
        self.servers[no.0].clone = Some(report);
    }

    /// Restarts the recipient on the donor's data and channels. Binlogs and relay logs are not copied.
    fn install_copy(&mut self, no: ServerNo, donor: ServerNo) {
        let (spec, donor) = (&self.servers[no.0].spec, &self.servers[donor.0]);
        let copy = |channel: &Channel| {
            Channel::new(&channel.name, channel.options.clone(), GtidSet::empty(spec.flavor))
        };
        let (log, channels): (Log, _) =
            (donor.log.cloned_on(spec), donor.channels.iter().map(copy).collect());
        self.end_process(no);
        (self.servers[no.0].log, self.servers[no.0].channels) = (log, channels);
        self.restart(no, self.now_ms);
    }
}
