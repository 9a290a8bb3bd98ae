//! Checks of an archive before it is used.
//!
//! An encrypted member without a recipient refuses to begin unencrypted backups, because they would expose
//! what its disk protects. A destination that already holds an unencrypted backup is not new, so those
//! backups continue and are reported as a fault. The member remembers its backup directories, so an emptied
//! one is not new either. At its first start with a key it has no such record, and accepts an empty
//! directory. A member that was restored or has joined starts with a new directory, but writes nothing there.
//! If the bucket does not respond within 3 s, the member starts, and checks before its first upload.
//!
//! A member without a recipient also writes nothing into a timeline whose files are all encrypted. It does
//! upload plaintext if it leads when a timeline begins, if the timeline already has unencrypted files, or if
//! each member has its own directory. `list` and `verify` count such files.

use std::io;

use bytes::Bytes;
use futures::TryStreamExt;

use super::bucket::Bucket;
use super::name::{File, PROBE};
use super::object_bucket::ObjectBucket;

/// Lists `bucket`, and writes a small file into it.
pub async fn list_and_write(bucket: &ObjectBucket) -> io::Result<()> {
    let failed = |action| move |error| io::Error::other(format!("cannot {action}: {error}"));
    bucket.list("").try_next().await.map_err(failed("list it"))?;
    let content = Bytes::from_static(b"Written by `kelson archive check`. It is safe to delete.\n");
    bucket.put(PROBE, content).await.map_err(failed("write into it"))?;
    // A bucket with immutable files refuses the deletion, and still works as an archive.
    let _ = bucket.delete(vec![PROBE.to_owned()]).await;
    Ok(())
}

/// Whether `bucket` has a file of an archive that is not encrypted.
pub async fn has_plaintext(bucket: &dyn Bucket) -> io::Result<bool> {
    let is_plain =
        async |(name, bytes): (String, u64)| File::parse(&name, bytes).is_some_and(|file| !file.is_encrypted);
    bucket.list("").try_any(is_plain).await
}

/// Returns why an encrypted member does not begin to write plaintext to the destination in `flag`.
pub fn plaintext_refusal(flag: &str) -> String {
    format!(
        "the data is encrypted, but its backups in {flag} would not be. Set --archive-recipient to a public key from \
         `age-keygen`, or give --allow-plaintext-backups"
    )
}
