//! Programs of the node's own file. No shell: a value of an event is one argument, or part of one, whatever is in it.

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

use crate::wire::http::hide_urls;

/// Of this node's environment a program gets no more: it may hold passwords.
const INHERITED: [&str; 5] = ["PATH", "HOME", "USER", "LANG", "TZ"];
/// The variables that systemd sets for the node's process alone.
const OF_SERVICE_MANAGER: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC"];
/// Bytes kept of what a program prints.
const OUTPUT_MAX: usize = 4_096;
/// Characters of its last line that are told.
const LINE_MAX: usize = 200;
/// Something that a program leaves running may hold its output open: it is waited for no longer than this.
const LAST_WORDS: Duration = Duration::from_millis(100);

/// A program as it is run.
#[derive(Debug, Clone, Default)]
pub struct Program {
    /// Which.
    pub path: PathBuf,
    /// Its arguments.
    pub arguments: Vec<String>,
    /// Added to its environment.
    pub environment: Vec<(String, String)>,
    /// What it reads.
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

/// Runs it to its end; an error is one sentence.
pub async fn run(program: Program) -> Result<(), String> {
    ask(program).await?
}

/// The same for a program whose exit status is an answer: the outer error is of one that gave none. Dropped before its end, this
/// ends the program with all that it started.
pub async fn ask(program: Program) -> Result<Result<(), String>, String> {
    ask_inheriting(program, Inheritance::Minimal).await
}

/// Runs a program like [`ask`], with a choice of what it inherits.
pub async fn ask_inheriting(
    program: Program,
    inheritance: Inheritance,
) -> Result<Result<(), String>, String> {
    let (read_by_it, input) = pipe().map_err(plain)?;
    let (output, written_by_it) = pipe().map_err(plain)?;
    let mut input = Sender::from_owned_fd(OwnedFd::from(input)).map_err(plain)?;
    let mut output = Receiver::from_owned_fd(OwnedFd::from(output)).map_err(plain)?;
    let (held, text) = (Held::default(), program.input.clone());
    let life = held.0.clone();
    let mut ended = spawn_blocking(move || live(&program, &inheritance, read_by_it, written_by_it, &life));

    let said = Mutex::new(Vec::new());
    let status = {
        let feed = async move {
            // One that reads nothing is right, too.
            let _ = input.write_all(&text).await;
        };
        let mut talk = pin!(async { tokio::join!(feed, listen(&mut output, &said)) });
        let (status, said_all) = tokio::select! {
            biased;
            status = &mut ended => (status, false),
            _ = &mut talk => ((&mut ended).await, true),
        };
        if !said_all {
            let _ = timeout(LAST_WORDS, talk).await;
        }
        status
    };
    let status = status.map_err(plain)??;
    let why = || format!("{status}{}", last_line(&lock(&said)));
    match status.code() {
        Some(0) => Ok(Ok(())),
        Some(_) => Ok(Err(why())),
        None => Err(why()),
    }
}

fn plain(error: impl Display) -> String {
    error.to_string()
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The end of what it prints.
async fn listen(output: &mut Receiver, said: &Mutex<Vec<u8>>) {
    let mut part = [0; OUTPUT_MAX];
    while let Ok(length @ 1..) = output.read(&mut part).await {
        let mut said = lock(said);
        said.extend_from_slice(&part[..length]);
        let surplus = said.len().saturating_sub(OUTPUT_MAX);
        said.drain(..surplus);
    }
}

fn last_line(said: &[u8]) -> String {
    let text = String::from_utf8_lossy(said);
    let Some(line) = text.lines().rev().find(|line| !line.trim().is_empty()) else { return String::new() };
    // Programs such as curl quote the URL that failed, with its token.
    let line: String = hide_urls(line.trim()).chars().filter(|c| !c.is_control()).take(LINE_MAX).collect();
    format!(": {line}")
}

/// A program from its start to its end, as whoever waits for it and whoever may end it know it.
#[derive(Default)]
struct Life {
    /// Its process group, until its end was noted: nobody else has the number as long.
    group: Option<Pid>,
    /// Nobody waits for it any more.
    unwanted: bool,
}

/// Ends the program when it is dropped.
#[derive(Default)]
struct Held(Arc<Mutex<Life>>);

impl Drop for Held {
    fn drop(&mut self) {
        let mut life = lock(&self.0);
        life.unwanted = true;
        end(life.group);
    }
}

fn end(group: Option<Pid>) {
    if let Some(group) = group {
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// On a thread of its own: a program on a disk that hangs does not even start.
fn live(
    program: &Program,
    inheritance: &Inheritance,
    input: PipeReader,
    output: PipeWriter,
    life: &Mutex<Life>,
) -> Result<ExitStatus, String> {
    let cannot = |error| format!("{} cannot be run: {error}", program.path.display());
    let mut command = Command::new(&program.path);
    match inheritance {
        Inheritance::Minimal => {
            let inherited = INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
            command.env_clear().envs(inherited).current_dir("/");
        }
        Inheritance::All { except } => {
            for name in except.iter().map(String::as_str).chain(OF_SERVICE_MANAGER) {
                command.env_remove(name);
            }
        }
    }
    command
        .args(&program.arguments)
        .envs(program.environment.iter().map(|(name, value)| (name, value)))
        .process_group(0)
        .stdin(input)
        .stdout(output.try_clone().map_err(cannot)?)
        .stderr(output);
    let mut child = command.spawn().map_err(cannot)?;
    // Its ends of the pipes are held by it alone from here on.
    drop(command);
    let pid = Pid::from_child(&child);
    {
        let mut life = lock(life);
        life.group = Some(pid);
        if life.unwanted {
            end(life.group);
        }
    }
    // Its number stays its own until `wait`.
    let _ = waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
    let mut life = lock(life);
    life.group = None;
    child.wait().map_err(cannot)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn shell(script: &str) -> Program {
        let arguments = vec!["-c".to_owned(), script.to_owned(), "name".to_owned(), "$(x) 'y'".to_owned()];
        let environment = vec![("GIVEN".to_owned(), "a b".to_owned())];
        Program { path: "/bin/sh".into(), arguments, environment, input: vec![b'x'; 200_000] }
    }

    #[tokio::test]
    async fn it_is_told_by_arguments_environment_and_input() {
        let all = r#"test "$1" = "\$(x) 'y'" && test "$GIVEN" = "a b" && test $(wc -c) = 200000 && test -z "$CARGO""#;
        assert_eq!(run(shell(all)).await, Ok(()));
        assert_eq!(run(shell("exit 0")).await, Ok(()));
        let why = run(shell("echo first; echo 'no route' >&2; exit 3")).await.unwrap_err();
        assert_eq!(why, "exit status: 3: no route");
        let missing = Program { path: "/no/such".into(), ..Program::default() };
        assert!(run(missing).await.unwrap_err().starts_with("/no/such cannot be run: "));
    }

    #[tokio::test]
    async fn what_it_leaves_running_is_not_waited_for() {
        let began = Instant::now();
        assert_eq!(run(shell("sleep 20 & exit 0")).await, Ok(()));
        assert!(began.elapsed() < Duration::from_secs(10));
    }

    #[tokio::test]
    async fn dropped_it_ends_with_all_that_it_started() {
        let folder = tempfile::tempdir().unwrap();
        let (begun, pid) = (folder.path().join("begun"), folder.path().join("pid"));
        let script = format!("sleep 1000 & echo $! > {}; touch {}; wait", pid.display(), begun.display());
        let begins = async {
            while !begun.exists() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            end = run(shell(&script)) => panic!("it ended: {end:?}"),
            () = begins => {}
        }
        let pid: i32 = std::fs::read_to_string(pid).unwrap().trim().parse().unwrap();
        let lives = || {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('S'))
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        while lives() {
            assert!(Instant::now() < deadline, "it lives on");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
