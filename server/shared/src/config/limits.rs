//! Limits that follow from the settings, or bound them.

use std::time::Duration;

/// The default of `--response-memory-bytes`. A streamed response reserves about 2 MiB whatever its length, so
/// this admits about 300 of them concurrently.
pub const RESPONSE_MEMORY_BYTES_DEFAULT: u64 = 1024 * 1024 * 1024;

/// The smallest `--response-memory-bytes`: enough for two streamed responses with records of the default
/// maximum size.
pub const RESPONSE_MEMORY_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// Smallest TTL granted, in seconds: 1.5 election timeouts, rounded up, so that a lease outlives a leader
/// change. Source: etcd `minTTL`.
pub fn minimum_ttl(election_timeout: Duration) -> i64 {
    let seconds = election_timeout.as_millis().saturating_mul(3).div_ceil(2 * 1000);
    i64::try_from(seconds).unwrap_or(i64::MAX)
}
