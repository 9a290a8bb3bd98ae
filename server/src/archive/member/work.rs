//! The archiver's work on the bucket and the log, apart from bases. It decides nothing.

use std::io;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kelson_storage::archive::Span;
use kelson_storage::command::{Command, TimelineChange};

use super::Archiver;
use super::machine::{Body, Findings, Outcome, Upkeep};
use crate::archive::catalog::Catalog;
use crate::archive::name::{self, Content, File};
use crate::base::blocking::spawn_blocking;
use crate::base::envelope;

/// Converts an error to its text.
pub(super) fn text<T>(result: io::Result<T>) -> Result<T, String> {
    result.map_err(|error| error.to_string())
}

impl Archiver {
    /// Proposes the end of the segment that begins at `after`. The store shows whether it has ended.
    pub(super) async fn propose_seal(&self, timeline: u64, after: u64, archived: u64) {
        self.propose(TimelineChange::Seal {
            timeline,
            after,
            archived,
        })
        .await;
    }

    async fn propose(&self, change: TimelineChange) {
        // Another member's proposal does as well, so only the state tells whether one is still needed.
        let _ = self.node.propose(Command::Timeline(change)).await;
    }

    /// Compresses and encrypts a segment. Its upload and the queue can both ask for that, and then share one result.
    pub(super) async fn pack(&self, span: Span, records: Vec<Bytes>) -> io::Result<Bytes> {
        let mut newest = self.newest_file.lock().await;
        if let Some((_, file)) = newest.take().filter(|(packed, _)| *packed == span) {
            return Ok(file);
        }
        let (label, recipients) = (Content::Segment(span).label(), self.recipients.clone());
        let is_behind = self.is_behind.load(Ordering::Relaxed);
        let file = spawn_blocking(move || envelope::pack(&records, &label, &recipients, is_behind)).await??;
        *newest = Some((span, file.clone()));
        Ok(file)
    }

    /// Uploads a segment, unless another member has had time to and has done so.
    pub(super) async fn upload(&self, span: Span, body: Body, is_first: bool) -> io::Result<()> {
        self.put_if_missing(span, body, is_first).await?;
        // If the lock is taken, another file is about to replace this one.
        if let Ok(mut newest) = self.newest_file.try_lock() {
            newest.take_if(|(packed, _)| *packed == span);
        }
        Ok(())
    }

    async fn put_if_missing(&self, span: Span, body: Body, is_first: bool) -> io::Result<()> {
        let name = Content::Segment(span).name(self.recipients.encrypts());
        if !is_first && self.bucket.exists(&name).await? {
            return Ok(());
        }
        let encrypted = Content::Segment(span).name(true);
        if !is_first && name != encrypted && self.bucket.exists(&encrypted).await? {
            if !self.has_met_encryption.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    "other members encrypt the archive, and this one would write plaintext as the leader; give it --archive-recipient"
                );
            }
            return Ok(());
        }
        let file = match body {
            Body::Records(records) => self.pack(span, records).await?,
            Body::File(file) => file,
        };
        self.bucket.put(&name, file).await
    }

    pub(super) async fn remember(&self, bytes: Vec<u8>) -> Outcome {
        let save = self.memory.save.clone();
        // It fails only while the runtime shuts down.
        let _ = spawn_blocking(move || save(bytes)).await;
        Outcome::Remembered
    }

    pub(super) async fn upkeep(&self, upkeep: Upkeep) -> Outcome {
        match upkeep {
            Upkeep::Begin { replaces } => {
                let (id, time_ms) = (self.executor.random().max(1), self.executor.unix_micros() / 1000);
                self.propose(TimelineChange::Begin {
                    id,
                    replaces,
                    time_ms,
                })
                .await;
                Outcome::Begun
            }
            Upkeep::List { timeline } => Outcome::Listed(text(self.list(timeline).await)),
            Upkeep::Probe(file) => Outcome::Probed {
                is_gone: self.bucket.exists(&file.name()).await.is_ok_and(|exists| !exists),
            },
            Upkeep::TakeBase { timeline } => {
                let taken = self.take_base(timeline).await;
                self.has_base_failed.store(taken.is_err(), Ordering::Relaxed);
                Outcome::BaseTaken(text(taken))
            }
            Upkeep::Prune { timeline, files } => Outcome::Pruned(text(self.prune(timeline, files).await)),
        }
    }

    async fn list(&self, timeline: u64) -> io::Result<Box<Findings>> {
        let mut catalog = Catalog::list(&*self.bucket, Some(timeline)).await?;
        let listing = catalog.timelines.pop().unwrap_or_default();
        // After the barrier this member has applied every segment of its own history that was listed.
        let is_fresh = self.node.read_index().await.is_ok();
        let store = self.node.reader();
        let place = |end| Some((end, store.feed().has_passed(timeline, &end)?));
        let passed = listing.ends().filter_map(place).collect();
        let is_current = store.timeline().is_some_and(|current| current.id == timeline);
        Ok(Box::new(Findings {
            passed: (is_fresh && is_current).then_some(passed),
            has_peers: self.node.members().len() > 1,
            data_bytes: store.projected_in_use(),
            listing,
        }))
    }

    async fn prune(&self, timeline: u64, files: Vec<File>) -> io::Result<()> {
        for batch in File::deletions(&files) {
            self.bucket.delete(batch.iter().map(File::name).collect()).await?;
        }
        if !files.is_empty() {
            tracing::info!(files = files.len(), "pruned the archive");
        }
        for kind in ["base", "log"] {
            self.bucket
                .tidy(&format!("{}/{kind}", name::directory(timeline)))
                .await?;
        }
        Ok(())
    }
}
