//! The backend quota. As in etcd, the member that receives a request checks the quota before it validates the
//! arguments or replicates anything. Exceeding it raises the NOSPACE alarm, which apply enforces.
//! Only a store with Kubernetes' data goes on into its [`reserve`].
//!
//! The quota counts the bytes in use by rows, both live and historical, from the moment they are applied.
//! Freed pages are reused before the file grows, so no defragmentation is needed to get below the quota. Once
//! there is space again, the member clears the alarm that it raised; etcd leaves that to the operator. The
//! leader does so, by its own quota, for a member that is down, stalled or removed.
//!
//! The leader raises the same alarm when the disk of a voter that the quorum needs is full. A replica refuses
//! a write above its own quota and raises no alarm, because an alarm would stop the voters' writes too.
//!
//! An alarm that was raised by hand stays. From feature level 3 on, the replicated state records which alarms
//! a quota raised. Of an alarm that may predate that level, a member concludes it when it has refused a write
//! or sees the database full.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kelson_proto::etcdserverpb as pb;
use kelson_raft::space::QUOTA_ROOM_PERCENT;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::{AlarmAction, AlarmKind, Command};
use kelson_storage::feature_level::FeatureLevel;

use super::{Call, Member, reserve, volumes};

/// What a put costs besides key and value, in bytes. Source: etcd `kvOverhead`.
const PUT_OVERHEAD_BYTES: u64 = 256;

/// What a lease costs, in bytes. Source: etcd `leaseOverhead`.
pub(super) const LEASE_COST_BYTES: u64 = 64;

/// What a put costs, in bytes.
pub(super) fn put_cost(request: &pb::PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + (request.key.len() + request.value.len()) as u64
}

/// What a transaction costs, in bytes: its dearer branch, nested ones included.
pub(super) fn txn_cost(request: &pb::TxnRequest) -> u64 {
    branch_cost(&request.success).max(branch_cost(&request.failure))
}

fn branch_cost(ops: &[pb::RequestOp]) -> u64 {
    use pb::request_op::Request;
    ops.iter()
        .map(|op| match &op.request {
            Some(Request::RequestPut(put)) => put_cost(put),
            Some(Request::RequestTxn(txn)) => txn_cost(txn),
            _ => 0,
        })
        .sum()
}

/// Where the data of a write goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    Quota,
    /// Into the [`reserve`] above the quota, which decides by the write's keys.
    Reserve,
}

/// Refuses what would not fit, and raises the alarm unless this member is a replica.
pub(super) async fn admit(call: &Call, cost: u64) -> Result<Fit, ClientError> {
    let Some(quota) = call.limits.quota_bytes() else {
        return Ok(Fit::Quota);
    };
    if call.reader().projected_in_use() + cost < quota || counted_bytes(call) + cost < quota {
        return Ok(Fit::Quota);
    }
    if call.reserve.has_room() {
        // Under another member's alarm, this one raises none. Each clears its own, so they could otherwise
        // keep each other's alive.
        let has_alarm = call.reader().alarms().iter().any(|(_, kind)| *kind == AlarmKind::NoSpace);
        return if has_alarm { Err(ClientError::NoSpace) } else { Ok(Fit::Reserve) };
    }
    if !call.node.is_replica() {
        raise_alarm(call, "database quota exceeded").await;
    }
    Err(ClientError::NoSpace)
}

/// The tombstones that a compaction to the newest revision had to keep.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeptTombstones {
    revision: u64,
    bytes: u64,
}

/// Returns the bytes that count against the quota.
///
/// A compaction keeps the tombstones of its own revision, and only a write creates a later one. If the last
/// write has deleted many keys, their tombstones could therefore refuse for good the very write that lets
/// them go. So they do not count.
fn counted_bytes(call: &Call) -> u64 {
    let reader = call.reader();
    let finished = reader.compacted().filter(|revision| reader.compaction_finished(*revision));
    let in_use = reader.projected_in_use();
    let mut kept = call.kept_tombstones.lock();
    if let Some(revision) = finished {
        let bytes = in_use.saturating_sub(*reader.live_in_use().end());
        // The revision is read last, so that both sizes are of it.
        if revision == reader.revision() {
            *kept = Some(KeptTombstones { revision, bytes });
        }
    }
    kept.take_if(|kept| reader.compaction_finished(kept.revision + 1));
    in_use.saturating_sub(kept.map_or(0, |kept| kept.bytes))
}

/// How often a member looks whether there is room again.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Looks in a row at which there must be room before the alarm goes.
const LOOKS: u32 = 2;

/// When the alarm that a quota raised may go.
#[derive(Debug, Default)]
struct Easing {
    /// The quota was seen to be used up: this alarm is its, and not one that somebody raised by hand.
    used_up: bool,
    /// Looks in a row at which there was room.
    looks: u32,
}

impl Easing {
    /// Takes note of a look at a database that stands under an alarm; true: it may go. `has_reserve`
    /// says that there is enough room above the quota.
    fn look(&mut self, is_from_quota: bool, in_use: u64, quota: u64, has_reserve: bool) -> bool {
        let has_room = u128::from(in_use) * 100 < u128::from(quota) * u128::from(QUOTA_ROOM_PERCENT);
        self.used_up |= is_from_quota || !has_room;
        self.looks = if has_room || has_reserve { self.looks + 1 } else { 0 };
        self.used_up && self.looks >= LOOKS
    }
}

/// The NOSPACE alarms that were seen to appear without a recorded cause while causes were recorded.
#[derive(Debug, Default)]
struct ManualAlarms {
    members: BTreeSet<u64>,
    /// The argument of the last update.
    unrecorded: Option<BTreeSet<u64>>,
}

impl ManualAlarms {
    /// Takes note of the present [`unrecorded_alarms`].
    fn update(&mut self, unrecorded: Option<BTreeSet<u64>>) {
        match (&self.unrecorded, &unrecorded) {
            (Some(before), Some(now)) => {
                self.members.retain(|member| now.contains(member));
                self.members.extend(now.difference(before));
            }
            _ => self.members.clear(),
        }
        self.unrecorded = unrecorded;
    }
}

/// Returns the members whose NOSPACE alarm has no recorded cause, or `None` while causes are not recorded.
fn unrecorded_alarms(call: &Call) -> Option<BTreeSet<u64>> {
    // In this order, so that an alarm which a quota raises between the two reads is not among them.
    let (alarms, recorded) = (call.reader().alarms(), call.reader().quota_alarms());
    let unrecorded = alarms.into_iter().filter_map(|(member, kind)| {
        (kind == AlarmKind::NoSpace && !recorded.contains(&member)).then_some(member)
    });
    let records_causes = call.reader().feature_level() >= FeatureLevel::BASELINE;
    records_causes.then(|| unrecorded.collect())
}

/// Raises the NOSPACE alarm when the disks of a quorum are full, and clears the alarms that members have
/// raised once there is room, for as long as it is run.
pub(crate) async fn watch(member: Arc<Member>) {
    let call = Call::anonymous(member);
    call.node.set_quota(call.limits.quota_bytes());
    tokio::join!(biased; watch_disks(&call), clear_alarms(&call), reserve::watch(&call));
}

async fn watch_disks(call: &Call) {
    let mut warned = Vec::new();
    loop {
        volumes::log_new_warnings(call, &mut warned);
        let decision = call.node.next_space_decision().await;
        // Only the leader knows which voters a commit needs. A follower may merely be cut off from one of
        // them.
        if decision.disks_are_full && call.node.status().is_leader() {
            raise_alarm(call, "the disk of a voter that the quorum needs is full").await;
        }
    }
}

async fn clear_alarms(call: &Call) {
    let mut easings = BTreeMap::<u64, Easing>::new();
    let mut manual = ManualAlarms::default();
    manual.update(unrecorded_alarms(call));
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        // Every member must note the tombstones while the alarm stands, or its own quota would raise the
        // alarm again.
        counted_bytes(call);
        manual.update(unrecorded_alarms(call));
        let mut members = alarms_to_judge(call);
        members.retain(|member| !manual.members.contains(member));
        easings.retain(|member, _| members.contains(member));
        if !members.contains(&call.node.id()) {
            call.quota_used_up.store(false, Ordering::Relaxed);
        }
        for member in members {
            judge(call, member, easings.entry(member).or_default()).await;
        }
    }
}

/// Returns the members with a NOSPACE alarm that this one is responsible for. A member that runs judges its
/// own, because quotas can differ.
fn alarms_to_judge(call: &Call) -> Vec<u64> {
    let node = &call.node;
    let is_leader = node.status().is_leader();
    let is_stalled = |member| node.health(member).is_some_and(|health| health.stall.is_some());
    let is_absent =
        |member| call.reader().is_removed(member) || !node.is_connected_to(member) || is_stalled(member);
    let alarms = call.reader().alarms().into_iter();
    alarms
        .filter_map(|(member, kind)| (kind == AlarmKind::NoSpace).then_some(member))
        .filter(|member| *member == node.id() || (is_leader && is_absent(*member)))
        .collect()
}

/// Clears the alarm of `member` if it is due, and otherwise records its cause if that has become known.
async fn judge(call: &Call, member: u64, easing: &mut Easing) {
    let reader = call.reader();
    let is_recorded = reader.quota_alarms().contains(&member);
    let has_refused = member == call.node.id() && call.quota_used_up.load(Ordering::Relaxed);
    let (in_use_bytes, quota) = (counted_bytes(call), call.limits.quota_bytes());
    let is_from_quota = is_recorded || has_refused;
    if call.node.space_decision().disks_are_full {
        easing.looks = 0;
    } else if easing.look(is_from_quota, in_use_bytes, quota.unwrap_or(u64::MAX), call.reserve.is_half_free())
    {
        tracing::info!(
            in_use_bytes,
            quota_bytes = call.limits.quota_flag_or_default(),
            "member-id" = format_args!("{member:x}"),
            "database size is below the quota, clearing alarm"
        );
        let (action, alarm) = (AlarmAction::Deactivate, AlarmKind::NoSpace);
        propose(call, Command::Alarm { action, member, alarm }).await;
    } else if easing.used_up && !is_recorded {
        propose(call, Command::QuotaExceeded { member }).await;
    }
}

async fn raise_alarm(call: &Call, cause: &str) {
    call.quota_used_up.store(true, Ordering::Relaxed);
    let member = call.node.id();
    if !call.reader().alarms().contains(&(member, AlarmKind::NoSpace)) {
        tracing::warn!(quota_bytes = call.limits.quota_bytes(), "{cause}, raising alarm");
        propose(call, Command::QuotaExceeded { member }).await;
    }
}

async fn propose(call: &Call, command: Command) {
    if let Err(error) = call.propose(command.clone()).await {
        tracing::warn!(%error, ?command, "failed to update the alarm");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value_bytes: usize) -> pb::RequestOp {
        pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                key: "k".into(),
                value: vec![0; value_bytes].into(),
                ..Default::default()
            })),
        }
    }

    #[test]
    fn txn_costs_its_dearer_branch_with_what_is_nested_in_it() {
        let nested = pb::RequestOp {
            request: Some(pb::request_op::Request::RequestTxn(pb::TxnRequest {
                failure: vec![put(100)],
                ..Default::default()
            })),
        };
        let txn =
            pb::TxnRequest { success: vec![put(10)], failure: vec![put(1), nested], ..Default::default() };
        assert_eq!(txn_cost(&txn), (256 + 1 + 1) + (256 + 1 + 100));
    }

    #[test]
    fn txn_that_only_deletes_costs_nothing() {
        let delete =
            pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(Default::default())) };
        let txn = pb::TxnRequest { success: vec![delete], ..Default::default() };
        assert_eq!(txn_cost(&txn), 0);
    }

    #[test]
    fn alarm_goes_after_two_looks_in_a_row_at_a_database_with_room() {
        let mut easing = Easing::default();
        let looks = [100, 90, 89, 90, 10, 89].map(|in_use| easing.look(false, in_use, 100, false));
        assert_eq!(looks, [false, false, false, false, false, true]);
    }

    #[test]
    fn alarm_that_no_quota_raised_stays() {
        let mut easing = Easing::default();
        assert!((0..10).all(|_| !easing.look(false, 10, 100, false)));
        // The same one, if this member's quota had refused something.
        assert!(easing.look(true, 10, 100, false));
    }
}
