//! [`DiskIo`]: the operations and bytes of a block device, as Linux counts them.

use std::fmt;
use std::ops::Add;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;
use rustix::fs::{major, minor};
use serde::Serialize;

/// The unit of the kernel's counters, whatever the device's own sector size is.
const SECTOR_BYTES: u64 = 512;

/// The requests that a device has completed, after the kernel merged adjacent ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DiskIo {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub written_bytes: u64,
}

impl DiskIo {
    /// Returns the counts so far of the device that holds `directory`, for all of its users. Returns `None`
    /// if there is no such device, as for a directory in memory.
    pub(super) fn of(directory: &Path) -> anyhow::Result<Option<Self>> {
        let device = std::fs::metadata(directory)?.dev();
        let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
        let Ok(stat) = std::fs::read_to_string(&path) else {
            return Ok(None);
        };
        Self::parse(&stat).map(Some).with_context(|| format!("cannot parse {path}"))
    }

    /// Source of the fields' order: Linux's `Documentation/block/stat.rst`.
    fn parse(stat: &str) -> Option<Self> {
        let field = |index| stat.split_whitespace().nth(index)?.parse::<u64>().ok();
        Some(Self {
            reads: field(0)?,
            read_bytes: field(2)? * SECTOR_BYTES,
            writes: field(4)?,
            written_bytes: field(6)? * SECTOR_BYTES,
        })
    }

    /// Returns what was added after the counts `before`.
    pub(super) fn since(self, before: Self) -> Self {
        self.combine(before, u64::saturating_sub)
    }

    /// Returns the mean of `runs`, rounded up so that a rare operation still shows.
    pub(crate) fn per_run(self, runs: u64) -> Self {
        self.combine(self, |count, _| count.div_ceil(runs))
    }

    fn combine(self, other: Self, operation: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            reads: operation(self.reads, other.reads),
            read_bytes: operation(self.read_bytes, other.read_bytes),
            writes: operation(self.writes, other.writes),
            written_bytes: operation(self.written_bytes, other.written_bytes),
        }
    }
}

impl Add for DiskIo {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }
}

impl fmt::Display for DiskIo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [read, written] = [self.read_bytes, self.written_bytes].map(mib);
        write!(f, "{} reads ({read:.1} MiB), {} writes ({written:.1} MiB)", self.reads, self.writes)
    }
}

/// Converts `bytes` to MiB, for a report.
pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_are_of_the_time_between_two_readings() {
        let before = DiskIo::parse("  10 1 80 5   20 2 160 7 0 9 9").unwrap();
        let after = DiskIo::parse("  13 4 2128 6   27 8 5280 8 0 9 9").unwrap();
        let io = after.since(before);
        assert_eq!(io.to_string(), "3 reads (1.0 MiB), 7 writes (2.5 MiB)");
        assert_eq!((io + io).per_run(4).to_string(), "2 reads (0.5 MiB), 4 writes (1.2 MiB)");
        assert_eq!(DiskIo::parse("10 1 80"), None);
    }
}
