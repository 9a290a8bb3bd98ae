//! [`HubTask`]: the one task that owns the hub. It wakes when apply has moved on, when a stream has something to say,
//! or when progress is due, and does its work in slices so that it never keeps the runtime for long.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kelson_storage::applied::EventBatch;
use kelson_storage::error::{Fault, Rejected};
use kelson_storage::event_ring::RingRead;
use kelson_storage::revision::Revision;
use kelson_storage::store::{HistoryBite, ReadError, StoreReader};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::{debug, error};

use super::WatchCounts;
use super::encode::Past;
use super::hub::{Hub, Identity, Present};
use super::stream::{Message, StreamId};
use super::unsynced::{BATCH_BYTES, BATCH_BYTES_DURING_EVENTS};

/// Events handled before other tasks get the runtime.
const SLICE_EVENTS: usize = 1024;

/// Requests handled before other tasks get the runtime.
const SLICE_MESSAGES: usize = 256;

/// How many times as long as reading a bite of history took no further one is read while there are events for those who
/// are level. The more, the less a watcher that catches up slows the others down, and the later it does. The least is for
/// events that come so fast that those who are behind would not gain on them.
const PAUSE_FACTOR_DURING_EVENTS: RangeInclusive<u32> = 3..=20;

/// Where the hub's events come from.
pub(crate) trait Source: Past {
    /// See [`Present`].
    fn present(&self) -> Present;
    /// The newest revisions from `from` on; `present` is the store's revision as read before.
    fn ring(&self, from: u64, present: u64) -> RingRead;
    /// About `bytes` of history from `from` on.
    fn history(&self, from: u64, bytes: usize) -> Result<HistoryBite, ReadError>;
    /// Revisions below this one cannot be read; 0 if all can.
    fn compacted(&self) -> u64;
}

/// The store of this member.
pub(crate) struct StoreSource {
    reader: StoreReader,
}

impl StoreSource {
    /// Reads from `reader`.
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

    fn history(&self, from: u64, bytes: usize) -> Result<HistoryBite, ReadError> {
        self.reader.history(from, bytes)
    }

    fn compacted(&self) -> u64 {
        self.reader.compacted().unwrap_or(0)
    }
}

/// [`WatchCounts`], shared with those who ask for them.
#[derive(Default)]
pub(crate) struct Gauges {
    streams: AtomicU64,
    watchers: AtomicU64,
    slow_watchers: AtomicU64,
    events: AtomicU64,
}

impl Gauges {
    /// The values as of the hub's last piece of work.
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

/// See the module.
pub(crate) struct HubTask<S> {
    hub: Hub,
    source: S,
    applied: watch::Receiver<u64>,
    inbox: mpsc::UnboundedReceiver<Message>,
    /// When the next bite of history may be read: see [`pause_after_batch`].
    next_batch: Instant,
    /// When the last bite was begun, and the hub's next revision then.
    last_batch: (Instant, u64),
    /// Whether a bite may be waiting for that.
    batch_deferred: bool,
    /// Read from the ring and not handled yet; at most as much as the ring holds.
    pending: VecDeque<Arc<EventBatch>>,
    progress_interval: Duration,
    /// When each stream's next progress round is due; streams that are gone are skipped.
    progress_due: BTreeSet<(Instant, StreamId)>,
    gauges: Arc<Gauges>,
}

impl<S: Source> HubTask<S> {
    /// A task that starts level with `source`.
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
            last_batch: (Instant::now(), hub.next()),
            hub,
            source,
            applied,
            inbox,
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
            let busy = self
                .work()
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
                    Some(message) => self.on_message(message),
                    None => return Ok(()),
                },
                () = sleep_until(due) => {}
            }
        }
    }

    /// One slice of everything there is to do. Returns whether there is more.
    fn work(&mut self) -> Result<bool, Fault> {
        self.take_ring();
        self.deliver_pending()?;
        self.take_messages();
        let read_history = self.read_history()?;
        self.progress_ticks();
        Ok(read_history || !self.pending.is_empty() || !self.inbox.is_empty())
    }

    fn take_ring(&mut self) {
        if !self.pending.is_empty() {
            return;
        }
        let present = self.source.present();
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
            events += batch.events.len().max(1);
            self.hub.applied(&batch, present, &self.source)?;
        }
        Ok(())
    }

    fn take_messages(&mut self) {
        for _ in 0..SLICE_MESSAGES {
            let Ok(message) = self.inbox.try_recv() else {
                break;
            };
            self.on_message(message);
        }
    }

    fn on_message(&mut self, message: Message) {
        match message {
            Message::Open(stream, send_queue) => {
                self.hub.open(stream, send_queue);
                self.schedule_progress(stream);
            }
            Message::Close(stream) => self.hub.close(stream),
            Message::Request(stream, request, permit) => {
                let present = self.source.present();
                self.hub.request(stream, request, Some(permit), present);
            }
            Message::Drained(stream) => self.hub.drained(stream),
        }
    }

    /// Reads one bite for whoever's turn it is. Returns whether to go on with the next.
    fn read_history(&mut self) -> Result<bool, Fault> {
        let began = Instant::now();
        self.batch_deferred = began < self.next_batch;
        if self.batch_deferred {
            return Ok(false);
        }
        let Some(from) = self.hub.wants_history() else {
            return Ok(false);
        };
        let (last, last_next) = std::mem::replace(&mut self.last_batch, (began, self.hub.next()));
        let came = self.hub.next().saturating_sub(last_next);
        let bytes = if came > 0 {
            BATCH_BYTES_DURING_EVENTS
        } else {
            BATCH_BYTES
        };
        let (more, read) = self.read_batch(from, bytes)?;
        let ended = Instant::now();
        self.next_batch = ended + pause_after_batch(ended - began, read, came, began - last);
        Ok(more)
    }

    /// Returns whether to go on with the next, and how many revisions those who are behind came closer.
    fn read_batch(&mut self, from: u64, bytes: usize) -> Result<(bool, u64), Fault> {
        let present = self.source.present();
        match self.source.history(from, bytes) {
            Ok(history) => {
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

    /// Every round is up to a tenth longer than the interval, so that streams opened together spread out.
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

/// How long no further bite is read after one that `took` so long and had `read` revisions, if `came` new ones have come `within` the
/// time before it. Those who are behind get half of the task's time at most, and little of it while there are events, so that those who
/// are level wait for no more than the bite under way.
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
    /// Ends the streams that the hub has not heard of yet; the hub ends the others.
    fn drop(&mut self) {
        self.inbox.close();
        while let Ok(message) = self.inbox.try_recv() {
            if let Message::Open(_, send_queue) = message {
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
