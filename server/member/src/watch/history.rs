//! [`HistoryReader`]: reads and encodes past events for unsynced watchers. It blocks, and runs on the
//! blocking pool.
//!
//! Each watcher reads from its own position, and only the events of its own keys. The reader caches (*keeps*)
//! its newest batches. When many watchers of the same keys resume together, as after a restart of their
//! clients, they therefore share one read and one copy of each event.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kelson_storage::error::{Fault, Rejected};
use kelson_storage::store::ReadError;
use kelson_storage::store::event_ring::RingRead;
use parking_lot::Mutex;

use super::encode::Encoder;
use super::range::WatchedRange;
use super::schedule::Rank;
use super::source::Source;
use super::watchers::{Filters, Slot};

/// Approximate size of the events in one batch, in bytes. It is also the amount of work after which a read
/// serves no additional watcher. Two batches fit into a send queue that is half full.
const BATCH_BYTES: usize = 512 * 1024;

/// Size of the encoded events at which a batch ends early, in bytes. A batch can exceed [`BATCH_BYTES`]
/// because the size of `prev_kv` is not known before it is read.
const BATCH_BYTES_MAX: usize = 2 * BATCH_BYTES;

/// Maximum total size of the cached batches, in bytes. One batch that is larger than this by itself may be
/// cached in addition.
const KEPT_BYTES_MAX: usize = 16 * BATCH_BYTES;

/// A batch is cached only if its events, or the records that were read for it, have at least this many bytes.
/// A smaller one is cheap to read again.
const KEPT_FROM_READ_BYTES: usize = 16 * 1024;

/// Maximum number of distinct revisions in one response. Source: etcd `watchBatchMaxRevs`.
pub(crate) const RESPONSE_REVISIONS_MAX: usize = 1000;

/// Everything that determines which events a watcher receives, and how they are encoded. Watchers with equal
/// interests can share a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interest {
    pub(crate) range: WatchedRange,
    pub(crate) filters: Filters,
    pub(crate) prev_kv: bool,
}

/// One watcher's request for history.
pub(crate) struct Turn {
    pub(crate) slot: Slot,
    /// The watcher's rank in the schedule. It distinguishes the watcher from a later one in the same slot.
    pub(crate) rank: Rank,
    pub(crate) interest: Interest,
    /// The first revision that the watcher still needs.
    pub(crate) position: u64,
    /// Whether the watcher may have moved here from a member that could not serve it. It then gets compacted
    /// events that are still in memory, unless it needs `prev_kv`.
    pub(crate) has_moved: bool,
}

/// A turn and its result.
pub(crate) type FinishedTurn = (Turn, Outcome);

/// The result of a turn.
pub(crate) enum Outcome {
    /// The read reached its limit of work before this turn.
    NotServed,
    /// The watcher's position is below this compact revision.
    Compacted(u64),
    /// The watcher's events from its position up to, but not including, revision `next`.
    Events {
        responses: Vec<Response>,
        next: u64,
        /// Whether the events reach the store's revision at the time that they were read.
        is_last: bool,
    },
}

/// The events of one response.
pub(crate) struct Response {
    /// The revision of the first event.
    pub(crate) revision: u64,
    /// Encoded `mvccpb.Event`s.
    pub(crate) events: Vec<Bytes>,
}

/// Groups `events`, each with its revision, into responses of at most [`RESPONSE_REVISIONS_MAX`] complete
/// revisions.
pub(crate) fn into_responses(events: &[(u64, Bytes)]) -> Vec<Response> {
    let mut responses: Vec<Response> = Vec::new();
    let revisions = events.chunk_by(|(one, _), (other, _)| one == other);
    for (number, of_one_revision) in revisions.enumerate() {
        if number % RESPONSE_REVISIONS_MAX == 0 {
            responses.push(Response { revision: of_one_revision[0].0, events: Vec::new() });
        }
        let response = responses.last_mut().expect("the first revision has begun one");
        response.events.extend(of_one_revision.iter().map(|(_, event)| event.clone()));
    }
    responses
}

/// The encoded events of one interest in the revisions `from..next`.
struct Batch {
    interest: Interest,
    from: u64,
    next: u64,
    is_last: bool,
    /// The compact revision at the time of the read. A compaction changes which events exist, and their
    /// `prev_kv`.
    compacted: u64,
    events: Vec<(u64, Bytes)>,
    /// Bytes of memory that the batch holds, approximately.
    bytes: usize,
}

impl Batch {
    /// Whether this batch has the next events for `turn`, given the current compact revision.
    fn serves(&self, turn: &Turn, compacted: u64) -> bool {
        (self.from..self.next).contains(&turn.position)
            && self.compacted == compacted
            && self.interest == turn.interest
    }

    fn is_oversized(&self) -> bool {
        self.bytes > KEPT_BYTES_MAX
    }
}

/// Reads history, and keeps the newest batches. The threads that read share it.
#[derive(Default)]
pub(crate) struct HistoryReader {
    /// Oldest first.
    kept: Mutex<VecDeque<Arc<Batch>>>,
}

impl HistoryReader {
    /// Serves `turns` in order, until about [`BATCH_BYTES`] have been read or produced. The remaining turns
    /// are returned as [`Outcome::NotServed`].
    pub(crate) fn read(&self, turns: Vec<Turn>, source: &impl Source) -> Result<Vec<FinishedTurn>, Fault> {
        let mut work_bytes = 0;
        let finish = |turn: Turn| {
            let outcome = match work_bytes >= BATCH_BYTES {
                true => Outcome::NotServed,
                false => self.serve(&turn, source, &mut work_bytes)?,
            };
            Ok((turn, outcome))
        };
        turns.into_iter().map(finish).collect()
    }

    /// Frees the cached batches. It is called while no read is in flight. If watchers are still unsynced,
    /// they are waiting for slow clients and may need the batches later, so only an oversized batch is freed.
    pub(crate) fn trim(&self, has_unsynced_watchers: bool) {
        let mut kept = self.kept.lock();
        kept.retain(|batch| has_unsynced_watchers && !batch.is_oversized());
    }

    /// Serves one turn, and adds its cost to `work_bytes`.
    fn serve(&self, turn: &Turn, source: &impl Source, work_bytes: &mut usize) -> Result<Outcome, Fault> {
        let compacted = source.compacted();
        let serving = |batch: &&Arc<Batch>| batch.serves(turn, compacted);
        let kept = self.kept.lock().iter().rfind(serving).cloned();
        let (batch, read_bytes) = match kept {
            Some(batch) => (batch, 0),
            None => match read_batch(turn, compacted, source) {
                Ok((batch, read_bytes)) => (Arc::new(batch), read_bytes),
                Err(ReadError::Fault(fault)) => return Err(fault),
                // The store rejects a read of history only if its position is compacted.
                Err(ReadError::Rejected(_)) if turn.has_moved && !turn.interest.prev_kv => {
                    return serve_from_memory(turn, source, work_bytes);
                }
                Err(ReadError::Rejected(_)) => return Ok(Outcome::Compacted(source.compacted())),
            },
        };
        *work_bytes += read_bytes.max(batch.bytes);
        if read_bytes.max(batch.bytes) >= KEPT_FROM_READ_BYTES && read_bytes > 0 {
            self.keep(batch.clone());
        }
        let first = (batch.events).partition_point(|(revision, _)| *revision < turn.position);
        Ok(Outcome::Events {
            responses: into_responses(&batch.events[first..]),
            next: batch.next,
            is_last: batch.is_last,
        })
    }

    /// Keeps `batch`, and drops the oldest batches beyond the limit.
    fn keep(&self, batch: Arc<Batch>) {
        let mut kept = self.kept.lock();
        if batch.is_oversized() {
            kept.retain(|older| !older.is_oversized());
        }
        kept.push_back(batch);
        // Each batch counts with a minimum size. That bounds the number of batches, which a lookup searches
        // one by one.
        let size = |batch: &Batch| match batch.is_oversized() {
            true => 0,
            false => batch.bytes.max(KEPT_FROM_READ_BYTES),
        };
        let mut excess = (kept.iter().map(|batch| size(batch)).sum::<usize>()).saturating_sub(KEPT_BYTES_MAX);
        kept.retain(|batch| {
            let stays = excess == 0 || batch.is_oversized();
            excess = excess.saturating_sub(size(batch));
            stays
        });
    }
}

/// Serves a turn whose position is already compacted, from the event ring or from the events that the
/// compaction saved in memory. Adds the cost to `work_bytes`.
fn serve_from_memory(turn: &Turn, source: &impl Source, work_bytes: &mut usize) -> Result<Outcome, Fault> {
    let Interest { range, filters, .. } = &turn.interest;
    let present = source.present().revision;
    // Revision 1 is that of an empty store, and has no events.
    let mut next = turn.position.max(2);
    let batches = match source.ring(next, present) {
        RingRead::Batches(batches) => Some(batches),
        RingRead::Behind => source.saved(next)?,
    };
    let Some(batches) = batches else {
        return Ok(Outcome::Compacted(source.compacted()));
    };
    let (mut events, mut bytes) = (Vec::new(), 0);
    for batch in &batches {
        for event in &batch.events {
            *work_bytes += event.key.len();
            if range.span().contains(&event.key) && filters.pass(event.kind) {
                let encoded = Encoder::new(batch, event).bytes(false, source)?;
                bytes += encoded.len();
                events.push((batch.revision, encoded));
            }
        }
        next = batch.revision + 1;
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    *work_bytes += bytes;
    Ok(Outcome::Events { responses: into_responses(&events), next, is_last: next > present })
}

/// Reads and encodes the batch that begins at the position of `turn`, while the compact revision is
/// `compacted`. Returns it with the bytes of the records that were read.
fn read_batch(turn: &Turn, compacted: u64, source: &impl Source) -> Result<(Batch, usize), ReadError> {
    let Interest { range, filters, prev_kv } = &turn.interest;
    let present = source.present().revision;
    // A previous pair is usually as large as the new one.
    let record_bytes = if *prev_kv { BATCH_BYTES / 2 } else { BATCH_BYTES };
    let history = source.history(range.span(), turn.position, record_bytes)?;
    let (mut events, mut bytes, mut next) = (Vec::new(), range.bytes(), history.next);
    for revision in &history.batches {
        if bytes >= BATCH_BYTES_MAX && !events.is_empty() {
            next = revision.revision;
            break;
        }
        for event in revision.events.iter().filter(|event| filters.pass(event.kind)) {
            let encoded = Encoder::new(revision, event).bytes(*prev_kv, source)?;
            bytes += encoded.len() + size_of::<(u64, Bytes)>();
            events.push((revision.revision, encoded));
        }
    }
    // A compaction may have deleted the records for `prev_kv` while the events were encoded. The events would
    // then silently come without them.
    if source.compacted() > turn.position {
        return Err(Rejected::Compacted.into());
    }
    let batch = Batch {
        interest: turn.interest.clone(),
        from: turn.position,
        next,
        is_last: next > present,
        compacted,
        events,
        bytes,
    };
    Ok((batch, history.read_bytes))
}
