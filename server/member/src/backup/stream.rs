//! [`SnapshotStream`]: a snapshot of a running member, produced block by block as its consumer takes it.
//!
//! A snapshot pins one checkpoint, which makes the database file grow by what is written meanwhile. The
//! producing thread therefore gives up on a consumer that has taken nothing for [`STALL_TIMEOUT`], and on any
//! consumer when the disk runs short of space.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use bytes::Bytes;
use kelson_raft::node::Node;
use kelson_raft::space::{GivenUp, Hold};
use kelson_storage::error::Fault;
use kelson_storage::etcd::{DIGEST_BYTES, Export, ExportError};
use kelson_storage::store::StoreReader;
use kelson_storage::sys::throttle;
use tokio::sync::{mpsc, oneshot};

use super::freshness::Freshness;

/// Size of every block but the last, in bytes.
pub(crate) const BLOCK_BYTES: usize = 512 * 1024;

/// Most blocks that wait for the consumer.
pub(crate) const BLOCKS_QUEUED_MAX: usize = 2;

/// The parts in which the stall timeout is waited. After each part of 100 ms, the producer checks its hold.
const STALL_CHECKS: u32 = 3000;

/// Time within which the consumer must take the next block, or [a part](SnapshotStream::advance) of the one
/// that it has. A client with a large flow-control window shows progress only once in several MiB.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Why a snapshot ended early.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SnapshotError {
    /// The consumer took nothing for [`STALL_TIMEOUT`].
    #[error("the snapshot was not read for {} s", STALL_TIMEOUT.as_secs())]
    Stalled,
    /// The member needs the space that the snapshot's checkpoint pins.
    #[error(transparent)]
    NoSpace(#[from] GivenUp),
    /// The member is stopping or is installing a snapshot, or it cannot start a thread.
    #[error("the member cannot take a snapshot now")]
    Unavailable,
    /// The member knows a leader, and cannot confirm that it has the acknowledged writes.
    #[error("the member has not caught up with its leader; try again, or use another member")]
    Behind,
    /// The member has had no leader for longer than an election takes.
    #[error(
        "the member has no leader, so its snapshot may lack acknowledged writes; use another member. If the quorum is \
         lost, `kelson snapshot save --allow-stale` of Kelson 0.11.0 or later saves what this one has"
    )]
    Stale,
}

/// The consuming end of a snapshot. Dropping it cancels the snapshot.
pub(crate) struct SnapshotStream {
    /// The main revision of the snapshot.
    pub revision: u64,
    /// Whether the snapshot has every acknowledged write.
    pub freshness: Freshness,
    /// Bytes that have not been taken, including the digest.
    pub remaining_bytes: u64,
    /// Holds at most [`BLOCKS_QUEUED_MAX`] blocks, and one error.
    blocks: mpsc::UnboundedReceiver<Result<Bytes, SnapshotError>>,
    /// Each credit lets the producer send one block. Unlike a bounded channel of Tokio, this gives a thread a
    /// timeout.
    credits: SyncSender<()>,
    has_advanced: Arc<AtomicBool>,
}

impl SnapshotStream {
    /// Starts a snapshot, and returns once its size is known. Corruption of the member's database is reported
    /// to `faults`. `guard` is dropped when the checkpoint is no longer pinned. `freshness` is the result of
    /// the [`Freshness::wait`] that must precede the call.
    pub(crate) async fn start(
        node: &Node,
        freshness: Freshness,
        faults: mpsc::UnboundedSender<Fault>,
        guard: impl Send + 'static,
    ) -> Result<Self, SnapshotError> {
        if !node.checkpoint().await {
            return Err(SnapshotError::Unavailable);
        }
        let (mut producer, mut stream) = channel(STALL_TIMEOUT);
        producer.hold = node.hold_checkpoint("backup");
        let (measured, size) = oneshot::channel();
        let reader = node.reader().clone();
        let produce = move || {
            let _guard = guard;
            // Without it the snapshot is only less polite to other threads.
            let _ = throttle::set_long_slice();
            throttle::lower_priority(reader.projected_in_use());
            if let Err(ExportError::Read(fault)) = export(&reader, &mut producer, measured) {
                // The receiver is gone only when the member is stopping already.
                let _ = faults.send(fault);
            }
        };
        let thread = std::thread::Builder::new().name("kelson-snapshot".to_owned());
        thread.spawn(produce).map_err(|_| SnapshotError::Unavailable)?;
        (stream.revision, stream.remaining_bytes) =
            size.await.map_err(|_| match stream.blocks.try_recv() {
                Ok(Err(error)) => error,
                _ => SnapshotError::Unavailable,
            })?;
        stream.freshness = freshness;
        Ok(stream)
    }

    /// Returns the next block; `None` after the last, which ends with the whole digest.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        if self.remaining_bytes == 0 {
            return Ok(None);
        }
        let received = self.blocks.recv().await;
        self.accept(received)
    }

    /// Records that the consumer has passed on a part of its block, so that a slow one does not count as
    /// stalled.
    pub(crate) fn advance(&self) {
        self.has_advanced.store(true, Ordering::Relaxed);
    }

    /// As [`SnapshotStream::next`], for a thread outside the runtime.
    pub(crate) fn blocking_next(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        if self.remaining_bytes == 0 {
            return Ok(None);
        }
        let received = self.blocks.blocking_recv();
        self.accept(received)
    }

    fn accept(
        &mut self,
        received: Option<Result<Bytes, SnapshotError>>,
    ) -> Result<Option<Bytes>, SnapshotError> {
        let block = received.ok_or(SnapshotError::Unavailable)??;
        self.remaining_bytes -= block.len() as u64;
        // The producer may have finished.
        let _ = self.credits.try_send(());
        Ok(Some(block))
    }
}

/// Runs both passes of an export, and sends its revision and size to `measured` between them.
fn export(
    reader: &StoreReader,
    producer: &mut Producer,
    measured: oneshot::Sender<(u64, u64)>,
) -> Result<(), ExportError> {
    let export = Export::pin(reader.tables())?;
    let revision = export.revision();
    let export = export.measure(&mut |_| {
        if measured.is_closed() { Err(cancelled()) } else { producer.check_hold() }
    })?;
    let size = (revision, export.bytes() + DIGEST_BYTES);
    measured.send(size).map_err(|_| cancelled())?;
    export.write(&mut Blocks { block: Vec::with_capacity(BLOCK_BYTES), send: |block| producer.send(block) })
}

fn cancelled() -> io::Error {
    io::ErrorKind::BrokenPipe.into()
}

/// Cuts what is written into blocks. A flush sends the last one.
struct Blocks<F> {
    block: Vec<u8>,
    send: F,
}

impl<F: FnMut(Bytes) -> io::Result<()>> Write for Blocks<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == BLOCK_BYTES {
            self.flush()?;
        }
        let taken = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        (self.send)(std::mem::replace(&mut self.block, Vec::with_capacity(BLOCK_BYTES)).into())
    }
}

/// The producing end of a [`SnapshotStream`].
struct Producer {
    blocks: mpsc::UnboundedSender<Result<Bytes, SnapshotError>>,
    credits: Receiver<()>,
    has_advanced: Arc<AtomicBool>,
    stall_timeout: Duration,
    hold: Hold,
}

impl Producer {
    /// Fails, and passes the error to the consumer, if the member has given the snapshot up.
    fn check_hold(&self) -> io::Result<()> {
        self.hold.check().map_err(|given_up| {
            // The consumer may be gone.
            let _ = self.blocks.send(Err(given_up.into()));
            given_up.into()
        })
    }

    /// Blocks until the consumer has room for `block`. Fails if it is gone or has stalled.
    fn send(&mut self, block: Bytes) -> io::Result<()> {
        let mut idle_checks = 0;
        let credit = loop {
            self.check_hold()?;
            let credit = self.credits.recv_timeout(self.stall_timeout / STALL_CHECKS);
            let has_advanced = self.has_advanced.swap(false, Ordering::Relaxed);
            idle_checks = if has_advanced { 0 } else { idle_checks + 1 };
            if credit != Err(RecvTimeoutError::Timeout) || idle_checks == STALL_CHECKS {
                break credit;
            }
        };
        match credit {
            Ok(()) => self.blocks.send(Ok(block)).map_err(|_| cancelled()),
            Err(RecvTimeoutError::Disconnected) => Err(cancelled()),
            Err(RecvTimeoutError::Timeout) => {
                tracing::warn!(timeout = ?self.stall_timeout, "cancelled a snapshot that was not being read");
                let _ = self.blocks.send(Err(SnapshotError::Stalled));
                Err(io::ErrorKind::TimedOut.into())
            }
        }
    }
}

fn channel(stall_timeout: Duration) -> (Producer, SnapshotStream) {
    let (sender, blocks) = mpsc::unbounded_channel();
    let (credits, granted) = sync_channel(BLOCKS_QUEUED_MAX);
    while credits.try_send(()).is_ok() {}
    let has_advanced = Arc::<AtomicBool>::default();
    let producer = Producer {
        has_advanced: has_advanced.clone(),
        blocks: sender,
        credits: granted,
        stall_timeout,
        hold: Hold::default(),
    };
    let stream = SnapshotStream {
        has_advanced,
        revision: 0,
        freshness: Freshness::Stale,
        remaining_bytes: 0,
        blocks,
        credits,
    };
    (producer, stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_consumer_that_stalls_is_cut_off_and_told_so() {
        let (mut producer, mut stream) = channel(Duration::from_millis(1));
        stream.remaining_bytes = 100;
        let mut send = || producer.send(Bytes::from_static(b"x")).map_err(|error| error.kind());
        assert_eq!([send(), send()], [Ok(()); BLOCKS_QUEUED_MAX]);
        assert!(stream.next().await.is_ok());
        assert_eq!([send(), send()], [Ok(()), Err(io::ErrorKind::TimedOut)]);
        assert!(stream.next().await.is_ok() && stream.next().await.is_ok());
        assert_eq!(stream.next().await, Err(SnapshotError::Stalled));
    }

    #[tokio::test]
    async fn a_producer_that_ends_early_is_an_error() {
        let (_, mut stream) = channel(STALL_TIMEOUT);
        stream.remaining_bytes = 1;
        assert_eq!(stream.next().await, Err(SnapshotError::Unavailable));
    }
}
