//! [`Source`]: everything that the watch hub reads from the store. It is a trait so that tests can replace
//! the store by a model.

use std::sync::Arc;

use bytes::Bytes;
use kelson_storage::auth::Auth;
use kelson_storage::error::Fault;
use kelson_storage::mvcc::range::Span;
use kelson_storage::revision::Revision;
use kelson_storage::store::event_ring::RingRead;
use kelson_storage::store::outcome::EventBatch;
use kelson_storage::store::{ReadError, SpanHistory, StoreReader};

use super::encode::Past;

/// The store's revision and term at the time an input is handled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Present {
    /// The store's main revision. It may be ahead of the ring's.
    pub(crate) revision: u64,
    /// Term of the last applied entry.
    pub(crate) term: u64,
}

/// The source of the hub's events: the store, or a model of it in tests.
pub(crate) trait Source: Past + Send + Sync + 'static {
    /// Returns the store's current revision and term.
    fn present(&self) -> Present;
    /// Reads the event ring from revision `from` on. `present` is the store's revision, read before this
    /// call.
    fn ring(&self, from: u64, present: u64) -> RingRead;
    /// Reads about `bytes` of the past events of `span`, from revision `from` on. It may block on the disk.
    fn history(&self, span: Span<'_>, from: u64, bytes: usize) -> Result<SpanHistory, ReadError>;
    /// Returns the next events from the compacted revision `from` on, if the store has saved them. It may
    /// block on the disk.
    fn saved(&self, _from: u64) -> Result<Option<Vec<Arc<EventBatch>>>, Fault> {
        Ok(None)
    }
    /// Brings the records of `revisions` into the page cache. It may block on the disk.
    fn prefetch(&self, _revisions: &[Revision]) -> Result<(), Fault> {
        Ok(())
    }
    /// Returns the compaction revision, below which history cannot be read; 0 if there is none.
    fn compacted(&self) -> u64;
    /// Returns the users and roles; `None` if the source has none.
    fn auth(&self) -> Option<Arc<Auth>>;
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
        Present { revision: self.reader.revision(), term: self.reader.applied().map_or(0, |at| at.term) }
    }

    fn ring(&self, from: u64, present: u64) -> RingRead {
        self.reader.event_ring().read_from(from, present)
    }

    fn history(&self, span: Span<'_>, from: u64, bytes: usize) -> Result<SpanHistory, ReadError> {
        self.reader.history_of(span, from, bytes)
    }

    fn saved(&self, from: u64) -> Result<Option<Vec<Arc<EventBatch>>>, Fault> {
        self.reader.saved_events(from)
    }

    fn prefetch(&self, revisions: &[Revision]) -> Result<(), Fault> {
        self.reader.prefetch(revisions)
    }

    fn compacted(&self) -> u64 {
        self.reader.compacted().unwrap_or(0)
    }

    fn auth(&self) -> Option<Arc<Auth>> {
        Some(self.reader.auth())
    }
}
