//! Unix times as jiff's types, which format them.

use std::sync::LazyLock;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// The zone of `TZ` or `/etc/localtime`. It is read once, as in Go, so that no later log line waits for a
/// disk.
pub static LOCAL_ZONE: LazyLock<TimeZone> = LazyLock::new(TimeZone::system);

/// Converts a time since the Unix epoch. A time beyond the year 9999 becomes the latest one that can be
/// printed.
pub fn timestamp(since_epoch: Duration) -> Timestamp {
    Timestamp::UNIX_EPOCH.checked_add(since_epoch).unwrap_or(Timestamp::MAX)
}
