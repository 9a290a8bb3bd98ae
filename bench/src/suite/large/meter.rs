//! [`Meter`]: samples the members' processes, draws the progress bar, and ends work that makes no progress.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use indicatif::ProgressBar;
use procfs::process::{ClearRefs, Process};
use tokio::time::Instant;

use crate::cluster::usage::cpu_of;

/// The interval between samples. What a process uses between its last sample and its exit is not counted.
const SAMPLE_PERIOD: Duration = Duration::from_millis(50);
/// The time for which the members must be idle to count as settled.
const IDLE_WINDOW: Duration = Duration::from_secs(1);
/// The share of one core above which the members are working. The light client alone causes less.
const WORKING_CPU_SHARE: f64 = 0.05;
/// The read rate above which the members are working. The light client alone causes less.
const WORKING_READ_BYTES_PER_SECOND: f64 = 100_000.0;

/// The member to which a process belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The loaded member, or a command or a member that takes its place in a recovery.
    Member,
    /// The learner that joins the loaded member.
    Joiner,
}

/// The resources that one or more processes have used.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    /// User and system time.
    pub(super) cpu: Duration,
    /// Bytes read from the device, whether by system calls or by page faults.
    pub(super) read_bytes: u64,
    /// The most resident memory of any one process.
    pub(super) peak_bytes: u64,
}

/// A process with its first and its latest sample.
struct Sampled {
    role: Role,
    process: Process,
    first: Cost,
    latest: Cost,
}

/// The measurement of the current step. Clones share it.
#[derive(Clone)]
pub(super) struct Meter {
    /// The progress bar. A change of its position counts as progress.
    pub(super) bar: ProgressBar,
    stall: Duration,
    processes: Rc<RefCell<Vec<Sampled>>>,
}

impl Meter {
    /// Returns a meter that ends work after `stall` without progress.
    pub(super) fn new(bar: ProgressBar, stall: Duration) -> Self {
        Self { bar, stall, processes: Rc::default() }
    }

    /// Discards all samples, and counts what the loaded member's `process` uses from now on.
    pub(super) fn reset(&self, process: Process) -> anyhow::Result<()> {
        process.clear_refs(ClearRefs::PeakRSS)?;
        let first = sample(&process)?;
        self.processes.replace(vec![Sampled { role: Role::Member, process, first, latest: first }]);
        Ok(())
    }

    /// Discards all samples, while the loaded member is stopped.
    pub(super) fn clear(&self) {
        self.processes.borrow_mut().clear();
    }

    /// Adds a new `process`, and counts all that it has used since its start.
    pub(super) fn add(&self, role: Role, process: Process) {
        let first = Cost::default();
        self.processes.borrow_mut().push(Sampled { role, process, first, latest: first });
    }

    /// Returns what the processes of `role` have used since [`Meter::reset`].
    pub(super) fn cost(&self, role: Role) -> Cost {
        self.sum(|other| other == role)
    }

    /// Runs `work` as the phase `label`. It fails once the bar has stood still and the members were idle for
    /// the stall time.
    pub(super) async fn supervise<T>(
        &self,
        label: &'static str,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        self.show_phase(label);
        tokio::select! {
            biased;
            result = Box::pin(work) => result,
            () = self.until_idle_for(self.stall) => anyhow::bail!("no progress for {:?} while {label}", self.stall),
        }
    }

    /// Waits until the members are idle, for at most `limit`.
    pub(super) async fn settle(&self, limit: Duration) {
        self.show_phase("settling");
        // Background work, such as row verification, can outlast any limit.
        let _ = tokio::time::timeout(limit, self.until_idle_for(IDLE_WINDOW)).await;
    }

    fn show_phase(&self, label: &'static str) {
        self.bar.unset_length();
        self.bar.reset();
        self.bar.set_message(label);
    }

    async fn until_idle_for(&self, window: Duration) {
        let observe = || (Instant::now(), self.bar.position(), self.sum(|_| true));
        let (mut since, mut position, mut before) = observe();
        while since.elapsed() < window {
            tokio::time::sleep(SAMPLE_PERIOD).await;
            self.bar.tick();
            let (now, new_position, cost) = observe();
            let is_computing = cost.cpu - before.cpu > window.mul_f64(WORKING_CPU_SHARE);
            let is_reading = (cost.read_bytes - before.read_bytes) as f64
                > WORKING_READ_BYTES_PER_SECOND * window.as_secs_f64();
            if new_position != position || is_computing || is_reading {
                (since, position, before) = (now, new_position, cost);
            }
        }
    }

    fn sum(&self, is_selected: impl Fn(Role) -> bool) -> Cost {
        let mut sum = Cost::default();
        for Sampled { role, process, first, latest } in self.processes.borrow_mut().iter_mut() {
            // A process that has ended keeps its last sample.
            if let Ok(now) = sample(process) {
                latest.cpu = latest.cpu.max(now.cpu);
                latest.read_bytes = latest.read_bytes.max(now.read_bytes);
                latest.peak_bytes = latest.peak_bytes.max(now.peak_bytes);
            }
            if is_selected(*role) {
                sum.cpu += latest.cpu - first.cpu;
                sum.read_bytes += latest.read_bytes - first.read_bytes;
                sum.peak_bytes = sum.peak_bytes.max(latest.peak_bytes);
            }
        }
        sum
    }
}

fn sample(process: &Process) -> anyhow::Result<Cost> {
    Ok(Cost {
        cpu: cpu_of(process)?,
        read_bytes: process.io()?.read_bytes,
        peak_bytes: process.status()?.vmhwm.unwrap_or(0) * 1024,
    })
}
