//! Deletes files of an archive, although the bucket may keep some of them.
//!
//! An immutability policy keeps the youngest files, and a hold can keep any. Neither may keep the others, and
//! neither may cost a refused request for each of many thousand files.
//!
//! A base that the bucket keeps can outlast its segments, and is then still a usable snapshot.

use std::io;

use super::bucket::Bucket;
use super::name::{Content, File};

/// What stores say, in lower case, when a policy or a hold protects a file: Azure, Google Cloud, Amazon S3,
/// MinIO, Cloudflare R2 and Alibaba OSS. An error also has the bucket's name, so single words would not do.
const LOCK_WORDS: [&str; 9] = [
    "blobimmutabledueto",
    "blob is immutable",
    "retentionpolicynotmet",
    "objectunderactivehold",
    "s retention policy",
    "by object lock",
    "worm protected",
    "objectlockedbybucketpolicy",
    " fileimmutable",
];

/// The inner error of a [`Bucket::delete`] in which the store has refused some files, and nothing else has
/// failed.
#[derive(Debug, thiserror::Error)]
#[error("{first}")]
pub(super) struct Refused {
    /// The text of the first refusal.
    pub first: String,
    /// Whether so many files in a row were refused that the later ones may not have been tried.
    pub has_given_up: bool,
}

/// Whether the text of a failed deletion or upload says that the file is immutable.
pub fn is_lock(error: &str) -> bool {
    let error = error.to_lowercase();
    LOCK_WORDS.iter().any(|words| error.contains(words))
}

/// Deletes `files`, in which the bases come first, and calls `progress` with each batch that has been tried.
///
/// # Errors
/// The first refusal, once the other files are deleted. Any other failure ends the deletion immediately, so
/// an outage leaves no base without its segments.
pub async fn delete(
    bucket: &dyn Bucket,
    files: &[File],
    mut progress: impl FnMut(&[File]),
) -> io::Result<()> {
    let is_base = |file: &File| matches!(file.content, Content::Base(_));
    let mut first_refusal = None;
    for files in files.chunk_by(|one, other| is_base(one) == is_base(other)) {
        if !delete_in_order(bucket, files, &mut first_refusal, &mut progress).await? {
            // A hold may cover only the oldest files.
            let newest_first: Vec<_> = files.iter().rev().copied().collect();
            delete_in_order(bucket, &newest_first, &mut first_refusal, &mut |_| ()).await?;
        }
    }
    first_refusal.map_or(Ok(()), Err)
}

/// Returns whether all `files` were tried.
async fn delete_in_order(
    bucket: &dyn Bucket,
    files: &[File],
    first_refusal: &mut Option<io::Error>,
    progress: &mut impl FnMut(&[File]),
) -> io::Result<bool> {
    for batch in File::deletions(files) {
        if let Err(error) = bucket.delete(batch.iter().map(File::name).collect()).await {
            let refused = error.get_ref().and_then(|inner| inner.downcast_ref::<Refused>());
            let Some(&Refused { has_given_up, .. }) = refused else {
                return Err(error);
            };
            first_refusal.get_or_insert(error);
            if has_given_up {
                return Ok(false);
            }
        }
        progress(batch);
    }
    Ok(true)
}
