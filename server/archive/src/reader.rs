//! [`Reader`]: restores the state at one point in time from an archive.
//!
//! An archive holds two kinds of file. A *base* is a snapshot of the whole state. A *segment* has the changes
//! of a few seconds, as a list of records. A restore loads the newest base before the target, and replays the
//! segments from there up to the target. The list of those files is a [`Route`].
//!
//! # Example: restoring the state at second 22
//!
//! ```text
//! second     0     5     10    15    20    25    30
//! segments   |--A--|--B--|--C--|--D--|--E--|--F--|
//! bases      X                 Y         ^ target
//! ```
//!
//! 1. The file names alone give the times of all files, so one listing is enough to choose the route: base Y,
//!    and the segments D and E. The other files are not fetched, and the restore works even if B is lost.
//! 2. The reader downloads Y, verifies it, and loads its keys into a [`Merge`].
//! 3. It replays D, the segment within which Y was taken. Records that Y already includes are skipped.
//! 4. It replays E, and stops at the first record after second 22.
//!
//! If Y turns out to be corrupt, the reader looks for a route without it, and starts over with base X and the
//! segments A to E. The result is the same, and comes with a warning. If B is lost as well, the restore
//! fails. It never skips a gap, because the result would be a state that the cluster never had.
//!
//! The test `the_routes_to_second_22` in `tests.rs` checks the routes of this example.
//!
//! # Memory and verification
//!
//! No part of a file is returned before its checksum has been verified. Memory holds the keys, up to
//! [`PREFETCH_MAX`] compressed segments and one decompressed segment. The base and all values are kept in
//! unnamed temporary files, so an archive can be much larger than the memory. Those files are encrypted with
//! keys that exist only in memory.

use std::io::{self, BufReader, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use kelson_shared::base::envelope;
use kelson_shared::base::envelope::Identities;
use kelson_shared::base::input_file::InputFile;
use kelson_shared::base::write_behind::write_behind;
use kelson_storage::archive::{Records, SEGMENT_BYTES_MAX};
use kelson_storage::disk::DiskSpace;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::etcd::{Database, KeyFilter, Merge, MergeError};
use kelson_storage::sys::parallel;

use super::bucket::Bucket;
use super::catalog::Catalog;
use super::name::{Content, File};
use super::route::{Route, Target};

/// The fewest and the most segments that are fetched concurrently. A day has 17,000 small ones, whose time is
/// all latency.
const PREFETCH_MIN: u64 = 16;
const PREFETCH_MAX: u64 = 64;

/// Bytes up to which more than [`PREFETCH_MIN`] segments are fetched concurrently.
const PREFETCH_BYTES: u64 = 16 * 1024 * 1024;

/// Maximum number of bytes fetched by one request, which bounds the memory of a download.
const REQUEST_BYTES: u64 = 8 * 1024 * 1024;

/// The number of concurrent requests for the parts of a base.
const BASE_REQUESTS: usize = 4;

/// Why an archive could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// One file is missing or corrupt, or its content does not match its name. A route that avoids this file
    /// may still work.
    #[error("cannot read {}: {why}", file.name())]
    File { file: Box<File>, why: String },
    /// Any other failure, such as a network error or a full disk, which another route would not avoid.
    #[error("{0}")]
    Other(String),
}

impl ReadError {
    /// Returns the error for a `file` that cannot be used, for the reason `why`.
    pub fn of(file: &File, why: impl ToString) -> Self {
        let (file, why) = (Box::new(*file), why.to_string());
        Self::File { file, why }
    }
}

/// The result of a restore.
pub struct Restored {
    /// The restored keys, leases, alarms, users and roles.
    pub merge: Merge,
    /// The id of the timeline that the state is from, in the form that `--timeline` takes.
    pub id: String,
    /// The time of the state, in Unix milliseconds. It is the requested time if the target was a time, and
    /// otherwise the time at which the cluster reached that state.
    pub time_ms: u64,
    /// One message for each unusable file that the restore had to avoid.
    pub warnings: Vec<String>,
}

/// Reads the files of one archive.
pub struct Reader {
    pub bucket: Arc<dyn Bucket>,
    /// The private keys with which encrypted files are decrypted.
    pub identities: Identities,
    /// The directory for temporary files.
    pub scratch: PathBuf,
}

impl Reader {
    /// Restores the state at `target`, with only the keys that `filter` selects. `selector` is the value of
    /// `--timeline`. If a file is unusable, the restore starts over on a route that avoids it.
    ///
    /// `progress` is called at the start of each attempt with the total number of bytes to fetch. It returns
    /// a callback, which then receives the number of bytes fetched so far.
    pub async fn restore<P: FnMut(u64)>(
        &self,
        catalog: &Catalog,
        selector: &str,
        target: Target,
        filter: &KeyFilter,
        progress: impl Fn(u64) -> P,
    ) -> Result<Restored, String> {
        self.restore_until(catalog, selector, target, filter, &mut |_| false, progress).await
    }

    /// As [`Self::restore`], but stops before a segment if `is_complete` finds all that the caller needs in
    /// the state so far. After an unusable file, it is called with an earlier state again.
    pub async fn restore_until<P: FnMut(u64)>(
        &self,
        catalog: &Catalog,
        selector: &str,
        target: Target,
        filter: &KeyFilter,
        is_complete: &mut dyn FnMut(&Merge) -> bool,
        progress: impl Fn(u64) -> P,
    ) -> Result<Restored, String> {
        let mut route = Route::find(catalog, selector, target)?;
        let (mut usable_files, mut warnings) = (None::<Catalog>, Vec::new());
        loop {
            let bytes =
                route.segments.iter().fold(route.base.bytes, |sum, file| sum.saturating_add(file.bytes));
            let error = match self.replay(&route, filter, is_complete, &mut progress(bytes)).await {
                Ok((merge, time_ms)) => {
                    let id = route.id;
                    return Ok(Restored { merge, id, time_ms, warnings });
                }
                Err(error) => error,
            };
            let ReadError::File { file, .. } = &error else {
                return Err(error.to_string());
            };
            // Look for the same target in a catalog without the bad file. Each attempt removes one file, so
            // the loop ends.
            let rest = usable_files
                .insert(usable_files.as_ref().unwrap_or(catalog).without(|other| other == &**file));
            warnings.push(error.to_string());
            let found = Route::find(rest, &route.id, route.target);
            route = found.map_err(|why| format!("{}; {why}", warnings.join("; ")))?;
        }
    }

    /// Loads the base of `route` and replays its segments up to its target. Returns the state and its time.
    async fn replay(
        &self,
        route: &Route,
        filter: &KeyFilter,
        is_complete: &mut dyn FnMut(&Merge) -> bool,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(Merge, u64), ReadError> {
        let mut merge = self.base(&route.base, filter, progress).await?;
        let Content::Base(base) = route.base.content else {
            unreachable!("a route begins with a base");
        };
        let (mut fetched, mut time_ms) = (route.base.bytes, base.at.time_ms);
        let mut segments = std::pin::pin!(self.segments(&route.segments));
        loop {
            if is_complete(&merge) {
                return Ok((merge, time_ms));
            }
            let Some((file, records)) = segments.next().await else { break };
            let is_last = Some(file) == route.segments.last();
            for record in records? {
                let record = record.map_err(|why| ReadError::of(file, why))?;
                // A clock can step back between segments, so an earlier segment may have later times than the
                // target. Times are therefore compared only in the last segment.
                match route.target {
                    Target::Time(wanted) if is_last && record.time_ms > wanted => break,
                    Target::Revision(wanted) if merge.revision() == wanted => return Ok((merge, time_ms)),
                    _ => merge.apply(&record).map_err(|error| self.merge_failed(file, error))?,
                }
                // A record that the base already includes was skipped, and does not change the state's time.
                time_ms = if record.index > base.at.index { record.time_ms } else { time_ms };
            }
            fetched = fetched.saturating_add(file.bytes);
            progress(fetched);
        }
        Ok(match route.target {
            Target::Time(wanted) => (merge, wanted),
            Target::EndOf(span) => (merge, span.to.time_ms),
            Target::Revision(_) | Target::Latest => (merge, time_ms),
        })
    }

    /// Downloads the base `file`, decrypts and decompresses it, verifies it, and loads the keys that `filter`
    /// selects.
    pub async fn base(
        &self,
        file: &File,
        filter: &KeyFilter,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Merge, ReadError> {
        let identities = self.identities_for(file)?;
        let unwritable = |error| self.scratch_failed(&error);
        let (mut packed, mut fetched) = (self.scratch_file()?, 0);
        let mut parts = self.parts(file).buffered(BASE_REQUESTS);
        while let Some(part) = parts.try_next().await? {
            packed.write_all(&part).map_err(unwritable)?;
            fetched += part.len() as u64;
            progress(fetched);
        }
        packed.rewind().map_err(unwritable)?;
        let content = envelope::open(BufReader::new(packed), &file.content.label(), identities);
        let unpacked = self.unpack(file, content.map_err(|why| ReadError::of(file, why))?)?;
        // The temporary file has no name. This text takes the place of its path in error messages.
        let name = Path::new("the snapshot in it");
        let disk = unpacked.into_disk(name).map_err(|fault| ReadError::Other(fault.to_string()))?;
        let load = |scratch| {
            let snapshot = Database::open(&disk, name)?;
            let verify = || snapshot.verify_digest(&mut |_| ());
            let load = || Merge::new(&snapshot, scratch, filter.clone(), &mut |_| ());
            let (verified, merge) = parallel::both("kelson-verify", verify, load);
            // A wrong digest explains any error of the merge.
            verified?;
            merge
        };
        let spool = tempfile::tempfile_in(&self.scratch).map_err(unwritable)?;
        let merge = load(spool).map_err(|error| self.merge_failed(file, error))?;
        // The route was chosen by file names alone, so check that the content matches the name.
        match file.content {
            Content::Base(base)
                if (base.at.index, base.at.revision) == (merge.base_index(), merge.revision()) =>
            {
                Ok(merge)
            }
            _ => Err(ReadError::of(file, "the snapshot in it is not the one that its name says")),
        }
    }

    /// Fetches and verifies the segments `files`, several at a time, and yields the records of each in order.
    pub fn segments<'a>(
        &'a self,
        files: &'a [File],
    ) -> impl Stream<Item = (&'a File, Result<Records, ReadError>)> + 'a {
        let fetch = async move |file: &'a File| {
            // The size comes from the listing. Check it before the file is downloaded into memory.
            if file.bytes > 2 * SEGMENT_BYTES_MAX as u64 {
                return (file, Err(ReadError::of(file, "it is larger than any segment")));
            }
            let parts = self.parts(file).buffered(1).try_collect::<Vec<_>>().await;
            (file, parts.map(|parts| parts.concat()))
        };
        let decode = |(file, packed): (&'a File, Result<Vec<u8>, ReadError>)| {
            let records = packed.and_then(|packed| {
                decode_segment(file, &packed, self.identities_for(file)?)
                    .map_err(|why| ReadError::of(file, why))
            });
            (file, records)
        };
        let largest = files.iter().map(|file| file.bytes).fold(1, u64::max);
        let concurrency = (PREFETCH_BYTES / largest).clamp(PREFETCH_MIN, PREFETCH_MAX);
        stream::iter(files).map(fetch).buffered(concurrency as usize).map(decode)
    }

    /// Converts a failure to merge `file`. An I/O error comes from the local temporary file; any other error
    /// is blamed on `file`.
    pub fn merge_failed(&self, file: &File, error: MergeError) -> ReadError {
        match error {
            MergeError::Io(error) => self.scratch_failed(&error),
            error => ReadError::of(file, error),
        }
    }

    /// Returns the error for a failed operation on a temporary file.
    pub fn scratch_failed(&self, error: &io::Error) -> ReadError {
        ReadError::Other(format!("cannot use a temporary file in {}: {error}", self.scratch.display()))
    }

    /// Returns the keys with which to decrypt `file`, or `None` if it is not encrypted. It fails if the file
    /// is encrypted and no key was given.
    fn identities_for(&self, file: &File) -> Result<Option<&Identities>, ReadError> {
        if file.is_encrypted && self.identities.is_empty() {
            let why = format!("{} is encrypted; name a file with its private key in --identity", file.name());
            return Err(ReadError::Other(why));
        }
        Ok(file.is_encrypted.then_some(&self.identities))
    }

    /// Returns one future per consecutive part of `file`, which fetches that part. The caller decides how
    /// many of them run concurrently.
    fn parts<'a>(
        &'a self,
        file: &'a File,
    ) -> impl Stream<Item = impl Future<Output = Result<Bytes, ReadError>> + 'a> + 'a {
        let get = async move |start: u64| {
            let (name, end) = (file.name(), file.bytes.min(start.saturating_add(REQUEST_BYTES)));
            self.bucket.get(&name, start..end).await.map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => ReadError::of(file, "it no longer exists"),
                _ => ReadError::Other(format!("cannot fetch {name}: {error}")),
            })
        };
        stream::iter((0..file.bytes).step_by(REQUEST_BYTES as usize)).map(get)
    }

    /// Copies the decompressed `content` of `file` to a temporary file. It fails rather than use more than
    /// half of the free space, because the merge needs the other half for its copy of the values.
    fn unpack(&self, file: &File, mut content: impl Read) -> Result<InputFile, ReadError> {
        let (mut unpacked, mut buffer) = (self.scratch_file()?, vec![0; 512 * 1024]);
        let space = DiskSpace::of(&RealDisk::new(), &self.scratch);
        let mut room = space.and_then(DiskSpace::unpacked_bytes_max).unwrap_or(u64::MAX);
        let copy = |output: &mut dyn Write| loop {
            let read = content.read(&mut buffer).map_err(|why| ReadError::of(file, why))?;
            if read == 0 {
                return Ok(());
            }
            let full = || self.scratch_failed(&io::ErrorKind::StorageFull.into());
            room = room.checked_sub(read as u64).ok_or_else(full)?;
            output.write_all(&buffer[..read]).map_err(|error| self.scratch_failed(&error))?;
        };
        let copied = write_behind(&mut unpacked, copy).map_err(|error| self.scratch_failed(&error))?;
        copied.map(|()| unpacked)
    }

    fn scratch_file(&self) -> Result<InputFile, ReadError> {
        InputFile::temporary(&self.scratch, true).map_err(|error| self.scratch_failed(&error))
    }
}

/// Decrypts and decompresses `packed`, the content of the segment `file`, and verifies its checksum. The
/// decompressed size is limited, so that a corrupt file cannot exhaust the memory.
pub(super) fn decode_segment(
    file: &File,
    packed: &[u8],
    identities: Option<&Identities>,
) -> io::Result<Records> {
    let (Content::Segment(span) | Content::Tail(span)) = file.content else {
        return Err(io::Error::other("it is not a segment"));
    };
    let mut content = Vec::new();
    let opened = envelope::open(packed, &file.content.label(), identities)?;
    if opened.take(SEGMENT_BYTES_MAX as u64 + 1).read_to_end(&mut content)? > SEGMENT_BYTES_MAX {
        return Err(io::Error::other("it is larger than any segment"));
    }
    Ok(Records::new(&span, content.into()))
}
