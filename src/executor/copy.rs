//! The SQL of a reseed: reads what a copy needs, runs the reseed's steps, and runs MySQL's CLONE.
//!
//! CLONE can take hours, so it has a session of its own. That session holds [`CLONE_LOCK`], by which any node
//! can find and kill it. The statement continues on the server when its client disconnects.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    Executor, Permit, StallDetector, actions,
    batch::{GUARD_ERROR, StepRun, describe_error},
    session_cache::invalid_permit_reason,
};
use quorate_core::{
    operation::reseed::ReseedStep,
    step::{Action, Step, StepEnd},
    structure::Target,
};
use quorate_model::{
    access::Access,
    address::Address,
    copy::{CloneSettings, CloneState, CloneStatus, CopyAccess, CopyProgress},
    grants::Grants,
    gtid::GtidSet,
    replication_tls::SSL_CA,
};
use quorate_session::{
    Account, Link, Purpose, ResultSet, SessionError, SessionOptions, Tls,
    access::{AccessCache, check_access},
    identity_condition, literal,
};

/// The user-level lock of the session that runs CLONE on a recipient.
pub(super) const CLONE_LOCK: &str = "quorate/clone";

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for listing tables, of which a server may have very many.
const TABLES_TIMEOUT: Duration = Duration::from_secs(20);
/// CLONE has no time limit of its own. The leader watches its progress instead.
const CLONE_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);
/// How long CLONE waits for readers to release the tables that it drops.
const CLONE_LOCK_WAIT_S: u32 = 60;
/// The copy is complete, but no supervisor will restart the server, which now shuts down.
const RESTART_FAILED: u16 = 3707;
/// The errors by which CLONE's checks refuse a copy, from `ER_CLONE_DONOR` to `ER_CLONE_ENCRYPTION`.
const FAILED_CHECKS: RangeInclusive<u16> = 3862..=3872;
/// The errors for a concurrent CLONE and for too small a `max_allowed_packet`.
const OTHER_FAILED_CHECKS: [u16; 2] = [3634, 3957];
/// A directory that cannot be created. CLONE tries that only after its checks, and before it copies anything.
const TRIAL_DIRECTORY: &str = "/dev/null/quorate";
/// The timeout of a trial, which must outlast the recipient's `connect_timeout`.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest table name or error message that is kept.
const TEXT_MAX: usize = 300;

const USER_TABLES: &str = "SELECT CONCAT(TABLE_SCHEMA,'.',TABLE_NAME) AS name, ENGINE AS engine \
    FROM information_schema.TABLES WHERE TABLE_TYPE<>'VIEW' \
    AND TABLE_SCHEMA NOT IN ('mysql','sys','information_schema','performance_schema','quorate')";
/// Selects the tables whose rows CLONE does not copy. BLACKHOLE and FEDERATED tables store none.
const NOT_CLONED: &str = "AND ENGINE NOT IN ('InnoDB','BLACKHOLE','FEDERATED')";

const FILE_SETTINGS: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('innodb_page_size','lower_case_table_names',\
    'innodb_data_file_path','innodb_undo_tablespaces','innodb_read_only','max_allowed_packet','version_compile_os',\
    'version_compile_machine','character_set_server','character_set_filesystem','collation_server')";

const DONOR_LIST: &str = "IFNULL(@@clone_valid_donor_list,'') AS donor_list";

/// A session on a recipient that holds the CLONE lock.
pub struct CloneSession {
    session: Box<dyn Link>,
    recipient: Target,
    login: DonorLogin,
    stall_detector: Arc<StallDetector>,
    /// The statements that keep the server from acknowledging commits and running events when it restarts on the copy.
    for_restart: Vec<String>,
}

/// A session on a recipient in which CLONE makes its own checks, and copies nothing. The server can stay in service.
pub struct CloneTrial {
    session: Box<dyn Link>,
    login: DonorLogin,
    stall_detector: Arc<StallDetector>,
    /// The recipient's list of donors before the trial.
    donor_list: String,
}

/// How a recipient logs in to a donor.
struct DonorLogin {
    account: Account,
    /// The recipient's settings, if this node verifies servers and CLONE has no CA yet.
    without_ca: Option<Access>,
    /// The CA that the node's configuration names for replicas.
    configured_ca: Option<String>,
    inspections: AccessCache,
}

impl DonorLogin {
    /// Returns the statement that makes CLONE verify the donor, if the recipient has the CA for that.
    fn verify(&self, donor: &Address) -> Option<String> {
        let recipient = self.without_ca.as_ref()?;
        let own_ca = || recipient.options_to_verify(&*self.inspections.get(donor)?).remove(SSL_CA);
        Some(format!("SET GLOBAL clone_ssl_ca={}", literal(&self.configured_ca.clone().or_else(own_ca)?)))
    }
}

impl Executor {
    /// Runs one step of a reseed, under the same conditions as [`Executor::run`].
    pub async fn run_reseed_step(
        &self,
        permit: &Permit,
        target: &Target,
        step: ReseedStep,
        deadline: Duration,
    ) -> StepEnd {
        self.run_restoring_step(permit, target, (step, None), deadline).await
    }

    /// Like [`Executor::run_reseed_step`], with the settings that [`ReseedStep::ResetPersisted`] restores.
    pub async fn run_restoring_step(
        &self,
        permit: &Permit,
        target: &Target,
        (step, before): (ReseedStep, Option<&CloneSettings>),
        deadline: Duration,
    ) -> StepEnd {
        let (until, cache) = (Instant::now() + deadline, self.session_cache(target));
        let session = match cache.lend(&self.options(), permit, &self.stall_detector, until).await {
            Ok(session) => session,
            Err(end) => return end,
        };
        // Every step of a reseed begins with this action.
        let first = Step::new(target.clone(), Action::KillPredecessors);
        let mut run = StepRun::new(session, self.options(), permit, &self.stall_detector, &first, until);
        let end = actions::reseed::run(&mut run, step, before).await.unwrap_or_else(|end| end);
        run.finish(end)
    }

    /// Reads the plugins, privileges and tables that decide whether a server can send or receive a copy.
    pub async fn copy_access(&self, address: &Address) -> Result<CopyAccess, SessionError> {
        let sql = format!(
            "SELECT @@performance_schema AS performance_schema, (SELECT COUNT(*) FROM information_schema.PLUGINS \
             WHERE PLUGIN_NAME='clone' AND PLUGIN_STATUS='ACTIVE') AS plugin; \
             SHOW GRANTS; {USER_TABLES} LIMIT 3; {USER_TABLES} {NOT_CLONED} LIMIT 5; {FILE_SETTINGS}; \
             {USER_TABLES} AND ENGINE='MEMORY' LIMIT 5"
        );
        let [settings, grants, tables, not_cloned, files, in_memory] =
            self.query_once::<6>(address, &sql, TABLES_TIMEOUT).await?;
        let is_on = |name| settings.first().and_then(|row| row.switch(name)) == Some(true);
        let mut for_clone = match is_on("plugin") && is_on("performance_schema") {
            true => self.clone_access(address).await?,
            false => CopyAccess::default(),
        };
        for_clone.variables.extend(variables(&files));
        Ok(CopyAccess {
            has_clone_plugin: is_on("plugin"),
            has_performance_schema: is_on("performance_schema"),
            grants: Grants::parse(grants.rows().filter_map(|row| row.only())),
            user_tables: tables.rows().map(|row| row.sanitized("name", TEXT_MAX)).collect(),
            memory_tables: in_memory.rows().map(|row| row.sanitized("name", TEXT_MAX)).collect(),
            non_innodb_tables: not_cloned
                .rows()
                .map(|row| {
                    format!("{} ({})", row.sanitized("name", TEXT_MAX), row.sanitized("engine", TEXT_MAX))
                })
                .collect(),
            ..for_clone
        })
    }

    /// Reads the parts of [`CopyAccess`] that only a server with the CLONE plugin has.
    async fn clone_access(&self, address: &Address) -> Result<CopyAccess, SessionError> {
        let names = CloneSettings::PERSISTED.map(|(name, _)| literal(name)).join(",");
        let sql = format!(
            "SELECT VARIABLE_NAME AS variable_name, VARIABLE_VALUE AS value FROM performance_schema.persisted_variables \
             WHERE VARIABLE_NAME IN ({names}); \
             SELECT @@event_scheduler='ON' AS scheduler, EXISTS(SELECT 1 FROM information_schema.PROCESSLIST \
             WHERE USER='event_scheduler' AND STATE='Waiting for next activation') AS runs_events, \
             {DONOR_LIST}, \
             EXISTS(SELECT 1 FROM information_schema.INNODB_TABLESPACES WHERE ENCRYPTION='Y') \
             OR @@innodb_redo_log_encrypt OR @@innodb_undo_log_encrypt AS encrypted, \
             EXISTS(SELECT 1 FROM information_schema.PLUGINS WHERE PLUGIN_TYPE='KEYRING' AND PLUGIN_STATUS='ACTIVE') \
             /*!80024 OR EXISTS(SELECT 1 FROM performance_schema.keyring_component_status) */ AS keyring; \
             SHOW GLOBAL STATUS WHERE Variable_name IN ('Innodb_redo_log_enabled','Ssl_server_not_after'); \
             SELECT 'plugin' AS kind, PLUGIN_NAME AS name FROM information_schema.PLUGINS WHERE PLUGIN_STATUS='ACTIVE' \
             UNION ALL SELECT 'collation', COLLATION_NAME FROM information_schema.COLLATIONS"
        );
        let [persisted, flags, status, installed] =
            self.query_once::<4>(address, &sql, TABLES_TIMEOUT).await?;
        let is_on = |name| flags.first().and_then(|row| row.switch(name)) == Some(true);
        let listed = |kind| {
            let rows = installed.rows().filter(|row| row.get("kind") == Some(kind));
            rows.map(|row| row.sanitized("name", TEXT_MAX)).collect()
        };
        Ok(CopyAccess {
            variables: variables(&status),
            plugins: listed("plugin"),
            collations: listed("collation"),
            is_encrypted: is_on("encrypted"),
            runs_events: is_on("runs_events"),
            has_keyring: is_on("keyring"),
            settings: Some(CloneSettings {
                persisted: variables(&persisted),
                donor_list: donor_list(&flags),
                is_scheduler_on: is_on("scheduler"),
            }),
            ..CopyAccess::default()
        })
    }

    /// Takes a user-level lock on a server, and returns the session that holds it. A copy command that finds the
    /// lock has reached this very server.
    pub async fn hold_lock(&self, server: &Target, name: &str) -> Result<Box<dyn Link>, SessionError> {
        let mut session = self.options().connect(&server.address, Purpose::Probe).await?;
        let sql =
            format!("{}; SELECT GET_LOCK({},0)", guard(&identity_condition(&server.identity)), literal(name));
        session.run(&sql, QUERY_TIMEOUT).await?;
        Ok(session)
    }

    /// Reads the state of the last CLONE on a recipient.
    pub async fn clone_status(&self, recipient: &Target) -> Result<CloneStatus, SessionError> {
        // The session is read first. If it has ended, the status that follows is final.
        let sql = format!(
            "{}; SELECT COMMAND AS command FROM information_schema.PROCESSLIST WHERE ID=IS_USED_LOCK({}); \
             SELECT STATE AS state, BEGIN_TIME AS began, ERROR_MESSAGE AS error, TIMESTAMPDIFF(SECOND,BEGIN_TIME,NOW()) > \
             (SELECT VARIABLE_VALUE+0 FROM performance_schema.global_status WHERE VARIABLE_NAME='Uptime') AS restarted \
             FROM performance_schema.clone_status; \
             SELECT SUM(DATA) AS copied, SUM(ESTIMATE) AS total, COUNT(NULLIF(STATE,'Not Started')) AS stages \
             FROM performance_schema.clone_progress",
            guard(&identity_condition(&recipient.identity)),
            literal(CLONE_LOCK)
        );
        let [_, session, status, progress] =
            self.query_once::<4>(&recipient.address, &sql, QUERY_TIMEOUT).await?;
        let (session, status) = (session.first(), status.first());
        let bytes = |name| progress.first().and_then(|row| row.number(name)).unwrap_or(0);
        // The first stage drops the data. A restart may have lost the record of the stages.
        let has_no_stage = progress.first().and_then(|row| row.number::<u64>("stages")) == Some(0);
        let state = status.as_ref().map_or(CloneState::NotStarted, |row| match row.get("state") {
            Some("Completed") => CloneState::Completed,
            Some("In Progress") if row.switch("restarted") == Some(true) => CloneState::Interrupted,
            Some("In Progress") => CloneState::InProgress,
            Some("Failed") if has_no_stage && row.switch("restarted") == Some(false) => {
                CloneState::NotStarted
            }
            Some("Failed") => CloneState::Failed(row.redacted("error", TEXT_MAX)),
            _ => CloneState::NotStarted,
        });
        Ok(CloneStatus {
            state,
            began: status.map(|row| row.sanitized("began", TEXT_MAX)).unwrap_or_default(),
            progress: CopyProgress { bytes_copied: bytes("copied"), bytes_total: bytes("total") },
            has_session: session.is_some(),
            is_running: session.is_some_and(|row| row.get("command") == Some("Query")),
        })
    }

    /// Opens a session on a recipient, and returns it with the way in which the recipient logs in to a donor.
    async fn connect_for_clone(&self, recipient: &Target) -> Result<(Box<dyn Link>, DonorLogin), String> {
        let options = self.options();
        let settings = SessionOptions {
            lock_wait_s: CLONE_LOCK_WAIT_S,
            ..SessionOptions::new(Purpose::Executor, options.node)
        };
        let (address, text) = (&recipient.address, |error: SessionError| error.to_string());
        let credentials = options.keyring.for_server(address).map_err(text)?;
        let account = credentials.account.clone();
        let access = match account.tls {
            Tls::Required { .. } => Some(
                check_access(address, &account, None, options.node, TABLES_TIMEOUT).await.map_err(text)?,
            ),
            Tls::Off | Tls::Preferred => None,
        };
        let session = options.environment.connect(address, &account, &settings).await.map_err(text)?;
        let login = DonorLogin {
            account,
            without_ca: access.filter(|access| access.setting("clone_ssl_ca") == Some("")),
            configured_ca: credentials.channel_options.get(SSL_CA).cloned(),
            inspections: options.channels.known.clone(),
        };
        Ok((session, login))
    }

    /// Opens the session for a trial of CLONE.
    pub async fn open_clone_trial(&self, recipient: &Target) -> Result<CloneTrial, String> {
        let (mut session, login) = self.connect_for_clone(recipient).await?;
        let sql = format!("{}; SELECT {DONOR_LIST}", guard(&identity_condition(&recipient.identity)));
        let sets = session.run(&sql, QUERY_TIMEOUT).await.map_err(|error| error.to_string())?;
        let donor_list = sets.last().and_then(donor_list).unwrap_or_default();
        Ok(CloneTrial { session, login, stall_detector: self.stall_detector.clone(), donor_list })
    }

    /// Opens the session for a CLONE. The permit must be confirmed afterwards: then every later leader finds
    /// the session, and kills it before the recipient can return to service.
    pub async fn open_clone(&self, recipient: &Target) -> Result<CloneSession, String> {
        let (mut session, login) = self.connect_for_clone(recipient).await?;
        let sql = format!(
            "SELECT GET_LOCK({},0) AS got; SHOW GLOBAL VARIABLES WHERE Variable_name IN \
             ('rpl_semi_sync_replica_enabled','rpl_semi_sync_slave_enabled','skip_replica_start','event_scheduler'); SHOW GRANTS",
            literal(CLONE_LOCK)
        );
        let sets = session.run(&sql, QUERY_TIMEOUT).await.map_err(|error| error.to_string())?;
        if sets.first().and_then(|set| set.first()?.switch("got")) != Some(true) {
            return Err("another session may be running CLONE on the server".into());
        }
        let rows = |index: usize| sets.get(index).into_iter().flat_map(|set| set.rows());
        let has = |variable: &str| rows(1).any(|row| row.get("variable_name") == Some(variable));
        let replica_side = ["rpl_semi_sync_replica_enabled", "rpl_semi_sync_slave_enabled"]
            .into_iter()
            .find(|name| has(name));
        let mut for_restart = Vec::from_iter(replica_side.map(|name| format!("SET PERSIST {name}=OFF")));
        // The copy includes the donor's channel, which would start before that setting is applied.
        let may_persist =
            Grants::parse(rows(2).filter_map(|row| row.only())).has("PERSIST_RO_VARIABLES_ADMIN");
        if replica_side.is_some() && has("skip_replica_start") && may_persist {
            for_restart.push("SET PERSIST_ONLY skip_replica_start=ON".to_owned());
        }
        // A copy of the primary has enabled events, which `read_only` does not stop.
        if rows(1).any(|row| {
            row.get("variable_name") == Some("event_scheduler") && row.get("value") != Some("DISABLED")
        }) {
            for_restart.push("SET PERSIST event_scheduler=OFF".to_owned());
        }
        let (recipient, stall_detector) = (recipient.clone(), self.stall_detector.clone());
        Ok(CloneSession { session, recipient, login, stall_detector, for_restart })
    }

    /// Runs `N` read-only statements over a new connection.
    async fn query_once<const N: usize>(
        &self,
        address: &Address,
        sql: &str,
        timeout: Duration,
    ) -> Result<[ResultSet; N], SessionError> {
        let mut session = self.options().connect(address, Purpose::Probe).await?;
        let sets = session.run(sql, timeout).await;
        session.close().await;
        sets?.try_into().map_err(|_| SessionError::Protocol("a query returned no result".into()))
    }
}

impl CloneSession {
    /// Replaces the recipient's data by the donor's, provided that it is still read-only and has no
    /// transactions beyond `executed`. An error means that the copy has failed. `Ok` proves nothing: only
    /// [`Executor::clone_status`] knows the result, after the recipient has restarted.
    pub async fn run(mut self, permit: &Permit, donor: &Address, executed: &GtidSet) -> Result<(), String> {
        let sql = self.statements(donor, executed).join("; ");
        if let Some(why) = invalid_permit_reason(permit, &self.stall_detector) {
            return Err(why.to_owned());
        }
        match self.session.run(&sql, CLONE_TIMEOUT).await {
            Err(error) if error.code() == Some(GUARD_ERROR) => {
                Err("the recipient has changed since it was checked".to_owned())
            }
            Err(error) if error.keeps_session() && error.code() != Some(RESTART_FAILED) => {
                Err(describe_error(&error))
            }
            _ => Ok(()),
        }
    }

    fn statements(&self, donor: &Address, executed: &GtidSet) -> Vec<String> {
        let is_unchanged = format!(
            "({}) AND @@GLOBAL.super_read_only AND GTID_SUBSET(@@GLOBAL.gtid_executed,{})",
            identity_condition(&self.recipient.identity),
            literal(&executed.to_string())
        );
        let mut statements = vec![guard(&is_unchanged)];
        statements.extend(self.for_restart.iter().cloned().chain(self.login.verify(donor)));
        statements.extend([
            // Clients may still use this address, and must not write to the copy when the server restarts.
            "SET PERSIST read_only=ON".to_owned(),
            allow_donor(donor),
            // CLONE is refused under `super_read_only`. `read_only` stays on.
            "SET GLOBAL super_read_only=OFF".to_owned(),
            clone_statements(&self.login.account, donor, None),
        ]);
        statements
    }
}

impl CloneTrial {
    /// Returns why CLONE would refuse to copy from `donor`, if it would. An error means that the result is unknown.
    pub async fn run(&mut self, permit: &Permit, donor: &Address) -> Result<Option<String>, String> {
        self.check(permit)?;
        let trial = clone_statements(&self.login.account, donor, Some(TRIAL_DIRECTORY));
        let sql = Vec::from_iter(self.login.verify(donor).into_iter().chain([allow_donor(donor), trial]))
            .join("; ");
        let is_failed_check =
            |code: u16| FAILED_CHECKS.contains(&code) || OTHER_FAILED_CHECKS.contains(&code);
        match self.session.run(&sql, TRIAL_TIMEOUT).await {
            Err(error) if error.code().is_some_and(is_failed_check) => Ok(Some(describe_error(&error))),
            Err(error) if !error.keeps_session() => Err(describe_error(&error)),
            _ => Ok(None),
        }
    }

    /// Restores the recipient's list of donors and its CA, and closes the session.
    pub async fn finish(mut self, permit: &Permit) -> Result<(), String> {
        self.check(permit)?;
        let reset_ca = if self.login.without_ca.is_some() { "; SET GLOBAL clone_ssl_ca=DEFAULT" } else { "" };
        let result = self.session.run(&(set_donor_list(&self.donor_list) + reset_ca), QUERY_TIMEOUT).await;
        self.session.close().await;
        result.map(drop).map_err(|error| describe_error(&error))
    }

    fn check(&self, permit: &Permit) -> Result<(), String> {
        invalid_permit_reason(permit, &self.stall_detector).map_or(Ok(()), |why| Err(why.to_owned()))
    }
}

/// Returns the statements that copy the donor's data into `directory`, or else over the server's own. The slow log would
/// get the password, so the session's threshold is first raised to its maximum.
fn clone_statements(account: &Account, donor: &Address, directory: Option<&str>) -> String {
    format!(
        "SET SESSION long_query_time=31536000; CLONE INSTANCE FROM {}@{}:{} IDENTIFIED BY {}{}{}",
        literal(&account.user),
        literal(&donor.host),
        donor.port,
        literal(&account.password.expose()),
        directory.map(|path| format!(" DATA DIRECTORY={}", literal(path))).unwrap_or_default(),
        // Without the clause, CLONE uses TLS if the donor offers it.
        if matches!(account.tls, Tls::Required { .. }) { " REQUIRE SSL" } else { "" }
    )
}

fn allow_donor(donor: &Address) -> String {
    set_donor_list(&format!("{}:{}", donor.host, donor.port))
}

/// Returns the statement that sets the list of donors. Servers reject an empty list as a value.
pub(super) fn set_donor_list(list: &str) -> String {
    let value = if list.is_empty() { "DEFAULT".to_owned() } else { literal(list) };
    format!("SET GLOBAL {}={value}", CloneSettings::DONOR_LIST)
}

/// Returns the value of the column [`DONOR_LIST`].
fn donor_list(result: &ResultSet) -> Option<String> {
    result.first()?.get("donor_list").map(str::to_owned)
}

/// Returns the values in a result with the columns of `SHOW VARIABLES`.
fn variables(result: &ResultSet) -> BTreeMap<String, String> {
    result
        .rows()
        .map(|row| (row.sanitized("variable_name", TEXT_MAX), row.sanitized("value", TEXT_MAX)))
        .collect()
}

/// Returns a statement that ends its batch with [`GUARD_ERROR`] unless `condition` holds.
pub(super) fn guard(condition: &str) -> String {
    format!("SELECT ~0 + IF({condition},0,1) AS quorate_identity")
}
