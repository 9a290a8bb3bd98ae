//! Membership changes, one member at a time (Raft thesis 4.1), and the requests of a member that joins.
//!
//! A member is in one of three roles. A *voter* counts towards the quorum. A *learner* only receives the log.
//! A *joining voter* was added as a voter: Raft treats it as a learner until it has caught up and the leader
//! promotes it, while clients see a voter that has not started. So no quorum ever waits for a member that is
//! not running yet.
//!
//! 1. `origin.rs` runs on the member that a client asked. It makes etcd's health checks, sends the change to
//!    the leader (`wire.rs`), repeats it after a leader change, and waits for its own apply.
//! 2. `leader.rs` makes one change at a time. It confirms its quorum, validates the change against the
//!    committed membership (`rules/`), and appends one entry. It also promotes joining voters.
//! 3. The entry takes effect in openraft when it is appended, and in the store when it is applied. From then
//!    on a removed id is refused in every hello, which is how a removed member learns of it.
//!
//! [`join`] is the side of a member that has no ids yet.

pub mod join;
pub(crate) mod leader;
pub(crate) mod level;
pub(crate) mod origin;
pub(crate) mod rules;
pub(crate) mod wire;

/// A change of the membership. The caller chooses the id of a new member, so that a change can be repeated
/// after a leader change. An id is never 0, and must be random: it may never have been used in this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member that the leader promotes once it has caught up.
    AddVoter {
        /// The new member's id.
        id: u64,
        /// Its peer URLs.
        peer_urls: Vec<String>,
    },
    /// Adds a member that stays a learner until it is promoted on request.
    AddLearner {
        /// The new member's id.
        id: u64,
        /// Its peer URLs.
        peer_urls: Vec<String>,
    },
    /// Makes a learner a voter.
    Promote {
        /// The learner's id.
        id: u64,
    },
    /// Removes a member permanently. A leader first transfers its leadership.
    Remove {
        /// The member's id.
        id: u64,
    },
    /// Sets a member's peer URLs.
    Update {
        /// The member's id.
        id: u64,
        /// Its new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Removes a member that has lost its data and adds its successor, in one entry. A learner is succeeded
    /// by a learner, and any other member by a joining voter.
    Replace {
        /// The id of the member to remove. It must not be running.
        old: u64,
        /// The successor's id.
        id: u64,
        /// Its peer URLs.
        peer_urls: Vec<String>,
    },
}

impl MemberChange {
    /// Returns the id of the member that is added or changed, or that is removed without a successor.
    pub fn id(&self) -> u64 {
        match self {
            Self::AddVoter { id, .. }
            | Self::AddLearner { id, .. }
            | Self::Promote { id }
            | Self::Remove { id }
            | Self::Update { id, .. }
            | Self::Replace { id, .. } => *id,
        }
    }
}

/// A change, with the settings of the member that a client asked for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) change: MemberChange,
    pub(crate) strict: bool,
    pub(crate) max_learners: u64,
    /// Whether an earlier attempt may have made the change, so that finding it made is a success.
    pub(crate) is_repeat: bool,
}

/// The leader's response: the log index from which the change is in effect, or `Ok(None)` if it does not
/// lead.
pub(crate) type Response = Result<Option<u64>, crate::error::ChangeError>;
