//! Decides when a member that cannot join, because there is no quorum, serves clients from its own data.
//!
//! It then serves what a running member serves after it has lost its quorum. The node has replayed the log up
//! to the saved commit index before this is asked.
//!
//! A member serves nothing if it has never joined, if it was restored and has not caught up since, if it is
//! quarantined, if a reset of the root password is pending, or if its log has a change to auth that may not
//! be committed.

use std::time::Duration;

use futures::FutureExt;
use kelson_raft::node::Node;
use kelson_raft::offline::is_restored_between;
use kelson_shared::config::Config;

use crate::security::auth::startup;

/// Election timeouts without a leader after which the member stops waiting. An election takes less than 2.
const LEADERLESS_TIMEOUTS: u32 = 3;

/// Least time without a leader. A peer that can tell that this member was removed, or that its directory is
/// outdated, has ended it by then.
const LEADERLESS_MIN: Duration = Duration::from_secs(3);

/// Time between two checks for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Resolves once `node` has been without a leader for a while, and only if its data may be served before it
/// has joined.
pub(super) async fn may_serve(node: &Node, config: &Config) {
    let leaderless_min = LEADERLESS_MIN.max(LEADERLESS_TIMEOUTS * node.election_timeout());
    // Counted in checks, so that a pause of this process is not taken for time without a leader.
    let mut leaderless = Duration::ZERO;
    while leaderless < leaderless_min || !has_served_this_data(node) {
        tokio::time::sleep(POLL_INTERVAL).await;
        leaderless = match node.status().leader {
            0 => leaderless + POLL_INTERVAL,
            _ => Duration::ZERO,
        };
    }
    let lacks_auth = config.root_password_file.is_some() && !node.reader().is_auth_enabled();
    if lacks_auth || startup::is_needed(config) {
        std::future::pending().await
    }
    // The applied state could admit clients that an acknowledged change has locked out.
    if node.has_unapplied_auth_change().await {
        tracing::warn!(
            "no quorum, and the log holds a change to auth that may be committed; serving no clients. \
             `kelson snapshot export` reads a stopped member's data"
        );
        std::future::pending().await
    }
}

/// Whether the member has joined with this data before, and nothing has cast doubt on the data since.
fn has_served_this_data(node: &Node) -> bool {
    let reader = node.reader();
    // Its first command is its publication. Empty, joining and imported members have none in their state.
    let has_published = reader.newest_session(node.id()) > 0;
    // Until a restored copy has applied an entry of the restored cluster, it may hold writes that the cluster
    // lacks.
    let applied_term = reader.applied().map_or(0, |at| at.term);
    let is_restored = is_restored_between(applied_term, node.status().term);
    // A quarantined member never counts as joined.
    has_published && !is_restored && node.joined().now_or_never().is_some()
}
