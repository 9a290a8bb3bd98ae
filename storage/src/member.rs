//! [`MemberRecord`]: one entry of the replicated member list.

/// One member as the cluster knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRecord {
    /// Member id, never 0.
    pub id: u64,
    /// Empty until the member has published itself.
    pub name: String,
    /// Where its peers reach it.
    pub peer_urls: Vec<String>,
    /// Where clients reach it; empty until published.
    pub client_urls: Vec<String>,
    /// Whether it does not count for the quorum.
    pub is_learner: bool,
}
