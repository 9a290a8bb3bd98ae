//! [`Counts`]: what callgrind counts in the members of a [`Cluster`] that runs under it.

use std::ops::AddAssign;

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
    /// System calls.
    pub system_calls: f64,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.instructions += other.instructions;
        self.allocations += other.allocations;
        self.system_calls += other.system_calls;
    }
}

impl Cluster {
    /// Returns the work of all members since the previous call, or since they started.
    pub async fn take_counts(&self) -> anyhow::Result<Counts> {
        let mut sum = Counts::default();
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
            let is_dump = |member: &super::Server| path.with_extension("") == member.launch.profile();
            if self.members.iter().any(is_dump) {
                sum += parse(&std::fs::read_to_string(&path)?).with_context(|| path.display().to_string())?;
                std::fs::remove_file(&path)?;
                profiles += 1;
            }
        }
        anyhow::ensure!(
            profiles == self.members.len(),
            "callgrind wrote {profiles} profiles"
        );
        Ok(sum)
    }
}

/// Reads a profile that was written with `--collect-systime=yes` and `--compress-strings=no`.
fn parse(profile: &str) -> anyhow::Result<Counts> {
    let words = |label| {
        let line = profile.lines().find_map(|line| line.strip_prefix(label));
        Ok::<_, anyhow::Error>(
            line.with_context(|| format!("no line {label:?}"))?
                .split_whitespace(),
        )
    };
    let total = |event: &str| {
        let column = words("events:")?.position(|name| name == event);
        // Zeros at the end of a line are left out.
        let total = words("totals:")?.nth(column.with_context(|| format!("no event {event}"))?);
        Ok::<f64, anyhow::Error>(total.unwrap_or("0").parse()?)
    };
    let (mut callee, mut allocations) = ("", 0.0);
    for line in profile.lines() {
        if let Some(name) = line.strip_prefix("cfn=") {
            // A suffix such as `'2` marks a recursion.
            callee = name.split('\'').next().unwrap_or(name);
        } else if let Some(calls) = line
            .strip_prefix("calls=")
            .filter(|_| ALLOCATORS.contains(&callee))
        {
            allocations += calls.split(' ').next().unwrap_or(calls).parse::<f64>()?;
        }
    }
    Ok(Counts {
        instructions: total("Ir")?,
        allocations,
        system_calls: total("sysCount")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_gives_its_totals_and_the_calls_of_allocators() {
        let profile = "events: Ir sysCount sysTime\nfn=a\ncfn=_rjem_malloc\ncalls=3 0 \n0 60\ncfn=b\ncalls=9 0 \n0 70\n\
                       fn=b\ncfn=_rjem_rallocx'2\ncalls=2 0 \n0 50\ntotals: 900 7\n";
        let expected = Counts {
            instructions: 900.0,
            allocations: 5.0,
            system_calls: 7.0,
        };
        assert_eq!(parse(profile).unwrap(), expected);
        parse("events: Ir\ntotals: 900\n").unwrap_err();
    }
}
