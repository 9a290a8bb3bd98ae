//! Proposes the seals that end segments. A cluster without a quorum seals nothing, so the archive never looks fresher than
//! it is.

use std::convert::Infallible;

use kelson_storage::command::{Command, TimelineChange};
use tokio::time::Instant;

use super::Archiver;

/// Seconds from a segment's first change to its seal. Each segment costs one write to the bucket, and a lookup by each
/// follower.
const SEAL_SECONDS: u32 = 5;

/// Seconds between two seals without a change. They advance the newest restorable time.
pub(super) const IDLE_SECONDS: u32 = 60;

impl Archiver {
    pub(super) async fn seal(&self) -> Infallible {
        let store = self.node.reader();
        // Since when the open segment has changes, and since when no seal has reported an upload.
        let (mut changed, mut reported) = (None, (0, Instant::now()));
        let mut proposed = None::<Instant>;
        loop {
            self.tick().await;
            let Some(timeline) = store.timeline() else {
                continue;
            };
            let start = timeline.start.index;
            changed = changed.filter(|(segment, _)| *segment == start);
            if timeline.change_bytes > 0 {
                changed.get_or_insert((start, Instant::now()));
            }
            if reported.0 != timeline.archived {
                reported = (timeline.archived, Instant::now());
            }
            // A follower proposes only if the leader has not.
            let delay = u32::from(!self.is_leader());
            let is_due = |since: Instant, seconds| since.elapsed() >= self.seconds(seconds + delay);
            // Only a whole segment of its own lets a member tell whether the archive has a gap.
            let wants_first = !store.feed().is_complete() || {
                let state = self.state.lock();
                state.verified == Some(timeline.id) && state.streak.is_none() && state.queue.is_idle()
            };
            if (wants_first && proposed.is_none_or(|at| is_due(at, 1)))
                || changed.is_some_and(|(_, since)| is_due(since, SEAL_SECONDS))
                || is_due(reported.1, IDLE_SECONDS)
            {
                self.propose_seal().await;
                (proposed, reported.1) = (Some(Instant::now()), Instant::now());
            }
        }
    }

    /// Proposes the end of the open segment. Callers see in the store whether it has ended.
    pub(super) async fn propose_seal(&self) {
        let Some(timeline) = self.node.reader().timeline() else {
            return;
        };
        let streak = {
            let state = self.state.lock();
            state.streak.filter(|_| state.verified == Some(timeline.id))
        };
        let seal = TimelineChange::Seal {
            timeline: timeline.id,
            after: timeline.start.index,
            archived: streak.map_or(0, |streak| streak.to.index),
        };
        let _ = self.node.propose(Command::Timeline(seal)).await;
    }
}
