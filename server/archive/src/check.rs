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
use futures::{StreamExt, TryStreamExt, stream};
use kelson_raft::runtime::executor::Executor;

use super::bucket::Bucket;
use super::deletion::is_lock;
use super::name::{File, PROBE};

/// The content of the files that [`try_requests`] writes.
const PROBE_CONTENT: Bytes =
    Bytes::from_static(b"Written by `kelson archive check`. It is safe to delete.\n");

/// Tries each kind of request that members and restores send. It fails if a member could not archive, and
/// returns a warning for each other request that has failed.
pub async fn try_requests(bucket: &dyn Bucket) -> io::Result<Vec<String>> {
    bucket.list("").try_next().await.map_err(failed("list it"))?;
    // The names are new, because several hosts check at once, and an immutable file cannot be replaced.
    let whole = format!("{PROBE}-{:016x}", Executor::default().random());
    let in_parts = format!("{whole}-parts");
    bucket.put(&whole, PROBE_CONTENT).await.map_err(failed("write into it"))?;
    let warning = write_in_parts_and_read(bucket, &in_parts).await;
    // A bucket with immutable files refuses the deletion, and still works as an archive.
    let refusal = bucket.delete(vec![whole, in_parts]).await.err().map(|error| error.to_string());
    let refusal = refusal
        .filter(|error| !is_lock(error))
        .map(|error| format!("cannot delete from it, so the archive will grow without bound: {error}"));
    Ok(warning?.into_iter().chain(refusal).collect())
}

/// Returns a warning if the file `name` cannot be read back. Members never read a file.
async fn write_in_parts_and_read(bucket: &dyn Bucket, name: &str) -> io::Result<Option<String>> {
    let written = bucket.put_parts(name, stream::iter([Ok(PROBE_CONTENT)]).boxed()).await;
    written.map_err(failed("write into it with a multipart upload, which each base needs"))?;
    match bucket.get(name, 0..PROBE_CONTENT.len() as u64).await {
        Ok(content) if content == PROBE_CONTENT => Ok(None),
        Ok(_) => Err(io::Error::other("a file that was written into it came back with other content")),
        Err(error) => Ok(Some(format!(
            "cannot read from it, so members can archive with these credentials, but a restore needs others: {error}"
        ))),
    }
}

fn failed(action: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::other(format!("cannot {action}: {error}"))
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
