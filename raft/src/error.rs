//! The errors of [`Node`](crate::node::Node)'s operations.
//!
//! They are transient refusals. A deterministic rejection of a command is part of its outcome, and a fatal
//! local error is a [`Fault`](kelson_storage::error::Fault).

/// Why a proposal returned no outcome. Each variant states whether the command may still commit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The encoded command is larger than `max_request_bytes`. It never entered a log.
    #[error("request is too large")]
    TooLarge,
    /// Too many commands are pending on this member. The command never entered a log.
    #[error("too many requests")]
    TooManyRequests,
    /// No leader was known at any time before the deadline. The command never entered a log.
    #[error("no leader until the deadline")]
    NoLeader,
    /// The deadline passed. The command may still commit.
    #[error("request timed out")]
    Timeout,
    /// The deadline passed, and a leader was lost during the request or within two election timeouts before
    /// it. The command may still commit.
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFailed,
    /// The deadline passed, and the connection to the leader failed during the request. The command may still
    /// commit.
    #[error("request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// This node is stopping. A command that was in flight may still commit.
    #[error("server stopped")]
    Stopped,
}

/// Why a linearizable read could not be confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// The deadline passed.
    #[error("request timed out")]
    Timeout,
    /// The deadline passed, and the leader changed during the request.
    #[error("leader changed")]
    LeaderChanged,
    /// This node is stopping.
    #[error("server stopped")]
    Stopped,
}

/// Why a call to the leader failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaderCallError {
    /// No leader responded before the deadline.
    #[error("no leader")]
    NoLeader,
    /// The leader refused the call. The text is meant for the client.
    #[error("{0}")]
    Refused(String),
    /// This node is stopping.
    #[error("server stopped")]
    Stopped,
}

/// Why leadership was not transferred.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader.
    #[error("not leader")]
    NotLeader,
    /// The target is not a voter.
    #[error("bad leader transferee")]
    BadTransferee,
    /// The target did not become the leader in time.
    #[error("request timed out, leader transfer took too long")]
    Timeout,
}
