//! Multi-version concurrency control (MVCC): the in-memory structures behind reads at any revision since the
//! last compaction.
//!
//! * [`index`] maps each key to the metadata of its newest record. It is copy-on-write, so a reader works on
//!   a snapshot.
//! * [`history`] links each record to the previous record of the same key.
//! * [`overlay`] holds the newest records, including all that the database lacks.
//! * [`live_changes`] lists recent key creations and deletions, for counts at a past revision.
//! * [`range`] evaluates a range request on these structures.
//!
//! They take no locks and do no I/O themselves. [`crate::store`] owns them and supplies records through
//! [`range::Records`].

mod chunked;
pub mod history;
pub mod index;
pub mod live_changes;
pub mod overlay;
pub mod range;
