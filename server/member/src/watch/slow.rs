//! [`SlowWatcher`]: a description of an unsynced watcher, for the status page.
//!
//! A watcher is unsynced while it still needs past events, because it started in the past or its client reads
//! too slowly.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use super::hub::Hub;
use super::range::WatchedRange;

/// Most watchers that are described.
const DESCRIBED_MAX: usize = 10;

/// An unsynced watcher.
pub(crate) struct SlowWatcher {
    /// The client's address; `None` on a Unix socket, or for a watcher of the server itself.
    pub(crate) remote: Option<SocketAddr>,
    /// The user whose permissions it has.
    pub(crate) user: Option<Arc<str>>,
    /// Its `key`, as in a create request.
    pub(crate) key: Bytes,
    /// Its `range_end`, as in a create request.
    pub(crate) range_end: Bytes,
    /// The number of revisions that the watcher has yet to catch up on, including those without an event for
    /// it.
    pub(crate) revisions_behind: u64,
    /// Whether its stream's send queue is full, because the client does not read fast enough.
    pub(crate) is_blocked: bool,
}

impl Hub {
    /// Describes the 10 watchers that are furthest behind, in that order.
    pub(crate) fn slowest(&self) -> Vec<SlowWatcher> {
        let described = self.unsynced.iter().filter_map(|&(position, slot)| {
            let watcher = self.watchers.at(slot);
            let stream = self.streams.get(&watcher.stream)?;
            let (key, range_end) = match &watcher.range {
                WatchedRange::Key(key) => (Bytes::copy_from_slice(key), Bytes::new()),
                WatchedRange::Range(range) => {
                    (range.start.clone(), range.end.clone().unwrap_or(Bytes::from_static(&[0])))
                }
            };
            Some(SlowWatcher {
                remote: stream.client.remote,
                user: stream.actor.as_ref().map(|actor| actor.name.clone()),
                key,
                range_end,
                revisions_behind: self.next.saturating_sub(position),
                is_blocked: stream.send_queue.blocks_hub(),
            })
        });
        described.take(DESCRIBED_MAX).collect()
    }
}
