//! [`HubTask`]: the task that owns the [`Hub`], the state machine behind all watch streams.
//!
//! The task wakes when apply advances, when a stream sends a message, when a read of history ends, when the
//! member has caught up for a watcher that starts far ahead, or when a progress notification is due. It works
//! in bounded slices so that it never blocks the runtime for long. A revision is never split, so a large one
//! is handled on the blocking pool. So is a slice whose `prev_kv` needs the disk.
//!
//! The task reads no history itself. That happens on the blocking pool, so catching up does not delay synced
//! watchers. Only a watcher's last few events come from the ring, and are encoded here as those of a synced
//! watcher are.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kelson_shared::base::blocking::spawn_blocking;
use kelson_storage::error::Fault;
use kelson_storage::store::event_ring::RingRead;
use kelson_storage::store::outcome::EventBatch;
use kelson_storage::sys::budget;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinError;
use tokio::time::Instant;
use tracing::{debug, error};

use super::WatchCounts;
use super::history::{FinishedTurn, HistoryReader, Outcome};
use super::hub::{Hub, Identity};
use super::source::Source;
use super::stream::{Message, StreamId};

/// Number of events after which the task yields to the runtime. A revision is never split.
const SLICE_EVENTS: usize = 1024;

/// Number of events above which a revision is handled on the blocking pool. Each can take a read from the
/// disk.
const LARGE_REVISION_EVENTS: usize = 4096;

/// Maximum number of stream messages handled before the task yields to the runtime.
const SLICE_MESSAGES: usize = 256;

/// Maximum number of concurrent reads of history, each on a thread of the blocking pool. With two, one very
/// large revision does not hold up all other unsynced watchers. More would take cores from requests.
const READS_MAX: usize = 2;

/// The result of one read of history.
type Read = Result<Vec<FinishedTurn>, Fault>;

/// Returns a future that resolves once the store has everything that the cluster has committed by now.
pub(crate) type CatchUp = Box<dyn Fn() -> BoxFuture<'static, ()> + Send>;

/// [`WatchCounts`] as atomics, written by the task and read through the hub's handles.
#[derive(Default)]
pub(crate) struct Gauges {
    streams: AtomicU64,
    watchers: AtomicU64,
    slow_watchers: AtomicU64,
    events: AtomicU64,
    has_watchers: Arc<AtomicBool>,
}

impl Gauges {
    /// Returns gauges that also keep `has_watchers` up to date.
    pub(crate) fn with_flag(has_watchers: Arc<AtomicBool>) -> Self {
        Self { has_watchers, ..Self::default() }
    }

    /// Returns the values as of the task's last slice of work.
    pub(crate) fn read(&self) -> WatchCounts {
        WatchCounts {
            streams: self.streams.load(Ordering::Relaxed),
            watchers: self.watchers.load(Ordering::Relaxed),
            slow_watchers: self.slow_watchers.load(Ordering::Relaxed),
            events: self.events.load(Ordering::Relaxed),
        }
    }

    fn write(&self, hub: &Hub) {
        self.has_watchers.store(hub.watcher_count() > 0, Ordering::Relaxed);
        self.streams.store(hub.stream_count() as u64, Ordering::Relaxed);
        self.watchers.store(hub.watcher_count() as u64, Ordering::Relaxed);
        self.slow_watchers.store(hub.unsynced_count() as u64, Ordering::Relaxed);
        self.events.store(hub.event_count(), Ordering::Relaxed);
    }
}

/// The task that owns the [`Hub`] and feeds it events, history, stream messages and progress ticks.
pub(crate) struct HubTask<S> {
    hub: Hub,
    source: Arc<S>,
    applied: watch::Receiver<u64>,
    catch_up: CatchUp,
    /// The wait of the running check of the watchers that start far ahead.
    catching_up: Option<BoxFuture<'static, ()>>,
    inbox: mpsc::UnboundedReceiver<Message>,
    /// Messages taken from the inbox and not yet handled; at most [`SLICE_MESSAGES`].
    messages: Vec<Message>,
    history: Arc<HistoryReader>,
    /// The reads of history in flight; at most [`READS_MAX`].
    reads: FuturesUnordered<BoxFuture<'static, Read>>,
    /// The result of a read that ended while the task was waiting, until the next slice handles it.
    ended_read: Option<Read>,
    /// Revisions read from the ring but not yet delivered; bounded by the ring's capacity.
    pending: VecDeque<Arc<EventBatch>>,
    progress_interval: Duration,
    /// When each stream's next progress round is due; streams that are gone are skipped.
    progress_due: BTreeSet<(Instant, StreamId)>,
    gauges: Arc<Gauges>,
}

impl<S: Source> HubTask<S> {
    /// Creates a task whose hub is synced with `source`.
    pub(crate) fn new(
        source: Arc<S>,
        identity: Identity,
        applied: watch::Receiver<u64>,
        catch_up: CatchUp,
        inbox: mpsc::UnboundedReceiver<Message>,
        progress_interval: Duration,
        gauges: Arc<Gauges>,
    ) -> Self {
        let revision = source.present().revision;
        Self {
            hub: Hub::new(identity, revision),
            source,
            applied,
            catch_up,
            catching_up: None,
            inbox,
            messages: Vec::new(),
            history: Arc::default(),
            reads: FuturesUnordered::new(),
            ended_read: None,
            pending: VecDeque::new(),
            progress_interval,
            progress_due: BTreeSet::new(),
            gauges,
        }
    }

    /// Runs until the node or all handles are gone, or the store cannot be read.
    pub(crate) async fn run(mut self) -> Result<(), Fault> {
        loop {
            self.applied.borrow_and_update();
            let busy;
            (self, busy) =
                self.work().await.inspect_err(|fault| error!(%fault, "watch hub cannot read the store"))?;
            self.gauges.write(&self.hub);
            if busy {
                tokio::task::yield_now().await;
                continue;
            }
            let due = self.progress_due.first().map(|(due, _stream)| *due);
            tokio::select! {
                biased;
                changed = self.applied.changed() => if changed.is_err() {
                    return Ok(());
                },
                message = self.inbox.recv() => match message {
                    Some(message) => self.messages.push(message),
                    None => return Ok(()),
                },
                Some(read) = self.reads.next() => self.ended_read = Some(read),
                Some(()) = OptionFuture::from(self.catching_up.as_mut()) => self.finish_far_ahead_check(),
                () = sleep_until(due) => {}
            }
        }
    }

    /// Does one bounded slice of each kind of work. Returns whether work remains.
    async fn work(mut self) -> Result<(Self, bool), Fault> {
        // Take the messages before reading the ring, and handle them after delivering it. The response to a
        // progress request then covers the writes that its client saw complete before it asked.
        self.take_messages();
        self.take_ring();
        self.enforce_permissions();
        let events = self.pending.front().map_or(0, |batch| batch.events.len());
        let is_large = events > LARGE_REVISION_EVENTS;
        if is_large || !self.deliver_if_cached()? {
            // The whole task moves to the blocking pool and back, so the hub still has a single owner.
            let deliver = move || {
                if !is_large || !self.deliver_if_cached()? {
                    self.prefetch_pending()?;
                    self.deliver_pending()?;
                }
                Ok::<_, Fault>(self)
            };
            self = output_of(spawn_blocking(deliver)).await?;
        }
        for message in std::mem::take(&mut self.messages) {
            self.on_message(message);
        }
        while let Some(read) = (self.ended_read.take()).or_else(|| self.reads.next().now_or_never()?) {
            self.enforce_permissions();
            self = self.finish_read(read?).await?;
        }
        self.begin_reads();
        self.check_far_ahead();
        self.progress_ticks();
        let busy = !self.pending.is_empty() || !self.inbox.is_empty();
        Ok((self, busy))
    }

    /// Cancels the watchers that have lost their permission. It must run between reading events and
    /// delivering them, so that no event that follows a revocation is delivered.
    fn enforce_permissions(&mut self) {
        if let Some(auth) = self.source.auth() {
            self.hub.enforce(auth, || self.source.present());
        }
    }

    /// Fetches the new revisions from the event ring, once those of the previous call are all delivered.
    fn take_ring(&mut self) {
        if !self.pending.is_empty() {
            return;
        }
        let present = self.source.present();
        if self.hub.skip_unwatched(present) {
            return;
        }
        match self.source.ring(self.hub.next(), present.revision) {
            RingRead::Batches(batches) => self.pending.extend(batches),
            RingRead::Behind => {
                debug!(
                    next = self.hub.next(),
                    revision = present.revision,
                    "watch hub fell out of the event ring"
                );
                self.hub.ring_lost(present);
            }
        }
    }

    /// Delivers a slice of revisions. Returns false if it has stopped before a revision whose `prev_kv` needs
    /// the disk.
    fn deliver_if_cached(&mut self) -> Result<bool, Fault> {
        budget::without_waiting(|| self.deliver_pending()).map_or(Ok(false), |result| result.map(|()| true))
    }

    /// Loads the records that the next slice needs for `prev_kv`, concurrently. Delivery would otherwise wait
    /// for the disk once per record.
    fn prefetch_pending(&mut self) -> Result<(), Fault> {
        let first = self.pending.front().map_or(0, |batch| batch.events.len());
        let events = self.pending.iter().flat_map(|batch| &batch.events);
        let mut revisions = self.hub.wanted_previous(events.take(first.max(SLICE_EVENTS)));
        revisions.sort_unstable();
        self.source.prefetch(&revisions)
    }

    fn deliver_pending(&mut self) -> Result<(), Fault> {
        let present = self.source.present();
        let mut events = 0;
        while events < SLICE_EVENTS {
            let Some(batch) = self.pending.front() else {
                break;
            };
            if events > 0 && batch.events.len() > LARGE_REVISION_EVENTS {
                break;
            }
            events += batch.events.len().max(1);
            self.hub.applied(batch, present, &*self.source)?;
            self.pending.pop_front();
        }
        Ok(())
    }

    fn take_messages(&mut self) {
        while self.messages.len() < SLICE_MESSAGES
            && let Ok(message) = self.inbox.try_recv()
        {
            self.messages.push(message);
        }
    }

    fn on_message(&mut self, message: Message) {
        match message {
            Message::Open(stream, send_queue, client) => {
                self.hub.open(stream, send_queue);
                self.hub.set_client(stream, client);
                self.schedule_progress(stream);
            }
            Message::ExpectMoved(stream, starts) => self.hub.expect_moved(stream, starts),
            Message::Close(stream) => self.hub.close(stream),
            Message::Request(stream, request, permit) => {
                self.enforce_permissions();
                let present = self.source.present();
                self.hub.request(stream, request, Some(permit), present);
                self.hub.note_creation(&*self.source);
            }
            Message::Drained(stream) => self.hub.drained(stream),
            Message::Resumption(stream, recent_from, reply) => {
                // The stream may have been dropped.
                let _ = reply.send(self.hub.resumption(stream, recent_from));
                self.hub.notify_old_watchers(stream, recent_from, self.source.present());
            }
            Message::Slowest(reply) => drop(reply.send(self.hub.slowest())),
        }
    }

    /// Delivers the events of a read of history. A watcher that has caught up gets the ring's events too,
    /// whose `prev_kv` may need the disk.
    async fn finish_read(mut self, turns: Vec<FinishedTurn>) -> Result<Self, Fault> {
        let may_read = |(turn, outcome): &FinishedTurn| {
            turn.interest.prev_kv && matches!(outcome, Outcome::Events { is_last: true, .. })
        };
        let may_wait = turns.iter().any(may_read);
        let finish = move || self.hub.finish_turns(turns, &*self.source).map(|()| self);
        if may_wait { output_of(spawn_blocking(finish)).await } else { finish() }
    }

    /// Starts reads of history for the unsynced watchers whose turn it is.
    fn begin_reads(&mut self) {
        while self.reads.len() < READS_MAX {
            let turns = self.hub.begin_turns();
            if turns.is_empty() {
                break;
            }
            let (history, source) = (self.history.clone(), self.source.clone());
            let read = spawn_blocking(move || history.read(turns, &*source));
            self.reads.push(output_of(read).boxed());
        }
        if self.reads.is_empty() {
            self.history.trim(self.hub.unsynced_count() > 0);
        }
    }

    /// Finishes the check of the watchers that start far ahead if the member has caught up, and begins the
    /// next one. A busy task never waits, so it would not notice the former otherwise.
    fn check_far_ahead(&mut self) {
        if self.catching_up.as_mut().and_then(FutureExt::now_or_never).is_some() {
            self.finish_far_ahead_check();
        }
        if self.catching_up.is_none() && self.hub.begin_far_ahead_check() {
            self.catching_up = Some((self.catch_up)());
        }
    }

    fn finish_far_ahead_check(&mut self) {
        self.catching_up = None;
        self.hub.finish_far_ahead_check(self.source.compacted(), self.source.present());
    }

    fn progress_ticks(&mut self) {
        let now = Instant::now();
        while let Some((due, stream)) = self.progress_due.first().copied() {
            if due > now {
                return;
            }
            self.progress_due.pop_first();
            if self.hub.has_stream(stream) {
                self.hub.progress_tick(stream, self.source.present());
                self.schedule_progress(stream);
            }
        }
    }

    /// Schedules a stream's next progress tick, with up to 10% of jitter so that streams opened together
    /// spread out.
    fn schedule_progress(&mut self, stream: StreamId) {
        const SPREAD: u64 = 1024;
        let spread = (stream.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % SPREAD;
        let extra = self.progress_interval.mul_f64(spread as f64 / SPREAD as f64 / 10.0);
        self.progress_due.insert((Instant::now() + self.progress_interval + extra, stream));
    }
}

/// Waits for `work`, which runs on the blocking pool, and propagates its panic if it has one.
async fn output_of<T>(work: impl Future<Output = Result<T, JoinError>>) -> T {
    match work.await {
        Ok(output) => output,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => std::future::pending().await,
    }
}

impl<S> Drop for HubTask<S> {
    /// Ends the streams whose `Open` message is still in the inbox; the hub ends the others.
    fn drop(&mut self) {
        self.inbox.close();
        let unread = std::iter::from_fn(|| self.inbox.try_recv().ok());
        for message in self.messages.drain(..).chain(unread) {
            if let Message::Open(_, send_queue, _) = message {
                send_queue.end();
            }
        }
    }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}
