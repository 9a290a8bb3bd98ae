//! [`Backpressure`]: slows apply gradually while the database falls behind.
//!
//! Applied records stay in memory until the storage thread has written them to the database. They leave it
//! only when a whole step of that thread ends, which under overload takes up to a second. If apply ran at
//! full speed into [`UNWRITTEN_BYTES_MAX`], it would stop there, and every client would wait for that long.
//! Short pauses that grow with the backlog hold apply at the database's pace instead, so clients see a steady
//! latency.

use std::time::Duration;

use kelson_storage::limits::UNWRITTEN_BYTES_MAX;

/// Unwritten bytes up to which apply never pauses.
const FREE_BYTES: usize = UNWRITTEN_BYTES_MAX / 4;

/// The rate that the pauses allow when the backlog is halfway between [`FREE_BYTES`] and the limit, in bytes
/// per second. The allowed rate falls to zero at the limit, so this value only decides at which backlog a
/// given disk settles.
const HALFWAY_BYTES_PER_SECOND: f64 = 128.0 * 1024.0 * 1024.0;

/// Shortest pause, which is the resolution of the timer. Shorter ones are added up.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Longest pause. Apply does not notice if the backlog shrinks meanwhile.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The backlog at the previous call, and the sum of the pauses that were too short to take so far.
#[derive(Default)]
pub(super) struct Backpressure {
    unwritten: usize,
    owed: Duration,
}

impl Backpressure {
    /// Returns how long apply should pause, given the bytes that are `unwritten` after its newest entries.
    /// Above the limit there is no pause, because apply then waits for the database.
    pub(super) fn pause(&mut self, unwritten: usize) -> Option<Duration> {
        let added = unwritten.saturating_sub(std::mem::replace(&mut self.unwritten, unwritten));
        let excess = unwritten.checked_sub(FREE_BYTES)?;
        let room = UNWRITTEN_BYTES_MAX.checked_sub(unwritten)?.max(1);
        let seconds = added as f64 / HALFWAY_BYTES_PER_SECOND * excess as f64 / room as f64;
        self.owed += Duration::from_secs_f64(seconds.min(PAUSE_MAX.as_secs_f64()));
        (self.owed >= PAUSE_MIN).then(|| std::mem::take(&mut self.owed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    /// Applies entries of 1 MiB, each in 2 ms, to a database that writes `rate` MiB per second, in steps that
    /// take all rows there are. Returns the largest backlog, and the MiB that were applied per second.
    fn flood(rate: f64) -> (usize, f64) {
        const ENTRIES: usize = 4000;
        let mut backpressure = Backpressure::default();
        let (mut now, mut step_ends, mut in_step, mut unwritten, mut most) = (0.0, 0.0, 0, 0, 0);
        for _ in 0..ENTRIES {
            if now >= step_ends {
                unwritten -= in_step;
                in_step = unwritten;
                step_ends = now + (in_step / MIB) as f64 / rate;
            }
            unwritten += MIB;
            most = most.max(unwritten);
            now += 0.002 + backpressure.pause(unwritten).unwrap_or_default().as_secs_f64();
        }
        (most, ENTRIES as f64 / now)
    }

    #[test]
    fn a_flood_settles_at_the_rate_of_the_database_below_the_limit() {
        for rate in [60.0, 120.0, 400.0] {
            let (most, applied) = flood(rate);
            assert!(most <= UNWRITTEN_BYTES_MAX, "{} MiB at {rate} MiB/s", most / MIB);
            assert!(applied > 0.95 * rate, "{applied} of {rate} MiB/s");
        }
    }

    #[test]
    fn small_entries_hardly_pause_behind_a_backlog_and_none_pauses_without_one() {
        let mut backpressure = Backpressure::default();
        assert_eq!(backpressure.pause(FREE_BYTES), None);
        assert_eq!(backpressure.pause(UNWRITTEN_BYTES_MAX + 1), None);
        backpressure.pause(100 * MIB);
        let pauses = (1..=1000).filter_map(|entry| backpressure.pause(100 * MIB + entry * 1024));
        assert!(pauses.sum::<Duration>() < Duration::from_millis(20));
    }
}
