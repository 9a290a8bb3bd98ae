//! The I/O behind the archiver's actions: proposals to the Raft log, and requests to the bucket. `machine/`
//! decides which action runs when, and `base.rs` takes the bases, which are the archive's full copies.

use std::io;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kelson_raft::node::Node;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::base::envelope;
use kelson_storage::archive::{Boundary, Span};
use kelson_storage::command::{Command, TimelineChange};

use super::Archiver;
use super::lister::Listed;
use super::machine::{Body, Findings, Outcome, SURVEY_SECONDS, Upkeep};
use crate::catalog::Listing;
use crate::name::{Content, File, IdFile};
use crate::{check, deletion, name};

/// Why a member without a recipient writes nothing into a timeline whose files are encrypted.
pub(super) const PLAINTEXT_REFUSAL: &str = "other members encrypt the archive, and this one would write \
    plaintext. Give it their --archive-recipient, or give --allow-plaintext-backups to stop encrypting";

/// Converts an error to its text.
pub(super) fn text<T>(result: io::Result<T>) -> Result<T, String> {
    result.map_err(|error| error.to_string())
}

/// Whether `node` is the only voter of its cluster. No other voter can then make up for its lost writes.
pub fn is_sole_voter(node: &Node) -> bool {
    node.members().iter().all(|member| member.is_learner != (member.id == node.id()))
}

impl Archiver {
    /// Proposes to end the segment that begins after the log index `after`. `archived` is the last index of
    /// the newest segment that this member has found in the bucket.
    pub(super) async fn propose_seal(&self, timeline: u64, after: u64, archived: u64) {
        self.propose(TimelineChange::Seal { timeline, after, archived }).await;
    }

    /// Proposes `change`, and ignores the result. Several members propose the same change, so it can take
    /// effect although this proposal fails. The state machine therefore reads the store, and proposes again
    /// if the change is still missing.
    async fn propose(&self, change: TimelineChange) {
        let _ = self.node.propose(Command::Timeline(change)).await;
    }

    /// Fails if this member would add the first unencrypted file to `timeline`, whose files are encrypted.
    pub(super) async fn refuse_plaintext(&self, timeline: u64) -> io::Result<()> {
        if !self.may_leak() {
            return Ok(());
        }
        // A listing from before the timeline's first file shows nothing, and the next one can be an hour
        // away.
        if (self.listed_encryption.lock()).is_none_or(|(listed, _)| listed != timeline) {
            self.files(timeline).await?;
        }
        self.refuse_listed_encryption(timeline)
    }

    /// Whether this member writes plaintext without being asked to.
    pub(super) fn may_leak(&self) -> bool {
        !self.recipients.encrypts() && !self.allows_plaintext
    }

    fn refuse_listed_encryption(&self, timeline: u64) -> io::Result<()> {
        match self.may_leak() && *self.listed_encryption.lock() == Some((timeline, true)) {
            true => Err(io::Error::other(PLAINTEXT_REFUSAL)),
            false => Ok(()),
        }
    }

    /// Lists the files of `timeline`, and remembers whether they are encrypted and which id files are
    /// missing.
    async fn files(&self, timeline: u64) -> io::Result<Listed> {
        let listed = self.lister.list(&*self.bucket, timeline, self.rules.seconds(SURVEY_SECONDS)).await?;
        if let Some(id_files) = &listed.id_files {
            let wanted = self.cluster_ids.iter().map(|&cluster_id| IdFile { timeline, cluster_id });
            *self.missing_id_files.lock() = wanted.filter(|file| !id_files.contains(file)).collect();
        }
        let listing = &listed.listing;
        let has_files = listing.files().next().is_some();
        *self.listed_encryption.lock() =
            has_files.then(|| (timeline, listing.files().all(|file| file.is_encrypted)));
        Ok(listed)
    }

    /// Compresses and encrypts a segment. The upload needs that, and so does the queue when it must save
    /// memory. If both ask for the same segment, the second gets the result of the first.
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

    /// Uploads a segment. With `is_first`, this member is the leader and the segment is new, so no other
    /// member has uploaded it. Otherwise the upload is skipped if the bucket has the segment.
    pub(super) async fn upload(&self, span: Span, body: Body, is_first: bool) -> io::Result<()> {
        self.put_if_missing(span, body, is_first).await?;
        self.put_id_files(span.timeline).await;
        // The cached file is no longer needed. If the lock is taken, `pack` is about to replace that file
        // anyway.
        if let Ok(mut newest) = self.newest_file.try_lock() {
            newest.take_if(|(packed, _)| *packed == span);
        }
        Ok(())
    }

    /// Writes the missing id files of `timeline`. A failure must not hold up the segments, so it is only
    /// logged, and the next listing leads to another attempt.
    async fn put_id_files(&self, timeline: u64) {
        let missing: Vec<_> =
            self.missing_id_files.lock().extract_if(.., |file| file.timeline == timeline).collect();
        for name in missing.iter().map(IdFile::name) {
            let content =
                Bytes::from_static(b"The name of this file has the id of this timeline's cluster.\n");
            if let Err(error) = self.put(&name, content).await {
                tracing::warn!(name, %error, "cannot record the cluster id in the archive");
            }
        }
    }

    async fn put_if_missing(&self, span: Span, body: Body, is_first: bool) -> io::Result<()> {
        let name = Content::Segment(span).name(self.recipients.encrypts());
        if !is_first && self.bucket.exists(&name).await? {
            return Ok(());
        }
        // An encrypted segment has another name. A member without a recipient must not add a plaintext copy
        // beside it.
        let encrypted = Content::Segment(span).name(true);
        if !is_first && name != encrypted && self.bucket.exists(&encrypted).await? {
            if !self.has_met_encryption.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    "other members encrypt the archive, and this one would write plaintext as the leader; give it --archive-recipient"
                );
            }
            return Ok(());
        }
        self.refuse_plaintext(span.timeline).await?;
        let file = match body {
            Body::Records(records) => self.pack(span, records).await?,
            Body::File(file) => file,
        };
        self.put(&name, file).await
    }

    /// Writes a file, unless the archive has it already.
    pub(super) async fn put_new(&self, name: &str, content: Bytes) -> io::Result<()> {
        if self.bucket.exists(name).await? { Ok(()) } else { self.put(name, content).await }
    }

    async fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        self.accept_immutable(name, self.bucket.put(name, content).await).await
    }

    /// Returns the result of the upload of `name`. It counts as a success if another member was faster, and
    /// the bucket lets no file be replaced.
    pub(super) async fn accept_immutable(&self, name: &str, written: io::Result<()>) -> io::Result<()> {
        match written {
            Err(error) if deletion::is_lock(&error.to_string()) && self.bucket.exists(name).await? => Ok(()),
            written => written,
        }
    }

    /// Uploads the open segment as far as it has come. The same tail from several members has one name.
    pub(super) async fn upload_tail(&self) -> io::Result<()> {
        let Some(tail) = self.node.reader().feed().tail() else {
            return Ok(());
        };
        let (content, recipients) = (Content::Tail(tail.span), self.recipients.clone());
        // Other members encrypt the archive, and this one must not add plaintext.
        if !recipients.encrypts() && self.has_met_encryption.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.refuse_plaintext(tail.span.timeline).await?;
        let name = content.name(recipients.encrypts());
        let file = spawn_blocking(move || envelope::pack(&tail.chunks, &content.label(), &recipients, false))
            .await??;
        self.put_new(&name, file).await?;
        tracing::info!(
            revision = tail.span.to.revision,
            "archived the last changes, because this member has no leader"
        );
        Ok(())
    }

    /// Saves the encoded proofs of what the bucket holds, so that they outlast a restart.
    pub(super) async fn remember(&self, bytes: Vec<u8>) -> Outcome {
        let save = self.memory.save.clone();
        // It fails only while the runtime shuts down.
        let _ = spawn_blocking(move || save(bytes)).await;
        Outcome::Remembered
    }

    /// Runs one piece of work on a timeline as a whole.
    pub(super) async fn upkeep(&self, upkeep: Upkeep) -> Outcome {
        match upkeep {
            Upkeep::Begin { replaces } => {
                let (id, time_ms) = (self.executor.random().max(1), self.executor.unix_micros() / 1000);
                self.propose(TimelineChange::Begin { id, replaces, time_ms }).await;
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

    /// Lists the files of `timeline`, and checks which of them belong to this member's history.
    async fn list(&self, timeline: u64) -> io::Result<Box<Findings>> {
        if self.needs_precedent.load(Ordering::Relaxed) {
            if !check::has_plaintext(&*self.bucket).await? {
                return Err(io::Error::other(check::plaintext_refusal("--archive-url")));
            }
            self.needs_precedent.store(false, Ordering::Relaxed);
        }
        let Listed { listing, age, .. } = self.files(timeline).await?;
        self.refuse_listed_encryption(timeline)?;
        // A listed segment was committed before the listing. After this read barrier, the member has
        // therefore applied it, unless it stems from another history.
        let is_fresh = self.node.read_index().await.is_ok();
        let store = self.node.reader();
        let compare = |end: Boundary| {
            let is_kept = || self.kept_boundaries.lock().contains(&(timeline, end.state())).then_some(true);
            Some((end, store.feed().has_passed(timeline, &end).or_else(is_kept)?))
        };
        let passed = listing.ends().filter_map(compare).collect();
        let is_current = store.timeline().is_some_and(|current| current.id == timeline);
        if is_fresh && is_current {
            self.report_lost_changes(&listing)?;
        }
        let members = self.node.members();
        let peers = members.iter().filter_map(|member| self.node.peer_status(member.id));
        Ok(Box::new(Findings {
            passed: (is_fresh && is_current).then_some(passed),
            has_peers: members.len() > 1,
            peers_retention: peers.map(|peer| peer.archive_retention).max().unwrap_or_default(),
            data_bytes: store.projected_in_use(),
            listing,
            age,
        }))
    }

    /// Fails, and reports that to [`Options::lost_revisions`](super::Options::lost_revisions), if `listing`
    /// has changes that the only voter has not made. The member must have passed a read barrier since the
    /// listing.
    ///
    /// The failure keeps the cluster in this timeline. So if the member crashes before it has raised its
    /// revision, its next start finds the same proof.
    fn report_lost_changes(&self, listing: &Listing) -> io::Result<()> {
        let Some(receiver) = self.lost_revisions.as_ref().filter(|_| is_sole_voter(&self.node)) else {
            return Ok(());
        };
        let store = self.node.reader();
        let highest = listing.files().map(|file| file.content.revision()).max().unwrap_or(0);
        // The member may have served clients while the archive was down, and so have passed that revision.
        let is_foreign_change = |Span { from, to, .. }| {
            from.revision < to.revision && store.feed().has_passed(listing.id, &to) == Some(false)
        };
        if highest <= store.revision() && !listing.links.iter().map(|link| link.span).any(is_foreign_change) {
            return Ok(());
        }
        // A full or closed channel means that the member is stopping already.
        let _ = receiver.try_send(highest);
        Err(io::Error::other("it has changes that this cluster has not made"))
    }

    /// Deletes `files`, and what interrupted writes have left in the directories of `timeline`.
    async fn prune(&self, timeline: u64, files: Vec<File>) -> io::Result<()> {
        let deleted = deletion::delete(&*self.bucket, &files, |_| ()).await;
        if deleted.is_ok() && !files.is_empty() {
            tracing::info!(files = files.len(), "pruned the archive");
        }
        for kind in ["base", "log"] {
            let directory = format!("{}/{kind}", name::directory(timeline));
            if let Err(error) = self.bucket.tidy(&directory).await {
                return deleted.and(Err(error));
            }
        }
        deleted
    }
}
