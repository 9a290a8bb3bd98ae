//! [`Freshness`]: whether a snapshot that starts now has every acknowledged write.
//!
//! Only a read barrier proves that. A member that fails the barrier sends a snapshot only if its client asks
//! for a stale one. Without a leader it still saves a scheduled backup, marked as stale, because that is when
//! a backup is needed most. A follower that was paused and a leader that was deposed also know no leader for
//! a moment, so its absence counts only once it has lasted.

use std::time::Duration;

use kelson_raft::error::ReadIndexError;
use kelson_raft::node::Node;
use tokio::time::Instant;

use super::stream::SnapshotError;

/// Election timeouts without a leader after which a snapshot is stale. An election takes less than 2. More
/// delays the snapshot of a cluster that has lost its quorum.
const LEADERLESS_TIMEOUTS: u32 = 3;

/// Least time without a leader after which a snapshot is stale. A paused member must first connect again,
/// which short election timeouts do not speed up.
const LEADERLESS_MIN: Duration = Duration::from_secs(3);

/// Time between two checks for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What is known of a member's applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// It has every write that was acknowledged before [`Freshness::wait`] was called.
    Current,
    /// The member may lack any number of writes.
    Stale,
}

impl Freshness {
    /// Waits until `node` has caught up or proves to have no leader, for at most the request timeout plus the
    /// time that this proof takes. Fails if it has a leader and is still behind then.
    pub(crate) async fn wait(node: &Node) -> Result<Self, SnapshotError> {
        let barrier = async {
            loop {
                match node.read_index().await {
                    Ok(()) => return Ok(Self::Current),
                    Err(ReadIndexError::Stopped) => return Err(SnapshotError::Unavailable),
                    Err(ReadIndexError::Timeout | ReadIndexError::LeaderChanged) => {}
                }
            }
        };
        tokio::select! {
            biased;
            caught_up = barrier => caught_up,
            given_up = give_up(node) => given_up,
        }
    }
}

/// Resolves when the read barrier is no longer worth waiting for.
async fn give_up(node: &Node) -> Result<Freshness, SnapshotError> {
    let leaderless_min = LEADERLESS_MIN.max(LEADERLESS_TIMEOUTS * node.election_timeout());
    let wait_max = node.request_timeout() + leaderless_min;
    let began = Instant::now();
    // Counted in checks, so that a pause of this process is not taken for time without a leader.
    let mut leaderless = Duration::ZERO;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        leaderless = if has_leader(node) { Duration::ZERO } else { leaderless + POLL_INTERVAL };
        let is_late = began.elapsed() >= wait_max;
        // A member that reaches a quorum is about to have a leader, so it waits for the full time.
        if leaderless >= leaderless_min && (is_late || !node.peer_view().reach().has_quorum()) {
            return Ok(Freshness::Stale);
        }
        if is_late {
            return Err(SnapshotError::Behind);
        }
    }
}

/// Whether `node` knows a leader that could let it catch up.
///
/// A leader whose files are missing cannot save its vote for a successor, so it names itself long after it
/// has given way. Its open files may be the last copy of the data, so that name must not keep it from sending
/// a snapshot.
fn has_leader(node: &Node) -> bool {
    match node.status().leader {
        0 => false,
        leader if leader == node.id() => node.missing_file().is_none(),
        _ => true,
    }
}
