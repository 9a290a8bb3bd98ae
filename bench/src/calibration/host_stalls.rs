//! Measures how long the host of a virtual machine stops it, regardless of which server runs on it.
//!
//! A host may cap a virtual machine's CPU time, including that of the threads that serve its disk. Idle time
//! can count against the cap: KVM polls an idle core for up to 200 us before it gives the core to others
//! (halt polling). A guest that repeatedly sleeps for less than that on all cores while it writes to disk
//! exceeds the cap within a 100 ms period, and is then stopped until the next period begins. Cluster members
//! have exactly this pattern.

use std::fmt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::Serialize;
use tokio::time::Instant;

use super::disk::{WRITE_BYTES, sync_for};
use super::{TIME, sleep};

/// How long each core has nothing to do, at once; with the system's timer slack some 0.15 ms.
const SLEEP: Duration = Duration::from_micros(100);
/// Who wakes up later than that has not just waited for another thread: there is none that keeps a core.
const LATE: Duration = Duration::from_millis(2);

/// The pause of the probe beside a load. It adds 50 fsyncs a second to the 1,500 of the ordinary day.
const PROBE_PAUSE: Duration = Duration::from_millis(20);

/// How long nothing ran while all cores rested shortly, again and again, and a file was synced.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct HostStalls {
    /// Share of the time.
    pub percent: f64,
    /// The longest time at once, in microseconds.
    pub longest_us: u64,
}

impl fmt::Display for HostStalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "with fsyncs and sleeps of {} us on all cores, {:.0}% of the time, up to {} us each",
            SLEEP.as_micros(),
            self.percent,
            self.longest_us
        )
    }
}

/// Measures, with a file at `path`.
pub async fn measure(path: PathBuf) -> anyhow::Result<HostStalls> {
    tokio::task::spawn_blocking(move || {
        let cores = sched_getaffinity(None)?;
        let is_over = &AtomicBool::new(false);
        let stalls = std::thread::scope(|scope| {
            let sleepers: Vec<_> = (0..CpuSet::MAX_CPU)
                .filter(|core| cores.is_set(*core))
                .map(|core| scope.spawn(move || stalls_on(core, is_over)))
                .collect();
            let synced = sync_for(&path, TIME, Duration::ZERO);
            is_over.store(true, Ordering::Relaxed);
            let stalls = sleepers.into_iter().map(|core| core.join().expect("a calibration does not panic"));
            let stalls = stalls.collect::<anyhow::Result<Vec<_>>>();
            synced.and(stalls)
        })?;
        std::fs::remove_file(&path)?;
        // A core that others were busy on can be late alone.
        let least = stalls.into_iter().min_by(|a, b| a.percent.total_cmp(&b.percent));
        Ok(least.unwrap_or_default())
    })
    .await?
}

/// Rests on one core until it `is_over`, and adds up how late it woke.
fn stalls_on(core: usize, is_over: &AtomicBool) -> anyhow::Result<HostStalls> {
    let mut only = CpuSet::new();
    only.set(core);
    sched_setaffinity(None, &only)?;
    let (mut stopped, mut longest) = (Duration::ZERO, Duration::ZERO);
    let started = Instant::now();
    while !is_over.load(Ordering::Relaxed) {
        let begun = Instant::now();
        sleep(SLEEP);
        let late = begun.elapsed().saturating_sub(SLEEP);
        if late >= LATE {
            stopped += late;
            longest = longest.max(late);
        }
    }
    Ok(HostStalls {
        percent: 100.0 * stopped.div_duration_f64(started.elapsed()),
        longest_us: longest.as_micros() as u64,
    })
}

/// The longest that a probe without a server had to wait, in microseconds.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct LongestStalls {
    /// For a core, after a sleep.
    pub core_us: u64,
    /// For a write of 4 KiB and its fsync.
    pub disk_us: u64,
}

impl fmt::Display for LongestStalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a probe waited up to {} us for a core and {} us for the disk", self.core_us, self.disk_us)
    }
}

/// Sleeps and syncs a file in `directory` in turn, for `time`. A server's stall that this probe has too comes
/// from the machine or the disk.
pub async fn longest_stalls(directory: &Path, time: Duration) -> anyhow::Result<LongestStalls> {
    let file = tempfile::tempfile_in(directory)?;
    tokio::task::spawn_blocking(move || {
        let (started, mut longest) = (Instant::now(), LongestStalls::default());
        while started.elapsed() < time {
            let before_sleep = Instant::now();
            sleep(PROBE_PAUSE);
            let before_write = Instant::now();
            file.write_all_at(&[7; WRITE_BYTES], 0)?;
            file.sync_data()?;
            let late = (before_write - before_sleep).saturating_sub(PROBE_PAUSE);
            longest.core_us = longest.core_us.max(late.as_micros() as u64);
            longest.disk_us = longest.disk_us.max(before_write.elapsed().as_micros() as u64);
        }
        Ok(longest)
    })
    .await?
}
