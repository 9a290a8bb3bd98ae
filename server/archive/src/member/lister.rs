//! [`Lister`]: lists a timeline, and only its new files while the member has to repeat that.
//!
//! A week of a busy cluster has 121,000 files, and each thousand is a billed request. A member lists them all
//! once an hour, whether it leads or not, because only that shows a deleted segment, or the files of a copy
//! of the cluster that lags. While it waits for a base, a quorum or a deletion, it lists more often. It then
//! remembers the older segments, and asks only for the bases and for the segments that follow the restorable
//! ones.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::bucket::Bucket;
use crate::catalog::{Catalog, Listing};
use crate::name::{self, File, IdFile};

/// The older segments from which it pays to remember them. A listing of the new files takes two requests.
const REMEMBERED_FILES_MIN: usize = 2000;

/// Most new files. With more, the whole timeline is listed, which has a limit of its own.
const NEW_FILES_MAX: usize = 100_000;

/// The files of a timeline.
pub(super) struct Listed {
    pub listing: Listing,
    /// `None` if only the new files were listed.
    pub id_files: Option<Vec<IdFile>>,
    /// The time since the older segments were listed.
    pub age: Duration,
}

/// What remains of the last whole listing.
struct Remembered {
    timeline: u64,
    listed_at: Instant,
    /// The log index from which segments are listed again.
    index: u64,
    /// The segments and tails that begin before it.
    older: Vec<File>,
    /// The other files. If one of them is gone, the older ones may be too.
    newer: Vec<File>,
}

#[derive(Default)]
pub(super) struct Lister(Mutex<Option<Arc<Remembered>>>);

impl Lister {
    /// Lists `timeline`. It relies on no earlier listing that is older than `age_max`.
    pub(super) async fn list(
        &self,
        bucket: &dyn Bucket,
        timeline: u64,
        age_max: Duration,
    ) -> io::Result<Listed> {
        let remembered = self.0.lock().clone();
        if let Some(known) = remembered
            && known.timeline == timeline
            && known.listed_at.elapsed() < age_max
            && let Some(listing) = known.with_new_files(bucket).await?
        {
            return Ok(Listed { listing, id_files: None, age: known.listed_at.elapsed() });
        }
        self.forget();
        let mut catalog = Catalog::list(bucket, Some(timeline)).await?;
        let listing = catalog.timelines.pop().unwrap_or_default();
        *self.0.lock() = Remembered::of(&listing).map(Arc::new);
        Ok(Listed { listing, id_files: Some(catalog.id_files), age: Duration::ZERO })
    }

    /// Frees the memory of the older segments, so that the next listing is whole.
    pub(super) fn forget(&self) {
        *self.0.lock() = None;
    }
}

impl Remembered {
    fn of(listing: &Listing) -> Option<Self> {
        // Other members may still fill a gap after the restorable segments.
        let link = listing.links.iter().rfind(|link| link.is_restorable).or(listing.links.last())?;
        let index = link.span.from.index;
        let (older, newer): (Vec<_>, _) = listing.files().partition(|file| is_older(file, index));
        let remembered = Self { timeline: listing.id, listed_at: Instant::now(), index, older, newer };
        (remembered.older.len() >= REMEMBERED_FILES_MIN).then_some(remembered)
    }

    /// Returns the present listing; `None` if that needs a whole one.
    async fn with_new_files(&self, bucket: &dyn Bucket) -> io::Result<Option<Listing>> {
        let [bases, log] = ["base", "log"].map(|kind| format!("{}/{kind}", name::directory(self.timeline)));
        let offset = name::before_segments(self.timeline, self.index);
        let mut names = bucket.list(&bases).chain(bucket.list_after(&log, &offset));
        let mut newer = BTreeSet::new();
        while let Some((name, bytes)) = names.try_next().await? {
            newer.extend(File::parse(&name, bytes).filter(|file| !is_older(file, self.index)));
            if newer.len() > NEW_FILES_MAX {
                return Ok(None);
            }
        }
        if !self.newer.iter().all(|file| newer.contains(file)) {
            return Ok(None);
        }
        Ok(Catalog::of(self.older.iter().copied().chain(newer)).timelines.pop())
    }
}

fn is_older(file: &File, index: u64) -> bool {
    file.content.span().is_some_and(|span| span.from.index < index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::tests::{MemoryBucket, TIMELINE, base, segment};

    const HOUR: Duration = Duration::from_secs(3600);

    /// Returns the number of names that the listing has fetched, of its segments and of its ranges.
    async fn list(lister: &Lister, bucket: &MemoryBucket) -> (usize, usize, usize) {
        let listing = lister.list(bucket, TIMELINE, HOUR).await.expect("it lists").listing;
        (std::mem::take(&mut *bucket.listed.lock()), listing.links.len(), listing.ranges().len())
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_listing_fetches_only_what_is_new_until_an_hour_has_passed_or_a_file_is_gone() {
        let (lister, bucket) = (Lister::default(), MemoryBucket::default());
        bucket.add((0..2500).chain([2501]).map(segment).chain([base(0)]));
        assert_eq!(list(&lister, &bucket).await, (2502, 2501, 1));
        // A peer fills the gap.
        bucket.add([segment(2500), segment(2502)]);
        assert_eq!(list(&lister, &bucket).await, (5, 2503, 1));

        bucket.remove(segment(2400));
        bucket.add([base(2502)]);
        assert_eq!(list(&lister, &bucket).await, (6, 2503, 1));
        tokio::time::advance(HOUR).await;
        assert_eq!(list(&lister, &bucket).await, (2504, 2502, 2));

        bucket.remove(base(0));
        assert_eq!(list(&lister, &bucket).await, (2 + 2503, 2502, 1));
        lister.forget();
        assert_eq!(list(&lister, &bucket).await, (2503, 2502, 1));
    }
}
