//! A non-blocking writer for the node's log output. A dedicated thread does the writing. If the reader stalls
//! (journald on a stuck disk, for example), lines are dropped and counted, and the node keeps running.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    time::Duration,
};

/// Maximum number of queued lines.
const QUEUE_CAPACITY: usize = 4_096;
/// How long [`LogWriter::finish`] waits for the queued lines.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

enum Message {
    Line(Vec<u8>),
    /// Is acknowledged once all earlier lines are written.
    Done(SyncSender<()>),
}

/// A log writer that never blocks.
#[derive(Clone)]
pub struct LogWriter {
    lines: SyncSender<Message>,
    lost: Arc<AtomicU64>,
}

impl LogWriter {
    /// Starts the thread that writes to `to`.
    pub fn start(to: impl Write + Send + 'static) -> io::Result<Self> {
        let (lines, messages) = sync_channel(QUEUE_CAPACITY);
        let lost = Arc::new(AtomicU64::new(0));
        let missing = lost.clone();
        std::thread::Builder::new()
            .name("journal".to_owned())
            .spawn(move || write(&messages, &missing, to))?;
        Ok(Self { lines, lost })
    }

    /// Waits until all queued lines are written, for at most a second.
    pub fn finish(&self) {
        let (done, written) = sync_channel(1);
        if self.lines.try_send(Message::Done(done)).is_ok() {
            let _ = written.recv_timeout(FINISH_TIMEOUT);
        }
    }
}

impl Write for LogWriter {
    /// Queues one line. The tracing subscriber always writes whole lines.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.lines.try_send(Message::Line(line.to_vec())).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes the queued lines. Write errors are ignored, because the node must keep running without a reader.
fn write(messages: &Receiver<Message>, lost: &AtomicU64, mut to: impl Write) {
    let mut is_json = false;
    while let Ok(message) = messages.recv() {
        is_json |= matches!(&message, Message::Line(line) if line.starts_with(b"{"));
        match message {
            Message::Line(line) => {
                drop(to.write_all(&super::log_aliases::with_alias(&line).map_or(line, String::into_bytes)))
            }
            Message::Done(done) => drop(done.send(())),
        }
        match lost.swap(0, Ordering::Relaxed) {
            0 => {}
            lines => {
                let text = format!("{lines} lines are missing here: the log output was blocked");
                let line = if is_json {
                    serde_json::json!({"level": "WARN", "message": text}).to_string()
                } else {
                    text
                };
                drop(writeln!(to, "{line}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Condvar, Mutex};

    use super::*;

    /// Whether the writer is unblocked, and the bytes written to it.
    type WriterState = (bool, Vec<u8>);

    #[derive(Clone, Default)]
    struct BlockedWriter(Arc<(Mutex<WriterState>, Condvar)>);

    impl Write for BlockedWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let (state, opened) = &*self.0;
            let mut state = opened.wait_while(state.lock().unwrap(), |state| !state.0).unwrap();
            state.1.extend(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn blocked_output_does_not_block_logging_and_dropped_lines_are_reported() {
        let output = BlockedWriter::default();
        let mut writer = LogWriter::start(output.clone()).unwrap();
        for _ in 0..QUEUE_CAPACITY + 100 {
            writer.write_all(b"a line\n").unwrap();
        }
        output.0.0.lock().unwrap().0 = true;
        output.0.1.notify_all();
        // Wait until the queue has drained, so that there is room for another line.
        while output.0.0.lock().unwrap().1.len() < QUEUE_CAPACITY * b"a line\n".len() {
            std::thread::yield_now();
        }
        writer.write_all(b"the last\n").unwrap();
        writer.finish();
        let text = String::from_utf8(output.0.0.lock().unwrap().1.clone()).unwrap();
        assert!(text.contains("lines are missing here"), "{}", &text[..200]);
        assert!(text.ends_with("the last\n"));
    }
}
