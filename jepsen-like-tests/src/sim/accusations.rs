//! [`Accusations`]: no member may log that an intact peer has lost data, which tells its operator to replace
//! that peer.
//!
//! The log lines are seen through their coverage point, so builds without debug assertions check nothing. The
//! point does not name the peer, so every accusation after the first wiped or reverted disk of a run is
//! accepted.

use kelson_storage::instrument::coverage;

use super::cluster::Cluster;

const POINT: usize = coverage::place_of("peer_accused");

/// The accusations of the run on this thread.
pub(super) struct Accusations {
    /// Those of the thread's earlier runs.
    earlier: u64,
}

impl Accusations {
    /// Starts to count.
    pub(super) fn new() -> Self {
        Self { earlier: coverage::hits_on_this_thread(POINT) }
    }

    /// Records a violation if a member was accused although none has lost data.
    pub(super) fn check(&self, cluster: &Cluster) {
        if coverage::hits_on_this_thread(POINT) > self.earlier && !cluster.has_replaced_a_disk() {
            cluster.inner.invariants.violated(format!(
                "an intact member was accused of data loss (\"the log of a remote peer went back\") by {}",
                crate::check::seconds(cluster.inner.recorder.now())
            ));
        }
    }
}
