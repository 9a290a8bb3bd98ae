//! Lease expiry and keepalives, both handled in the leader's memory.
//!
//! A lease's existence and TTL are replicated. Only the leader tracks deadlines, on its monotonic clock, and
//! proposes the revocation of an expired lease. A new leader continues from each lease's checkpoint
//! (`checkpoints.rs`), and restarts a lease without one at its full TTL. A lease may therefore expire late,
//! but never early (see `docs/reference/guarantees.md`).
//!
//! ```text
//! apply ──> LeaseChange ──> task ──> Expiry <── keepalive, time to live (local or forwarded)
//!                             └─ LeaseRevoke{expiry_term} ──> log
//! ```
//!
//! Keepalives do not wait for apply. The leader reads the lease commands in its unapplied log, and forecasts
//! their effect ([`kelson_storage::store::LeaseForecast`]). A request waits only while the fate of its own
//! lease is open.
//!
//! `expiry.rs` is the state machine and `task.rs` drives it. `keeper.rs` serves requests, forwards them in
//! the encoding of `wire.rs`, and confirms leadership through `confirm.rs`.

mod checkpoints;
mod confirm;
mod expiry;
mod host;
mod keeper;
mod task;
#[cfg(test)]
mod tests;
mod wire;

use bytes::Bytes;
use kelson_shared::rpc::errors::ClientError;

pub(crate) use self::checkpoints::BATCH_LEASES_MAX;
pub use self::keeper::LeaseKeeper;

/// The result of a keepalive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAliveAnswer {
    /// The granted TTL in seconds, from now on, or 0 if the lease does not exist.
    pub ttl: i64,
}

/// The result of a time-to-live request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLiveAnswer {
    /// The remaining whole seconds, or -1 if the lease does not exist.
    pub ttl_left: i64,
    /// The granted TTL in seconds, or 0 if the lease does not exist.
    pub granted_ttl: i64,
    /// Attached keys, sorted; empty if they were not requested.
    pub keys: Vec<Bytes>,
}

/// Why a lease request failed. Each variant names the gRPC code and the etcd text that the client receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// No leader until the deadline (Unavailable, "no leader").
    #[error("no leader")]
    NoLeader,
    /// The leader has committed entries that it did not apply in time (Unavailable, "request timed out,
    /// waiting for the applied index took too long").
    #[error("waiting for the applied index took too long")]
    ApplyTimeout,
    /// The outcome of an expiry was not known at the deadline (Unavailable, "request timed out").
    #[error("request timed out")]
    Timeout,
    /// The leader could not confirm its leadership before the deadline (Unknown, "not a primary lessor").
    #[error("not a primary lessor")]
    NotPrimary,
    /// This member is stopping (Unavailable, "server stopped").
    #[error("server stopped")]
    Stopped,
}

/// This member's lease counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseCounts {
    /// Leases granted, through any member.
    pub granted: u64,
    /// Leases revoked, by clients or by expiry.
    pub revoked: u64,
    /// Keepalives that this member, as leader, served with a TTL.
    pub renewed: u64,
    /// Leases that this member, as leader, expired.
    pub expired: u64,
}

impl From<LeaseError> for ClientError {
    fn from(error: LeaseError) -> Self {
        match error {
            LeaseError::NoLeader => Self::NoLeader,
            LeaseError::ApplyTimeout => Self::TimeoutWaitAppliedIndex,
            LeaseError::Timeout => Self::Timeout,
            LeaseError::NotPrimary => Self::NotPrimaryLessor,
            LeaseError::Stopped => Self::Stopped,
        }
    }
}
