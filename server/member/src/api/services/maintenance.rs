//! The Maintenance service: Status, Alarm, Hash, HashKV, MoveLeader, Defragment and Downgrade. Snapshot is in
//! `snapshot.rs`.

use kelson_proto::etcdserverpb as pb;
use kelson_raft::node::NodeStatus;
use kelson_shared::base::version::SERVER_VERSION;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::{AlarmAction, AlarmKind, Command};
use kelson_storage::store::outcome::Applied;
use tokio::time::Instant;

use super::Call;
pub(crate) use super::downgrade::downgrade;

/// What this member knows about itself and the cluster. Answered by learners and without a leader, too.
pub(crate) async fn status(call: &Call, _: pb::StatusRequest) -> Result<pb::StatusResponse, ClientError> {
    let node = call.node.status();
    let size = call.reader().size();
    Ok(pb::StatusResponse {
        header: Some(call.header_now()),
        version: SERVER_VERSION.to_owned(),
        db_size: size.allocated.cast_signed(),
        db_size_in_use: size.in_use.cast_signed(),
        db_size_quota: call.limits.quota_flag_or_default(),
        leader: node.leader,
        raft_index: node.committed,
        raft_term: node.term,
        raft_applied_index: node.applied,
        errors: status_errors(&node, &call.reader().alarms()),
        is_learner: node.is_learner,
        storage_version: super::downgrade::storage_version(call.reader()).to_owned(),
        downgrade_info: Some(super::downgrade::info(call.reader())),
    })
}

/// What is wrong, in the words that etcd's tools look for.
fn status_errors(node: &NodeStatus, alarms: &[(u64, AlarmKind)]) -> Vec<String> {
    let mut errors = Vec::new();
    if node.leader == 0 {
        errors.push(ClientError::NoLeader.text().to_owned());
    }
    errors.extend(alarms.iter().map(|(member, kind)| {
        let name = match kind {
            AlarmKind::None => "NONE",
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        };
        format!("memberID:{member} alarm:{name}")
    }));
    errors
}

/// Lists alarms, or raises or clears them, which takes the root role.
pub(crate) async fn alarm(call: &Call, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, ClientError> {
    let action = convert::alarm_action(request.action)?;
    let alarm = convert::alarm_kind(request.alarm)?;
    if action != AlarmAction::Get {
        call.reader().auth().check_root(call.actor())?;
    }
    if action == AlarmAction::Activate && alarm == AlarmKind::None {
        return Ok(convert::alarm_reply(call.header_now(), Vec::new()));
    }
    let command = Command::Alarm { action, member: request.member_id, alarm };
    match call.propose(command).await? {
        (header, Applied::Alarm(alarms)) => Ok(convert::alarm_reply(header, alarms)),
        (_, other) => Err(convert::unexpected(&other)),
    }
}

/// Completes pending compaction at full speed and returns once its space is free on this member, so that a
/// put fits below the quota right afterwards. Reads and writes are served meanwhile.
pub(crate) async fn defragment(
    call: &Call,
    _: pb::DefragmentRequest,
) -> Result<pb::DefragmentResponse, ClientError> {
    let node = &call.node;
    // Another member may have acknowledged a compaction that this one has yet to apply. Catching up is best
    // effort, because Defragment is a local operation and needs no quorum.
    call.try_to_catch_up().await;
    if !node.reclaim_space().await {
        return Err(ClientError::Stopped);
    }
    Ok(pb::DefragmentResponse { header: None })
}

/// A digest of the live state, equal on members that have applied the same commands. Not etcd's number.
pub(crate) async fn hash(call: &Call, _: pb::HashRequest) -> Result<pb::HashResponse, ClientError> {
    let began = Instant::now();
    let reader = call.reader().clone();
    // It waits for the entry that is being applied.
    let (_, digest) = call.long_read(move || Ok(reader.rolling_hash())).await?;
    call.requests.hash.observe(began.elapsed());
    let (high, low) = (digest >> 32, digest & u64::from(u32::MAX));
    Ok(pb::HashResponse {
        header: Some(call.header_now()),
        hash: u32::try_from(high ^ low).expect("both halves fit 32 bits"),
    })
}

/// etcd's digest of all history up to a revision. Reads everything, so it runs beside the runtime.
pub(crate) async fn hash_kv(
    call: &Call,
    request: pb::HashKvRequest,
) -> Result<pb::HashKvResponse, ClientError> {
    let reader = call.reader().clone();
    let began = Instant::now();
    // The channel closes if the client leaves, because this future is then dropped.
    let (caller, _waits) = tokio::sync::oneshot::channel::<()>();
    let hashing = call.long_read(move || match reader.hash_before_compaction(request.revision) {
        Some(remembered) => Ok(Some(remembered)),
        None => reader.hash_kv_while(request.revision, &|| !caller.is_closed()),
    });
    let hashed = hashing.await?.expect("the caller is still waiting");
    call.requests.hash_kv.observe(began.elapsed());
    Ok(pb::HashKvResponse {
        header: Some(call.header_at(hashed.revision)),
        hash: hashed.hash,
        compact_revision: hashed.compact_revision,
        hash_revision: hashed.hash_revision.cast_signed(),
    })
}

/// Hands leadership to another voter and waits until it has it. Only the leader does this.
pub(crate) async fn move_leader(
    call: &Call,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse, ClientError> {
    let node = call.node.status();
    if !node.is_leader() {
        return Err(ClientError::NotLeader);
    }
    // A transfer to the leader itself changes nothing, except that priorities then leave it in place for a
    // while.
    call.node.transfer_leader(request.target_id).await?;
    Ok(pb::MoveLeaderResponse { header: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_names_a_missing_leader_and_each_alarm() {
        let node = NodeStatus::default();
        let alarms = [(7, AlarmKind::NoSpace), (8, AlarmKind::Corrupt)];
        assert_eq!(
            status_errors(&node, &alarms),
            ["etcdserver: no leader", "memberID:7 alarm:NOSPACE", "memberID:8 alarm:CORRUPT"]
        );
        let led = NodeStatus { leader: 1, ..node };
        assert!(status_errors(&led, &[]).is_empty());
    }
}
