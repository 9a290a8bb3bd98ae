//! [`VolumeSpec`]: the values of `--volume` and `--volume-fs`.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

/// The named values of `--volume`. The providers publish the limits, and the latencies are assumptions.
const PROFILES: [(&str, &str); 2] = [
    // Amazon's gp3 without provisioned performance.
    ("gp3", "800,3000,125"),
    // Azure's Premium SSD P10 without bursting.
    ("small", "3000,500,100"),
];

/// The kind of volume that each member gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeSpec {
    pub(crate) limits: Limits,
    pub(crate) file_system: FileSystem,
}

impl fmt::Display for VolumeSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Limits { latency_us, operations_per_second, mib_per_second } = self.limits;
        write!(
            f,
            "an emulated volume ({latency_us} µs, {operations_per_second} operations/s, {mib_per_second} MiB/s, {})",
            self.file_system
        )
    }
}

/// The speed of a volume. Reads and writes share both limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(super) latency_us: u32,
    pub(super) operations_per_second: NonZeroU32,
    pub(super) mib_per_second: NonZeroU32,
}

impl FromStr for Limits {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let profile = PROFILES.into_iter().find(|(name, _)| *name == text);
        let numbers: Vec<&str> = profile.map_or(text, |(_, numbers)| numbers).split(',').collect();
        let [latency, operations, mib] = numbers[..] else {
            return Err("expected gp3, small or LATENCY_US,IOPS,MIB_PER_S");
        };
        let limit = |text: &str| text.parse().or(Err("IOPS and MIB_PER_S must be whole numbers above 0"));
        Ok(Self {
            latency_us: latency.parse().or(Err("LATENCY_US must be a whole number"))?,
            operations_per_second: limit(operations)?,
            mib_per_second: limit(mib)?,
        })
    }
}

impl fmt::Display for Limits {
    /// Writes the form that [`Limits::from_str`] accepts.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.latency_us, self.operations_per_second, self.mib_per_second)
    }
}

/// The file system on a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileSystem {
    Ext4,
    Xfs,
}

impl FileSystem {
    /// Returns the program that creates the file system, and the package that has it.
    pub(super) fn mkfs(self) -> (&'static str, &'static str) {
        match self {
            Self::Ext4 => ("mkfs.ext4", "e2fsprogs"),
            Self::Xfs => ("mkfs.xfs", "xfsprogs"),
        }
    }

    pub(super) fn mkfs_arguments(self) -> &'static [&'static str] {
        match self {
            // By default, the kernel would write the inode tables in the background during the measurement.
            Self::Ext4 => &["-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0"],
            Self::Xfs => &["-q"],
        }
    }
}

impl FromStr for FileSystem {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "ext4" => Ok(Self::Ext4),
            "xfs" => Ok(Self::Xfs),
            _ => Err("the file systems are ext4 and xfs"),
        }
    }
}

impl fmt::Display for FileSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_a_profile_or_three_numbers() {
        let shown = |text: &str| text.parse::<Limits>().map(|limits| limits.to_string());
        assert_eq!(shown("gp3").unwrap(), "800,3000,125");
        assert_eq!(shown("small").unwrap(), "3000,500,100");
        assert_eq!(shown("0,16000,1000").unwrap(), "0,16000,1000");
        for invalid in ["", "gp2", "1,2", "1,2,3,4", "1,0,3", "1,2,0", "-1,2,3", "0.5,2,3"] {
            assert!(shown(invalid).is_err(), "{invalid:?} was accepted");
        }
    }
}
