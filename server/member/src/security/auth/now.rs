//! [`Now`]: one moment, by the wall clock and by the monotonic clock.

use std::sync::LazyLock;
use std::time::Duration;

use kelson_shared::base::clock::wall_time;
use tokio::time::Instant;

/// One moment, by both clocks of this process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    /// The time since the Unix epoch. It can jump, and differs between members.
    pub wall: Duration,
    /// The time since this process first called [`Now::read`].
    pub monotonic: Duration,
}

impl Now {
    /// Reads both clocks.
    pub(crate) fn read() -> Self {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        Self { wall: wall_time(), monotonic: ORIGIN.elapsed() }
    }
}

/// Returns `time` in whole milliseconds, or `u64::MAX` if it is longer than that.
pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
