//! The wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the time since the Unix epoch, or zero if the clock is set before it.
///
/// The result can jump, and differs between members. Use it for dates, and an `Instant` for timeouts. Code
/// that the simulation must control calls `Executor::unix_micros` instead.
#[expect(clippy::disallowed_methods, reason = "logs, backups, JWTs and certificates name dates")]
pub fn wall_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
