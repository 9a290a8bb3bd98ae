//! Asks an archive whether a starting member has lost data.
//!
//! The answers come from file names alone, because a member cannot decrypt the archive. The start waits for
//! them, and a busy timeline has more than 100,000 files. So a listing begins near the files that matter, and
//! ends at the first proof.
//!
//! A member must be able to start while its bucket is down. So an empty member bootstraps if it cannot read
//! the archive within 10 s, and a cluster's only voter serves from an old copy after at most 3 s. If the
//! archive later shows that the copy is old, that voter closes its connections and restarts to raise its
//! revision. The writes that it lost stay in the old timeline. An operator who wants to avoid the raise must
//! keep `--keep-revision` until the member logs `archiving changes`.

use std::io;

use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use kelson_storage::archive::Timeline;

use super::bucket::Bucket;
use super::name::{self, Content, File, IdFile};
use super::object_bucket::ObjectBucket;

/// Most lookups of an [`IdFile`] in flight. Each recovery adds a timeline, so an archive can have many.
const LOOKUPS_MAX: usize = 8;

/// The revision of a store in which no key was ever written.
const EMPTY_REVISION: u64 = 1;

/// Returns a timeline in which the cluster `cluster_id` has written a key, if there is one.
pub async fn timeline_with_keys(bucket: &ObjectBucket, cluster_id: u64) -> io::Result<Option<u64>> {
    for timeline in timelines_of(bucket, cluster_id).await? {
        if revision_above(EMPTY_REVISION, bucket.list(&name::directory(timeline))).await?.is_some() {
            return Ok(Some(timeline));
        }
    }
    Ok(None)
}

/// Returns a revision above `revision` that the cluster `cluster_id` has used since its store was at that
/// revision and in the timeline `own`. Such a revision proves that the store is an old copy.
///
/// The lost revisions can be in another timeline, which a recovery or the first use of the archive began
/// after the copy was taken. A timeline from before the store's own proves nothing, because an operator may
/// have chosen to go back with `--keep-revision`.
pub async fn later_revision(
    bucket: &ObjectBucket,
    cluster_id: u64,
    revision: u64,
    own: Option<Timeline>,
) -> io::Result<Option<u64>> {
    if let Some(own) = own {
        let (directory, offset) = (name::directory(own.id), name::before_segments(own.id, own.start.index));
        if let Some(later) = revision_above(revision, bucket.list_after(&directory, &offset)).await? {
            return Ok(Some(later));
        }
    }
    let since_ms = own.map_or(0, |own| own.start.time_ms);
    let is_later_base = async |(name, bytes): (String, u64)| match File::parse(&name, bytes) {
        Some(File { content: Content::Base(base), .. }) => {
            base.at.time_ms > since_ms && base.at.revision >= revision
        }
        _ => false,
    };
    let mut highest = None;
    for timeline in timelines_of(bucket, cluster_id).await? {
        let directory = name::directory(timeline);
        if own.is_none_or(|own| own.id != timeline)
            && bucket.list(&format!("{directory}/base")).try_any(&is_later_base).await?
        {
            highest = highest.max(revision_above(revision, bucket.list(&directory)).await?);
        }
    }
    Ok(highest)
}

/// Returns the timelines that have an [`IdFile`] of the cluster `cluster_id`.
async fn timelines_of(bucket: &ObjectBucket, cluster_id: u64) -> io::Result<Vec<u64>> {
    let lookups = stream::iter(bucket.timelines().await?).map(|timeline| async move {
        let exists = bucket.exists(&IdFile { timeline, cluster_id }.name()).await?;
        Ok::<_, io::Error>(exists.then_some(timeline))
    });
    let found: Vec<_> = lookups.buffered(LOOKUPS_MAX).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Returns the revision of the first of `files` that goes beyond `revision`.
async fn revision_above(
    revision: u64,
    mut files: BoxStream<'_, io::Result<(String, u64)>>,
) -> io::Result<Option<u64>> {
    while let Some((name, bytes)) = files.try_next().await? {
        if let Some(file) = File::parse(&name, bytes)
            && file.content.revision() > revision
        {
            return Ok(Some(file.content.revision()));
        }
    }
    Ok(None)
}
