//! The continuous archive (`--archive-url`), for point-in-time recovery. It stores a snapshot each day,
//! called a *base*, and a *segment* of changes every 5 s. The files of one history of a cluster form a
//! *timeline*. The module `reader` shows with an example how a point in time is restored from them.
//!
//! | module | role |
//! |---|---|
//! | `member` | what a member does: ending segments (*sealing*), uploading, taking bases and deleting old files |
//! | `reader` | rebuilds the state at a time or revision, from a base and its segments |
//! | `catalog`, `route` | which times a listing of files can restore; which files are needed for one of them |
//! | `name`, `time` | the names of files, which are the only catalog; times as text |
//! | `bucket`, `object_bucket` | the operations on an archive's files; those on a bucket or a directory |
//! | `deletion`, `error_text` | deleting around the files that a bucket keeps; errors without credentials |
//! | `check`, `variables` | checks before an archive is used; the variables that configure its client |
//! | `loss` | what an archive proves to a starting member whose data directory is empty or an old copy |
//! | `s3`, `azure`, `google`, `client` | each provider's client; what they share |
//!
//! The archive holds applied changes, and not log entries. Replaying entries would need the deduplication
//! table and every release's rules of apply. Entries also do not name the keys that a range deletion or an
//! expiry removes, and they carry the key of simple tokens.
//!
//! `docs/internals/formats.md` specifies the files.

#![warn(unreachable_pub)]
#![allow(missing_docs, reason = "an item is public only because another crate of the program uses it")]

pub mod azure;
pub(crate) mod bucket;
pub mod catalog;
pub mod check;
pub mod client;
pub mod deletion;
mod directory;
mod error_text;
pub mod google;
pub mod loss;
pub mod member;
pub mod name;
pub mod object_bucket;
pub mod reader;
pub mod route;
mod s3;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod time;
pub mod variables;
