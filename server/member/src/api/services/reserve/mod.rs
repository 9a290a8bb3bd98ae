//! The reserve above the quota, with which a member contains a runaway Kubernetes controller.
//!
//! At its quota, etcd refuses every put. Leases then expire, and the controller that has filled the database
//! cannot even be scaled down. So a store with Kubernetes' data may exceed its quota by a tenth, and that
//! *reserve* is kept for the resources that did not fill it. Nothing here runs for a write that fits the
//! quota, so no write that etcd would accept is refused.
//!
//! The *ceiling* is the quota plus the reserve. Above the quota, a write can meet two obstacles:
//!
//! * Its resource has **grown** too much (`growth.rs`), and the write is refused.
//! * Its resource has **written** too much history (`recent_writes.rs`). The write waits for the leader's
//!   next compaction, which [`near_quota`](super::near_quota) starts early in the reserve.
//!
//! Both use one rule, the dynamic threshold of a switch's shared buffer (Choudhury and Hahne, 1998): a
//! resource may take only as much as it leaves for all others. However many resources run away, some room
//! therefore remains. A cluster that is simply full ends up refusing all growth, while its Lease objects are
//! still renewed. NOSPACE is raised only if the live keys reach the ceiling, or a disk is full.
//!
//! Like the quota, this is decided by the member that receives a write, and nothing is stored or replicated.
//! The members agree because they measure the same keys. `--compact-near-quota=false` turns it off.

mod deletion_mark;
mod growth;
mod in_flight;
mod recent_writes;
mod resource;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use kelson_shared::base::key_text::bounded;
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_storage::command::{Command, Put, TxnOp};
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use self::growth::{Baseline, Sizes};
use self::in_flight::InFlight;
pub(super) use self::in_flight::{Turn, take_turn};
use self::recent_writes::RecentWrites;
use self::resource::Resource;
pub(crate) use self::resource::{has_kubernetes_data, is_compacted_by_kubernetes};
use super::prefix_quota::{PrefixQuotas, added_bytes};
use super::{Call, Member};

/// Longest wait of a write for a compaction. kube-apiserver gives a write 34 s.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// Time between two attempts of a waiting write. Each has its own phase, so they do not all resume at once.
const RETRY_EVERY: Duration = Duration::from_millis(50);
/// Time between two measurements of the database.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The same while the baseline may soon be due. A late one has to estimate what has grown meanwhile.
const LOOK_CLOSELY_EVERY: Duration = Duration::from_millis(100);
/// Time for which a resource is reported after one of its writes has waited.
const DELAY_MEMORY: Duration = Duration::from_secs(30);
/// Most resources that are remembered as refused or delayed.
const CULPRITS_MAX: usize = 32;
/// Keys that are sampled to find the runaways. This finds each resource with 0.4% of the live bytes.
const REPORT_SAMPLES: u64 = 256;

/// One member's view of who uses the reserve.
pub(crate) struct Reserve {
    reader: StoreReader,
    /// `None` if there is no quota, or the reserve is turned off.
    quota_bytes: Option<u64>,
    /// The store's count of put bytes when this member had replayed its log, and began to serve.
    first_put_bytes: OnceLock<u64>,
    in_flight: InFlight,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` while the live keys are well below the quota.
    baseline: Option<Baseline>,
    recent_writes: RecentWrites,
    /// The bytes that each resource's last refused write would have added.
    refused: BTreeMap<Vec<u8>, u64>,
    /// When each resource's writes last waited for a compaction.
    delayed: BTreeMap<Vec<u8>, Instant>,
}

/// A resource that fills the quota.
pub(crate) struct Runaway {
    /// The prefix of its keys.
    pub resource: Vec<u8>,
    /// Whether that prefix is known to name a type of Kubernetes objects, and so reveals nothing private.
    pub is_kubernetes: bool,
    /// The namespace that has most of its growth.
    pub namespace: Option<Vec<u8>>,
    /// The size of its live keys.
    pub bytes: u64,
    /// Whether its new objects are refused. Otherwise its updates wait for compactions.
    pub is_refused: bool,
}

/// Why a write cannot proceed now, with the error for its client.
enum Obstacle {
    Lasting(ClientError),
    /// A compaction will remove it.
    History(ClientError),
}

/// Lets `command`, which does not fit the quota, use the reserve. It may wait for a compaction, and then
/// gives up its `turn`, which the writes of other resources need.
pub(super) async fn admit(call: &Call, command: &Command, turn: &mut Turn<'_>) -> Result<(), ClientError> {
    let attempt = || {
        // A caller without permission must not use up another's share.
        call.reader().authorize(call.actor(), command).map_err(|denial| Obstacle::Lasting(denial.into()))?;
        call.reserve.try_admit(command, call.prefix_quotas.get().map(AsRef::as_ref))
    };
    if attempt().is_ok() {
        return Ok(());
    }
    // A member that lags could take an update for a new key, or miss a deletion that has made room.
    call.read_barrier().await?;
    let deadline = Instant::now() + WAIT_MAX;
    let attempts = async {
        loop {
            match attempt() {
                Ok(()) => return Ok(()),
                Err(Obstacle::History(_)) if Instant::now() < deadline => {
                    *turn = None;
                    sleep(RETRY_EVERY).await;
                }
                Err(Obstacle::History(error) | Obstacle::Lasting(error)) => return Err(error),
            }
        }
    };
    call.waiter().wait_for(attempts).await?
}

/// Follows the growth of the resources, and tells the node whether there is a reserve, for as long as it is
/// run.
pub(super) async fn watch(member: &Member) {
    let reserve = &member.reserve;
    reserve.first_put_bytes.get_or_init(|| reserve.reader.put_bytes());
    loop {
        let is_half_full =
            reserve.quota_bytes.is_some_and(|quota| reserve.reader.projected_in_use() >= quota / 2);
        let sizes = if is_half_full { reserve.sizes() } else { None };
        member.node.set_quota_reserve(sizes.map_or(0, Sizes::reserve));
        let is_baseline_near = {
            let mut state = reserve.state.lock();
            match sizes {
                Some(sizes) => state.follow(&reserve.reader, sizes),
                None => *state = State::default(),
            }
            if let Some(baseline) = &mut state.baseline {
                baseline.follow_deletions(&reserve.reader);
            }
            sizes.is_some() && state.baseline.is_none()
        };
        sleep(if is_baseline_near { LOOK_CLOSELY_EVERY } else { LOOK_EVERY }).await;
    }
}

impl Reserve {
    /// Creates the reserve above `quota_bytes`. With `None` there is never one.
    pub(super) fn new(reader: StoreReader, quota_bytes: Option<u64>) -> Self {
        Self {
            first_put_bytes: OnceLock::new(),
            reader,
            quota_bytes,
            in_flight: InFlight::default(),
            state: Mutex::default(),
        }
    }

    /// Whether a key was put since this member began to serve. Deletions do not count, because the leases of
    /// a restored copy expire by themselves.
    pub(super) fn is_written(&self) -> bool {
        self.first_put_bytes.get().is_some_and(|first| self.reader.put_bytes() > *first)
    }

    /// Measures the database; `None` if it has no reserve.
    fn sizes(&self) -> Option<Sizes> {
        let quota = self.quota_bytes.filter(|_| has_kubernetes_data(&self.reader))?;
        // In this order, a put between the two reads counts as live, and not as history.
        let in_use = self.reader.projected_in_use();
        Some(Sizes { quota, in_use, live: *self.reader.live_in_use().end() })
    }

    /// Whether the store has a reserve, and its live keys leave some of it.
    pub(super) fn has_room(&self) -> bool {
        self.sizes().is_some_and(|sizes| sizes.room() > 0)
    }

    /// Whether the store has a reserve, and half of it is free. A NOSPACE alarm is then not needed.
    pub(super) fn is_half_free(&self) -> bool {
        self.sizes().is_some_and(|sizes| sizes.free() > sizes.reserve() / 2)
    }

    /// Counts `command` as written, unless one of its puts meets an obstacle. Both branches of a transaction
    /// count.
    fn try_admit(&self, command: &Command, quotas: Option<&PrefixQuotas>) -> Result<(), Obstacle> {
        let Some(sizes) = self.sizes() else {
            return Err(Obstacle::Lasting(ClientError::NoSpace));
        };
        let mut state = self.state.lock();
        state.follow(&self.reader, sizes);
        let mut total_added = 0;
        let mut written = Vec::new();
        for put in puts_of(command) {
            let resource = Resource::of(&self.reader, &put.key);
            let old_bytes = self.reader.value_bytes(&put.key);
            let added = added_bytes(put, old_bytes);
            total_added += added;
            if let Some(resource) = resource.filter(|_| added > 0 && !is_exempt(quotas, &put.key))
                && let Some(baseline) = &state.baseline
                && baseline.refuses(&self.reader, sizes, resource, put, old_bytes.map(|_| added), total_added)
            {
                let is_to_blame = sizes.is_to_blame(baseline.growth(&self.reader, resource.prefix));
                let error = if is_to_blame {
                    state.refuse(resource.prefix, total_added)
                } else {
                    ClientError::NoSpace
                };
                return Err(Obstacle::Lasting(error));
            }
            // The keys that belong to no resource share one account.
            let prefix = resource.map_or(&[][..], |resource| resource.prefix);
            let history = state.recent_writes.bytes(prefix).min(sizes.history());
            // The first write cannot wait for a compaction, because that may be waiting for it.
            if sizes.in_use >= sizes.quota && history >= sizes.free() && self.is_written() {
                let is_to_blame = resource.is_some() && history >= sizes.room() / 8;
                return Err(Obstacle::History(if is_to_blame {
                    state.delay(prefix)
                } else {
                    ClientError::NoSpace
                }));
            }
            // The old value becomes history now, and a new object may be deleted at once.
            written.push((prefix, put.key.len() as u64 + old_bytes.unwrap_or(0) + added));
        }
        for (prefix, bytes) in written {
            state.recent_writes.add(prefix, bytes, self.reader.revision());
        }
        Ok(())
    }

    /// Returns the resources whose writes are refused or delayed, at a cost that does not depend on the
    /// number of keys.
    pub(crate) fn runaways(&self, quotas: Option<&PrefixQuotas>) -> Vec<Runaway> {
        let Some(sizes) = self.sizes() else {
            return Vec::new();
        };
        let mut state = self.state.lock();
        state.follow(&self.reader, sizes);
        // The sample finds a runaway whose writes have gone to other members, or have stopped.
        let sample =
            resource::sample(&self.reader, if state.baseline.is_some() { REPORT_SAMPLES } else { 0 });
        let keys = sample.iter().map(|(key, _)| key).chain(state.refused.keys()).chain(state.delayed.keys());
        let resources: BTreeSet<_> = keys
            .filter_map(|key| Resource::of(&self.reader, key))
            .map(|found| (found.prefix, found.is_kubernetes))
            .collect();
        let runaways = resources.into_iter().filter_map(|(prefix, is_kubernetes)| {
            let limiting = state.baseline.as_ref().filter(|baseline| {
                let growth = baseline.growth(&self.reader, prefix);
                sizes.is_at_limit(growth, state.refused.get(prefix).copied()) && !is_exempt(quotas, prefix)
            });
            let namespace = limiting.and_then(|baseline| baseline.main_namespace(&self.reader, prefix));
            let bytes = self.reader.prefix_bytes(prefix);
            (limiting.is_some() || (bytes > 0 && state.delayed.contains_key(prefix))).then(|| Runaway {
                resource: prefix.to_vec(),
                is_kubernetes,
                namespace: namespace.map(|child| child[prefix.len()..child.len() - 1].to_vec()),
                bytes,
                is_refused: limiting.is_some(),
            })
        });
        runaways.take(CULPRITS_MAX).collect()
    }
}

impl State {
    /// Takes or drops the baseline as `sizes` require, and forgets what is over.
    fn follow(&mut self, reader: &StoreReader, sizes: Sizes) {
        if sizes.ends_baseline() {
            self.baseline = None;
            self.refused.clear();
        } else if self.baseline.is_none() && sizes.excess() > 0 {
            self.baseline = Some(Baseline::take(reader, sizes));
        }
        self.recent_writes.forget_compacted(|revision| reader.compaction_finished(revision));
        self.delayed.retain(|_, at| at.elapsed() < DELAY_MEMORY);
    }

    /// Records that a write which would add `added_bytes` to `resource` is refused, and returns its error.
    fn refuse(&mut self, resource: &[u8], added_bytes: u64) -> ClientError {
        if remember(&mut self.refused, resource, added_bytes) {
            tracing::warn!(
                resource = bounded(resource),
                "a resource has filled the quota, refusing its new objects"
            );
        }
        error_of(resource, "has filled the database; delete its objects, or raise the quota")
    }

    /// Records that a write to `resource` waits for a compaction, and returns its error in case none comes.
    fn delay(&mut self, resource: &[u8]) -> ClientError {
        if remember(&mut self.delayed, resource, Instant::now()) {
            tracing::warn!(
                resource = bounded(resource),
                "a resource's history fills the quota, slowing its updates"
            );
        }
        error_of(resource, "is rewritten faster than its history can be compacted")
    }
}

/// Sets the entry of `resource`, unless `culprits` has no room for it. Returns whether the entry is new.
fn remember<T>(culprits: &mut BTreeMap<Vec<u8>, T>, resource: &[u8], value: T) -> bool {
    (culprits.len() < CULPRITS_MAX || culprits.contains_key(resource))
        && culprits.insert(resource.to_vec(), value).is_none()
}

fn error_of(resource: &[u8], cause: &str) -> ClientError {
    let text = format!("etcdserver: prefix quota exceeded: {} {cause}", bounded(resource));
    ClientError::other(Code::ResourceExhausted, text)
}

/// Whether the operator has lifted all limits from `key`.
fn is_exempt(quotas: Option<&PrefixQuotas>, key: &[u8]) -> bool {
    quotas.is_some_and(|quotas| quotas.rules.exempts(key))
}

/// Returns the puts of `command`, in all branches of a transaction.
fn puts_of(command: &Command) -> Vec<&Put> {
    let (mut puts, mut txns) = match command {
        Command::Put(put) => (vec![put], Vec::new()),
        Command::Txn(txn) => (Vec::new(), vec![txn]),
        _ => return Vec::new(),
    };
    while let Some(txn) = txns.pop() {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                TxnOp::Put(put) => puts.push(put),
                TxnOp::Txn(nested) => txns.push(nested),
                TxnOp::Range(_) | TxnOp::DeleteRange(_) => {}
            }
        }
    }
    puts
}
