//! [`Tail`]: when a member without a leader uploads its open segment.
//!
//! Only a quorum can end a segment. If the quorum is lost for good, the last acknowledged changes would
//! otherwise never reach the archive. A member that shuts down without a leader uploads at once. The open
//! segment must be complete and have a change. Members that have applied the same records use the same name.
//! Tails need no feature level, because they change no other file.

use tokio::time::Instant;

use super::{Rules, View};

/// Seconds without a leader after which the upload is due. An election takes less.
const LEADERLESS_SECONDS: u32 = 3;

/// Seconds after a failure.
const RETRY_SECONDS: u32 = 5;

/// The state of the upload since the member has last had a leader.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Tail {
    #[default]
    Unneeded,
    Due(Instant),
    Running,
    Uploaded,
}

impl Tail {
    /// Returns whether the upload begins now. `is_ready` says that the archive has all earlier segments.
    pub(super) fn begins(&mut self, rules: &Rules, view: &View, is_ready: bool, is_stopping: bool) -> bool {
        let has_changes = view.open.is_some_and(|open| open.has_changes && open.is_complete);
        *self = match *self {
            Self::Running => return false,
            _ if view.has_leader || !has_changes => Self::Unneeded,
            Self::Unneeded if is_stopping => Self::Due(view.now),
            Self::Unneeded => Self::Due(view.now + rules.seconds(LEADERLESS_SECONDS)),
            Self::Due(at) if is_ready && view.now >= at => Self::Running,
            unchanged => unchanged,
        };
        *self == Self::Running
    }

    pub(super) fn finish(&mut self, rules: &Rules, now: Instant, has_succeeded: bool) {
        *self = if has_succeeded { Self::Uploaded } else { Self::Due(now + rules.seconds(RETRY_SECONDS)) };
    }

    pub(super) fn is_pending(self) -> bool {
        matches!(self, Self::Due(_) | Self::Running)
    }
}
