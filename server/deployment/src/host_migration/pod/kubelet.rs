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
    let busy_samples = (0..SAMPLES).filter(|_| {
        system::pause(SAMPLE_INTERVAL);
        starters.iter().any(|process| process.is_busy())
    });
    2 * busy_samples.count() >= SAMPLES
}

/// Returns the kubelet's last complaint about the store's pod after the time `since`.
pub(super) fn last_error(since: Option<SystemTime>) -> Option<String> {
    let since = format!("--since=@{}", since?.duration_since(UNIX_EPOCH).ok()?.as_secs());
    let words = ["--quiet", "--output=cat", "--lines=1000", "--unit=kubelet", &since];
    let log = run("journalctl", &words).ok()?;
    let is_own = |line: &&str| line.contains("Error syncing pod") && line.contains("kube-system/etcd-");
    let (_, cause) = log.lines().rfind(is_own)?.split_once("err=")?;
    Some(format!("kubelet: {}", cause.replace('\\', "")))
}
