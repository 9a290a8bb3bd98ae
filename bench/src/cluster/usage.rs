//! Resource usage as Linux reports it: CPU time, resident memory, steal time, disk writes and file sizes.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;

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

/// Linux counts a hundred ticks a second towards programs, on every machine.
const MILLIS_PER_TICK: u64 = 10;

/// The 14th to 17th fields of stat are ticks in a program and in the system for it, and those of its children that have
/// ended.
pub(super) const OWN_TICKS: usize = 2;
const OWN_AND_CHILDRENS_TICKS: usize = 4;

/// Processor time so far of this process and of the tools that it ran to their end.
pub fn own_cpu() -> anyhow::Result<Duration> {
    cpu_of(
        &std::fs::read_to_string("/proc/self/stat")?,
        OWN_AND_CHILDRENS_TICKS,
    )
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
        Self::of(&std::fs::read_to_string("/proc/stat")?)
    }

    fn of(stat: &str) -> anyhow::Result<Self> {
        // User, nice, system, idle, waiting, interrupts, soft interrupts, stolen; guests' time is in the first two, too.
        const FIELDS: usize = 8;
        let line = stat.strip_prefix("cpu ").context("no processor time")?;
        let fields = line.lines().next().unwrap_or_default().split_whitespace();
        let ticks = fields.take(FIELDS).map(str::parse);
        let ticks = ticks.collect::<Result<Vec<u64>, _>>()?;
        Ok(Self {
            all: ticks.iter().sum(),
            stolen: ticks.get(FIELDS - 1).copied().unwrap_or(0),
        })
    }

    /// Of a hundred parts of the machine's time since `before`, those that its host gave to others while there was work here.
    #[expect(clippy::cast_precision_loss, reason = "ticks of one machine")]
    pub fn percent_stolen_since(self, before: Self) -> f64 {
        let all = self.all.saturating_sub(before.all).max(1);
        self.stolen.saturating_sub(before.stolen) as f64 * 100.0 / all as f64
    }
}

/// Bytes written so far to the disk that holds `directory`, by whomever: what the system counts towards programs is
/// whole folios of its cache, a thousand times what a small write into a large file comes to. None where the directory
/// is on no disk of its own, as in memory.
pub fn disk_written(directory: &Path) -> anyhow::Result<Option<u64>> {
    const SECTOR_BYTES: u64 = 512;
    let device = std::fs::metadata(directory)?.dev();
    let major = ((device >> 8) & 0xfff) | ((device >> 32) & !0xfff);
    let minor = (device & 0xff) | ((device >> 12) & !0xff);
    let Ok(stat) = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")) else {
        return Ok(None);
    };
    let sectors = stat.split_whitespace().nth(6).context("no sectors written")?;
    Ok(Some(sectors.parse::<u64>()? * SECTOR_BYTES))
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

pub(super) fn cpu_of(stat: &str, fields: usize) -> anyhow::Result<Duration> {
    let wanted = fields;
    // The second field is the program's name in parentheses.
    let (_, fields) = stat.rsplit_once(')').context("no name in stat")?;
    let mut millis = 0;
    for ticks in fields.split_whitespace().skip(11).take(wanted) {
        millis += ticks.parse::<u64>()? * MILLIS_PER_TICK;
    }
    Ok(Duration::from_millis(millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_host_takes_is_a_part_of_all_time() {
        let at = |idle, stolen| {
            let stat = format!("cpu  10 0 5 {idle} 3 0 1 {stolen} 9 0\ncpu0 5 0 2 30 1 0 0 4 0 0\n");
            MachineTime::of(&stat).expect("it is what Linux writes")
        };
        assert_eq!(at(175, 25).percent_stolen_since(at(100, 0)), 25.0);
        assert_eq!(at(100, 7).percent_stolen_since(at(100, 7)), 0.0);
        MachineTime::of("intr 5").unwrap_err();
    }
}
