//! Snapshots: building, reading and installing them.
//!
//! A snapshot is the database at a durable checkpoint, so building one only forces a checkpoint. Its data
//! bypasses openraft: the sender streams it from a [`SnapshotSource`], and the receiver replaces its database
//! file with the one that it has assembled.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kelson_storage::cover;
use kelson_storage::error::Fault;
use kelson_storage::fail_point;
use kelson_storage::revision::LogPosition;
use kelson_storage::snapshot;
use kelson_storage::snapshot::{ImageWriter, Version};
use kelson_storage::store::ReceivedIndex;
use kelson_storage::sys::pass_thread::PassThread;
use kelson_storage::tables::Tables;
use openraft::RaftSnapshotBuilder;
use openraft::storage::Snapshot;

use super::storage_thread::StorageThread;
use super::{LeaseChange, Memberships, StateMachine};
use crate::amnesia::restore;
use crate::metrics::InFlight;
use crate::runtime::executor::{Blocked, Executor};
use crate::type_config::{SnapshotMeta, TypeConfig, log_id, position};

/// The handle that openraft passes around in place of a snapshot's data.
pub(crate) enum SnapshotData {
    /// This member's own durable checkpoint, at whichever position it has when a transfer begins.
    Checkpoint,
    /// A verified database file from the leader that is not yet installed, and its index if that was
    /// collected on arrival.
    Received(PathBuf, Option<Box<ReceivedIndex>>),
}

/// Reads snapshots of the current durable checkpoint, off the runtime.
#[derive(Clone)]
pub(crate) struct SnapshotSource {
    storage: StorageThread,
    executor: Executor,
    open: Arc<dyn Fn(Version) -> Result<ImageWriter, Fault> + Send + Sync>,
}

impl SnapshotSource {
    /// Creates a source that calls `open` after each checkpoint that it forces.
    pub(crate) fn new(
        storage: StorageThread,
        executor: Executor,
        open: Arc<dyn Fn(Version) -> Result<ImageWriter, Fault> + Send + Sync>,
    ) -> Self {
        Self { storage, executor, open }
    }

    /// Forces a durable checkpoint and opens it as a stream of `version`.
    pub(crate) async fn open(&self, version: Version) -> io::Result<ImageWriter> {
        self.storage.checkpoint().await.ok_or_else(|| io::Error::other("the storage thread has stopped"))?;
        let open = self.open.clone();
        Ok(self.executor.blocking(move || open(version)).await?)
    }

    /// Returns the thread on which all frames of `image` are read.
    pub(crate) fn thread_for(&self, image: &ImageWriter) -> PassThread {
        self.executor.pass_thread(image.estimated_bytes())
    }

    /// Returns `image` and its next frame, or `None` at its end. `image` moves to `thread` and back.
    pub(crate) async fn next_frame(
        &self,
        thread: &PassThread,
        mut image: ImageWriter,
    ) -> io::Result<(ImageWriter, Option<Bytes>)> {
        let read = self.executor.blocking_on(thread, move || {
            let frame = image.next_frame()?;
            Ok((image, frame))
        });
        Ok(read.await?)
    }
}

/// Builds a snapshot for openraft by reporting the position of a durable checkpoint.
pub(crate) struct SnapshotBuilder {
    pub(super) storage: StorageThread,
    /// The newest durable checkpoint at the time of the request. Only if there is none is one forced.
    pub(super) durable: Option<LogPosition>,
    pub(super) memberships: Memberships,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(
        &mut self,
    ) -> Result<openraft::alias::SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        let durable = match self.durable {
            Some(durable) => Some(durable),
            None => self.storage.checkpoint().await,
        };
        let durable = durable.ok_or_else(|| io::Error::other("the storage thread has stopped"))?;
        let last_membership = self.memberships.at(Some(durable));
        Ok(Snapshot {
            meta: SnapshotMeta { last_log_id: Some(log_id(durable)), last_membership },
            snapshot: SnapshotData::Checkpoint,
        })
    }
}

impl StateMachine {
    /// Returns openraft's description of the checkpoint at `at`.
    pub(super) fn snapshot_at(
        &mut self,
        at: Option<LogPosition>,
    ) -> openraft::alias::SnapshotOf<TypeConfig, SnapshotData> {
        Snapshot {
            meta: SnapshotMeta { last_log_id: at.map(log_id), last_membership: self.memberships.at(at) },
            snapshot: SnapshotData::Checkpoint,
        }
    }

    /// Keeps the database, which is at position `own`, under another name before it is replaced by a snapshot
    /// from a restored cluster. It may hold the only copy of writes that the restore lost, and a snapshot
    /// does not show whether that is so.
    async fn keep_database(&mut self, own: LogPosition) -> io::Result<()> {
        let stopped = || io::Error::other("the storage thread has stopped");
        self.storage.checkpoint().await.ok_or_else(stopped)?;
        let (disk, database) = (self.disk.clone(), self.database.clone());
        let member = database.ancestors().nth(2).unwrap_or(&database).to_owned();
        let kept = member.join(format!("before-restore-{}-{}.db", own.term, own.index));
        tracing::warn!(
            path = %kept.display(),
            "the cluster was restored since this member last ran; keeping its database, which may have writes that the \
             cluster lacks"
        );
        let keep = move || {
            // An attempt that crashed may have linked it already.
            if !disk.try_exists(&kept)? {
                std::fs::hard_link(&database, &kept)?;
            }
            disk.sync_directory(&member)
        };
        let path = self.database.clone();
        let keeping =
            self.executor.blocking(move || keep().map_err(|source| Fault::io("link", &path, source)));
        keeping.await.map_err(|blocked| match blocked {
            Blocked::Fault(fault) => self.stop(fault),
            interrupted => interrupted.into(),
        })
    }

    /// Replaces the database with a received snapshot.
    ///
    /// The log first announces the snapshot, then the file is replaced, and then the log is purged. Recovery
    /// handles a crash between any two of these steps.
    pub(super) async fn install(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> Result<(), io::Error> {
        let SnapshotData::Received(received, index) = data else {
            // At startup openraft passes this member's own checkpoint back. The store was opened from it, so
            // there is nothing to do.
            return Ok(());
        };
        let metrics = self.metrics.clone();
        let _applying = InFlight::new(&metrics.snapshots_applying);
        let announced = meta.last_log_id.as_ref().map(position);
        if let Some((own, upto)) = self.store().applied().zip(announced)
            && restore::lies_between(own, upto)
        {
            self.keep_database(own).await?;
        }
        // The announcement is durable before the database is replaced. After a crash, recovery could
        // otherwise take a log that ends before the database for one that has lost segments.
        if let Some(upto) = announced {
            self.log.announce(upto).await?;
        }
        let store = self.store.take().expect("openraft installs one snapshot at a time");
        let (storage, log) = (self.storage.clone(), self.log.clone());
        let disk = self.disk.clone();
        let database = self.database.clone();
        let cache = self.cache;
        let replacing = self.executor.blocking(move || {
            storage.replace(move || {
                let mut store = store;
                fail_point!("raftBeforeApplySnap");
                snapshot::install(disk.as_ref(), &received, &database)?;
                fail_point!("applyBeforeOpenSnapshot");
                let tables = Tables::open(disk.clone(), &database, cache.tables)?;
                let has_unread_rows = index.is_some();
                store.replace_indexed(tables, index)?;
                fail_point!("raftAfterApplySnap");
                let durable = store.applied();
                if let Some(at) = durable {
                    // Record this while the storage thread is locked out. Its next step reports this position
                    // as durable, which would otherwise be ahead of the applied mark.
                    log.watermarks().restored(at.index);
                }
                let mut checkpointer = store.checkpointer();
                if has_unread_rows {
                    checkpointer.check_rows()?;
                }
                Ok((store, checkpointer, durable))
            })
        });
        let store = replacing.await.map_err(|blocked| match blocked {
            Blocked::Fault(fault) => self.stop(fault),
            Blocked::Interrupted(_) => io::Error::other(format!("snapshot installation: {blocked}")),
        })?;
        if let Some(upto) = store.applied() {
            // The log is purged only now, because the old database needed its entries. The purge must also
            // precede the next apply, because the announcement explains only a database at exactly `upto`.
            self.log.begin_after(upto).await?;
        }
        cover!("snapshot_installed");
        tracing::info!(applied = ?store.applied(), "installed a snapshot from the leader");
        self.feeds.hashes.clear();
        if let Some(at) = store.applied() {
            self.feeds.hashes.record(at, store.rolling_hash());
        }
        self.store = Some(store);
        self.memberships.add(meta.last_membership.clone());
        self.feeds.membership.send_replace(Arc::new(meta.last_membership.clone()));
        let _ = self.feeds.leases.send(LeaseChange::Reset);
        self.publish();
        Ok(())
    }
}
