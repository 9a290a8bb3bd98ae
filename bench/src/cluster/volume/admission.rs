//! [`Admission`]: computes when a volume completes each request. It reads no clock.
//!
//! A volume has one limit on operations and one on bytes. Each limit is a virtual clock, which every request
//! advances by its cost: the generic cell rate algorithm. A request is admitted when the real time has
//! reached both clocks, and completes one latency later. Latencies overlap, so only the limits bound the
//! throughput of concurrent requests.
//!
//! For example, at 3,000 operations/s and 125 MiB/s, a request of 4 KiB costs 333 µs on the first clock and
//! 31 µs on the second. One of 256 KiB costs 333 µs and 2 ms. The costs are equal at 43 KiB.

use std::time::Duration;

use super::spec::Limits;

/// The largest operation. A larger request counts as several. Source: Amazon's documentation of SSD volumes.
pub(super) const OPERATION_BYTES_MAX: u32 = 256 << 10;
/// The unused time that a volume can save up, and spend on a burst above its limits.
const BURST: Duration = Duration::from_millis(20);

/// The state of one volume's limits. All times count from the volume's start.
pub(super) struct Admission {
    limits: Limits,
    operations_clock: Duration,
    bytes_clock: Duration,
}

impl Admission {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, operations_clock: Duration::ZERO, bytes_clock: Duration::ZERO }
    }

    /// Charges a request of `bytes`, and returns the time of its completion. As long as `arrival` never
    /// decreases, neither does the result.
    pub(super) fn admit(&mut self, arrival: Duration, bytes: u32) -> Duration {
        let operations = Duration::from_secs(bytes.div_ceil(OPERATION_BYTES_MAX).into());
        let mib = Duration::from_secs(bytes.into()) / (1 << 20);
        let earliest = arrival.saturating_sub(BURST);
        self.operations_clock =
            self.operations_clock.max(earliest) + operations / self.limits.operations_per_second.get();
        self.bytes_clock = self.bytes_clock.max(earliest) + mib / self.limits.mib_per_second.get();
        let admitted = arrival.max(self.operations_clock).max(self.bytes_clock);
        admitted + Duration::from_micros(self.limits.latency_us.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARRIVAL: Duration = Duration::from_secs(60);
    const LATENCY: Duration = Duration::from_millis(3);

    /// Returns the waits of `count` requests of `bytes` that reach an idle volume at once.
    fn waits(limits: &str, count: usize, bytes: u32) -> Vec<Duration> {
        let mut admission = Admission::new(limits.parse().unwrap());
        (0..count).map(|_| admission.admit(ARRIVAL, bytes) - ARRIVAL).collect()
    }

    #[test]
    fn an_idle_volume_serves_one_burst_with_only_its_latency() {
        let waits = waits("3000,500,100", 11, 4096);
        assert_eq!(waits[..10], [LATENCY; 10]);
        assert_eq!(waits[10], LATENCY + Duration::from_millis(2));
    }

    #[test]
    fn small_requests_are_limited_by_operations_and_large_ones_by_bytes() {
        let one_second = Duration::from_secs(1) - BURST + LATENCY;
        assert_eq!(waits("3000,500,100", 500, 4096)[499], one_second);
        assert_eq!(waits("3000,500,100", 400, 256 << 10)[399], one_second);
    }

    #[test]
    fn a_request_above_the_largest_operation_counts_as_several() {
        let wait = |bytes| waits("0,10,1000", 1, bytes)[0] + BURST;
        assert_eq!(wait(OPERATION_BYTES_MAX), Duration::from_millis(100));
        assert_eq!(wait(OPERATION_BYTES_MAX + 1), Duration::from_millis(200));
    }

    #[test]
    fn a_small_request_waits_behind_an_earlier_large_one() {
        let mut admission = Admission::new("0,1000,1".parse().unwrap());
        let large = admission.admit(ARRIVAL, 256 << 10);
        assert!(admission.admit(ARRIVAL + LATENCY, 512) > large);
    }
}
