//! [`LeaseKeeper`]: serves keepalive and time-to-live requests, from local deadlines on the leader and by
//! forwarding on a follower.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use kelson_raft::error::LeaderCallError;
use kelson_raft::metrics::Histogram;
use kelson_raft::node::{LeaderService, LeaseChange, Node};
use kelson_storage::store::LeaseForecast;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::checkpoints::{self, Clearing};
use super::confirm::{self, Confirmed, RoundQueue};
use super::expiry::{Expiry, Renewal};
use super::host::{Host, NodeHost};
use super::task::ExpiryTask;
use super::wire::{Reply, Request};
use super::{KeepAliveAnswer, LeaseCounts, LeaseError, TimeToLiveAnswer};

/// Time between attempts while leadership or the fate of a lease is in doubt. Source: etcd's pause between
/// tries of a lease renewal.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The lease state that the expiry task and the keepalives share. Its lock is never held across an await.
pub(crate) struct LeaseState {
    /// The deadlines.
    pub(crate) expiry: Expiry,
    /// The requests that wait for a lease to end, by lease.
    waiting: HashMap<i64, Vec<oneshot::Sender<()>>>,
}

impl LeaseState {
    /// Resolves when `id` has ended, or when this member stops leading.
    fn end_of(&mut self, id: i64) -> oneshot::Receiver<()> {
        let (ended, end) = oneshot::channel();
        if self.waiting.len() == self.waiting.capacity() {
            // A lease that survives wakes no request, so its abandoned waits are dropped before the map
            // grows.
            self.waiting.retain(|_, waiting| waiting.iter().any(|other| !other.is_closed()));
        }
        let waiting = self.waiting.entry(id).or_default();
        waiting.retain(|other| !other.is_closed());
        waiting.push(ended);
        end
    }

    /// Wakes the requests that wait for lease `id` to end.
    pub(crate) fn wake(&mut self, id: i64) {
        // Dropping a sender resolves its receiver.
        self.waiting.remove(&id);
    }

    /// Wakes all waiting requests, because this member no longer leads.
    pub(crate) fn wake_all(&mut self) {
        self.waiting.clear();
    }
}

/// The counters behind [`LeaseCounts`].
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) granted: AtomicU64,
    pub(crate) revoked: AtomicU64,
    pub(crate) renewed: AtomicU64,
    pub(crate) expired: AtomicU64,
    pub(crate) ttls: Ttls,
}

/// The TTLs of granted leases, in etcd's buckets.
pub(crate) struct Ttls(pub(crate) Histogram);

impl Default for Ttls {
    fn default() -> Self {
        Self(Histogram::doubling(std::time::Duration::from_secs(1), 24))
    }
}

/// The state that the handles, the tasks and the leader service share.
pub(crate) struct Shared<H> {
    /// The Raft node.
    pub(crate) host: H,
    /// The deadlines and the waiting requests.
    pub(crate) state: Mutex<LeaseState>,
    /// The metrics.
    pub(crate) counters: Counters,
    /// The lease changes that apply reports. Only the expiry task receives them.
    pub(crate) changes: Mutex<mpsc::UnboundedReceiver<LeaseChange>>,
    rounds: RoundQueue,
    clearings: mpsc::UnboundedSender<Clearing>,
}

/// Handle of the lease keeper. Cheap to clone.
#[derive(Clone)]
pub struct LeaseKeeper {
    shared: Arc<Shared<NodeHost>>,
}

impl LeaseKeeper {
    /// Creates a keeper over `node`, which also serves the lease requests that other members forward. Returns
    /// it with the task that expires leases, which ends when the node stops.
    ///
    /// While it leads, this member records the remaining TTL of each lease that
    /// it has not renewed every few seconds, and of any other after `checkpoint_interval` without a renewal.
    /// With `None` it records none, but still honors and clears those of other leaders.
    pub fn start(node: Node, checkpoint_interval: Option<Duration>) -> (Self, impl Future<Output = ()>) {
        let (shared, task) = start(NodeHost::new(node), checkpoint_interval);
        (Self { shared }, task)
    }

    /// Renews a lease on the leader. If its expiry is in flight, this waits for the outcome.
    pub async fn keep_alive(&self, id: i64) -> Result<KeepAliveAnswer, LeaseError> {
        self.shared.keep_alive(id).await
    }

    /// Returns a lease's remaining TTL from the leader, and its keys if `keys` is set.
    pub async fn time_to_live(&self, id: i64, keys: bool) -> Result<TimeToLiveAnswer, LeaseError> {
        self.shared.time_to_live(id, keys).await
    }

    /// Returns the ids of all leases on this member. On the leader they are ordered by deadline.
    pub fn leases_ordered(&self) -> Vec<i64> {
        self.shared.leases_ordered()
    }

    /// The TTLs of the leases that were granted since the process started.
    pub(crate) fn ttls(&self) -> &Histogram {
        &self.shared.counters.ttls.0
    }

    /// Returns the numbers of leases granted, revoked, renewed and expired since startup.
    pub fn counts(&self) -> LeaseCounts {
        let counters = &self.shared.counters;
        LeaseCounts {
            granted: counters.granted.load(Ordering::Relaxed),
            revoked: counters.revoked.load(Ordering::Relaxed),
            renewed: counters.renewed.load(Ordering::Relaxed),
            expired: counters.expired.load(Ordering::Relaxed),
        }
    }
}

/// Starts a keeper on any [`Host`], so that tests can replace the node.
pub(crate) fn start<H: Host>(
    host: H,
    checkpoint_interval: Option<Duration>,
) -> (Arc<Shared<H>>, impl Future<Output = ()>) {
    let (rounds, requests) = mpsc::unbounded_channel();
    let (clearings, to_clear) = mpsc::unbounded_channel();
    let shared = Arc::new(Shared {
        changes: Mutex::new(host.lease_changes()),
        host,
        state: Mutex::new(LeaseState { expiry: Expiry::new(checkpoint_interval), waiting: HashMap::new() }),
        counters: Counters::default(),
        rounds,
        clearings,
    });
    let service = Service { shared: Arc::downgrade(&shared) };
    shared.host.serve_leader(Arc::new(service));
    let expiring = ExpiryTask::new(shared.clone());
    let running = shared.clone();
    // One task, so that the writer of checkpoints never runs between the receipt of a change and its
    // handling.
    let task = async move {
        tokio::select! {
            biased;
            () = expiring.run() => {}
            () = confirm::run_rounds(&running.host, requests) => {}
            () = checkpoints::run(&running, to_clear) => {}
        }
    };
    (shared, task)
}

impl<H: Host> Shared<H> {
    /// Renews lease `id` on the leader.
    pub(crate) async fn keep_alive(&self, id: i64) -> Result<KeepAliveAnswer, LeaseError> {
        let request = Request { id, is_time_to_live: false, keys: false };
        let reply = self.send(request).await?;
        Ok(KeepAliveAnswer { ttl: reply.ttl })
    }

    /// Returns the remaining TTL of lease `id` from the leader.
    pub(crate) async fn time_to_live(&self, id: i64, keys: bool) -> Result<TimeToLiveAnswer, LeaseError> {
        let request = Request { id, is_time_to_live: true, keys };
        let reply = self.send(request).await?;
        Ok(TimeToLiveAnswer { ttl_left: reply.ttl, granted_ttl: reply.granted_ttl, keys: reply.keys })
    }

    /// Returns the ids of all leases, by deadline if this member leads.
    pub(crate) fn leases_ordered(&self) -> Vec<i64> {
        let leases = self.host.leases();
        let mut ids: Vec<i64> = leases.into_iter().map(|(id, _ttl)| id).collect();
        let state = self.state.lock();
        if state.expiry.term().is_some() {
            let now = Instant::now();
            ids.sort_by_cached_key(|id| state.expiry.remaining(*id, now).unwrap_or(Duration::MAX));
        }
        ids
    }

    /// Sends `request` to the leader, and retries until the request timeout while leadership is in doubt.
    /// Both kinds of request are idempotent.
    async fn send(&self, request: Request) -> Result<Reply, LeaseError> {
        let deadline = Instant::now() + self.host.request_timeout();
        loop {
            let mut leaders = self.host.leader_changes();
            leaders.mark_unchanged();
            let attempt = async {
                if self.host.status().is_leader() {
                    self.serve(&request).await
                } else {
                    self.forward(&request).await
                }
            };
            match timeout_at(deadline, attempt).await {
                Ok(Err(LeaseError::NotPrimary)) if Instant::now() + RETRY_DELAY < deadline => {
                    // A new leader ends the delay.
                    tokio::select! {
                        biased;
                        Ok(()) = leaders.changed() => {}
                        () = sleep(RETRY_DELAY) => {}
                    }
                }
                Ok(result) => return result,
                Err(_elapsed) if self.host.status().leader == 0 => return Err(LeaseError::NoLeader),
                Err(_elapsed) => return Err(LeaseError::Timeout),
            }
        }
    }

    async fn forward(&self, request: &Request) -> Result<Reply, LeaseError> {
        let response = self.host.ask_leader(request.encode_to_vec().into()).await;
        match response {
            Ok(bytes) => Reply::decode_result(bytes),
            Err(LeaderCallError::NoLeader) => Err(LeaseError::NoLeader),
            Err(LeaderCallError::Refused(_)) => Err(LeaseError::NotPrimary),
            Err(LeaderCallError::Stopped) => Err(LeaseError::Stopped),
        }
    }

    /// Serves `request` as the leader. Fails with [`LeaseError::NotPrimary`] if this member does not lead.
    async fn serve(&self, request: &Request) -> Result<Reply, LeaseError> {
        let mut log = confirm::confirm(&self.rounds).await?;
        if request.keys {
            confirm::wait_for_apply(&self.host, log.committed).await?;
        }
        // Later commands are concurrent with the request. If they counted, a user could stall it forever with
        // revocations that apply denies.
        let horizon = if request.is_time_to_live { log.committed } else { log.last };
        loop {
            let attempt = match request.is_time_to_live {
                true => self.remaining_ttl(request, log),
                false => self.renew(request.id, log, horizon),
            };
            match attempt? {
                Attempt::Served(reply) => return Ok(reply),
                // The sender is dropped to wake it, so the result carries no information.
                Attempt::Undecided(end) => drop(timeout(RETRY_DELAY, end).await),
                Attempt::Checkpointed => self.clear_checkpoint(request.id, log.term).await,
            }
            let newer = confirm::confirm(&self.rounds).await?;
            if newer.term != log.term {
                return Err(LeaseError::NotPrimary);
            }
            if !request.is_time_to_live {
                log = newer;
            }
        }
    }

    /// Waits for one attempt to clear the checkpoint of lease `id`.
    async fn clear_checkpoint(&self, id: i64, term: u64) {
        let (ended, end) = oneshot::channel();
        // The task is gone only when the member is stopping, which the next round reports.
        drop(self.clearings.send(Clearing { id, term, ended }));
        drop(end.await);
    }

    /// Locks the deadlines, unless they are those of another term than `term`. There are none until this
    /// member has applied an entry of its own term.
    fn state_of(&self, term: u64) -> Result<MutexGuard<'_, LeaseState>, LeaseError> {
        let mut state = self.state.lock();
        state.expiry.enter_term(term);
        let is_current = state.expiry.term().is_none_or(|tracked| tracked == term);
        is_current.then_some(state).ok_or(LeaseError::NotPrimary)
    }

    fn renew(&self, id: i64, log: Confirmed, horizon: u64) -> Result<Attempt, LeaseError> {
        let mut state = self.state_of(log.term)?;
        let now = Instant::now();
        // The store and the log decide whether the lease exists; the deadlines may lag behind them.
        let ttl = match self.host.forecast(id, log.committed, horizon) {
            LeaseForecast::Gone => return Ok(Attempt::Served(Reply::renewed(0))),
            LeaseForecast::Exists(ttl) if state.expiry.renew(id, ttl, now) == Renewal::Renewed => ttl,
            // Its TTL starts when the grant is applied.
            LeaseForecast::Granted(ttl) if !state.expiry.is_expiring(id) => ttl,
            LeaseForecast::Contested(ttl) => {
                // Should apply reject the revocation, the lease must not have run out while this request
                // waited.
                state.expiry.renew(id, ttl, now);
                return Ok(Attempt::Undecided(state.end_of(id)));
            }
            _ => return Ok(Attempt::Undecided(state.end_of(id))),
        };
        if state.expiry.has_checkpoint(id) || self.host.checkpoint_after_log(id, log.committed).is_some() {
            return Ok(Attempt::Checkpointed);
        }
        self.counters.renewed.fetch_add(1, Ordering::Relaxed);
        Ok(Attempt::Served(Reply::renewed(ttl)))
    }

    fn remaining_ttl(&self, request: &Request, log: Confirmed) -> Result<Attempt, LeaseError> {
        let id = request.id;
        let mut state = self.state_of(log.term)?;
        let (granted_ttl, remaining) = match self.host.forecast(id, log.committed, log.committed) {
            LeaseForecast::Exists(ttl) => (ttl, state.expiry.remaining(id, Instant::now())),
            LeaseForecast::Granted(ttl) => (ttl, None),
            LeaseForecast::Gone => {
                return Ok(Attempt::Served(Reply { ttl: -1, ..Reply::default() }));
            }
            _ => return Ok(Attempt::Undecided(state.end_of(id))),
        };
        drop(state);
        let keys = match request.keys {
            true => self.host.lease_keys(id).unwrap_or_default(),
            false => Vec::new(),
        };
        let seconds = |left: Duration| i64::try_from(left.as_secs()).unwrap_or(i64::MAX);
        let untracked = || {
            let checkpoint = self.host.checkpoint_after_log(id, log.committed);
            checkpoint.map_or(granted_ttl, |left| left.min(granted_ttl))
        };
        Ok(Attempt::Served(Reply {
            ttl: remaining.map_or_else(untracked, seconds),
            granted_ttl,
            keys,
            ..Reply::default()
        }))
    }
}

/// The result of one attempt to serve a request.
enum Attempt {
    Served(Reply),
    /// The lease may be about to end, or to begin. This resolves if it ends.
    Undecided(oneshot::Receiver<()>),
    /// The lease is renewed here, but a later leader would continue from its checkpoint.
    Checkpointed,
}

/// Serves forwarded requests while the keeper exists. The reference is weak, or the node would keep itself
/// alive.
struct Service<H> {
    shared: Weak<Shared<H>>,
}

impl<H: Host> LeaderService for Service<H> {
    fn answer(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let shared = self.shared.upgrade();
        async move {
            let request = Request::decode(request).map_err(|corrupt| corrupt.to_string())?;
            let shared = shared.ok_or("server stopped")?;
            let limit = shared.host.request_timeout();
            let serving = timeout(limit, shared.serve(&request)).await;
            let result = serving.unwrap_or(Err(LeaseError::Timeout));
            Ok(Reply::encode_result(result))
        }
        .boxed()
    }
}
