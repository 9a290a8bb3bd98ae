//! All that reaches another machine: `ssh.rs` runs scripts there, `machine.rs` calls the functions of
//! `machine.sh` that way, `systemd.sh` and `static_pod.sh` start and stop a member for it, `facts.rs` parses
//! what those print, `api.rs` calls the members, `controllers.rs` pauses a controller manager, and `agent.rs`
//! runs a copy of this program there.

pub(super) mod agent;
pub(super) mod api;
mod controllers;
pub(super) mod facts;
pub(super) mod machine;
mod session;
pub(super) mod ssh;

use std::time::Duration;

/// Pause between two observations while a run waits.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Calls `work` for all `items` concurrently, and returns the results in their order.
pub(super) fn concurrently<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(move || work(item))).collect();
        let results = threads.into_iter().map(|thread| thread.join());
        results.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

/// Waits before the next observation of the machines.
#[expect(clippy::disallowed_methods, reason = "the command has no runtime between its calls")]
pub(super) fn pause() {
    std::thread::sleep(POLL_INTERVAL);
}
