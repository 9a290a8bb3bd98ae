//! What a run needs to remove its members, volumes and cgroups: an orderly end after a signal, and a wait
//! that works in a destructor.

use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The pause between two checks of [`wait_until`].
const POLL_PERIOD: Duration = Duration::from_millis(10);

/// SIGINT and SIGTERM, which no longer end the process once this has been created.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    pub(crate) fn catch() -> anyhow::Result<Self> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Runs `work`. If a signal arrives first, it drops `work` and returns an error.
    pub(crate) async fn run(mut self, work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
        tokio::select! {
            result = Box::pin(work) => result,
            _ = self.interrupt.recv() => anyhow::bail!("stopped by SIGINT"),
            _ = self.terminate.recv() => anyhow::bail!("stopped by SIGTERM"),
        }
    }
}

/// Blocks this thread until `is_done` returns true. Returns false if `timeout` passes first.
#[expect(clippy::disallowed_methods, reason = "a destructor cannot await")]
pub(super) fn wait_until(timeout: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let start = std::time::Instant::now();
    while !is_done() {
        if start.elapsed() > timeout {
            return false;
        }
        std::thread::sleep(POLL_PERIOD);
    }
    true
}
