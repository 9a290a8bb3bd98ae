//! [`Latencies`]: a log-linear histogram. The Prometheus histograms begin at 1 ms, as etcd's do, which is
//! above most requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of buckets: four for each power of two, from 1 µs to 9 minutes.
const BUCKETS: usize = 112;

/// Counts durations with one atomic increment each.
pub(super) struct Latencies([AtomicU64; BUCKETS]);

/// The counts that were taken from a histogram.
pub(crate) struct Distribution([u64; BUCKETS]);

impl Default for Latencies {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; BUCKETS])
    }
}

impl Latencies {
    /// Counts one duration.
    pub(crate) fn observe(&self, took: Duration) {
        let micros = usize::try_from(took.as_micros()).unwrap_or(usize::MAX);
        // The power of two, and the two bits after the leading one.
        let shift = (micros | 4).ilog2() as usize - 2;
        let bucket = shift * 4 + (micros >> shift);
        self.0[bucket.min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counts and resets them.
    pub(crate) fn take(&self) -> Distribution {
        Distribution(self.0.each_ref().map(|count| count.swap(0, Ordering::Relaxed)))
    }
}

impl Distribution {
    /// Returns the number of durations.
    pub(crate) fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Returns a percentile in microseconds, within 13%; `None` if there are no durations.
    pub(crate) fn percentile_micros(&self, percent: u64) -> Option<u64> {
        let (rank, mut seen) = ((self.count() * percent).div_ceil(100).max(1), 0);
        let bucket = self.0.iter().position(|count| {
            seen += count;
            seen >= rank
        })? as u64;
        let shift = (bucket / 4).saturating_sub(1);
        Some(((bucket - shift * 4) << shift) + (1 << shift) / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_within_13_percent_at_every_scale() {
        let latencies = Latencies::default();
        for micros in (0..90).map(|power| 1.25_f64.powi(power) as u64) {
            latencies.observe(Duration::from_micros(micros));
            let found = latencies.take().percentile_micros(50).unwrap();
            assert!(found.abs_diff(micros) * 100 <= micros * 13, "{micros}: {found}");
        }
        assert_eq!(latencies.take().percentile_micros(50), None);
    }

    #[test]
    fn the_slowest_2_percent_set_p99_and_not_p50() {
        let latencies = Latencies::default();
        for number in 0..100 {
            latencies.observe(if number < 2 { Duration::MAX } else { Duration::from_micros(3) });
        }
        let taken = latencies.take();
        assert_eq!((taken.count(), taken.percentile_micros(50)), (100, Some(3)));
        assert!(taken.percentile_micros(99) > Some(500_000_000));
    }
}
