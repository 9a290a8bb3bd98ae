//! [`HubTask`]: the task that owns the hub. It wakes when apply advances, when a stream sends a message, or
//! when a progress notification or a history batch is due. It works in bounded slices so that it never blocks
//! the runtime for long. A revision is never split, so a large one is handled on the blocking pool.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kelson_storage::auth::Auth;
use kelson_storage::error::{Fault, Rejected};
use kelson_storage::revision::Revision;
use kelson_storage::store::event_ring::RingRead;
use kelson_storage::store::outcome::EventBatch;
use kelson_storage::store::{HistoryBatch, ReadError, StoreReader};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::{debug, error};

use super::WatchCounts;
use super::encode::Past;
use super::hub::{Hub, Identity, Present};
use super::stream::{Message, StreamId};
use super::unsynced::{BATCH_BYTES, BATCH_BYTES_DURING_EVENTS};

/// Number of events after which the task yields to the runtime. A revision is never split.
const SLICE_EVENTS: usize = 1024;

/// Number of events above which a revision is handled on the blocking pool. Each can take a read from the disk.
const LARGE_REVISION_EVENTS: u64 = 4096;

/// Maximum number of stream messages handled before the task yields to the runtime.
const SLICE_MESSAGES: usize = 256;

/// Pause after a history batch while new events are arriving, as a multiple of the time that the batch took.
///
/// 20 limits catch-up to about 5% of the task's time; a higher factor delays synced watchers less and makes
/// catch-up slower. The factor drops as low as 3 when events arrive so fast that unsynced watchers would
/// otherwise never catch up.
const PAUSE_FACTOR_DURING_EVENTS: RangeInclusive<u32> = 3..=20;

/// The longest pause, unless the batch itself took longer. A batch holds a whole revision of any size, and a multiple of
/// its time would hold up all other unsynced watchers.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Revisions that each unsynced watcher reads for each new one. A single batch does not suffice on a busy member, where
/// more than it holds can arrive before the task runs again.
const CATCH_UP_GAIN: u64 = 2;

/// Watchers that are at most this many revisions behind are served first. After a reconnection, those of busy keys would
/// otherwise wait for those of quiet keys, which resume at revisions that are minutes old.
const NEAR_REVISIONS: u64 = 16 * 1024;

/// Maximum number of history batches that are read without a pause.
const SLICE_BATCHES: u64 = 256;

/// A slice of history may take the time since the previous one began, divided by this. So its share of the time does not
/// fall when the task runs rarely. A divisor that the shortest pause alone reaches would make each slice longer than the last.
const SLICE_HISTORY_DIVISOR: u32 = *PAUSE_FACTOR_DURING_EVENTS.start() + 2;

/// Time after which no further history batch begins before a pause.
const SLICE_HISTORY_TIME_MAX: Duration = Duration::from_millis(20);

/// The source of the hub's events: the store, or a model of it in tests.
pub(crate) trait Source: Past + Send + 'static {
    /// Returns the store's current revision and term.
    fn present(&self) -> Present;
    /// Reads the event ring from revision `from` on. `present` is the store's revision, read before this
    /// call.
    fn ring(&self, from: u64, present: u64) -> RingRead;
    /// Reads about `bytes` of history from revision `from` on.
    fn history(&self, from: u64, bytes: usize) -> Result<HistoryBatch, ReadError>;
    /// Returns the compaction revision, below which history cannot be read; 0 if there is none.
    fn compacted(&self) -> u64;
    /// Returns the number of events of `revision`; 0 if it is not known.
    fn events_in(&self, _revision: u64) -> u64 {
        0
    }
    /// Returns the users and roles; `None` if the source has none.
    fn auth(&self) -> Option<Arc<Auth>> {
        None
    }
}

/// The [`Source`] backed by this member's store.
pub(crate) struct StoreSource {
    reader: StoreReader,
}

impl StoreSource {
    /// Creates a source that reads from `reader`.
    pub(crate) fn new(reader: StoreReader) -> Self {
        Self { reader }
    }
}

impl Past for StoreSource {
    fn record(&self, revision: Revision) -> Result<Option<Bytes>, Fault> {
        self.reader.record(revision)
    }
}

impl Source for StoreSource {
    fn present(&self) -> Present {
        Present {
            revision: self.reader.revision(),
            term: self.reader.applied().map_or(0, |at| at.term),
        }
    }

    fn ring(&self, from: u64, present: u64) -> RingRead {
        self.reader.event_ring().read_from(from, present)
    }

    fn history(&self, from: u64, bytes: usize) -> Result<HistoryBatch, ReadError> {
        self.reader.history(from, bytes)
    }

    fn compacted(&self) -> u64 {
        self.reader.compacted().unwrap_or(0)
    }

    fn events_in(&self, revision: u64) -> u64 {
        self.reader.changes_in(revision)
    }

    fn auth(&self) -> Option<Arc<Auth>> {
        Some(self.reader.auth())
    }
}

/// [`WatchCounts`] as atomics, written by the task and read through the hub's handles.
#[derive(Default)]
pub(crate) struct Gauges {
    streams: AtomicU64,
    watchers: AtomicU64,
    slow_watchers: AtomicU64,
    events: AtomicU64,
}

impl Gauges {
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
        self.streams.store(hub.stream_count() as u64, Ordering::Relaxed);
        self.watchers.store(hub.watcher_count() as u64, Ordering::Relaxed);
        self.slow_watchers
            .store(hub.unsynced_count() as u64, Ordering::Relaxed);
        self.events.store(hub.event_count(), Ordering::Relaxed);
    }
}

/// The task that owns the [`Hub`] and feeds it events, history, stream messages and progress ticks.
pub(crate) struct HubTask<S> {
    hub: Hub,
    source: S,
    applied: watch::Receiver<u64>,
    inbox: mpsc::UnboundedReceiver<Message>,
    /// Messages taken from the inbox and not yet handled; at most [`SLICE_MESSAGES`].
    messages: Vec<Message>,
    /// The earliest time for the next history batch: see [`pause_after_batch`].
    next_batch: Instant,
    /// When the last slice of history began or none was wanted, and the hub's next revision at that time.
    last_slice: (Instant, u64),
    /// Whether a history read may be waiting for `next_batch`.
    batch_deferred: bool,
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
        source: S,
        identity: Identity,
        applied: watch::Receiver<u64>,
        inbox: mpsc::UnboundedReceiver<Message>,
        progress_interval: Duration,
        gauges: Arc<Gauges>,
    ) -> Self {
        let revision = source.present().revision;
        let hub = Hub::new(identity, revision);
        Self {
            last_slice: (Instant::now(), hub.next()),
            hub,
            source,
            applied,
            inbox,
            messages: Vec::new(),
            next_batch: Instant::now(),
            batch_deferred: false,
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
            (self, busy) = self
                .work()
                .await
                .inspect_err(|fault| error!(%fault, "watch hub cannot read the store"))?;
            self.gauges.write(&self.hub);
            if busy {
                tokio::task::yield_now().await;
                continue;
            }
            let due = self.progress_due.first().map(|(due, _stream)| *due);
            let due = due
                .into_iter()
                .chain(self.batch_deferred.then_some(self.next_batch))
                .min();
            tokio::select! {
                biased;
                changed = self.applied.changed() => if changed.is_err() {
                    return Ok(());
                },
                message = self.inbox.recv() => match message {
                    Some(message) => self.messages.push(message),
                    None => return Ok(()),
                },
                () = sleep_until(due) => {}
            }
        }
    }

    /// Does one bounded slice of each kind of work. Returns whether work remains.
    async fn work(mut self) -> Result<(Self, bool), Fault> {
        // In this order, a progress notification covers the writes that its client saw complete before it asked.
        self.take_messages();
        self.take_ring();
        self.enforce_permissions();
        let events = self.pending.front().map_or(0, |batch| batch.events.len() as u64);
        (self, ()) = self.handle_revision(events, Self::deliver_pending).await?;
        for message in std::mem::take(&mut self.messages) {
            self.on_message(message);
        }
        let mut read_history = false;
        if let Some(from) = self.history_due() {
            (self, read_history) = self.read_history(from).await?;
        }
        self.progress_ticks();
        let busy = read_history || !self.pending.is_empty() || !self.inbox.is_empty();
        Ok((self, busy))
    }

    /// Runs `step`, which begins with a revision of `events` events: on the blocking pool if that is large.
    async fn handle_revision<T: Send + 'static>(
        mut self,
        events: u64,
        step: impl FnOnce(&mut Self) -> Result<T, Fault> + Send + 'static,
    ) -> Result<(Self, T), Fault> {
        let run = move || step(&mut self).map(|done| (self, done));
        if events <= LARGE_REVISION_EVENTS {
            return run();
        }
        match tokio::task::spawn_blocking(run).await {
            Ok(done) => done,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }

    /// Must run between reading events and delivering them.
    fn enforce_permissions(&mut self) {
        if let Some(auth) = self.source.auth() {
            self.hub.enforce(auth, || self.source.present());
        }
    }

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

    fn deliver_pending(&mut self) -> Result<(), Fault> {
        let present = self.source.present();
        let mut events = 0;
        while events < SLICE_EVENTS {
            let Some(batch) = self.pending.pop_front() else {
                break;
            };
            if events > 0 && batch.events.len() as u64 > LARGE_REVISION_EVENTS {
                self.pending.push_front(batch);
                break;
            }
            events += batch.events.len().max(1);
            self.hub.applied(&batch, present, &self.source)?;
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
            Message::Close(stream) => self.hub.close(stream),
            Message::Request(stream, request, permit) => {
                self.enforce_permissions();
                let present = self.source.present();
                self.hub.request(stream, request, Some(permit), present);
            }
            Message::Drained(stream) => self.hub.drained(stream),
            Message::Slowest(reply) => drop(reply.send(self.hub.slowest())),
        }
    }

    /// Returns the revision from which the next unsynced watcher reads history, if a batch is due.
    fn history_due(&mut self) -> Option<u64> {
        let now = Instant::now();
        self.batch_deferred = now < self.next_batch;
        if self.batch_deferred {
            return None;
        }
        let from = self.hub.wants_history();
        if from.is_none() {
            self.last_slice = (now, self.hub.next());
        }
        from
    }

    /// Reads a history batch from revision `from` on, and then more until all watchers that can be served have gained on the
    /// new events. One pass serves those that are [near](NEAR_REVISIONS), and a second the others. Each begins at its hindmost
    /// watcher, and picks up the rest on its way. Passes that shared the time could both be slower than the writes.
    /// Returns whether to continue.
    async fn read_history(mut self, mut from: u64) -> Result<(Self, bool), Fault> {
        let began = Instant::now();
        let (last, last_next) = std::mem::replace(&mut self.last_slice, (began, self.hub.next()));
        let came = self.hub.next().saturating_sub(last_next);
        let (mut bytes, goal) = if came > 0 {
            let foremost = self.hub.servable_positions(from).next_back().unwrap_or(from);
            let gain = came.saturating_mul(CATCH_UP_GAIN);
            (BATCH_BYTES_DURING_EVENTS, foremost.saturating_add(gain))
        } else {
            (BATCH_BYTES, 0)
        };
        let time_max = ((began - last) / SLICE_HISTORY_DIVISOR).min(SLICE_HISTORY_TIME_MAX);
        let mut passes = [self.hub.next().saturating_sub(NEAR_REVISIONS), 0];
        let (mut batches, mut most_read) = (0, 0);
        let more = loop {
            let events = self.source.events_in(from);
            let (more, read);
            (self, (more, read)) = self
                .handle_revision(events, move |task| task.read_batch(from, bytes))
                .await?;
            (batches, most_read) = (batches + 1, read.max(most_read));
            let Some(next) = more.then(|| self.next_of_passes(&mut passes, goal)).flatten() else {
                break more;
            };
            (from, bytes) = (next, BATCH_BYTES);
            // The first batch may have been another watcher's.
            if batches == SLICE_BATCHES || (batches > 1 && began.elapsed() > time_max) {
                // Not all have gained, so the pause is the shortest.
                most_read = 0;
                break true;
            }
        };
        let ended = Instant::now();
        let pause = pause_after_batch(ended - began, most_read, came, began - last);
        self.next_batch = ended + pause.min(PAUSE_MAX.max(ended - began));
        Ok((self, more))
    }

    /// Moves the first of `passes` that has not reached `goal` to its next watcher, and returns that position.
    fn next_of_passes(&self, passes: &mut [u64], goal: u64) -> Option<u64> {
        passes.iter_mut().filter(|pass| **pass < goal).find_map(|pass| {
            *pass = self.hub.servable_positions(*pass).next().unwrap_or(goal);
            Some(*pass).filter(|position| *position < goal)
        })
    }

    /// Reads and delivers one batch. Returns whether to continue, and the number of revisions that it
    /// covered.
    fn read_batch(&mut self, from: u64, bytes: usize) -> Result<(bool, u64), Fault> {
        let present = self.source.present();
        match self.source.history(from, bytes) {
            Ok(history) => {
                self.enforce_permissions();
                let more = self.hub.history(from, &history, present, &self.source)?;
                Ok((more, history.next.saturating_sub(from)))
            }
            Err(ReadError::Rejected(Rejected::Compacted)) => {
                self.hub.history_compacted(self.source.compacted(), present);
                Ok((true, 0))
            }
            Err(ReadError::Rejected(rejected)) => {
                // The store rejects history for no other reason; the watchers concerned stay behind and ask again.
                error!(from, %rejected, "history read rejected");
                Ok((false, 0))
            }
            Err(ReadError::Fault(fault)) => Err(fault),
        }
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
        let extra = self
            .progress_interval
            .mul_f64(spread as f64 / SPREAD as f64 / 10.0);
        self.progress_due
            .insert((Instant::now() + self.progress_interval + extra, stream));
    }
}

/// Returns the pause after a history batch that `took` that long and covered `read` revisions, given that
/// `came` new revisions arrived `within` the time since the previous batch began.
///
/// Unsynced watchers get at most 50% of the task's time, and much less while events are arriving, so that
/// synced watchers wait for at most the batches in progress.
pub(super) fn pause_after_batch(took: Duration, read: u64, came: u64, within: Duration) -> Duration {
    if came == 0 {
        return took;
    }
    // Half as many come meanwhile as were read. A restore can leave billions of revisions between two records.
    let [half, came] = [read / 2, came].map(|revisions| u32::try_from(revisions).unwrap_or(u32::MAX));
    let gaining = within.saturating_mul(half) / came;
    gaining.clamp(
        took * *PAUSE_FACTOR_DURING_EVENTS.start(),
        took * *PAUSE_FACTOR_DURING_EVENTS.end(),
    )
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
