//! The latency histogram, error count and throughput of one run of a workload.

use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;
use tonic::Status;

/// Longest latency that is told from longer ones, in microseconds: longer than any request may take.
const LONGEST_MICROS: u64 = 600_000_000;
/// Significant digits of a latency.
const DIGITS: u8 = 3;

/// The longest latency is kept for each such part of a run.
pub const PART: Duration = Duration::from_millis(100);

/// The middle one of these times, the later of two; none of none.
pub fn median(mut times: Vec<Duration>) -> Option<Duration> {
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}

/// Latencies, and what failed.
pub struct Summary {
    /// In microseconds.
    latencies: Histogram<u64>,
    /// Of the requests that were due in each [`PART`] of the run, for loads that say when theirs were.
    longest: Vec<Duration>,
    /// Those of the requests that were due in each second of the run, in microseconds, if they are kept.
    seconds: Option<Vec<Vec<u32>>>,
    /// Requests that returned an error.
    pub errors: u64,
    /// From the first request to the last answer.
    pub elapsed: Duration,
}

impl Default for Summary {
    fn default() -> Self {
        Self {
            latencies: Histogram::new_with_max(LONGEST_MICROS, DIGITS).expect("the bounds are sound"),
            longest: Vec::new(),
            seconds: None,
            errors: 0,
            elapsed: Duration::ZERO,
        }
    }
}

impl Summary {
    /// One that can tell what each second was like. It keeps every latency.
    pub fn by_second() -> Self {
        Self { seconds: Some(Vec::new()), ..Self::default() }
    }

    /// A request was answered after this time.
    pub fn took(&mut self, latency: Duration) {
        self.latencies.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }

    /// As [`Summary::took`], of a request that was due so long after the run had begun.
    pub fn took_from(&mut self, due: Duration, latency: Duration) {
        self.took(latency);
        let part = (due.as_millis() / PART.as_millis()) as usize;
        if part >= self.longest.len() {
            self.longest.resize(part + 1, Duration::ZERO);
        }
        self.longest[part] = self.longest[part].max(latency);
        if let Some(seconds) = &mut self.seconds {
            let second = due.as_secs() as usize;
            if second >= seconds.len() {
                seconds.resize_with(second + 1, Vec::new);
            }
            seconds[second].push(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX));
        }
    }

    /// A request failed. The first failure is shown.
    pub fn failed(&mut self, status: &Status) {
        if self.errors == 0 {
            eprintln!("first error of a client: {status}");
        }
        self.errors += 1;
    }

    /// Adds what another client saw.
    pub fn add(&mut self, other: &Self) {
        self.errors += other.errors;
        let added = self.latencies.add(&other.latencies);
        added.expect("all have the same bounds");
        let parts = self.longest.len().max(other.longest.len());
        self.longest.resize(parts, Duration::ZERO);
        for (longest, latency) in self.longest.iter_mut().zip(&other.longest) {
            *longest = (*longest).max(*latency);
        }
        if let (Some(seconds), Some(others)) = (&mut self.seconds, &other.seconds) {
            seconds.resize_with(seconds.len().max(others.len()), Vec::new);
            for (second, others) in seconds.iter_mut().zip(others) {
                second.extend(others);
            }
        }
    }

    /// The latency that `share` of the requests of each second stayed at or below. None if seconds are not
    /// kept.
    pub fn quantile_by_second(&self, share: f64) -> Vec<Duration> {
        let seconds = self.seconds.iter().flatten().filter(|second| !second.is_empty());
        let quantiles = seconds.map(|second| {
            let mut latencies = second.clone();
            let place = (latencies.len() as f64 * share).ceil() as usize;
            let (_, latency, _) = latencies.select_nth_unstable(place.clamp(1, second.len()) - 1);
            Duration::from_micros((*latency).into())
        });
        quantiles.collect()
    }

    /// The longest latency of the requests that were due in each [`PART`] of the run; zero where there was
    /// none.
    pub fn longest(&self) -> &[Duration] {
        &self.longest
    }

    /// Of the `many` worst [`PART`]s of the run: when each began, and its longest latency. What a server's
    /// log or a trace says of that moment explains it.
    pub fn slowest(&self, many: usize) -> Vec<(Duration, Duration)> {
        let parts = self.longest.iter().zip(0_u32..);
        let mut parts: Vec<_> = parts.map(|(longest, part)| (PART * part, *longest)).collect();
        parts.sort_by_key(|(_, longest)| std::cmp::Reverse(*longest));
        parts.truncate(many);
        parts
    }

    /// Successful requests.
    pub fn count(&self) -> u64 {
        self.latencies.len()
    }

    /// The latency that `share` (0 to 1) of the requests stayed at or below.
    pub fn quantile(&self, share: f64) -> Duration {
        Duration::from_micros(self.latencies.value_at_quantile(share))
    }

    /// Successful requests per second.
    #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52 requests")]
    pub fn rate(&self) -> f64 {
        self.count() as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.0} requests/s, p50 {:.3?}, p99 {:.3?}, p99.9 {:.3?}, max {:.3?}, {} errors in {:.1?}",
            self.rate(),
            self.quantile(0.5),
            self.quantile(0.99),
            self.quantile(0.999),
            self.quantile(1.0),
            self.errors,
            self.elapsed
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn near(actual: Duration, expected: Duration) -> bool {
        actual >= expected && actual - expected <= expected / 500
    }

    #[test]
    fn quantiles_are_of_all_latencies() {
        let (mut one, mut other) = (Summary::default(), Summary::default());
        (1..=50).for_each(|millis| one.took(Duration::from_millis(millis)));
        (51..=101).for_each(|millis| other.took(Duration::from_millis(millis)));
        other.errors = 2;
        one.add(&other);
        assert_eq!((one.count(), one.errors), (101, 2));
        assert!(near(one.quantile(0.0), Duration::from_millis(1)));
        assert!(near(one.quantile(0.5), Duration::from_millis(51)));
        assert!(near(one.quantile(1.0), Duration::from_millis(101)));
        assert_eq!(Summary::default().quantile(0.5), Duration::ZERO);
    }

    #[test]
    fn the_longest_latency_of_each_part_is_that_of_all_clients() {
        let (mut one, mut other) = (Summary::default(), Summary::default());
        let millis = Duration::from_millis;
        one.took_from(millis(10), millis(3));
        one.took_from(millis(99), millis(2));
        other.took_from(millis(50), millis(4));
        other.took_from(millis(350), millis(1));
        one.add(&other);
        assert_eq!(one.longest(), [millis(4), millis(0), millis(0), millis(1)]);
        assert_eq!(one.slowest(2), [(millis(0), millis(4)), (millis(300), millis(1))]);
        assert_eq!(one.count(), 4);
    }

    #[test]
    fn a_quantile_by_second_is_that_of_all_clients() {
        let (mut one, mut other) = (Summary::by_second(), Summary::by_second());
        let millis = Duration::from_millis;
        for number in 1..=50 {
            one.took_from(millis(number * 10), millis(number));
            other.took_from(millis(number * 10), millis(number + 50));
        }
        other.took_from(millis(2_500), millis(7));
        one.add(&other);
        assert_eq!(one.quantile_by_second(0.99), [millis(99), millis(7)]);
        assert_eq!(median(one.quantile_by_second(0.99)), Some(millis(99)));
        assert_eq!(one.quantile_by_second(0.0), [millis(1), millis(7)]);
        assert_eq!(Summary::default().quantile_by_second(0.5), [Duration::ZERO; 0]);
    }
}
