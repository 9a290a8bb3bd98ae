//! `/debug/vars`: those of etcd's expvar variables that do not describe the Go runtime.

use kelson_raft::node::Node;
use kelson_shared::base::descriptors::soft_limit;
use serde_json::{Value, json};

/// What the variables of a running member are read from.
pub(super) struct Variables {
    pub node: Node,
    /// The command line without credentials and without the program's name.
    pub arguments: Vec<String>,
}

/// Returns the JSON document. `running` is `None` while the member starts.
pub(super) fn document(running: Option<&Variables>) -> String {
    let mut document = json!({
        "file_descriptor_limit": soft_limit().unwrap_or(u64::MAX),
        "raft.status": running.map(|running| raft_status(&running.node)),
    });
    // The route takes no credentials, and the flags name the files of keys and the archive's bucket.
    if let Some(running) = running.filter(|running| !running.node.reader().is_auth_enabled()) {
        let program = std::env::args_os().next().unwrap_or_default().to_string_lossy().into_owned();
        document["cmdline"] = [&[program][..], &running.arguments].concat().into();
    }
    format!("{document:#}\n")
}

fn raft_status(node: &Node) -> Value {
    let status = node.status();
    json!({
        "id": format!("{:x}", status.id),
        "term": status.term,
        "commit": status.committed,
        "lead": format!("{:x}", status.leader),
        "raftState": if status.is_leader() { "StateLeader" } else { "StateFollower" },
        "applied": status.applied,
    })
}
