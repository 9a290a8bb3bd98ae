//! Keeps the segments that a stop leaves unarchived, and delivers them to their timelines after the next
//! start.
//!
//! Much can happen in between: other members upload the same segments, the disk is copied, a recovery begins
//! another timeline, or the member gets another archive. So a kept segment is uploaded only where a listing
//! shows that it belongs ([`missing`]). The others are deleted if this is the archive that they were meant
//! for. Otherwise they wait for that archive, until a start finds them older than the retention.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::base::envelope::{self, Recipients};
use tracing::{info, warn};

use super::Archiver;
use super::machine::Body;
use super::unarchived::{Batch, Unarchived};
use super::work::PLAINTEXT_REFUSAL;
use crate::catalog::{Catalog, Listing};
use crate::name::{self, Content, File};

/// Most uploads of kept segments in flight. An outage of a day leaves 17,000.
const UPLOADS_MAX: usize = 8;

impl Archiver {
    /// Runs `work` on the directory of kept segments, on a thread that may block.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(Unarchived) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let unarchived = self.memory.unarchived.clone().ok_or(io::ErrorKind::Unsupported)?;
        spawn_blocking(move || work(unarchived)).await?
    }

    /// Writes `segments` to the member's disk, and returns how many of them fit.
    pub(super) async fn keep(&self, segments: Vec<(Content, Body)>) -> io::Result<usize> {
        let (url, recipients) = (self.memory.url.clone(), self.recipients.clone());
        let pack = move |(content, body): (Content, Body)| {
            let file = File { content, is_encrypted: recipients.encrypts(), bytes: 0 };
            match body {
                Body::File(packed) => Ok((file, packed)),
                Body::Records(records) => {
                    envelope::pack(&records, &content.label(), &recipients, true).map(|packed| (file, packed))
                }
            }
        };
        self.on_disk(move |unarchived| {
            unarchived.write(&url, &segments.into_iter().map(pack).collect::<io::Result<Vec<_>>>()?)
        })
        .await
    }

    /// Looks at what earlier processes have kept, and returns its timelines; `None` if there is nothing.
    pub(super) async fn find_kept(&self) -> Option<BTreeSet<u64>> {
        self.memory.unarchived.as_ref()?;
        let batches = self.on_disk(|unarchived| unarchived.read()).await;
        let batches = batches
            .inspect_err(|error| warn!(%error, "cannot read the changes in member/unarchived"))
            .ok()?;
        let mut timelines = BTreeSet::new();
        for batch in &batches {
            if batch.is_damaged && !batch.is_set_aside {
                warn!(
                    path = %batch.path.display(),
                    readable = batch.files.len(),
                    "some kept changes are corrupt, or their encryption key is gone; the archive has a gap unless \
                     another member uploads them"
                );
            }
            for (file, _) in &batch.files {
                timelines.insert(file.content.timeline());
                if let Content::Segment(span) = file.content {
                    let ends = [span.from, span.to].map(|end| (span.timeline, end.state()));
                    self.kept_boundaries.lock().extend(ends);
                }
            }
        }
        (!batches.is_empty()).then_some(timelines)
    }

    /// Uploads the kept segments, and deletes the batches that are no longer needed. `own` is the timeline
    /// that the member has found to be its history's. It is safe to repeat.
    pub(super) async fn deliver(&self, own: u64) -> io::Result<()> {
        let batches = self.on_disk(|unarchived| unarchived.read()).await?;
        let mut timelines = BTreeMap::<u64, BTreeMap<File, Bytes>>::new();
        for (file, packed) in batches.iter().flat_map(|batch| &batch.files) {
            timelines.entry(file.content.timeline()).or_default().insert(*file, packed.clone());
        }
        let mut archived = BTreeSet::new();
        for (timeline, kept) in timelines {
            archived.extend(self.deliver_to(timeline, kept, timeline == own).await?);
        }
        for batch in batches {
            self.dispose_of(batch, &archived).await?;
        }
        Ok(())
    }

    /// Uploads those of `kept` that `timeline` is missing, and returns all that it then has.
    async fn deliver_to(
        &self,
        timeline: u64,
        mut kept: BTreeMap<File, Bytes>,
        is_own: bool,
    ) -> io::Result<Vec<Content>> {
        let listing = Catalog::list(&*self.bucket, Some(timeline)).await?.timelines.pop().unwrap_or_default();
        let missing = missing(&listing, kept.keys().copied(), is_own);
        let has_plaintext = missing.iter().any(|file| !file.is_encrypted);
        if has_plaintext && self.may_leak() && listing.files().all(|file| file.is_encrypted) {
            return Err(io::Error::other(PLAINTEXT_REFUSAL));
        }
        let uploads: Vec<_> = missing
            .iter()
            .filter_map(|file| kept.remove(file).map(|packed| self.upload_kept(*file, packed)))
            .collect();
        stream::iter(uploads).buffered(UPLOADS_MAX).try_collect::<()>().await?;
        if !missing.is_empty() {
            let timeline = name::directory(timeline);
            info!(timeline, segments = missing.len(), "archived the changes that were kept on disk");
        }
        Ok(listing.files().chain(missing).map(|file| file.content).collect())
    }

    async fn upload_kept(&self, file: File, packed: Bytes) -> io::Result<()> {
        if file.is_encrypted || !self.recipients.encrypts() {
            return self.put_new(&file.name(), packed).await;
        }
        // The member has got a recipient since.
        let (label, recipients) = (file.content.label(), self.recipients.clone());
        let encrypted = spawn_blocking(move || encrypt(&packed, &label, &recipients)).await??;
        self.put_new(&file.content.name(true), encrypted).await
    }

    /// Deletes `batch`, unless another archive may still need it. This one has the files in `archived`.
    async fn dispose_of(&self, batch: Batch, archived: &BTreeSet<Content>) -> io::Result<()> {
        let left: Vec<_> = batch
            .files
            .iter()
            .filter_map(|(file, _)| match file.content {
                Content::Segment(span) if !archived.contains(&file.content) => Some(span),
                _ => None,
            })
            .collect();
        // The operator may go back to the data from before a restore.
        if batch.is_set_aside && (batch.is_damaged || !left.is_empty()) {
            return Ok(());
        }
        if let Some(newest) = left.last() {
            let age_ms = (self.executor.unix_micros() / 1000).saturating_sub(newest.to.time_ms);
            let is_expired = u128::from(age_ms) > self.rules.retention.as_millis();
            let (path, segments) = (batch.path.display().to_string(), left.len());
            if let Some(url) = batch.url.as_ref().filter(|url| **url != self.memory.url && !is_expired) {
                warn!(path, segments, url, "keeping changes on disk that are meant for another archive");
                return Ok(());
            }
            warn!(path, segments, "deleting kept changes that continue nothing in the archive");
        }
        spawn_blocking(move || batch.remove()).await?
    }
}

fn encrypt(packed: &[u8], label: &str, recipients: &Recipients) -> io::Result<Bytes> {
    let mut records = Vec::new();
    envelope::open(packed, label, None)?.read_to_end(&mut records)?;
    envelope::pack(&[records.into()], label, recipients, false)
}

/// Returns those of `kept` that belong into `listing` and are not there yet, oldest first.
///
/// * None does if they would fork the timeline, because another history has continued it.
/// * None that precedes all files does. It has expired, or its timeline was deleted or is in another archive.
/// * Unless the timeline `is_own`, each must continue a listed segment, which proves that it is of the same
///   history. In its own, a member also uploads those after a gap, which its peers may fill.
fn missing(listing: &Listing, kept: impl Iterator<Item = File>, is_own: bool) -> Vec<File> {
    let listed: BTreeSet<_> = listing.files().map(|file| file.content).collect();
    let oldest = listed.iter().map(Content::first_index).min().unwrap_or(u64::MAX);
    let is_new = |file: &File| {
        !listed.contains(&file.content) && file.content.span().is_some_and(|span| span.to.index > oldest)
    };
    let merged = Catalog::with_tails(listing.files().chain(kept.filter(is_new))).timelines.pop();
    let Some(merged) = merged.filter(|merged| !merged.is_forked) else {
        return Vec::new();
    };
    let (mut belongs, mut missing) = (Vec::<bool>::new(), Vec::new());
    for link in &merged.links {
        let is_listed = listed.contains(&link.file().content);
        let is_missing = !is_listed && (is_own || link.parent.is_some_and(|parent| belongs[parent]));
        belongs.push(is_listed || is_missing);
        missing.extend(is_missing.then(|| link.file()));
    }
    missing
}

#[cfg(test)]
mod tests {
    use kelson_storage::archive::{Boundary, Span};

    use super::*;
    use crate::member::tests::{base, segment, span};

    fn numbers(listed: &[File], kept: &[File], is_own: bool) -> Vec<u64> {
        let listing = Catalog::of(listed.iter().copied()).timelines.pop().unwrap_or_default();
        let missing = missing(&listing, kept.iter().copied(), is_own);
        missing.iter().map(|file| file.content.first_index() / 10).collect()
    }

    #[test]
    fn a_kept_segment_goes_only_where_it_extends_its_own_history() {
        let kept = [3, 4, 6].map(segment);
        let encrypted = File { is_encrypted: true, ..segment(3) };
        let foreign = Span { to: Boundary { hash: 1, ..span(3).to }, ..span(3) };
        let foreign = File { content: Content::Segment(foreign), ..segment(3) };
        // What the archive has, and what is missing from the member's own timeline and from a former one.
        let cases: [(&[File], &[u64], &[u64]); 8] = [
            (&[segment(2)], &[3, 4, 6], &[3, 4]),
            (&[segment(2), segment(5), segment(7)], &[3, 4, 6], &[3, 4, 6]),
            (&[segment(2), encrypted], &[4, 6], &[4]),
            (&[segment(1), segment(7)], &[3, 4, 6], &[]),
            (&[base(4), segment(7)], &[4, 6], &[]),
            (&[segment(2), foreign], &[], &[]),
            (&[segment(7)], &[], &[]),
            (&[], &[], &[]),
        ];
        for (listed, own, former) in cases {
            assert_eq!(numbers(listed, &kept, true), own, "{listed:?}");
            assert_eq!(numbers(listed, &kept, false), former, "{listed:?}");
        }
    }

    #[test]
    fn a_kept_tail_is_uploaded_unless_its_segment_was() {
        let tail = Span { to: Boundary { index: 35, ..span(3).from }, ..span(3) };
        let kept = [segment(2), File { content: Content::Tail(tail), ..segment(3) }];
        assert_eq!(numbers(&[segment(1)], &kept, false), [2, 3]);
        assert_eq!(numbers(&[segment(1), segment(3)], &kept, false), [2]);
    }
}
