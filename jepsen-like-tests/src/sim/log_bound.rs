//! [`LogBound`]: no member may keep a log above the bound that `kelson_raft`'s purge task derives from
//! `--max-wals`.
//!
//! A log exceeds the bound for a while until the next checkpoint, and during a snapshot transfer. So the
//! checker reports only a log that stays too large and is never purged, although its member runs on a working
//! disk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;

use super::blocking::Stalls;
use super::cluster::Cluster;

/// Time for which an oversized log may stay unpurged. It covers a snapshot transfer over a link that is cut
/// meanwhile, the receiver's 20 s to acknowledge an entry, and a checkpoint.
const OVERSIZED_MAX: Duration = Duration::from_secs(30);

/// Segments beside the bound: the one that is being written, the one that is only partly purged, and prepared
/// ones.
const EXTRA_SEGMENTS: u64 = 4;

/// The members whose logs are above the bound.
#[derive(Default)]
pub(super) struct LogBound {
    /// By member: its oldest segment, and since when the log has been too large with that segment in it.
    oversized: BTreeMap<u64, (PathBuf, Instant)>,
}

impl LogBound {
    /// Looks at every disk, and records a violation if a log has been too large for too long.
    pub(super) fn check(&mut self, cluster: &Cluster) {
        for member in cluster.members() {
            let earlier = self.oversized.remove(&member);
            let Some((oldest, bytes, bound)) = oversized_log(cluster, member) else {
                continue;
            };
            let since = match earlier {
                Some((unpurged, since)) if unpurged == oldest => since,
                _ => Instant::now(),
            };
            if since.elapsed() > OVERSIZED_MAX {
                cluster.inner.invariants.violated(format!(
                    "the log of member {member} has {bytes} bytes, the bound is {bound}, and nothing was purged for {OVERSIZED_MAX:?}"
                ));
            }
            self.oversized.insert(member, (oldest, since));
        }
    }
}

/// Returns the name and the size of each WAL segment on the disk of `member`.
pub(super) fn segments(cluster: &Cluster, member: u64) -> impl Iterator<Item = (PathBuf, u64)> {
    let files = cluster.disk(member).files().into_iter();
    files.filter(|(path, _)| path.extension().is_some_and(|extension| extension == "wal"))
}

/// Returns the oldest segment, the size and the bound of the log of `member`, if the log is too large and the
/// member could purge it.
fn oversized_log(cluster: &Cluster, member: u64) -> Option<(PathBuf, u64, u64)> {
    let plan = &cluster.inner.plan;
    let can_checkpoint = !cluster.is_stopped(member) && cluster.stalls(member) == Stalls::default();
    if plan.max_wals == 0 || !can_checkpoint {
        return None;
    }
    let database_bytes = cluster.node(member)?.reader().size().in_use;
    let for_followers =
        (2 * database_bytes.max(plan.wal_segment_bytes)).min(4 * plan.max_wals * plan.wal_segment_bytes);
    // A segment ends only behind the batch that fills it, so large values outgrow a tiny segment.
    let segments: Vec<(PathBuf, u64)> = segments(cluster, member).collect();
    let largest = segments.iter().map(|(_, bytes)| *bytes).max()?;
    let bound = for_followers + EXTRA_SEGMENTS * largest;
    let bytes: u64 = segments.iter().map(|(_, bytes)| bytes).sum();
    let (oldest, _) = segments.into_iter().min()?;
    (bytes > bound).then_some((oldest, bytes, bound))
}
