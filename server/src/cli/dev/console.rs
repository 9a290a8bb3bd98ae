//! [`Console`]: carries out `stop NAME` and `start NAME`, which let the user of `kelson dev` try a failover.

use std::collections::BTreeSet;

use kelson_shared::base::key_text::printable;
use tokio::task::JoinSet;

use crate::embed::{Cluster, member_name};

/// Tells the user which commands there are.
pub(super) const HINT: &str =
    "To try a failover, type `stop NAME` or `start NAME` here, for example `stop member-0`.";

/// The members that the user has stopped or is starting.
#[derive(Default)]
pub(super) struct Console {
    /// The indexes of the members that the user has stopped and not started again.
    stopped: BTreeSet<usize>,
    /// For each member that is starting, a task that returns the message about the outcome. The task returns
    /// `None` if the member was stopped again before it was ready.
    starting: JoinSet<Option<String>>,
}

impl Console {
    /// Carries out the command in `line`, and returns the reply. An empty line has no reply.
    pub(super) fn execute(&mut self, cluster: &mut Cluster, line: &str) -> Option<String> {
        let reply = match line.split_whitespace().collect::<Vec<_>>()[..] {
            [] => return None,
            ["stop", name] => find(cluster, name).and_then(|index| self.stop(cluster, index)),
            ["start", name] => find(cluster, name).and_then(|index| self.start(cluster, index)),
            _ => Err(format!("Unknown command. {HINT} Run all other commands in another terminal.")),
        };
        Some(reply.unwrap_or_else(|refusal| refusal))
    }

    /// Returns whether a member is down only because the user has stopped it.
    pub(super) fn has_stopped_members(&self) -> bool {
        !self.stopped.is_empty()
    }

    /// Waits until a starting member is ready or has failed, and returns a message that says so. Returns
    /// `None` at once if no member is starting.
    pub(super) async fn next_outcome(&mut self) -> Option<String> {
        loop {
            if let Ok(Some(message)) = self.starting.join_next().await? {
                return Some(message);
            }
        }
    }

    fn stop(&mut self, cluster: &mut Cluster, index: usize) -> Result<String, String> {
        let name = member_name(index);
        if !cluster.is_running(index) {
            return Err(format!("{name} is not running."));
        }
        let role = match cluster.leader() == Some(index) {
            true => ", which was the leader",
            false => "",
        };
        self.stopped.insert(index);
        let stopped = cluster.stop_member(index);
        stopped.map_err(|error| format!("{name} did not stop cleanly: {error}"))?;
        Ok(format!("Stopped {name}{role}."))
    }

    /// Does not wait until the member is ready. That can take a quorum, for which the user may first have to
    /// start another member.
    fn start(&mut self, cluster: &mut Cluster, index: usize) -> Result<String, String> {
        let name = member_name(index);
        if cluster.is_running(index) {
            return Err(format!("{name} is already running."));
        }
        let started = cluster.start_member(index);
        let outcome = started.map_err(|error| format!("Cannot start {name}: {error}"))?;
        self.stopped.remove(&index);
        let reply = format!("Starting {name}.");
        self.starting.spawn_blocking(move || match outcome.recv().ok()? {
            Ok(()) => Some(format!("{name} is ready.")),
            Err(cause) => Some(format!("Cannot start {name}: {cause}")),
        });
        Ok(reply)
    }
}

/// Returns the index of the member called `name`, or a message that lists the valid names.
fn find(cluster: &Cluster, name: &str) -> Result<usize, String> {
    let names: Vec<_> = (0..cluster.endpoints().len()).map(member_name).collect();
    names.iter().position(|known| known == name).ok_or_else(|| {
        format!("There is no member called {}. Choose one of: {}.", printable(name), names.join(", "))
    })
}
