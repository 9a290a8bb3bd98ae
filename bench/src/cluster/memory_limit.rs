//! [`MemoryLimit`]: a cgroup that limits a member's memory, including its page cache, as a container's does.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use procfs::process::Process;
use tokio::process::Command;

use super::cleanup::wait_until;

/// The root of cgroup v2.
const V2_ROOT: &str = "/sys/fs/cgroup";
/// The root of cgroup v1's memory controller.
const V1_ROOT: &str = "/sys/fs/cgroup/memory";
/// The limit on the wait for a killed member to leave the cgroup.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A cgroup, which is removed when dropped. A process can have one at a time.
pub(crate) struct MemoryLimit {
    directory: PathBuf,
}

impl MemoryLimit {
    /// Creates an empty cgroup with a limit of `bytes`, which does not swap.
    pub(crate) fn create(bytes: u64) -> anyhow::Result<Self> {
        let (parent, limit, swap) = if Path::new(V2_ROOT).join("cgroup.controllers").exists() {
            // Except for the root, a v2 cgroup that has processes cannot give its children a memory limit.
            (V2_ROOT.into(), "memory.max", "memory.swap.max")
        } else {
            (own_v1_cgroup()?, "memory.limit_in_bytes", "memory.swappiness")
        };
        let directory = parent.join(format!("kelson-bench-{}", std::process::id()));
        std::fs::create_dir(&directory)
            .with_context(|| format!("a memory limit needs root, to create {}", directory.display()))?;
        let cgroup = Self { directory };
        cgroup.write(limit, bytes).context("a memory limit needs the cgroups' memory controller")?;
        // A kernel without swap has no such file.
        if cgroup.directory.join(swap).exists() {
            cgroup.write(swap, 0)?;
        }
        Ok(cgroup)
    }

    /// Makes the process of `command` enter the cgroup before it runs its program, so that all of its memory
    /// counts.
    pub(super) fn apply_to(&self, command: &mut Command) -> anyhow::Result<()> {
        let mut processes = File::options().write(true).open(self.directory.join("cgroup.procs"))?;
        // SAFETY: the closure only calls `write`, which is async-signal-safe. The id 0 means the writer.
        unsafe { command.pre_exec(move || processes.write_all(b"0")) };
        Ok(())
    }

    fn write(&self, file: &str, value: u64) -> anyhow::Result<()> {
        let path = self.directory.join(file);
        std::fs::write(&path, value.to_string()).with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        if !wait_until(REMOVAL_TIMEOUT, || std::fs::remove_dir(&self.directory).is_ok()) {
            eprintln!("cannot remove the cgroup {}", self.directory.display());
        }
    }
}

/// Returns the v1 memory cgroup of this process, so that its limit also applies to the member.
fn own_v1_cgroup() -> anyhow::Result<PathBuf> {
    let mut cgroups = Process::myself()?.cgroups()?.0.into_iter();
    let own = cgroups.find(|cgroup| cgroup.controllers.iter().any(|name| name == "memory"));
    let own = own.context("a memory limit needs the cgroups' memory controller")?;
    let directory = PathBuf::from(format!("{V1_ROOT}{}", own.pathname));
    // A container sees its own cgroup at the root.
    Ok(if directory.is_dir() { directory } else { V1_ROOT.into() })
}
