//! Sets of members on which Kelson or etcd can be started, with short timers.

use std::path::Path;

use kelson_launcher::{Member, eventually};

/// Returns the members of a new cluster, with names that start with `prefix`. None is running.
pub fn cluster<const N: usize>(scratch: &Path, prefix: &str) -> [Member; N] {
    let timers = ["--heartbeat-interval=50", "--election-timeout=500"];
    let mut members =
        std::array::from_fn(|number| Member::new(scratch, &format!("{prefix}{number}"), &timers));
    Member::bootstrap(&mut members);
    members
}

/// Starts `program` on all `members` and waits until they serve.
pub async fn start_all(members: &mut [Member], program: &Path, flags: &[&str]) {
    members.iter_mut().for_each(|member| member.start(program, flags));
    for member in members {
        member.ready().await;
    }
}

/// What a member logs if its data directory is empty, and it has found a backup of its cluster.
pub const LOST_DATA: &str = "refusing to bootstrap an empty cluster";

/// Moves the leader of the running `members` to the first place.
pub async fn leader_first(members: &mut [Member]) {
    let leader = eventually("a leader", async || {
        for (place, member) in members.iter().enumerate() {
            if member.metric("etcd_server_is_leader").await == 1 {
                return Some(place);
            }
        }
        None
    });
    let leader = leader.await;
    members.swap(0, leader);
}
