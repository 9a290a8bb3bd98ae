//! [`PeerListener`]: a TCP listener whose connections count against the peer pool.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout_at};

use super::{Slot, budget, configure};

/// How long a new connection waits for an evicted one to close before another is evicted. An evicted connection closes
/// immediately unless its task is waiting for something else, such as the disk.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(500);

/// A bound peer port.
pub(crate) struct PeerListener {
    socket: TcpListener,
    /// An accepted connection that has no slot yet. Kept here so that `accept` is cancel safe.
    waiting: Option<(TcpStream, SocketAddr)>,
    /// When the next connection may be evicted for the one in `waiting`.
    evict_at: Instant,
}

/// An accepted connection that nothing has been read from.
pub(crate) struct PeerConnection {
    pub(crate) stream: TcpStream,
    pub(crate) remote: IpAddr,
    pub(crate) slot: Arc<Slot>,
}

impl PeerListener {
    /// Listens on `host:port`.
    pub(crate) async fn bind(address: &str) -> io::Result<Self> {
        Ok(Self {
            socket: TcpListener::bind(address).await?,
            waiting: None,
            evict_at: Instant::now(),
        })
    }

    /// Returns the next connection, evicting another one if the pool is full. Cancel safe.
    pub(crate) async fn accept(&mut self) -> PeerConnection {
        let slots = &budget().peer;
        while self.waiting.is_none() {
            match self.socket.accept().await {
                Ok(accepted) => (self.waiting, self.evict_at) = (Some(accepted), Instant::now()),
                Err(error) => slots.pool().recover_from(error).await,
            }
        }
        let mut permit = slots.pool().try_acquire();
        let permit = loop {
            if let Some(permit) = permit {
                break permit;
            }
            if Instant::now() >= self.evict_at {
                slots.evict_one();
                self.evict_at = Instant::now() + EVICTION_TIMEOUT;
            }
            permit = timeout_at(self.evict_at, slots.pool().acquire()).await.ok();
        };
        let (stream, remote) = self
            .waiting
            .take()
            .expect("the first loop ends with a connection");
        configure(&stream);
        PeerConnection {
            stream,
            remote: remote.ip(),
            slot: slots.admit(permit),
        }
    }
}
