//! The entries of etcd's log that one waiting member sends to another whose log is shorter.
//!
//! A read of etcd's WAL can take longer than any request may. So it runs apart from the requests, once for
//! all the batches of a peer, and a request that is repeated after a timeout finds the result.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kelson_shared::base::blocking::spawn_blocking;
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::Payload;
use kelson_storage::revision::LogPosition;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tracing::warn;

use crate::unusable;

/// Size after which a batch ends, in bytes. With one more entry it must cross a slow link within a request's
/// timeout.
const BATCH_BYTES: usize = 1024 * 1024;

/// Consecutive entries, each as `term u64 | index u64 | request`.
type Batch = Vec<Bytes>;

/// Receives the entries of a log in order.
pub(super) type Visit<'a> = &'a mut dyn FnMut(LogPosition, Payload) -> Result<(), Fault>;

/// Passes each entry after an index to a visitor. It blocks.
type Read = dyn Fn(u64, Visit) -> Result<(), Fault> + Send + Sync;

/// The reads of this member's log that peers have started. Each holds a thread and at most three batches.
pub(super) struct Feeds {
    read: Arc<Read>,
    /// The least recently used comes first.
    feeds: VecDeque<Feed>,
    feeds_max: usize,
}

/// One read of the log.
struct Feed {
    /// The index that `batch` follows.
    after: u64,
    /// `None` while it is being read.
    batch: Option<Batch>,
    later: Receiver<Batch>,
}

impl Feeds {
    /// Serves the log of `read` to as many as `peers` members concurrently.
    pub(super) fn new(
        peers: usize,
        read: impl Fn(u64, Visit) -> Result<(), Fault> + Send + Sync + 'static,
    ) -> Self {
        Self { read: Arc::new(read), feeds: VecDeque::new(), feeds_max: peers }
    }

    /// Returns a batch of the entries after `index`, or `None` while it is being read. It is empty at the end
    /// of the log, after an error, and before a change of the membership, which the receiver's members would
    /// lack.
    pub(super) fn batch_after(&mut self, index: u64) -> Option<Batch> {
        self.feeds.iter_mut().for_each(Feed::receive);
        let serving = self.feeds.iter().position(|feed| feed.after == index);
        let serving = serving.or_else(|| self.feeds.iter().position(|feed| feed.last() == Some(index)));
        let mut feed = match serving {
            Some(place) => self.feeds.remove(place)?,
            None => self.start(index)?,
        };
        if feed.after != index {
            (feed.after, feed.batch) = (index, None);
            feed.receive();
        }
        let batch = feed.batch.clone();
        self.feeds.push_back(feed);
        batch
    }

    /// Starts a read after `index`. Returns `None` if all permitted reads are still busy, because none can be
    /// interrupted.
    fn start(&mut self, index: u64) -> Option<Feed> {
        if self.feeds.len() >= self.feeds_max {
            let idle = self.feeds.iter().position(|feed| feed.batch.is_some())?;
            self.feeds.remove(idle);
        }
        let (read, (sender, later)) = (Arc::clone(&self.read), channel(1));
        drop(spawn_blocking(move || {
            if let Err(fault) = send_batches(&*read, index, &sender)
                && !sender.is_closed()
            {
                warn!(error = %fault, "cannot read the entries that another member lacks");
            }
        }));
        Some(Feed { after: index, batch: None, later })
    }
}

impl Feed {
    fn receive(&mut self) {
        if self.batch.is_none() {
            self.batch = match self.later.try_recv() {
                Ok(batch) => Some(batch),
                Err(TryRecvError::Disconnected) => Some(Batch::new()),
                Err(TryRecvError::Empty) => None,
            };
        }
    }

    /// Returns the index of the batch's last entry.
    fn last(&self) -> Option<u64> {
        Some(decode(self.batch.as_ref()?.last()?.clone())?.0.index)
    }
}

/// Sends the requests after `index`, until the receiver is dropped. It blocks.
fn send_batches(read: &Read, index: u64, sender: &Sender<Batch>) -> Result<(), Fault> {
    let send = |batch| {
        sender.blocking_send(batch).map_err(|_| unusable(Path::new("wal"), "no member needs its entries"))
    };
    let (mut batch, mut bytes, mut has_ended) = (Batch::new(), 0, false);
    read(index, &mut |position, payload| {
        match payload {
            Payload::Request(request) if !has_ended => {
                let mut entry = BytesMut::new();
                entry.put_u64(position.term);
                entry.put_u64(position.index);
                entry.put(request);
                bytes += entry.len();
                batch.push(entry.freeze());
            }
            _ => has_ended = true,
        }
        if bytes >= BATCH_BYTES {
            bytes = 0;
            send(std::mem::take(&mut batch))?;
        }
        Ok(())
    })?;
    send(batch)
}

/// Decodes one entry of a batch.
pub(super) fn decode(mut entry: Bytes) -> Option<(LogPosition, Payload)> {
    let (term, index) = (entry.try_get_u64().ok()?, entry.try_get_u64().ok()?);
    Some((LogPosition { term, index }, Payload::Request(entry)))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// The index of a change of the membership.
    const CHANGE: u64 = 12;

    async fn indexes_after(feeds: &mut Feeds, index: u64) -> Vec<u64> {
        loop {
            if let Some(batch) = feeds.batch_after(index) {
                return batch.into_iter().map(|entry| decode(entry).unwrap().0.index).collect();
            }
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn the_log_is_read_once_for_each_peer_however_often_it_asks() {
        let (reads, gate) = (Arc::new(AtomicUsize::new(0)), Arc::new(tokio::sync::Mutex::new(())));
        let closed = Arc::clone(&gate).lock_owned().await;
        let counted = Arc::clone(&reads);
        let mut feeds = Feeds::new(2, move |after, visit| {
            counted.fetch_add(1, Ordering::Relaxed);
            drop(gate.blocking_lock());
            (after + 1..20).try_for_each(|index| {
                let payload = match index {
                    CHANGE => Payload::RemoveMember(1),
                    _ => Payload::Request(vec![0; BATCH_BYTES / 2].into()),
                };
                visit(LogPosition { term: 1, index }, payload)
            })
        });
        // The third peer exceeds the limit.
        for index in [0, 5, 0, 5, 30] {
            assert_eq!(feeds.batch_after(index), None);
        }
        drop(closed);
        for after in [0, 0, 5, 2, 7, 7, 4, 9, 6, 8] {
            assert_eq!(indexes_after(&mut feeds, after).await, [after + 1, after + 2]);
        }
        assert_eq!(indexes_after(&mut feeds, 10).await, [CHANGE - 1]);
        assert!(indexes_after(&mut feeds, CHANGE - 1).await.is_empty());
        assert_eq!(reads.load(Ordering::Relaxed), 2);
        assert_eq!(indexes_after(&mut feeds, 17).await, [18, 19]);
    }
}
