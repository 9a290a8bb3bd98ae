//! [`Recorder`]: samples the sequential threads of Kelson's members, to explain the stalls of a run
//! afterwards.
//!
//! A sample is the kernel function in which a thread sleeps, from `/proc/PID/task/TID/wchan`. The recorder is
//! also the probe for stalls of the host. It needs no disk and almost no CPU, so it is late only if the whole
//! machine has stopped.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use procfs::process::Process;

use crate::stats::latency::PART;

const PERIOD: Duration = Duration::from_millis(10);
/// Latency above which a request has met a stall.
pub(super) const STALL_MIN: Duration = Duration::from_millis(50);
/// Maximum number of samples, which is 10 minutes.
const SAMPLES_MAX: usize = 60_000;

/// A thread that samples until [`Recorder::finish`].
pub(super) struct Recorder {
    stop: mpsc::Sender<()>,
    sampling: JoinHandle<Recording>,
}

/// The names of the threads, and their states at each time since the start.
pub(super) struct Recording {
    threads: Vec<String>,
    samples: Vec<(Duration, Vec<String>)>,
}

impl Recorder {
    /// Starts to sample `members`. Of another server than Kelson, it samples only the main threads.
    #[expect(clippy::disallowed_methods, reason = "samples real processes, on a thread of its own")]
    pub(super) fn start(members: &[Process]) -> anyhow::Result<Self> {
        let (mut threads, mut files) = (Vec::new(), Vec::new());
        for (member, process) in members.iter().enumerate() {
            for stat in process.tasks()?.filter_map(|task| task.ok()?.stat().ok()) {
                let role = match stat.comm.as_str() {
                    _ if stat.pid == process.pid() => "main",
                    "kelson-wal" => "WAL",
                    "kelson-storage" => "storage",
                    _ => continue,
                };
                threads.push(format!("m{member} {role}"));
                files.push(File::open(format!("/proc/{}/task/{}/wchan", process.pid(), stat.pid))?);
            }
        }
        let ((stop, stopped), start) = (mpsc::channel(), Instant::now());
        let sampling = std::thread::spawn(move || {
            let mut samples = Vec::new();
            while stopped.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout)
                && samples.len() < SAMPLES_MAX
            {
                samples.push((start.elapsed(), files.iter().map(state_of).collect()));
            }
            Recording { threads, samples }
        });
        Ok(Self { stop, sampling })
    }

    pub(super) fn finish(self) -> Recording {
        drop(self.stop);
        self.sampling.join().expect("sampling does not panic")
    }
}

fn state_of(wchan: &File) -> String {
    let mut name = [0; 64];
    match wchan.read_at(&mut name, 0).map(|length| &name[..length]) {
        Ok(b"0") => "runnable".to_owned(),
        Ok(name) => String::from_utf8_lossy(name).into_owned(),
        Err(_) => "ended".to_owned(),
    }
}

impl Recording {
    /// Returns a line for each stall. `parts` has the start of each [`PART`] of the run, and the longest
    /// latency of the requests due in it.
    pub(super) fn explain(&self, mut parts: Vec<(Duration, Duration)>) -> Vec<String> {
        parts.retain(|(_, longest)| *longest > STALL_MIN);
        parts.sort_unstable();
        let stalls = parts.chunk_by(|(one, _), (next, _)| *one + PART == *next);
        let worst_parts = stalls.filter_map(|stall| stall.iter().max_by_key(|(_, longest)| *longest));
        let explain = |&(start, longest): &(Duration, Duration)| {
            format!("{longest:.0?} after {start:.1?}: {}", self.describe(&(start..start + PART + longest)))
        };
        worst_parts.map(explain).collect()
    }

    /// Returns how late the recorder was in `period`, and the state in which it found each thread most often.
    fn describe(&self, period: &Range<Duration>) -> String {
        let gaps = self.samples.windows(2).map(|pair| pair[0].0..pair[1].0);
        let gaps = gaps.filter(|gap| gap.start < period.end && gap.end > period.start);
        let late = gaps.map(|gap| gap.end.saturating_sub(gap.start + PERIOD)).max();
        let mut words = vec![format!("the probe was {} ms late", late.unwrap_or_default().as_millis())];
        for (index, thread) in self.threads.iter().enumerate() {
            let mut counts = BTreeMap::<&str, usize>::new();
            for (_, states) in self.samples.iter().filter(|(at, _)| period.contains(at)) {
                *counts.entry(&states[index]).or_default() += 1;
            }
            if let Some((state, count)) = counts.iter().max_by_key(|(_, count)| **count) {
                words.push(format!("{thread} {state} {count}/{}", counts.values().sum::<usize>()));
            }
        }
        words.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_slow_parts_are_one_stall_with_the_states_of_its_time() {
        let ms = Duration::from_millis;
        let state = |at| if (120..250).contains(&at) { "disk" } else { "idle" };
        let times = (0..1000).step_by(10).filter(|at| !(710..790).contains(at));
        let recording = Recording {
            threads: vec!["WAL".to_owned()],
            samples: times.map(|at| (ms(at), vec![state(at).to_owned()])).collect(),
        };
        let parts =
            [(700, 80), (0, 50), (100, 130), (200, 60)].map(|(start, longest)| (ms(start), ms(longest)));
        assert_eq!(
            recording.explain(parts.into()),
            [
                "130ms after 100.0ms: the probe was 0 ms late, WAL disk 13/23",
                "80ms after 700.0ms: the probe was 80 ms late, WAL idle 10/10"
            ]
        );
    }
}
