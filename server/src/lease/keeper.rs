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
use super::confirm::{self, Asking, Confirmed};
use super::expiry::{Expiry, Renewal};
use super::host::{Host, NodeHost};
use super::task::ExpiryTask;
use super::wire::{Question, Reply};
use super::{CHECKPOINT_INTERVAL_DEFAULT, KeepAliveAnswer, LeaseCounts, LeaseError, TimeToLiveAnswer};

/// Time between attempts while leadership or the fate of a lease is in doubt. Source: etcd's pause between tries of a lease renewal.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The countdown, shared between the task that expires leases and the calls that renew them. Locked for a few lines
/// that never await.
pub(crate) struct Desk {
    /// The countdown.
    pub(crate) expiry: Expiry,
    /// Keepalives that came too late, by lease: they wait for its end.
    waiting: HashMap<i64, Vec<oneshot::Sender<()>>>,
}

impl Desk {
    /// Resolves when `id` has ended, or may have because this member leads no more.
    fn end_of(&mut self, id: i64) -> oneshot::Receiver<()> {
        let (ended, end) = oneshot::channel();
        if self.waiting.len() == self.waiting.capacity() {
            // A lease that survives wakes no request, so its abandoned waits are dropped before the map grows.
            self.waiting
                .retain(|_, waiting| waiting.iter().any(|other| !other.is_closed()));
        }
        let waiting = self.waiting.entry(id).or_default();
        waiting.retain(|other| !other.is_closed());
        waiting.push(ended);
        end
    }

    /// Wakes those who wait for the end of `id`.
    pub(crate) fn wake(&mut self, id: i64) {
        // Waking is dropping: the receivers resolve either way.
        self.waiting.remove(&id);
    }

    /// Wakes everybody: this member leads no more.
    pub(crate) fn wake_all(&mut self) {
        self.waiting.clear();
    }
}

/// [`LeaseCounts`] as they are counted.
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

/// What handles, the task and the leader service share.
pub(crate) struct Shared<H> {
    /// The node around.
    pub(crate) host: H,
    /// The countdown.
    pub(crate) desk: Mutex<Desk>,
    /// See [`Counters`].
    pub(crate) counters: Counters,
    /// What apply has reported. Only the expiry task takes from it.
    pub(crate) changes: Mutex<mpsc::UnboundedReceiver<LeaseChange>>,
    asking: Asking,
    clearings: mpsc::UnboundedSender<Clearing>,
}

/// Handle of the lease keeper. Cheap to clone.
#[derive(Clone)]
pub struct LeaseKeeper {
    shared: Arc<Shared<NodeHost>>,
}

impl LeaseKeeper {
    /// A keeper over `node`, registered as what answers other members' lease questions, and the task that counts
    /// leases out. The task ends when the node stops.
    pub fn start(node: Node) -> (Self, impl Future<Output = ()>) {
        Self::start_with(node, Some(CHECKPOINT_INTERVAL_DEFAULT))
    }

    /// As [`LeaseKeeper::start`]. While it leads, this member records the remaining TTL of each lease that is not renewed
    /// for `checkpoint_interval`. With `None` it records none, but still honors and clears those of other leaders.
    pub fn start_with(node: Node, checkpoint_interval: Option<Duration>) -> (Self, impl Future<Output = ()>) {
        let (shared, task) = start(NodeHost::new(node), checkpoint_interval);
        (Self { shared }, task)
    }

    /// Renews a lease, on whichever member the leader is. A lease whose expiry is on its way is waited for.
    pub async fn keep_alive(&self, id: i64) -> Result<KeepAliveAnswer, LeaseError> {
        self.shared.keep_alive(id).await
    }

    /// Asks the leader how long a lease has left, and for its keys if `keys`.
    pub async fn time_to_live(&self, id: i64, keys: bool) -> Result<TimeToLiveAnswer, LeaseError> {
        self.shared.time_to_live(id, keys).await
    }

    /// Ids of all leases this member knows; on the leader those that end first come first.
    pub fn leases_ordered(&self) -> Vec<i64> {
        self.shared.leases_ordered()
    }

    /// The TTLs of the leases that were granted since the process started.
    pub(crate) fn ttls(&self) -> &Histogram {
        &self.shared.counters.ttls.0
    }

    /// See [`LeaseCounts`].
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

/// [`LeaseKeeper::start`] on any host.
pub(crate) fn start<H: Host>(
    host: H,
    checkpoint_interval: Option<Duration>,
) -> (Arc<Shared<H>>, impl Future<Output = ()>) {
    let (asking, questions) = mpsc::unbounded_channel();
    let (clearings, to_clear) = mpsc::unbounded_channel();
    let shared = Arc::new(Shared {
        changes: Mutex::new(host.lease_changes()),
        host,
        desk: Mutex::new(Desk {
            expiry: Expiry::new(checkpoint_interval),
            waiting: HashMap::new(),
        }),
        counters: Counters::default(),
        asking,
        clearings,
    });
    let service = Service {
        shared: Arc::downgrade(&shared),
    };
    shared.host.serve_leader(Arc::new(service));
    let expiring = ExpiryTask::new(shared.clone());
    let running = shared.clone();
    // One task, so that the writer of checkpoints never runs between the receipt of a change and its handling.
    let task = async move {
        tokio::select! {
            biased;
            () = expiring.run() => {}
            () = confirm::run_rounds(&running.host, questions) => {}
            () = checkpoints::run(&running, to_clear) => {}
        }
    };
    (shared, task)
}

impl<H: Host> Shared<H> {
    /// See [`LeaseKeeper::keep_alive`].
    pub(crate) async fn keep_alive(&self, id: i64) -> Result<KeepAliveAnswer, LeaseError> {
        let question = Question {
            id,
            look: false,
            keys: false,
        };
        let reply = self.ask(question).await?;
        Ok(KeepAliveAnswer { ttl: reply.ttl })
    }

    /// See [`LeaseKeeper::time_to_live`].
    pub(crate) async fn time_to_live(&self, id: i64, keys: bool) -> Result<TimeToLiveAnswer, LeaseError> {
        let question = Question { id, look: true, keys };
        let reply = self.ask(question).await?;
        Ok(TimeToLiveAnswer {
            ttl_left: reply.ttl,
            granted_ttl: reply.granted_ttl,
            keys: reply.keys,
        })
    }

    /// See [`LeaseKeeper::leases_ordered`].
    pub(crate) fn leases_ordered(&self) -> Vec<i64> {
        let leases = self.host.leases();
        let mut ids: Vec<i64> = leases.into_iter().map(|(id, _ttl)| id).collect();
        let desk = self.desk.lock();
        if desk.expiry.term().is_some() {
            let now = Instant::now();
            ids.sort_by_cached_key(|id| desk.expiry.remaining(*id, now).unwrap_or(Duration::MAX));
        }
        ids
    }

    /// Asks whoever leads, again and again while leadership is in doubt, until the deadline. Both questions may be
    /// asked twice: a renewal that counts twice counts once.
    async fn ask(&self, question: Question) -> Result<Reply, LeaseError> {
        let deadline = Instant::now() + self.host.request_timeout();
        loop {
            let attempt = async {
                if self.host.status().is_leader() {
                    self.answer(&question).await
                } else {
                    self.ask_other(&question).await
                }
            };
            match timeout_at(deadline, attempt).await {
                Ok(Err(LeaseError::NotPrimary)) if Instant::now() + RETRY_DELAY < deadline => {
                    sleep(RETRY_DELAY).await;
                }
                Ok(result) => return result,
                Err(_elapsed) if self.host.status().leader == 0 => return Err(LeaseError::NoLeader),
                Err(_elapsed) => return Err(LeaseError::Timeout),
            }
        }
    }

    async fn ask_other(&self, question: &Question) -> Result<Reply, LeaseError> {
        let asked = self.host.ask_leader(question.encode_to_vec().into()).await;
        match asked {
            Ok(bytes) => Reply::decode_result(bytes),
            Err(LeaderCallError::NoLeader) => Err(LeaseError::NoLeader),
            Err(LeaderCallError::Refused(_)) => Err(LeaseError::NotPrimary),
            Err(LeaderCallError::Stopped) => Err(LeaseError::Stopped),
        }
    }

    /// Answers as the leader. [`LeaseError::NotPrimary`] if this member is not, or not any more.
    async fn answer(&self, question: &Question) -> Result<Reply, LeaseError> {
        let mut log = confirm::ask(&self.asking).await?;
        if question.keys {
            confirm::wait_for_apply(&self.host, log.committed).await?;
        }
        // Later commands are concurrent with the request. If they counted, a user could stall it forever with
        // revocations that apply denies.
        let horizon = if question.look { log.committed } else { log.last };
        loop {
            let attempt = match question.look {
                true => self.look(question, log),
                false => self.renew(question.id, log, horizon),
            };
            match attempt? {
                Attempt::Answered(reply) => return Ok(reply),
                // It is woken by being dropped, hence the result that says nothing.
                Attempt::Undecided(end) => drop(timeout(RETRY_DELAY, end).await),
                Attempt::Checkpointed => self.clear_checkpoint(question.id, log.term).await,
            }
            let newer = confirm::ask(&self.asking).await?;
            if newer.term != log.term {
                return Err(LeaseError::NotPrimary);
            }
            if !question.look {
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

    /// Locks the deadlines, unless they are those of another term than `term`. There are none until this member has
    /// applied an entry of its own term.
    fn desk_of(&self, term: u64) -> Result<MutexGuard<'_, Desk>, LeaseError> {
        let desk = self.desk.lock();
        let is_current = desk.expiry.term().is_none_or(|counted| counted == term);
        is_current.then_some(desk).ok_or(LeaseError::NotPrimary)
    }

    fn renew(&self, id: i64, log: Confirmed, horizon: u64) -> Result<Attempt, LeaseError> {
        let mut desk = self.desk_of(log.term)?;
        let now = Instant::now();
        // The store and the log decide whether there is such a lease; the countdown may not have heard yet.
        let ttl = match self.host.forecast(id, log.committed, horizon) {
            LeaseForecast::Gone => return Ok(Attempt::Answered(Reply::renewed(0))),
            LeaseForecast::Exists(ttl) if desk.expiry.renew(id, ttl, now) == Renewal::Renewed => ttl,
            // Its TTL starts when the grant is applied.
            LeaseForecast::Granted(ttl) if !desk.expiry.is_expiring(id) => ttl,
            LeaseForecast::Contested(ttl) => {
                // Should apply reject the revocation, the lease must not have run out while this request waited.
                desk.expiry.renew(id, ttl, now);
                return Ok(Attempt::Undecided(desk.end_of(id)));
            }
            _ => return Ok(Attempt::Undecided(desk.end_of(id))),
        };
        if desk.expiry.has_checkpoint(id) || self.host.checkpoint_after_log(id, log.committed).is_some() {
            return Ok(Attempt::Checkpointed);
        }
        self.counters.renewed.fetch_add(1, Ordering::Relaxed);
        Ok(Attempt::Answered(Reply::renewed(ttl)))
    }

    fn look(&self, question: &Question, log: Confirmed) -> Result<Attempt, LeaseError> {
        let id = question.id;
        let mut desk = self.desk_of(log.term)?;
        let (granted_ttl, remaining) = match self.host.forecast(id, log.committed, log.committed) {
            LeaseForecast::Exists(ttl) => (ttl, desk.expiry.remaining(id, Instant::now())),
            LeaseForecast::Granted(ttl) => (ttl, None),
            LeaseForecast::Gone => {
                return Ok(Attempt::Answered(Reply {
                    ttl: -1,
                    ..Reply::default()
                }));
            }
            _ => return Ok(Attempt::Undecided(desk.end_of(id))),
        };
        drop(desk);
        let keys = match question.keys {
            true => self.host.lease_keys(id).unwrap_or_default(),
            false => Vec::new(),
        };
        let seconds = |left: Duration| i64::try_from(left.as_secs()).unwrap_or(i64::MAX);
        let uncounted = || {
            let checkpoint = self.host.checkpoint_after_log(id, log.committed);
            checkpoint.map_or(granted_ttl, |left| left.min(granted_ttl))
        };
        Ok(Attempt::Answered(Reply {
            ttl: remaining.map_or_else(uncounted, seconds),
            granted_ttl,
            keys,
            ..Reply::default()
        }))
    }
}

/// The result of one attempt to answer.
enum Attempt {
    Answered(Reply),
    /// The lease may be about to end, or to begin. This resolves if it ends.
    Undecided(oneshot::Receiver<()>),
    /// The lease is renewed here, but a later leader would continue from its checkpoint.
    Checkpointed,
}

/// Answers other members, as long as the keeper lives. Weak, because the node would otherwise keep itself alive.
struct Service<H> {
    shared: Weak<Shared<H>>,
}

impl<H: Host> LeaderService for Service<H> {
    fn answer(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let shared = self.shared.upgrade();
        async move {
            let question = Question::decode(request).map_err(|damaged| damaged.to_string())?;
            let shared = shared.ok_or("server stopped")?;
            let limit = shared.host.request_timeout();
            let answering = timeout(limit, shared.answer(&question)).await;
            let result = answering.unwrap_or(Err(LeaseError::Timeout));
            Ok(Reply::encode_result(result))
        }
        .boxed()
    }
}
