//! The node's kubelet.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::host_migration::process::Process;
use crate::host_migration::system::{self, run};

/// The beginnings of the names of the programs that take part in the start of a container.
const STARTERS: [&str; 8] =
    ["kubelet", "containerd", "crio", "conmon", "cri-dockerd", "dockerd", "runc", "crun"];
/// How often [`is_at_work`] looks at them, and the pause between two looks.
const SAMPLES: usize = 10;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn process() -> Option<Process> {
    Process::all().find(|process| process.name() == "kubelet")
}

/// Whether the kubelet talks to a kube-apiserver.
pub(super) fn is_registered() -> bool {
    process().is_some_and(|kubelet| {
        let words = kubelet.command_line();
        words.iter().any(|word| word.starts_with("--kubeconfig"))
    })
}

/// Restarts the kubelet if it is the usual service, which leaves the containers running. A failure is
/// ignored, because the callers wait for the result that they need.
pub(super) fn restart() {
    let _ = run("systemctl", &["try-restart", "kubelet"]);
}

/// Whether the kubelet and the runtime are busy or held up at least half of the time. On an overloaded node,
/// they may then not have tried to start a container yet. If they sleep, waiting longer does not help.
pub(super) fn is_at_work() -> bool {
    let starters: Vec<_> = Process::all()
        .filter(|process| STARTERS.iter().any(|name| process.name().starts_with(name)))
        .collect();
    is_mostly_busy(&starters)
}

/// Whether one of `processes` is busy in at least half of the samples.
fn is_mostly_busy(processes: &[Process]) -> bool {
    let busy_samples = (0..SAMPLES).filter(|_| {
        system::pause(SAMPLE_INTERVAL);
        processes.iter().any(|process| process.is_busy())
    });
    2 * busy_samples.count() >= SAMPLES
}

/// Returns the kubelet's last complaint about the store's pod after the time `since`.
pub(super) fn last_error(since: Option<SystemTime>) -> Option<String> {
    let since = format!("--since=@{}", since?.duration_since(UNIX_EPOCH).ok()?.as_secs());
    let words = ["--quiet", "--output=cat", "--lines=1000", "--unit=kubelet", &since];
    last_error_in(&run("journalctl", &words).ok()?)
}

fn last_error_in(log: &str) -> Option<String> {
    let is_own = |line: &&str| line.contains("Error syncing pod") && line.contains("kube-system/etcd-");
    let (_, cause) = log.lines().rfind(is_own)?.split_once("err=")?;
    Some(format!("kubelet: {}", cause.replace('\\', "")))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use rustix::process::Signal;

    use super::*;

    #[test]
    fn a_starter_that_sleeps_is_idle_and_one_that_is_held_up_is_at_work() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let starters = [Process { pid: child.id().cast_signed() }];
        let limit = Duration::from_secs(60);
        let was_idle = system::wait_until(limit, || !is_mostly_busy(&starters));
        starters[0].signal(Signal::STOP);
        let was_at_work = system::wait_until(limit, || is_mostly_busy(&starters));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(was_idle && was_at_work, "{was_idle} {was_at_work}");
    }

    #[test]
    fn only_an_error_about_the_stores_pod_shows_that_the_kubelet_has_tried() {
        let error =
            |pod, cause| format!("\"Error syncing pod, skipping\" err={cause} pod=\"kube-system/{pod}\"\n");
        let others =
            error("kube-apiserver-m1", "other") + "\"SyncLoop ADD\" pods=[\"kube-system/etcd-m1\"]\n";
        assert_eq!(last_error_in(&others), None);
        let log = [error("etcd-m1", "first"), error("etcd-m1", "last"), others].concat();
        assert!(last_error_in(&log).unwrap().starts_with("kubelet: last "));
    }
}
