//! Streams a snapshot into the archive as a base.
//!
//! A base is a full snapshot, exported from a pinned checkpoint. Its file name holds the checkpoint's
//! position and the end of the archive segment that contains it, so that segment must be sealed first. The
//! database file grows while the checkpoint is pinned, so a base is given up if the disk runs short of space.

use std::io::{self, Write};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::{StreamExt, stream};
use kelson_raft::space::Hold;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::base::envelope::{Packer, Recipients};
use kelson_storage::archive::Boundary;
use kelson_storage::etcd::{Export, ExportError};
use kelson_storage::store::StoreReader;
use kelson_storage::sys::throttle;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::Archiver;
use crate::name::{Base, Content};

/// Smallest size of each part of an upload but the last, in bytes.
const PART_BYTES_MIN: usize = 8 * 1024 * 1024;

/// Most parts that a snapshot is cut into. S3 takes 10,000, and encryption adds a little to data that does
/// not compress.
const PARTS_MAX: u64 = 9000;

/// Bytes of the snapshot between two checks of the load and of the space.
const STEP_BYTES: usize = 512 * 1024;

/// Seconds within which the segment of a base must be sealed.
const SEAL_SECONDS: u32 = 20;

impl Archiver {
    /// Uploads a base of `timeline`.
    pub(super) async fn take_base(&self, timeline: u64) -> io::Result<Base> {
        self.refuse_plaintext(timeline).await?;
        let store = self.node.reader().clone();
        let changed = || io::Error::other("the member's state was replaced meanwhile");
        self.node.checkpoint().await.then_some(()).ok_or_else(changed)?;
        let hold = self.node.hold_checkpoint("base of the archive");
        let tables = store.tables();
        let export = spawn_blocking(move || Export::pin(tables)).await?;
        let export = export.map_err(|fault| self.export_failed(fault.into()))?;
        let pinned = export.timeline().filter(|pinned| pinned.id == timeline).ok_or_else(changed)?;
        let at = Boundary::new(export.position().index, 0, export.revision(), pinned.time_ms)
            .ok_or_else(changed)?;
        let sealed = async {
            loop {
                if let Some(end) = store.feed().boundary_after(timeline, at.index).ok_or_else(changed)? {
                    return Ok::<_, io::Error>(end);
                }
                hold.check()?;
                let start = store.timeline().ok_or_else(changed)?.start;
                self.propose_seal(timeline, start.index, 0).await;
                sleep(self.rules.tick()).await;
            }
        };
        let end = timeout(self.rules.seconds(SEAL_SECONDS), sealed).await;
        let segment_end = end.map_err(|_| io::Error::other("the cluster has no quorum"))??.state();
        let base = Base { timeline, at, segment_end };

        let (content, recipients) = (Content::Base(base), self.recipients.clone());
        let name = content.name(recipients.encrypts());
        let (sender, mut full_parts) = mpsc::channel(1);
        let parts =
            Parts { part: Vec::new(), part_bytes: PART_BYTES_MIN, sender, runtime: Handle::current(), hold };
        // Retry at normal thread priority: the failed attempt may have been so slow that client writes used
        // up the space.
        let is_polite = !self.has_base_failed.load(Ordering::Relaxed);
        let bulk_bytes = if is_polite { store.projected_in_use() } else { 0 };
        let producer = spawn_blocking(move || {
            let last_part = throttle::run_bulk(bulk_bytes, || {
                produce(export, &store, &content.label(), &recipients, parts)
            });
            throttle::disable();
            last_part
        });
        let last_part = async { producer.await?.map_err(|error| self.export_failed(error)) };
        let parts = stream::poll_fn(move |context| full_parts.poll_recv(context));
        let parts = parts.map(Ok).chain(stream::once(last_part)).boxed();
        self.accept_immutable(&name, self.bucket.put_parts(&name, parts).await).await?;
        Ok(base)
    }

    /// Returns the error of a failed export. Corruption of the member's own database stops the member, as for
    /// any read.
    fn export_failed(&self, error: ExportError) -> io::Error {
        match error {
            ExportError::Write(error) => error,
            ExportError::Read(fault) => {
                let error = io::Error::other(fault.to_string());
                // The receiver is gone only when the member is stopping already.
                let _ = self.faults.send(fault);
                error
            }
        }
    }
}

/// Writes the packed snapshot to `parts`, and returns the last part. It blocks.
fn produce(
    export: Export,
    store: &StoreReader,
    label: &str,
    recipients: &Recipients,
    mut parts: Parts,
) -> Result<Bytes, ExportError> {
    let mut pacer = Pacer::new(store, export.revision());
    let (sender, hold) = (parts.sender.clone(), parts.hold.clone());
    let mut step = || {
        pacer.step();
        if sender.is_closed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        Ok(hold.check()?)
    };
    let export = export.measure(&mut |_| step())?;
    parts.part_bytes = part_bytes(export.bytes());
    let mut output = Stepping { output: Packer::new(parts, label, recipients)?, step, bytes: 0 };
    export.write(&mut output)?;
    Ok(output.output.finish()?.part.into())
}

/// Returns the size of the parts in which a snapshot of `bytes` is uploaded.
fn part_bytes(bytes: u64) -> usize {
    PART_BYTES_MIN.max(bytes.div_ceil(PARTS_MAX) as usize)
}

/// Calls `step` after every [`STEP_BYTES`].
struct Stepping<W, F> {
    output: W,
    step: F,
    bytes: usize,
}

impl<W: Write, F: FnMut() -> io::Result<()>> Write for Stepping<W, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes >= STEP_BYTES {
            self.bytes = 0;
            (self.step)()?;
        }
        let written = self.output.write(bytes)?;
        self.bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Splits the output into upload parts. A full part is sent at the next write, so the last one stays in
/// `part`.
struct Parts {
    part: Vec<u8>,
    part_bytes: usize,
    sender: mpsc::Sender<Bytes>,
    runtime: Handle,
    hold: Hold,
}

impl Write for Parts {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == self.part_bytes {
            let room = self.runtime.block_on(async {
                tokio::select! {
                    biased;
                    given_up = self.hold.given_up() => Err(io::Error::from(given_up)),
                    room = self.sender.reserve() => room.map_err(|_| io::ErrorKind::BrokenPipe.into()),
                }
            })?;
            room.send(std::mem::take(&mut self.part).into_boxed_slice().into());
            self.part.reserve_exact(self.part_bytes);
        }
        let taken = bytes.len().min(self.part_bytes - self.part.len());
        self.part.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Throttles the export of a base while clients write, and lets it run at full speed on an idle member. No
/// caller waits for a base.
struct Pacer<'a> {
    reader: &'a StoreReader,
    /// The store's revision at the previous step.
    revision: u64,
}

impl<'a> Pacer<'a> {
    /// Begins with an export at `revision`.
    fn new(reader: &'a StoreReader, revision: u64) -> Self {
        Self { reader, revision }
    }

    /// Throttles this thread if a client has written since the last step.
    fn step(&mut self) {
        let before = std::mem::replace(&mut self.revision, self.reader.revision());
        if before == self.revision {
            throttle::disable();
        } else {
            throttle::enable();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_base_of_any_size_fits_the_parts_that_s3_takes() {
        assert_eq!(part_bytes(8 << 30), PART_BYTES_MIN);
        for bytes in [78_u64 << 30, 100 << 30, 1000 << 30] {
            assert!((bytes + bytes / 100).div_ceil(part_bytes(bytes) as u64) <= 10_000);
        }
    }
}
