//! Runs a long-lived program whose output is read line by line, and which can be asked to stop.

use std::{io::pipe, os::fd::OwnedFd, pin::pin, process::ExitStatus, time::Duration};

use rustix::process::{Signal, kill_process_group};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    net::unix::pipe::Receiver,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    Inheritance, KillOnDrop, OUTPUT_GRACE_PERIOD, OUTPUT_MAX, Program, error_text, lock, spawn_and_wait,
};

/// The time between SIGTERM and SIGKILL.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(5);
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Runs a program until it exits, and passes each line of its output to `on_line`. When `stop` completes, the
/// program's process group is terminated. Dropping the future kills the group.
///
/// The program's standard input stays open and silent, so the program reads its end when this process dies.
pub async fn run(
    program: Program,
    mut on_line: impl FnMut(&str),
    stop: impl Future<Output = ()>,
) -> Result<ExitStatus, String> {
    let (child_stdin, _input) = pipe().map_err(error_text)?;
    let (output, child_output) = pipe().map_err(error_text)?;
    let mut output = BufReader::new(Receiver::from_owned_fd(OwnedFd::from(output)).map_err(error_text)?);
    let kill_guard = KillOnDrop::default();
    let process = kill_guard.0.clone();
    let mut ended = spawn_blocking(move || {
        spawn_and_wait(&program, &Inheritance::Minimal, child_stdin, child_output, &process)
    });
    let mut read = pin!(async {
        let mut line = Vec::new();
        while let Ok(1..) = (&mut output).take(OUTPUT_MAX as u64).read_until(b'\n', &mut line).await {
            on_line(String::from_utf8_lossy(&line).trim());
            line.clear();
        }
    });
    let mut terminate = pin!(async {
        stop.await;
        let signal = async {
            // The program may be running before the thread that starts it has recorded its group.
            while lock(&kill_guard.0).group.map(|group| kill_process_group(group, Signal::TERM)).is_none() {
                sleep(START_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(STOP_GRACE_PERIOD, signal).await;
        sleep(STOP_GRACE_PERIOD).await;
    });
    let mut is_read = false;
    let status = loop {
        tokio::select! {
            biased;
            status = &mut ended => break status,
            () = &mut terminate => return Err("the command ignored SIGTERM and was killed".into()),
            () = &mut read, if !is_read => is_read = true,
        }
    };
    if !is_read {
        let _ = timeout(OUTPUT_GRACE_PERIOD, read).await;
    }
    status.map_err(error_text)?
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn a_program_that_is_stopped_while_it_starts_gets_sigterm() {
        let program = Program { path: "/bin/cat".into(), ..Program::default() };
        let status = run(program, |_| {}, async {}).await.unwrap();
        assert_eq!(status.signal(), Some(Signal::TERM.as_raw()));
    }

    #[tokio::test]
    async fn lines_arrive_while_the_program_runs_and_it_can_clean_up_when_stopped() {
        // The shell would not run the trap if the signal arrived just before a blocking `read`.
        let script = "trap 'echo stopped >&2; exit 7' TERM; printf 'one \\r\\n'; while :; do :; done";
        let arguments = vec!["-c".to_owned(), script.to_owned()];
        let program = Program { path: "/bin/sh".into(), arguments, ..Program::default() };
        let (mut lines, has_started) = (Vec::new(), Notify::new());
        let on_line = |line: &str| {
            lines.push(line.to_owned());
            has_started.notify_one();
        };
        let status = run(program, on_line, has_started.notified()).await.unwrap();
        assert_eq!((status.code(), lines), (Some(7), vec!["one".to_owned(), "stopped".to_owned()]));
    }
}
