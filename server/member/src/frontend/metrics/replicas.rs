//! Metrics of read replicas. etcd has none of them.
//!
//! A member reports the lag of the learners that it has reached since its start. Only the voters know the lag
//! of a learner that is cut off.

use kelson_raft::node::Node;
use kelson_shared::base::metrics_text::Text;

/// Writes whether this member is a replica, and the lag of each learner.
///
/// Every member reports the lag, because a replica that is cut off does not know what it misses. All learners
/// are included, because only a connected replica can be told from a plain learner.
pub(super) fn write(text: &mut Text, node: &Node) {
    text.gauge(
        "kelson_server_is_replica",
        "1 if this member is a learner that runs with --replica.",
        u8::from(node.is_replica()),
    );
    let mut family = text.gauges(
        "kelson_replica_lag_entries",
        "Log entries that a replica or another learner has yet to apply, as far as this member knows.",
    );
    for learner in node.members().iter().filter(|member| member.is_learner) {
        if let Some(lag) = node.lag_entries(learner.id) {
            family.sample(&[("member_id", &format!("{:x}", learner.id))], lag);
        }
    }
}
