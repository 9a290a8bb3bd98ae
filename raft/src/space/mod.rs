//! What a member gives up when its disk or its quota runs short.
//!
//! `decision.rs` has the rules, as one pure function. `holds.rs` lists the readers that pin a checkpoint.
//! `intake.rs` limits the entries that a follower accepts. `lag.rs` finds the followers whose space does not
//! count. The task in `raft/src/node/space.rs` gathers the facts and acts, and the server proposes what
//! concerns the whole cluster.
//!
//! A member's space is that of its database, its index file and its WAL. Compressible values take less than
//! they count towards the quota, whereas incompressible ones of just over 2 kB take twice as much. A member
//! has two databases while it receives a snapshot or rewrites its own. The WAL takes 24 MiB on a new member,
//! and later the retained log and a few working segments.

pub(crate) mod decision;
pub(crate) mod holds;
pub(crate) mod intake;
pub(crate) mod lag;
#[cfg(test)]
mod tests;

pub use self::decision::{ClusterDecision, QUOTA_ROOM_PERCENT};
pub use self::holds::{GivenUp, Hold};
