//! The errors of [`Node`](crate::node::Node)'s operations.
//!
//! They are transient refusals. A deterministic rejection of a command is part of its outcome, and a fatal
//! local error is a [`Fault`](kelson_storage::error::Fault).

/// Why a proposal returned no outcome. Each variant states whether the command may still commit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The encoded command is larger than `max_request_bytes` allows. It never entered a log.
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

/// Why a membership change failed. Nothing has changed, unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The new id belongs to a member, or once did.
    #[error("member ID already exist")]
    IdExists,
    /// Another member has one of the peer URLs.
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    /// No member has the id.
    #[error("member not found")]
    NotFound,
    /// The member to promote is a voter, or is promoted automatically.
    #[error("can only promote a learner member")]
    NotLearner,
    /// The member to promote lags by more than an election timeout, or does not respond.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The cluster has as many learners as are allowed.
    #[error("too many learner members in cluster")]
    TooManyLearners,
    /// The cluster has [`MEMBERS_MAX`](crate::config::MEMBERS_MAX) members.
    #[error("too many members in cluster")]
    TooManyMembers,
    /// Too few of the resulting voters have ever started, or no voter would remain.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// Too few of the resulting voters are connected.
    #[error("unhealthy cluster")]
    Unhealthy,
    /// The member to replace is connected, so it has not lost its data.
    #[error("the member to replace is still running")]
    StillRunning,
    /// A refusal that travels with its text, which names the cause and the remedy.
    #[error("{0}")]
    FeatureLevel(String),
    /// The deadline passed. The change may still be made.
    #[error("request timed out")]
    Timeout,
    /// This node is stopping. The change may still be made.
    #[error("server stopped")]
    Stopped,
}

/// Returns `text` as one argument of a command for a POSIX shell. No argument can hold NUL, so NUL is left
/// out. Ordinary paths, URLs and words such as `a=b,c` get no quotes.
pub fn shell_word(text: &str) -> String {
    let quote = |text: &str| shlex::try_quote(text).expect("NUL was removed").into_owned();
    let text = text.replace('\0', "");
    // shlex also quotes these characters, which are special only in a command's name or between braces.
    let masked = text.replace(['=', ',', '%'], "_");
    match quote(&masked) == masked {
        true => text,
        false => quote(&text),
    }
}

/// Returns etcd's error for member `id`, which `informant` knows from a run that its directory lacks.
/// `finding` describes the directory.
pub fn lost_state(id: u64, informant: &str, finding: &str) -> String {
    format!(
        "member {id:x} has already been bootstrapped: {informant} knows it from an earlier run, but {finding}. Its vote \
         could erase acknowledged writes. Start it on the data directory that it last ran on. If that is lost, it can only \
         return as a new member with a new id: {}",
        replacement_steps(id)
    )
}

/// Returns the instructions for replacing member `id` by a new one, for the end of an error message.
pub fn replacement_steps(id: u64) -> String {
    format!(
        "run `kelson member remove {id:x}` and `kelson member add NAME --peer-urls=URLS` against another \
         member, and start this one on an empty data directory with the ETCD_* settings that the second command \
         prints"
    )
}
