//! The receiving end of a snapshot transfer: writes the stream to a temporary database file, and passes the
//! verified file to openraft.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use kelson_proto::peer;
use kelson_storage::disk::{Disk, DiskSpace};
use kelson_storage::error::Fault;
use kelson_storage::mutant;
use kelson_storage::snapshot::{ImageReader, temporary_beside};
use kelson_storage::store::IndexCollector;
use openraft::storage::Snapshot;
use tokio::time::Instant;

use super::PeerService;
use super::validate::vote_of_another;
use crate::codec::{decode_membership, invalid, log_id_of, vote_message};
use crate::metrics::{InFlight, PeerMetrics};
use crate::network::connection::{SNAPSHOT_STALL_MAX, SNAPSHOT_STARVED};
use crate::network::frame::{Frame, FrameReader, FrameWriter, Kind};
use crate::progress::Progress;
use crate::state_machine::snapshot::SnapshotData;
use crate::type_config::{SnapshotMeta, StoredMembership, Vote};

impl PeerService {
    /// Receives and installs snapshots until the connection ends or a transfer fails.
    pub(super) async fn serve_snapshots(
        &self,
        mut reader: FrameReader,
        mut writer: FrameWriter,
        peer: &PeerMetrics,
    ) -> io::Result<()> {
        while let Some(frame) = reader.next().await? {
            let _arriving = InFlight::new(&peer.snapshots_arriving);
            let began = Instant::now();
            let begin: peer::SnapshotBegin = frame.expect(Kind::SnapshotBegin)?;
            let reply = match self.receive_with_progress(&begin, begin.bytes, &mut reader, &mut writer).await
            {
                Ok(vote) => {
                    peer.snapshots_received.observe(began.elapsed());
                    peer::SnapshotReply { vote: Some(vote), error: String::new() }
                }
                Err(error) => {
                    peer.snapshot_receive_failures.add(1);
                    tracing::warn!(%error, "snapshot from the leader was not installed");
                    peer::SnapshotReply { vote: None, error: error.to_string() }
                }
            };
            let failed = !reply.error.is_empty();
            writer.put(Kind::SnapshotReply, &reply);
            writer.flush_within(self.context.reply_timeout).await?;
            if failed {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Receives an image, and says in between that it is at it: else the sender gives up.
    async fn receive_with_progress(
        &self,
        begin: &peer::SnapshotBegin,
        total_bytes: u64,
        reader: &mut FrameReader,
        writer: &mut FrameWriter,
    ) -> io::Result<peer::Vote> {
        let (is_waiting, arrived, mut arrived_before) = (AtomicBool::new(false), reader.received_bytes(), 0);
        let mut receiving = std::pin::pin!(self.receive_snapshot(begin, total_bytes, reader, &is_waiting));
        let mut ticks = tokio::time::interval(self.context.redial_after);
        let mut is_heard = true;
        loop {
            tokio::select! {
                biased;
                received = &mut receiving => return received,
                _ = ticks.tick(), if is_heard => {
                    let is_quiet = std::mem::replace(&mut arrived_before, arrived.get()) == arrived_before;
                    let is_starved = is_quiet && is_waiting.load(Ordering::Relaxed);
                    writer.put_bytes(Kind::SnapshotProgress, if is_starved { SNAPSHOT_STARVED } else { b"" });
                    // What has come in whole is installed all the same.
                    is_heard = writer.flush_within(self.context.reply_timeout).await.is_ok();
                }
            }
        }
    }

    /// Receives and installs one snapshot. `is_waiting` is set while this member waits for the next frame.
    async fn receive_snapshot(
        &self,
        begin: &peer::SnapshotBegin,
        total_bytes: u64,
        reader: &mut FrameReader,
        is_waiting: &AtomicBool,
    ) -> io::Result<peer::Vote> {
        let vote = vote_of_another(begin.vote.as_ref(), self.context.id)?;
        let membership = decode_membership(begin.membership.clone())?;
        let meta = SnapshotMeta {
            last_log_id: begin.last.as_ref().map(log_id_of),
            last_membership: StoredMembership::new(begin.membership_at.as_ref().map(log_id_of), membership),
        };
        self.check_history(&vote, meta.last_log_id)?;
        let path = snapshot_path(&*self.disk, &self.snapshot_directory);
        let installed = self.install_snapshot(vote, meta, &path, total_bytes, reader, is_waiting).await;
        if self.disk.try_exists(&path)? {
            // It broke off, or openraft did not want it: it came from a leader of the past, or too late.
            self.disk.remove(&path)?;
        }
        installed
    }

    async fn install_snapshot(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        path: &Path,
        total_bytes: u64,
        reader: &mut FrameReader,
        is_waiting: &AtomicBool,
    ) -> io::Result<peer::Vote> {
        let began = Instant::now();
        let transfer = self.snapshots_begun.fetch_add(1, Ordering::Relaxed) + 1;
        let (mut progress, mut received_bytes) = (Progress::new(0, began), 0);
        tracing::info!("total-bytes" = total_bytes, "receiving database snapshot");
        let mut image = self.create_image(path).await?;
        let thread = self.executor.pass_thread(total_bytes);
        loop {
            is_waiting.store(true, Ordering::Relaxed);
            let frame = match self.next_frame(reader, transfer).await {
                Ok(frame) => frame,
                Err(error) => return Err(self.discard(image, error).await),
            };
            is_waiting.store(false, Ordering::Relaxed);
            match frame.kind {
                Kind::SnapshotData => {
                    received_bytes += frame.body.len() as u64;
                    if let Some(report) = progress.report(received_bytes, total_bytes, Instant::now()) {
                        tracing::info!(
                            "received-bytes" = received_bytes,
                            "total-bytes" = total_bytes,
                            percent = report.percent,
                            "time-left" = report.time_left(),
                            "receiving database snapshot"
                        );
                    }
                    let (disk, directory) = (self.disk.clone(), self.snapshot_directory.clone());
                    let fed = self.executor.blocking_on(&thread, move || {
                        check_space(&*disk, directory)?;
                        image.feed(frame.body)?;
                        Ok(image)
                    });
                    image = fed.await?;
                }
                Kind::SnapshotEnd => break,
                kind => {
                    let error = invalid(format!("{kind:?} frame inside a snapshot"));
                    return Err(self.discard(image, error).await);
                }
            }
        }
        tracing::info!("received-bytes" = received_bytes, took = ?began.elapsed(), "received database snapshot");
        let finishing = Instant::now();
        let (_, collected) = self.executor.blocking(move || image.finish()).await?;
        self.context.metrics.database_fsync.observe(finishing.elapsed());
        self.context.metrics.database_save.observe(began.elapsed());
        let building = move || Ok(collected.map(IndexCollector::finish));
        let index = self.executor.blocking_on(&thread, building).await?;
        drop(thread);
        let snapshot = Snapshot { meta, snapshot: SnapshotData::Received(path.to_owned(), index) };
        let reply = self
            .raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(|fatal| io::Error::other(fatal.to_string()))?;
        Ok(vote_message(&reply.vote))
    }

    /// Starts the database file of a snapshot at `path`.
    async fn create_image(&self, path: &Path) -> io::Result<ImageReader> {
        let (disk, target) = (self.disk.clone(), path.to_owned());
        let creating = self.executor.blocking(move || ImageReader::create(disk, &target));
        let mut image = creating.await?;
        // A simulation must decide the order of all writes to its disk.
        if !self.executor.is_simulated() {
            image.write_in_background();
        }
        // A member with keys derives the new index from its own, so that it never holds two.
        if self.store.view().key_count() == 0 {
            image.collect_index();
        }
        Ok(image)
    }

    /// Drops `image` off the runtime, because that waits for a write and deletes a large file. Returns
    /// `cause`.
    async fn discard(&self, image: ImageReader, cause: io::Error) -> io::Error {
        let dropping = self.executor.blocking(move || {
            drop(image);
            Ok(())
        });
        // It fails only while the runtime shuts down.
        let _ = dropping.await;
        cause
    }

    /// Returns the next frame of the transfer with this number. Only the newest may stall for long, because
    /// the file of one whose sender is gone takes the disk space that its successor needs.
    async fn next_frame(&self, reader: &mut FrameReader, transfer: u64) -> io::Result<Frame> {
        let deadline = Instant::now() + SNAPSHOT_STALL_MAX;
        let may_stall =
            || self.snapshots_begun.load(Ordering::Relaxed) == transfer && Instant::now() < deadline;
        loop {
            match reader.require_unless_silent(self.context.reply_timeout).await {
                Err(error) if error.kind() == io::ErrorKind::TimedOut && may_stall() => {}
                result => return result,
            }
        }
    }
}

/// Fails if a snapshot that is being written to `directory` is about to fill the disk, which would stop the
/// member.
fn check_space(disk: &dyn Disk, directory: PathBuf) -> Result<(), Fault> {
    match DiskSpace::of(disk, &directory) {
        // A snapshot may use most of the reserve, because it can replace a much larger database.
        Some(space) if space.is_below_last_reserve() => Err(Fault::Unusable {
            path: directory,
            what: "the disk has no space for the snapshot beside the database; enlarge it, or compact the cluster".to_owned(),
        }),
        _ => Ok(()),
    }
}

/// Where the next received image is put together: a file that no other transfer uses, under a name of which
/// the next start knows that nothing under it counts.
fn snapshot_path(disk: &dyn Disk, directory: &Path) -> PathBuf {
    let target = directory.join("received");
    // Mutant: two concurrent transfers write into one file.
    if mutant!("snapshots-share-file") {
        return target;
    }
    temporary_beside(disk, &target)
}

#[cfg(test)]
mod tests {
    use kelson_storage::snapshot::remove_leftovers;
    use kelson_storage::testing::FaultyDisk;

    use super::*;

    /// A member killed in the middle of a transfer once kept the file for good: its name was not one that a
    /// start removes.
    #[test]
    fn transfers_at_the_same_time_write_into_files_of_their_own_which_the_next_start_removes() {
        let (disk, directory) = (FaultyDisk::new(), Path::new("/snap"));
        disk.create_directory(directory).unwrap();
        let paths = [(); 2].map(|()| snapshot_path(&disk, directory));
        assert_ne!(paths[0], paths[1]);
        for path in &paths {
            disk.open(path, true).unwrap();
        }
        remove_leftovers(&disk, directory).unwrap();
        assert!(disk.list(directory).unwrap().is_empty());
    }
}
