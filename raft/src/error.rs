//! Errors of node operations.

/// Why a proposal returned no outcome. Callers care about one thing: may it still happen?
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The encoded command is larger than `max_request_bytes`. It never entered a log.
    #[error("request is too large")]
    TooLarge,
    /// Too many commands are waiting already. It never entered a log.
    #[error("too many requests")]
    TooManyRequests,
    /// No leader was known all the time until the deadline. It never entered a log.
    #[error("no leader until the deadline")]
    NoLeader,
    /// May or may not commit later: the deadline passed.
    #[error("request timed out")]
    Timeout,
    /// As `Timeout`, and a leader was lost within the two election timeouts before the start of the request, or after it.
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFailed,
    /// As `Timeout`, and the leader could not be reached all the time.
    #[error("request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// This node is stopping; what was in flight may or may not commit.
    #[error("server stopped")]
    Stopped,
}

/// Why a linearizable read could not be confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// The deadline passed.
    #[error("request timed out")]
    Timeout,
    /// The leader changed meanwhile and the deadline has passed.
    #[error("leader changed")]
    LeaderChanged,
    /// This node is stopping.
    #[error("server stopped")]
    Stopped,
}

/// Why the leader could not be asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaderCallError {
    /// No leader until the deadline.
    #[error("no leader")]
    NoLeader,
    /// The leader refused; the text is for the client.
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
    /// The target is no voter.
    #[error("bad leader transferee")]
    BadTransferee,
    /// It did not happen in time.
    #[error("request timed out, leader transfer took too long")]
    Timeout,
}
