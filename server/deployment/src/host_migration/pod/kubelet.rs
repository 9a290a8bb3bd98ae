//! The node's kubelet.

use crate::host_migration::process::Process;
use crate::host_migration::system::run;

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

/// Returns the kubelet's last complaint about the store's pod.
pub(super) fn last_error() -> Option<String> {
    let words = ["--quiet", "--output=cat", "--lines=1000", "--unit=kubelet"];
    let log = run("journalctl", &words).ok()?;
    let is_own = |line: &&str| line.contains("Error syncing pod") && line.contains("kube-system/etcd-");
    let (_, cause) = log.lines().rfind(is_own)?.split_once("err=")?;
    Some(format!("kubelet: {}", cause.replace('\\', "")))
}
