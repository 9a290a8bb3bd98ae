//! Resource usage as Linux reports it: CPU time, resident memory, steal time, disk writes and file sizes.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use procfs::process::Process;
use procfs::{CpuTime, CurrentSI, KernelStats};
use serde::Serialize;

use super::disk_io::DiskIo;

/// What files are counted in.
pub(super) const BLOCK_BYTES: u64 = 512;

/// What a member has used since it was started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Processor time, in the program and in the system for it.
    pub cpu: Duration,
    /// Memory that it has resident, in bytes.
    pub resident_bytes: u64,
    /// The most that it ever had, or since [`super::Cluster::reset_peak_memory`].
    pub peak_resident_bytes: u64,
}

/// Returns the user and system CPU time of `process` so far.
pub(crate) fn cpu_of(process: &Process) -> anyhow::Result<Duration> {
    let stat = process.stat()?;
    Ok(duration_of(stat.utime + stat.stime))
}

/// As [`cpu_of`], but to the nanosecond. `/proc` rounds to 10 ms, which is several percent of a short, light
/// load.
pub(crate) fn exact_cpu_of(process: &Process) -> anyhow::Result<Duration> {
    let (mut clock, mut time) = (0, libc::timespec::default());
    // SAFETY: each call writes one value through its pointer, which is to a local of that type.
    let has_failed = unsafe {
        libc::clock_getcpuclockid(process.pid(), &raw mut clock) != 0
            || libc::clock_gettime(clock, &raw mut time) != 0
    };
    anyhow::ensure!(!has_failed, "cannot read the CPU time of process {}", process.pid());
    Ok(Duration::new(time.tv_sec.try_into()?, time.tv_nsec.try_into()?))
}

/// Returns how often the present threads of `process` have gone to sleep, and so had to be woken.
pub(crate) fn wake_ups_of(process: &Process) -> anyhow::Result<u64> {
    let threads = process.tasks()?.filter_map(|task| task.ok()?.status().ok());
    Ok(threads.filter_map(|status| status.voluntary_ctxt_switches).sum())
}

/// The CPU time of a Kelson member, and of those of its threads that exist only once.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadTimes {
    all: Duration,
    consensus: Duration,
    storage: Duration,
    wal: Duration,
}

/// The percentages of a member's CPU time that more workers cannot take over.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct ThreadShares {
    /// The main thread, which runs consensus and apply.
    pub consensus: f64,
    /// The storage thread.
    pub storage: f64,
    /// The WAL thread.
    pub wal: f64,
}

impl ThreadTimes {
    pub(super) fn of(process: &Process) -> anyhow::Result<Self> {
        let mut times = Self { all: cpu_of(process)?, ..Self::default() };
        // A thread of the blocking pool can end while they are listed.
        for stat in process.tasks()?.filter_map(|task| task.ok()?.stat().ok()) {
            let time = match stat.comm.as_str() {
                _ if stat.pid == process.pid() => &mut times.consensus,
                "kelson-storage" => &mut times.storage,
                "kelson-wal" => &mut times.wal,
                _ => continue,
            };
            // A thread that has just been started still has the name of its parent.
            *time += duration_of(stat.utime + stat.stime);
        }
        Ok(times)
    }

    /// Returns how the time since `before` is divided.
    pub fn shares_since(self, before: Self) -> ThreadShares {
        let all = self.all.saturating_sub(before.all);
        let percent = |now: Duration, before| 100.0 * now.saturating_sub(before).div_duration_f64(all);
        ThreadShares {
            consensus: percent(self.consensus, before.consensus),
            storage: percent(self.storage, before.storage),
            wal: percent(self.wal, before.wal),
        }
    }
}

/// Returns the CPU time so far of this process and of the child processes that it has waited for.
pub fn own_cpu() -> anyhow::Result<Duration> {
    let stat = Process::myself()?.stat()?;
    let children = u64::try_from(stat.cutime + stat.cstime)?;
    Ok(duration_of(stat.utime + stat.stime + children))
}

fn duration_of(ticks: u64) -> Duration {
    Duration::from_millis(ticks * 1000 / procfs::ticks_per_second())
}

/// Processor time of the whole machine so far, in ticks.
#[derive(Clone, Copy, Debug, Default)]
pub struct MachineTime {
    all: u64,
    stolen: u64,
}

impl MachineTime {
    /// Linux only.
    pub fn so_far() -> anyhow::Result<Self> {
        Ok(Self::of(&KernelStats::current()?.total))
    }

    fn of(time: &CpuTime) -> Self {
        // Guest time is left out because `user` and `nice` include it.
        let optional = [time.iowait, time.irq, time.softirq, time.steal];
        Self {
            all: time.user
                + time.nice
                + time.system
                + time.idle
                + optional.into_iter().flatten().sum::<u64>(),
            stolen: time.steal.unwrap_or(0),
        }
    }

    /// Of a hundred parts of the machine's time since `before`, those that its host gave to others while
    /// there was work here.
    #[expect(clippy::cast_precision_loss, reason = "ticks of one machine")]
    pub fn percent_stolen_since(self, before: Self) -> f64 {
        let all = self.all.saturating_sub(before.all).max(1);
        self.stolen.saturating_sub(before.stolen) as f64 * 100.0 / all as f64
    }
}

/// Bytes written so far to the disk that holds `directory`, by whomever: what the system counts towards
/// programs is whole folios of its cache, a thousand times what a small write into a large file comes to.
/// None where the directory is on no disk of its own, as in memory.
pub fn disk_written(directory: &Path) -> anyhow::Result<Option<u64>> {
    Ok(DiskIo::of(directory)?.map(|io| io.written_bytes))
}

/// Blocks taken by all files below a directory, in bytes. A file that goes meanwhile counts for nothing.
pub(super) fn bytes_below(directory: &Path) -> anyhow::Result<u64> {
    let mut sum = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => sum += bytes_below(&entry.path())?,
            Ok(metadata) => sum += metadata.blocks() * BLOCK_BYTES,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use procfs::FromReadSI;

    use super::*;

    #[test]
    fn what_a_host_takes_is_a_part_of_all_time() {
        let parse = |stat: &str| KernelStats::from_read(stat.as_bytes(), procfs::current_system_info());
        let at = |idle, stolen| {
            let stat = format!(
                "cpu  10 0 5 {idle} 3 0 1 {stolen} 9 0\ncpu0 5 0 2 30 1 0 0 4 0 0\nctxt 1\nbtime 2\nprocesses 3\n"
            );
            MachineTime::of(&parse(&stat).expect("it is what Linux writes").total)
        };
        assert_eq!(at(175, 25).percent_stolen_since(at(100, 0)), 25.0);
        assert_eq!(at(100, 7).percent_stolen_since(at(100, 7)), 0.0);
        parse("intr 5").unwrap_err();
    }

    #[test]
    fn thread_shares_are_of_the_time_between_two_readings() {
        let at = |times: [u64; 4]| {
            let [all, consensus, storage, wal] = times.map(Duration::from_secs);
            ThreadTimes { all, consensus, storage, wal }
        };
        let shares = at([18, 13, 2, 1]).shares_since(at([10, 9, 0, 0]));
        assert_eq!([shares.consensus, shares.storage, shares.wal], [50.0, 25.0, 12.5]);
    }

    #[test]
    fn this_process_and_this_machine_can_be_read() -> anyhow::Result<()> {
        let without_children = cpu_of(&Process::myself()?)?;
        assert!(own_cpu()? >= without_children);
        assert!(exact_cpu_of(&Process::myself()?)? > without_children);
        let machine = MachineTime::so_far()?;
        assert!(machine.all >= machine.stolen);
        assert_eq!(duration_of(3 * procfs::ticks_per_second()), Duration::from_secs(3));
        Ok(())
    }
}
