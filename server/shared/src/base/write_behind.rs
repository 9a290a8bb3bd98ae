//! [`write_behind`]: writes a large file on a second thread, so that its producer does not wait for the disk.

use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver, SyncSender};

/// Bytes of one write.
const BUFFER_BYTES: usize = 512 * 1024;

/// Full buffers that can wait for the thread. They keep the producer busy during an fsync of 8 MiB.
const QUEUED_BUFFERS_MAX: usize = 16;

/// Calls `produce` with a writer whose bytes another thread writes to `output`, and returns its result once
/// they are all written. It blocks, and needs up to 9 MiB of memory.
///
/// # Errors
/// The first error of `output`. The writes of `produce` then fail too, but without that cause.
pub fn write_behind<T>(
    output: &mut (dyn Write + Send),
    produce: impl FnOnce(&mut dyn Write) -> T,
) -> io::Result<T> {
    let (full, queued) = mpsc::sync_channel::<Vec<u8>>(QUEUED_BUFFERS_MAX);
    let (written, empty) = mpsc::sync_channel(QUEUED_BUFFERS_MAX + 2);
    let write = move || {
        for mut buffer in queued {
            output.write_all(&buffer)?;
            buffer.clear();
            // The producer may have finished.
            let _ = written.try_send(buffer);
        }
        output.flush()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("kelson-output".to_owned());
        let thread = thread.spawn_scoped(scope, write)?;
        let mut buffers = Buffers { current: Vec::new(), full, empty };
        let result = produce(&mut buffers);
        let flushed = buffers.flush();
        drop(buffers);
        let written = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        written.and(flushed).map(|()| result)
    })
}

/// The producer's end.
struct Buffers {
    current: Vec<u8>,
    full: SyncSender<Vec<u8>>,
    /// Buffers that the thread has written.
    empty: Receiver<Vec<u8>>,
}

impl Write for Buffers {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.current.len() == BUFFER_BYTES {
            self.flush()?;
        }
        let room = BUFFER_BYTES - self.current.len();
        let taken = &bytes[..bytes.len().min(room)];
        self.current.reserve_exact(room);
        self.current.extend_from_slice(taken);
        Ok(taken.len())
    }

    /// Hands the current buffer to the thread, and does not wait until it is written.
    fn flush(&mut self) -> io::Result<()> {
        let next = self.empty.try_recv().unwrap_or_default();
        let sent = self.full.send(std::mem::replace(&mut self.current, next));
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_arrive_in_order_before_the_call_returns() {
        let bytes = Vec::from_iter((0..BUFFER_BYTES as u32).flat_map(u32::to_le_bytes).chain([7]));
        let mut file = Vec::new();
        let produce =
            |output: &mut dyn Write| bytes.chunks(300_001).try_for_each(|part| output.write_all(part));
        write_behind(&mut file, produce).unwrap().unwrap();
        assert!(file == bytes);
    }

    #[test]
    fn an_error_of_the_output_stops_the_producer_and_is_returned() {
        let (mut file, mut writes) = (vec![0; BUFFER_BYTES + 1], 0);
        let produce = |output: &mut dyn Write| {
            while output.write_all(&vec![1; BUFFER_BYTES]).is_ok() {
                writes += 1;
            }
        };
        let error = write_behind(&mut &mut file[..], produce).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WriteZero);
        assert!(writes <= QUEUED_BUFFERS_MAX + 3, "{writes} writes");
        let last = write_behind(&mut &mut [0; 1][..], |output| output.write_all(b"ab").is_ok());
        assert_eq!(last.unwrap_err().kind(), io::ErrorKind::WriteZero);
    }
}
