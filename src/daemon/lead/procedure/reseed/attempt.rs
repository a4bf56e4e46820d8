//! Runs one attempt to copy the data, and reports on it to whichever node is the leader. The attempt is stopped
//! when the log no longer names it as the current one.

use std::{process::ExitStatus, time::Duration};

use rustix::fs::{Access, access};
use tokio::sync::watch;

use super::ReseedContext;
use quorate_core::{replicated::reseed::ReseedUpdate, structure::Target};
use quorate_model::{
    copy::CopyProgress,
    text::{redact_passwords, sanitize_text},
};
use quorate_publish::command::{Program, supervised};
use quorate_session::Link;

/// The interval between two reports on a command. The leader takes a long silence for this node's death.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// A command is stopped when no report has been committed for this long (P8).
const WITHOUT_QUORUM_MS: u64 = 30_000;
/// The exit status with which a command says that another attempt would fail too.
const EXIT_PERMANENT: i32 = 2;
/// The exit status with which a command that has changed nothing says that another attempt may succeed.
const EXIT_UNTOUCHED: i32 = 3;
/// From this exit status on, a program could not be run or was killed.
const EXIT_CANNOT_RUN: i32 = 126;
/// The file name of the shipped command. No other program is known to take `--check`.
const SHIPPED_COMMAND: &str = "copy-mariadb";
/// How long the command's checks may take. A backup begins by opening every table.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(600);
/// How many characters of a line of output are kept.
const LINE_MAX: usize = 300;

/// What a command has printed so far.
#[derive(Debug, Clone, Default, PartialEq)]
struct CommandOutput {
    progress: CopyProgress,
    last_line: String,
    /// Whether the command has stated that it changed nothing on the recipient.
    is_untouched: bool,
}

impl CommandOutput {
    fn add(&mut self, line: &str) {
        let numbers = line.strip_prefix("progress ").map(|rest| rest.split_whitespace().map(str::parse));
        match numbers.and_then(|numbers| numbers.collect::<Result<Vec<u64>, _>>().ok()).as_deref() {
            Some(&[bytes_copied]) => self.progress.bytes_copied = bytes_copied,
            Some(&[bytes_copied, bytes_total]) => self.progress = CopyProgress { bytes_copied, bytes_total },
            _ if line.is_empty() => {}
            _ if line == "untouched" => self.is_untouched = true,
            _ => self.last_line = sanitize_text(&redact_passwords(line), LINE_MAX),
        }
    }

    /// Returns whether the command has shown, by its output and its exit status, that it changed nothing.
    fn proves_untouched(&self, ended: &Result<ExitStatus, String>) -> bool {
        let code = ended.as_ref().ok().and_then(ExitStatus::code);
        self.is_untouched && matches!(code, Some(EXIT_PERMANENT | EXIT_UNTOUCHED))
    }

    /// Returns why a trial has failed. An older copy of the command merely rejects `--check`, which is no failure.
    fn obstacle(self, ended: Result<ExitStatus, String>) -> Option<String> {
        match ended {
            _ if self.proves_untouched(&ended) => Some(self.last_line),
            Ok(status) if status.code().is_some_and(|code| code < EXIT_CANNOT_RUN) => None,
            Ok(status) => Some(format!("the command ended with {status}. {}", self.last_line)),
            Err(why) => Some(why),
        }
    }
}

impl ReseedContext {
    async fn until_obsolete(&self, token: u64) {
        self.wait_for(|reseed| reseed.current_attempt().is_none_or(|attempt| attempt.token != token)).await;
    }
}

/// Waits for the CLONE statement and reports its error. The leader learns of a success from the recipient.
pub(super) async fn run_clone(
    context: ReseedContext,
    token: u64,
    clone: impl Future<Output = Result<(), String>>,
) {
    let result = tokio::select! {
        biased;
        () = context.until_obsolete(token) => return,
        result = clone => result,
    };
    let Err(why) = result else { return };
    // A cancellation kills the statement, which is no failure.
    if context.record().is_some_and(|reseed| reseed.cancelled_by.is_none()) {
        context.deliver(ReseedUpdate::CopyFailed { token, why, is_permanent: false }).await;
    }
}

/// Returns the configured copy command, and the sessions that hold the locks which its environment names.
async fn prepare_command(
    context: &ReseedContext,
    cluster: String,
    donor: Target,
    recipient: Target,
) -> Option<(Program, Vec<Box<dyn Link>>)> {
    let (path, arguments) = context.copier.settings.command.split_first()?;
    let mut environment = vec![
        ("QUORATE_RESEED".to_owned(), context.id.to_string()),
        (
            "QUORATE_GROUP_ID".to_owned(),
            context.node.read(|state| state.group_id.clone()).unwrap_or_default(),
        ),
        ("QUORATE_CLUSTER".to_owned(), cluster),
    ];
    let mut sessions = Vec::new();
    for (role, server) in [("DONOR", donor), ("RECIPIENT", recipient)] {
        let lock = format!("quorate/reseed/{}", context.node.ports.host.unique());
        let session = context.copier.executor.hold_lock(&server, &lock).await.ok();
        let lock = if session.is_some() { lock } else { String::new() };
        sessions.extend(session);
        environment.extend([
            (format!("QUORATE_{role}_LOCK"), lock),
            (format!("QUORATE_{role}_HOST"), server.address.host),
            (format!("QUORATE_{role}_PORT"), server.address.port.to_string()),
            (format!("QUORATE_{role}_SERVER_ID"), server.identity.server_id.to_string()),
        ]);
    }
    let program =
        Program { path: path.into(), arguments: arguments.to_vec(), environment, input: Vec::new() };
    Some((program, sessions))
}

/// Lets the shipped command make its checks, and returns why it would not copy. It gets no token, without which it
/// never copies. Any other command must only be executable.
pub(super) async fn try_command(
    context: &ReseedContext,
    cluster: String,
    donor: Target,
    recipient: Target,
) -> Option<String> {
    let (mut program, _sessions) = prepare_command(context, cluster, donor, recipient).await?;
    if !program.path.ends_with(SHIPPED_COMMAND) {
        let error = access(&program.path, Access::EXEC_OK).err()?;
        return Some(format!("{} cannot be run: {error}", program.path.display()));
    }
    program.arguments.push("--check".to_owned());
    let stop = async {
        context.node.within(TRIAL_TIMEOUT, context.wait_for(|reseed| reseed.cancelled_by.is_some())).await;
    };
    let mut output = CommandOutput::default();
    let ended = supervised::run(program, |line: &str| output.add(line), stop).await;
    output.obstacle(ended)
}

/// Runs the configured copy command, and reports its progress and its result.
pub(super) async fn run_command(
    context: ReseedContext,
    token: u64,
    cluster: String,
    donor: Target,
    recipient: Target,
) {
    let Some((mut program, sessions)) = prepare_command(&context, cluster, donor, recipient).await else {
        return;
    };
    program.environment.push(("QUORATE_RESEED_TOKEN".to_owned(), token.to_string()));
    let (printed, output) = watch::channel(CommandOutput::default());
    let on_line = |line: &str| printed.send_modify(|output| output.add(line));
    let stop = async {
        tokio::select! {
            biased;
            () = context.until_obsolete(token) => {}
            () = report_progress(&context, token, &output) => {}
        }
        tracing::info!(reseed = context.id, token, "stopping the copy command");
    };
    let ended = supervised::run(program, on_line, stop).await;
    drop(sessions);
    let is_untouched = output.borrow().proves_untouched(&ended);
    let CommandOutput { progress, last_line, .. } = output.borrow().clone();
    let result = ended.as_ref().map_or_else(ToString::to_string, ToString::to_string);
    tracing::info!(reseed = context.id, token, result, last_line, "the copy command has ended");
    let is_permanent = ended.as_ref().is_ok_and(|status| status.code() == Some(EXIT_PERMANENT));
    let why = match ended {
        Ok(status) if status.success() => {
            context.submit(ReseedUpdate::Progress { token, progress, message: last_line }).await;
            return context.deliver(ReseedUpdate::Copied { token }).await;
        }
        Ok(status) if last_line.is_empty() => format!("the command ended with {status}"),
        Ok(status) => format!("{last_line} ({status})"),
        Err(why) => why,
    };
    // A refusal ends the reseed, unless the attempt has failed before.
    if !is_untouched || !is_permanent {
        context.deliver(ReseedUpdate::CopyFailed { token, why: why.clone(), is_permanent }).await;
    }
    if is_untouched {
        context.deliver(ReseedUpdate::CopyRefused { token, why }).await;
    }
}

/// Reports the command's progress. Returns when the log refuses a report, or has accepted none for too long.
async fn report_progress(context: &ReseedContext, token: u64, output: &watch::Receiver<CommandOutput>) {
    let (node, mut confirmed_ms) = (&context.node, context.node.boottime_ms());
    while node.boottime_ms().saturating_sub(confirmed_ms) < WITHOUT_QUORUM_MS {
        node.sleep(REPORT_INTERVAL).await;
        let CommandOutput { progress, last_line, .. } = output.borrow().clone();
        let message = if last_line.is_empty() { "the copy command is running".to_owned() } else { last_line };
        match context.submit(ReseedUpdate::Progress { token, progress, message }).await {
            Some(true) => confirmed_ms = node.boottime_ms(),
            Some(false) => return,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn only_the_line_together_with_its_exit_status_proves_untouched_data() {
        for (line, code, expected) in
            [("untouched", 2, true), ("untouched", 3, true), ("untouched", 1, false), ("failed", 3, false)]
        {
            let mut output = CommandOutput::default();
            output.add(line);
            assert_eq!(
                output.proves_untouched(&Ok(ExitStatus::from_raw(code << 8))),
                expected,
                "{line} {code}"
            );
            assert!(!output.proves_untouched(&Err("killed".into())));
        }
    }

    #[test]
    fn a_command_that_cannot_run_fails_its_trial() {
        let exited = |code: i32| Ok(ExitStatus::from_raw(code << 8));
        let killed = Ok(ExitStatus::from_raw(9));
        for (ended, fails) in [
            (exited(0), false),
            (exited(2), false),
            (exited(127), true),
            (killed, true),
            (Err("no such file".into()), true),
        ] {
            assert_eq!(CommandOutput::default().obstacle(ended.clone()).is_some(), fails, "{ended:?}");
        }
    }

    #[test]
    fn progress_lines_set_the_progress_and_all_others_the_status() {
        let mut output = CommandOutput::default();
        for line in ["streaming", "progress 1 900", "", "progress  250"] {
            output.add(line);
        }
        let progress = CopyProgress { bytes_copied: 250, bytes_total: 900 };
        assert_eq!(output, CommandOutput { progress, last_line: "streaming".into(), is_untouched: false });
        output.add("progress is slow\x1b[2J");
        assert_eq!(output.progress, progress);
        assert!(output.last_line.starts_with("progress is slow") && !output.last_line.contains('\x1b'));
    }
}
