//! Crash tests: what must survive a restart after power loss, I/O errors and corruption.
//!
//! `KELSON_CRASH_IMAGES` sets the approximate number of crash images to try, and `KELSON_CRASH_SEED` runs a
//! single seed. A failure prints its seed.

mod store;
mod tables;
mod wal;

/// About how many states of the disk the tests of one part try.
fn images() -> u64 {
    number("KELSON_CRASH_IMAGES").unwrap_or(4000)
}

/// The seeds to run: one if the environment names one, else as many as `count`.
fn seeds(count: u64) -> std::ops::Range<u64> {
    match number("KELSON_CRASH_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..count,
    }
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}
