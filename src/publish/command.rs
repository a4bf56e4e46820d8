//! Runs the programs that are defined in the node's configuration file. No shell is involved, so an event's
//! value stays within one argument, whatever it contains.

pub mod supervised;

use std::{
    fmt::Display,
    io::{PipeReader, PipeWriter, pipe},
    os::{fd::OwnedFd, unix::process::CommandExt as _},
    path::PathBuf,
    pin::pin,
    process::{Command, ExitStatus},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::unix::pipe::{Receiver, Sender},
    task::spawn_blocking,
    time::timeout,
};

use quorate_wire::http::hide_urls;

/// The variables that a program inherits by default. The rest of the node's environment may contain
/// passwords.
const INHERITED: [&str; 5] = ["PATH", "HOME", "USER", "LANG", "TZ"];
/// The variables that systemd sets for the node's process alone.
const SYSTEMD_VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC"];
/// How many bytes are kept from the end of a program's output.
const OUTPUT_MAX: usize = 4_096;
/// How many characters of the last output line appear in an error.
const LINE_MAX: usize = 200;
/// How long to keep reading output after the program exits. A background process that it started may hold the
/// pipe open.
const OUTPUT_GRACE_PERIOD: Duration = Duration::from_millis(100);

/// A program to run.
#[derive(Debug, Clone, Default)]
pub struct Program {
    pub path: PathBuf,
    pub arguments: Vec<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
    /// The data for its standard input.
    pub input: Vec<u8>,
}

/// The parts of the node's process that a program inherits.
#[derive(Debug, Clone, Default)]
pub enum Inheritance {
    /// A few harmless variables. The working directory is `/`.
    #[default]
    Minimal,
    /// The working directory and the whole environment, as in orchestrator.
    All {
        /// The variables that are withheld because they hold passwords.
        except: Vec<String>,
    },
}

/// Runs a program whose exit status is a decision. The inner error is a non-zero exit status. The outer error
/// means that the program could not be started or was killed. Dropping the future kills the program's whole
/// process group.
pub async fn run_for_status(
    program: Program,
    inheritance: Inheritance,
) -> Result<Result<(), String>, String> {
    let (child_stdin, input) = pipe().map_err(error_text)?;
    let (output, child_output) = pipe().map_err(error_text)?;
    let mut input = Sender::from_owned_fd(OwnedFd::from(input)).map_err(error_text)?;
    let mut output = Receiver::from_owned_fd(OwnedFd::from(output)).map_err(error_text)?;
    let (kill_guard, input_bytes) = (KillOnDrop::default(), program.input.clone());
    let process = kill_guard.0.clone();
    let mut ended =
        spawn_blocking(move || spawn_and_wait(&program, &inheritance, child_stdin, child_output, &process));

    let captured = Mutex::new(Vec::new());
    let status = {
        let feed = async move {
            // A program does not have to read its input.
            let _ = input.write_all(&input_bytes).await;
        };
        let mut exchange = pin!(async { tokio::join!(feed, capture_output(&mut output, &captured)) });
        let (status, output_complete) = tokio::select! {
            biased;
            status = &mut ended => (status, false),
            _ = &mut exchange => ((&mut ended).await, true),
        };
        if !output_complete {
            let _ = timeout(OUTPUT_GRACE_PERIOD, exchange).await;
        }
        status
    };
    let status = status.map_err(error_text)??;
    let why = || format!("{status}{}", last_line(&lock(&captured)));
    match status.code() {
        Some(0) => Ok(Ok(())),
        Some(_) => Ok(Err(why())),
        None => Err(why()),
    }
}

fn error_text(error: impl Display) -> String {
    error.to_string()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads the program's output, keeping the last [`OUTPUT_MAX`] bytes.
async fn capture_output(output: &mut Receiver, captured: &Mutex<Vec<u8>>) {
    let mut part = [0; OUTPUT_MAX];
    while let Ok(length @ 1..) = output.read(&mut part).await {
        let mut captured = lock(captured);
        captured.extend_from_slice(&part[..length]);
        let surplus = captured.len().saturating_sub(OUTPUT_MAX);
        captured.drain(..surplus);
    }
}

fn last_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let Some(line) = text.lines().rev().find(|line| !line.trim().is_empty()) else { return String::new() };
    // Programs such as curl quote the URL that failed, with its token.
    let line: String = hide_urls(line.trim()).chars().filter(|c| !c.is_control()).take(LINE_MAX).collect();
    format!(": {line}")
}

/// The state of a running program, shared between the thread that waits for it and the guard that may kill
/// it.
#[derive(Default)]
struct ProcessState {
    /// The program's process group. It is cleared before the program is reaped, after which the id could be
    /// reused.
    group: Option<Pid>,
    /// Whether the caller has stopped waiting.
    is_cancelled: bool,
}

/// Kills the program when it is dropped.
#[derive(Default)]
struct KillOnDrop(Arc<Mutex<ProcessState>>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let mut process = lock(&self.0);
        process.is_cancelled = true;
        kill_group(process.group);
    }
}

fn kill_group(group: Option<Pid>) {
    if let Some(group) = group {
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// Starts the program and waits for it. This needs its own thread, because even starting a program can block
/// on a hung disk.
fn spawn_and_wait(
    program: &Program,
    inheritance: &Inheritance,
    input: PipeReader,
    output: PipeWriter,
    process: &Mutex<ProcessState>,
) -> Result<ExitStatus, String> {
    let run_error = |error| format!("{} cannot be run: {error}", program.path.display());
    let mut command = Command::new(&program.path);
    match inheritance {
        Inheritance::Minimal => {
            let inherited = INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
            command.env_clear().envs(inherited).current_dir("/");
        }
        Inheritance::All { except } => {
            for name in except.iter().map(String::as_str).chain(SYSTEMD_VARIABLES) {
                command.env_remove(name);
            }
        }
    }
    command
        .args(&program.arguments)
        .envs(program.environment.iter().map(|(name, value)| (name, value)))
        .process_group(0)
        .stdin(input)
        .stdout(output.try_clone().map_err(run_error)?)
        .stderr(output);
    let mut child = command.spawn().map_err(run_error)?;
    // Close this process's copies of the child's pipe ends.
    drop(command);
    let pid = Pid::from_child(&child);
    {
        let mut process = lock(process);
        process.group = Some(pid);
        if process.is_cancelled {
            kill_group(process.group);
        }
    }
    // Wait without reaping, so that the process id cannot be reused while the guard may still kill it.
    let _ = waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
    let mut process = lock(process);
    process.group = None;
    child.wait().map_err(run_error)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    async fn run(program: Program) -> Result<(), String> {
        run_for_status(program, Inheritance::Minimal).await?
    }

    fn shell(script: &str) -> Program {
        let arguments = vec!["-c".to_owned(), script.to_owned(), "name".to_owned(), "$(x) 'y'".to_owned()];
        let environment = vec![("GIVEN".to_owned(), "a b".to_owned())];
        Program { path: "/bin/sh".into(), arguments, environment, input: vec![b'x'; 200_000] }
    }

    #[tokio::test]
    async fn a_program_gets_its_arguments_environment_and_input() {
        let all = r#"test "$1" = "\$(x) 'y'" && test "$GIVEN" = "a b" && test $(wc -c) = 200000 && test -z "$CARGO""#;
        assert_eq!(run(shell(all)).await, Ok(()));
        assert_eq!(run(shell("exit 0")).await, Ok(()));
        let why = run(shell("echo first; echo 'no route' >&2; exit 3")).await.unwrap_err();
        assert_eq!(why, "exit status: 3: no route");
        let missing = Program { path: "/no/such".into(), ..Program::default() };
        assert!(run(missing).await.unwrap_err().starts_with("/no/such cannot be run: "));
    }

    #[tokio::test]
    async fn background_processes_are_not_awaited() {
        let began = Instant::now();
        assert_eq!(run(shell("sleep 20 & exit 0")).await, Ok(()));
        assert!(began.elapsed() < Duration::from_secs(10));
    }

    #[tokio::test]
    async fn dropping_the_future_kills_the_process_group() {
        let folder = tempfile::tempdir().unwrap();
        let (begun, pid) = (folder.path().join("begun"), folder.path().join("pid"));
        let script = format!("sleep 1000 & echo $! > {}; touch {}; wait", pid.display(), begun.display());
        let begins = async {
            while !begun.exists() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            end = run(shell(&script)) => panic!("the program exited early: {end:?}"),
            () = begins => {}
        }
        let pid: i32 = std::fs::read_to_string(pid).unwrap().trim().parse().unwrap();
        let lives = || {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('S'))
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        while lives() {
            assert!(Instant::now() < deadline, "the background process is still running");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
