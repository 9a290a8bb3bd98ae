//! Stops and starts a kubeadm node's kube-controller-manager, through `controllers.sh`.

use std::time::Duration;

use super::machine::Remote;

const SCRIPT: &str = include_str!("controllers.sh");

/// Time limit of either step. The script waits for a minute, and more on a busy node.
const STEP_TIMEOUT: Duration = Duration::from_secs(180);

impl Remote {
    /// Stops the controller manager, if the node has one, until this value is dropped at the latest.
    pub(crate) fn pause_controllers(&mut self) -> anyhow::Result<()> {
        self.lock()?;
        self.call_for_controllers("pause_controllers")
    }

    /// Returns once the controller manager runs again.
    pub(crate) fn resume_controllers(&mut self) -> anyhow::Result<()> {
        self.call_for_controllers("resume_controllers")
    }

    fn call_for_controllers(&mut self, function: &str) -> anyhow::Result<()> {
        // The shared lock keeps the unit from resuming in the middle of a step whose workstation is gone.
        self.start_script(&format!("{SCRIPT}\nshare_lock\n{function}"), "")?.finish(STEP_TIMEOUT).map(drop)
    }
}
