//! Backups of a running member, as snapshots in etcd's format.
//!
//! `freshness.rs` waits until the member has the acknowledged writes. `stream.rs` then produces a snapshot on
//! a thread of its own, for `Maintenance.Snapshot` and for `schedule/`, which saves one at intervals.
//! `file.rs` writes a snapshot file that is verified before it gets its name, and `space.rs` keeps
//! backups from filling the member's disk.

pub(crate) mod freshness;
pub(crate) mod schedule;
pub(crate) mod stream;
