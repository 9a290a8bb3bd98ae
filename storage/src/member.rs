//! [`MemberRecord`]: one entry of the replicated member list.

/// A cluster member, as recorded in the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRecord {
    /// Member id, never 0.
    pub id: u64,
    /// The member's name; empty until it has published its attributes.
    pub name: String,
    /// URLs for peer traffic.
    pub peer_urls: Vec<String>,
    /// URLs for client traffic; empty until the member has published its attributes.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner, which does not count towards the quorum.
    pub is_learner: bool,
}
