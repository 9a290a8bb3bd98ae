//! Backups of a running member, as snapshots in etcd's format.
//!
//! `stream.rs` produces a snapshot on a thread of its own, for `Maintenance.Snapshot` and for `schedule.rs`,
//! which saves one at intervals. `file.rs` writes a snapshot file that is verified before it gets its name.

pub(crate) mod file;
pub(crate) mod schedule;
pub(crate) mod stream;
