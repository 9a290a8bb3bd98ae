//! [`PeerSlots`]: the pool of the peer listeners, which evicts instead of refusing.
//!
//! Refusing connections at the limit would let anything that reaches the peer port lock the real peers out. A
//! new connection therefore takes the place of an old one. A connection is *established* once this member has
//! responded to its hello, which is the first write to it, and *pending* until then. Pending connections are
//! evicted first.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use kelson_raft::network::transport::{Reader, Writer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Permit, Pool};

/// Pending connections may always use one in this many slots. Otherwise, in a pool full of stale established
/// connections, the connections that a peer opens concurrently would evict each other.
const PENDING_SHARE_DIVISOR: usize = 4;

/// The connections of all peer listeners.
pub struct PeerSlots {
    pool: Pool,
    /// Oldest first. Closed connections are removed at each admission, so the pool's capacity bounds the
    /// length.
    slots: Mutex<Vec<Weak<Slot>>>,
    /// The number of admissions, as a logical clock that orders connections by their last activity.
    clock: Arc<AtomicU64>,
}

impl PeerSlots {
    pub(super) fn new(pool: Pool) -> Self {
        Self { pool, slots: Mutex::default(), clock: Arc::default() }
    }

    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Registers a new connection.
    pub(super) fn admit(&self, permit: Permit) -> Arc<Slot> {
        let slot = Arc::new(Slot {
            _permit: permit,
            active_at: AtomicU64::new(self.clock.fetch_add(1, Ordering::Relaxed) + 1),
            clock: self.clock.clone(),
            is_established: AtomicBool::new(false),
            is_evicted: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        });
        let mut slots = self.slots.lock();
        slots.retain(|slot| slot.strong_count() > 0);
        slots.push(Arc::downgrade(&slot));
        slot
    }

    /// Fails the I/O of the oldest pending connection or, if few are pending, of the established one that has
    /// been idle longest. Its permit returns when its owner has dropped it.
    pub(super) fn evict_one(&self) {
        let slots = self.slots.lock();
        let (established, pending): (Vec<_>, Vec<_>) = slots
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|slot| !slot.is_evicted.load(Ordering::Relaxed))
            .partition(|slot| slot.is_established.load(Ordering::Relaxed));
        let victim = if pending.len() * PENDING_SHARE_DIVISOR >= self.pool.capacity() {
            pending.first()
        } else {
            let idlest = established.iter().min_by_key(|slot| slot.active_at.load(Ordering::Relaxed));
            idlest.or(pending.first())
        };
        if let Some(victim) = victim {
            victim.is_evicted.store(true, Ordering::Release);
            victim.reader.wake();
            victim.writer.wake();
            self.pool.note_shed();
        }
    }
}

/// The place of one connection in [`PeerSlots`].
pub struct Slot {
    _permit: Permit,
    clock: Arc<AtomicU64>,
    /// The value of `clock` at the last completed read or write.
    active_at: AtomicU64,
    is_established: AtomicBool,
    is_evicted: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Slot {
    /// Resolves when the connection is evicted. For the time before [`Slot::attach`].
    pub async fn evicted(&self) {
        poll_fn(|cx| self.poll_evicted(&self.reader, cx)).await;
    }

    /// Ties the slot to the halves of its connection: it is held until both are dropped, and eviction fails
    /// their I/O.
    pub(crate) fn attach<R, W>(self: Arc<Self>, reader: R, writer: W) -> (Reader, Writer)
    where
        R: AsyncRead + Send + Sync + Unpin + 'static,
        W: AsyncWrite + Send + Sync + Unpin + 'static,
    {
        let reader = Half { inner: reader, slot: self.clone() };
        let writer = Half { inner: writer, slot: self };
        (Box::new(reader), Box::new(writer))
    }

    fn poll_evicted(&self, waker: &AtomicWaker, cx: &Context<'_>) -> Poll<()> {
        waker.register(cx.waker());
        if self.is_evicted.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Passes on the result of an I/O call, except that a call that would wait fails once the connection is
    /// evicted.
    fn track<T>(
        &self,
        waker: &AtomicWaker,
        cx: &Context<'_>,
        poll: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.active_at.store(self.clock.load(Ordering::Relaxed), Ordering::Relaxed);
            return poll;
        }
        self.poll_evicted(waker, cx).map(|()| {
            Err(io::Error::new(io::ErrorKind::ConnectionAborted, "evicted at the limit of peer connections"))
        })
    }
}

/// One half of a connection. `inner` is dropped first, so the socket is closed before the permit returns.
struct Half<T> {
    inner: T,
    slot: Arc<Slot>,
}

impl<T: AsyncRead + Unpin> AsyncRead for Half<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.inner).poll_read(cx, buffer);
        self.slot.track(&self.slot.reader, cx, poll)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Half<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.slot.is_established.store(true, Ordering::Relaxed);
        let poll = Pin::new(&mut self.inner).poll_write(cx, bytes);
        self.slot.track(&self.slot.writer, cx, poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.slot.is_established.store(true, Ordering::Relaxed);
        let poll = Pin::new(&mut self.inner).poll_write_vectored(cx, slices);
        self.slot.track(&self.slot.writer, cx, poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.inner).poll_flush(cx);
        self.slot.track(&self.slot.writer, cx, poll)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.inner).poll_shutdown(cx);
        self.slot.track(&self.slot.writer, cx, poll)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    struct Connection {
        reader: Reader,
        writer: Writer,
        remote: DuplexStream,
    }

    impl Connection {
        fn pending(slots: &PeerSlots) -> Self {
            let (local, remote) = tokio::io::duplex(16);
            let (reader, writer) = tokio::io::split(local);
            let permit = slots.pool.try_acquire().expect("a free slot");
            let (reader, writer) = slots.admit(permit).attach(reader, writer);
            Self { reader, writer, remote }
        }

        async fn established(slots: &PeerSlots) -> Self {
            let mut connection = Self::pending(slots);
            connection.writer.write_all(b"hello").await.unwrap();
            connection
        }
    }

    /// Evicts one connection, removes it from `connections` and returns its index.
    fn evict(slots: &PeerSlots, connections: &mut Vec<Connection>) -> usize {
        slots.evict_one();
        let fails =
            |connection: &mut Connection| matches!(connection.reader.read_u8().now_or_never(), Some(Err(_)));
        let index = connections.iter_mut().position(fails).expect("a victim");
        assert!(slots.pool.try_acquire().is_none(), "the victim is still open");
        connections.remove(index);
        index
    }

    #[tokio::test]
    async fn a_flood_of_pending_connections_evicts_no_established_one() {
        let slots = PeerSlots::new(Pool::new("test", 8));
        let mut connections = Vec::new();
        for _ in 0..6 {
            connections.push(Connection::established(&slots).await);
        }
        connections.push(Connection::pending(&slots));
        for _ in 0..20 {
            connections.push(Connection::pending(&slots));
            assert_eq!(evict(&slots, &mut connections), 6);
        }
        assert!(slots.slots.lock().len() <= 8);
    }

    #[tokio::test]
    async fn idle_established_connections_make_way_for_new_ones() {
        let slots = PeerSlots::new(Pool::new("test", 8));
        let mut connections = Vec::new();
        for _ in 0..8 {
            connections.push(Connection::established(&slots).await);
        }
        // The oldest connection is the most recently active.
        connections[0].remote.write_u8(1).await.unwrap();
        connections[0].reader.read_u8().await.unwrap();
        for _ in 0..2 {
            assert_eq!(evict(&slots, &mut connections), 1);
            connections.push(Connection::pending(&slots));
        }
    }

    #[tokio::test]
    async fn eviction_fails_a_blocked_write() {
        let slots = PeerSlots::new(Pool::new("test", 1));
        let mut connection = Connection::established(&slots).await;
        let mut write = std::pin::pin!(connection.writer.write_all(&[0; 64]));
        assert!(write.as_mut().now_or_never().is_none());
        slots.evict_one();
        assert!(matches!(write.now_or_never(), Some(Err(_))));
    }
}
