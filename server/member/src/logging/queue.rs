//! [`Queue`]: the bounded queue between the threads that log and the thread that writes to one output.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

use super::output::Output;

/// Bytes of lines that may wait for one output, about 4,000 typical lines. Further lines are dropped.
const QUEUE_BYTES_MAX: usize = 1024 * 1024;
/// Additional bytes that only fatal lines may use, so that a full queue does not hide why the process ended.
const FATAL_RESERVE_BYTES: usize = 64 * 1024;

/// Lines that wait to be written to one output. Adding a line never waits for I/O.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// Wakes the writer thread.
    has_work: Condvar,
    /// Wakes the callers of [`Queue::flush`].
    is_drained: Condvar,
    dropped_total: AtomicU64,
}

#[derive(Default)]
struct State {
    entries: VecDeque<Entry>,
    /// Bytes of the lines in `entries` and of the line being written.
    bytes: usize,
    /// Whether the writer thread holds an entry.
    writing: bool,
}

enum Entry {
    Line(Box<[u8]>),
    /// This many consecutive lines did not fit. Adjacent gaps are merged, so the lines bound their number.
    Gap(u64),
}

impl Queue {
    /// Starts the writer thread of `output`, which runs until the process exits. `report` formats the line
    /// that is written in place of a number of dropped lines.
    pub(super) fn start(
        output: Output,
        report: impl Fn(u64) -> String + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let shared = queue.clone();
        std::thread::Builder::new()
            .name("kelson-logging".to_owned())
            .spawn(move || shared.write_forever(output, report))?;
        Ok(queue)
    }

    /// Queues `line`, or counts it as dropped if it does not fit.
    pub(super) fn push(&self, line: &[u8], is_fatal: bool) {
        let bytes_max = QUEUE_BYTES_MAX + if is_fatal { FATAL_RESERVE_BYTES } else { 0 };
        let mut state = self.state.lock();
        if state.bytes + line.len() <= bytes_max {
            state.bytes += line.len();
            state.entries.push_back(Entry::Line(line.into()));
        } else {
            self.dropped_total.fetch_add(1, Ordering::Relaxed);
            match state.entries.back_mut() {
                Some(Entry::Gap(lines)) => *lines += 1,
                _ => state.entries.push_back(Entry::Gap(1)),
            }
        }
        drop(state);
        self.has_work.notify_one();
    }

    /// Waits until the queue is empty or `deadline` has passed.
    pub(super) fn flush(&self, deadline: Instant) {
        let is_busy = |state: &mut State| state.writing || !state.entries.is_empty();
        self.is_drained.wait_while_until(&mut self.state.lock(), is_busy, deadline);
    }

    /// Lines that did not fit or whose write failed, since the queue was started.
    pub(super) fn dropped(&self) -> u64 {
        self.dropped_total.load(Ordering::Relaxed)
    }

    fn write_forever(&self, mut output: Output, report: impl Fn(u64) -> String) {
        let mut unreported = 0;
        loop {
            let entry = self.take();
            if let Entry::Gap(lines) = entry {
                unreported += lines;
            }
            if unreported > 0 && output.write_line(report(unreported).as_bytes()).is_ok() {
                unreported = 0;
            }
            let Entry::Line(line) = entry else {
                self.release(0);
                continue;
            };
            if output.write_line(&line).is_err() {
                self.dropped_total.fetch_add(1, Ordering::Relaxed);
                unreported += 1;
            }
            self.release(line.len());
        }
    }

    /// Waits for the next entry.
    fn take(&self) -> Entry {
        let mut state = self.state.lock();
        loop {
            if let Some(entry) = state.entries.pop_front() {
                state.writing = true;
                return entry;
            }
            self.has_work.wait(&mut state);
        }
    }

    /// Marks the entry that was taken last, of `bytes` bytes, as done.
    fn release(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.bytes -= bytes;
        state.writing = false;
        if state.entries.is_empty() {
            self.is_drained.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use super::*;

    fn report(lines: u64) -> String {
        format!("dropped {lines}\n")
    }

    /// Line `number`, padded to 1 KiB.
    fn line(number: usize) -> String {
        format!("{number:01023}\n")
    }

    #[test]
    fn a_full_queue_drops_lines_and_reports_them_in_their_place() {
        // The writer starts after the queue has filled, so the counts are exact.
        let queue = Arc::new(Queue::default());
        let fitting = QUEUE_BYTES_MAX / 1024;
        for number in 0..fitting + 7 {
            queue.push(line(number).as_bytes(), false);
        }
        queue.push(b"fatal\n", true);
        queue.push(&vec![b'x'; FATAL_RESERVE_BYTES], true);
        assert_eq!(queue.dropped(), 8);

        // Non-blocking, as a parent process may leave stderr: a full buffer must not lose or tear lines.
        let (reader, writer) = UnixStream::pair().unwrap();
        writer.set_nonblocking(true).unwrap();
        reader.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let output = Output::new(OwnedFd::from(writer).into());
        let shared = queue.clone();
        std::thread::Builder::new().spawn(move || shared.write_forever(output, report)).unwrap();
        // The buffer of the socket is smaller than the queue, so this returns only because of its deadline.
        queue.flush(super::super::deadline_in(Duration::from_millis(100)));

        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        for number in 0..fitting {
            assert_eq!(lines.next().unwrap(), line(number).trim_end());
        }
        let rest: Vec<_> = lines.by_ref().take(3).collect();
        assert_eq!(rest, ["dropped 7", "fatal", "dropped 1"]);
        queue.push(line(0).as_bytes(), false);
        assert_eq!(lines.next().unwrap(), line(0).trim_end());
        assert_eq!(queue.dropped(), 8);
    }

    #[test]
    fn lines_whose_write_fails_count_as_dropped() {
        let (reader, writer) = UnixStream::pair().unwrap();
        drop(reader);
        let queue = Queue::start(Output::new(OwnedFd::from(writer).into()), report).unwrap();
        for number in 0..3 {
            queue.push(line(number).as_bytes(), false);
        }
        queue.flush(super::super::deadline_in(Duration::from_secs(60)));
        assert_eq!(queue.dropped(), 3);
    }
}
