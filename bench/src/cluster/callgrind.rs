//! [`Counts`]: what callgrind counts in the members of a [`Cluster`] that runs under it.

use std::iter::Sum;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::Cluster;

/// The entry points through which Rust allocates with jemalloc, and the C library's.
const ALLOCATORS: [&str; 8] = [
    "_rjem_malloc",
    "_rjem_mallocx",
    "_rjem_calloc",
    "_rjem_realloc",
    "_rjem_rallocx",
    "malloc",
    "calloc",
    "realloc",
];

/// The work of some processes, summed over their threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Counts {
    /// Instructions in user space.
    pub instructions: f64,
    /// Calls that allocate or resize memory.
    pub allocations: f64,
    /// System calls, without reads of the clock, which enter the kernel only under valgrind.
    pub system_calls: f64,
    /// Voluntary context switches. Valgrind distorts them, so they come from a run without it; 0 if there was
    /// none.
    #[serde(default)]
    pub wake_ups: f64,
}

impl Sum for Counts {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, next| Self {
            instructions: sum.instructions + next.instructions,
            allocations: sum.allocations + next.allocations,
            system_calls: sum.system_calls + next.system_calls,
            wake_ups: sum.wake_ups + next.wake_ups,
        })
    }
}

impl Cluster {
    /// Returns the work of each member since the previous call, or since it started. The profiles
    /// are kept as `NAME-MEMBER.callgrind` in the directory that holds the cluster's.
    pub async fn take_counts(&self, name: &str) -> anyhow::Result<Vec<Counts>> {
        let mut counts = vec![Counts::default(); self.members.len()];
        for member in &self.members {
            let mut dump = Command::new("vgdb");
            dump.arg(format!("--pid={}", member.process()?.pid())).arg("dump");
            let output = dump.output().await.context("cannot run valgrind's vgdb")?;
            anyhow::ensure!(
                output.status.success(),
                "vgdb failed: {}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
        // The directory has one new profile of each member.
        let mut profiles = 0;
        for entry in std::fs::read_dir(self.directory.path())? {
            let path = entry?.path();
            let dumped = path.with_extension("");
            if let Some((member, counts)) =
                self.members.iter().zip(&mut counts).find(|(member, _)| member.launch.profile() == dumped)
            {
                *counts =
                    parse(&std::fs::read_to_string(&path)?).with_context(|| path.display().to_string())?;
                let kept = format!("{name}-{}.callgrind", member.launch.name);
                std::fs::rename(&path, self.directory.path().with_file_name(kept))?;
                profiles += 1;
            }
        }
        anyhow::ensure!(profiles == self.members.len(), "callgrind wrote {profiles} profiles");
        Ok(counts)
    }
}

/// Reads a profile that was written with `--collect-systime=yes` and `--compress-strings=no`.
fn parse(profile: &str) -> anyhow::Result<Counts> {
    let words = |label| {
        let line = profile.lines().find_map(|line| line.strip_prefix(label));
        Ok::<_, anyhow::Error>(line.with_context(|| format!("no line {label:?}"))?.split_whitespace())
    };
    let total = |event: &str| {
        let column = words("events:")?.position(|name| name == event);
        // Zeros at the end of a line are left out.
        let total = words("totals:")?.nth(column.with_context(|| format!("no event {event}"))?);
        Ok::<f64, anyhow::Error>(total.unwrap_or("0").parse()?)
    };
    let (mut callee, mut allocations, mut clock_reads) = ("", 0.0, 0.0);
    for line in profile.lines() {
        if let Some(name) = line.strip_prefix("cfn=") {
            // A suffix marks a recursion, as `'2` does, or a symbol's version.
            callee = name.split(['\'', '@']).next().unwrap_or(name);
        } else if let Some(calls) = line.strip_prefix("calls=") {
            let calls: f64 = calls.split(' ').next().unwrap_or(calls).parse()?;
            if ALLOCATORS.contains(&callee) {
                allocations += calls;
            } else if callee == "clock_gettime" {
                clock_reads += calls;
            }
        }
    }
    Ok(Counts {
        instructions: total("Ir")?,
        allocations,
        system_calls: total("sysCount")? - clock_reads,
        wake_ups: 0.0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_gives_its_totals_and_the_calls_of_allocators() {
        let profile = "events: Ir sysCount sysTime\nfn=a\ncfn=_rjem_malloc\ncalls=3 0 \n0 60\ncfn=b\ncalls=9 0 \n0 70\n\
                       fn=b\ncfn=_rjem_rallocx'2\ncalls=2 0 \n0 50\ncfn=clock_gettime@@GLIBC_2.17\ncalls=4 0 \n0 40 4\n\
                       totals: 900 11\n";
        let expected = Counts { instructions: 900.0, allocations: 5.0, system_calls: 7.0, wake_ups: 0.0 };
        assert_eq!(parse(profile).unwrap(), expected);
        parse("events: Ir\ntotals: 900\n").unwrap_err();
    }
}
