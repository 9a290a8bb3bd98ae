//! [`PeerListener`]: a listener whose connections count against the peer pool.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{Slot, budget};
use crate::base::socket::{Address, Listening, Socket};

/// How long a new connection waits for an evicted one to close before another is evicted. An evicted
/// connection closes immediately unless its task is waiting for something else, such as the disk.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(500);

/// A bound peer port.
pub(crate) struct PeerListener {
    socket: Listening,
    /// An accepted connection that has no slot yet. Kept here so that `accept` is cancel safe.
    waiting: Option<(Socket, Option<IpAddr>)>,
    /// When the next connection may be evicted for the one in `waiting`.
    evict_at: Instant,
}

/// An accepted connection that nothing has been read from.
pub(crate) struct PeerConnection {
    pub stream: Socket,
    /// `None` on a Unix socket.
    pub remote: Option<IpAddr>,
    pub slot: Arc<Slot>,
}

impl PeerListener {
    /// Listens on `host:port` or `unix://path`. `reuse_port` sets `SO_REUSEPORT`.
    pub(crate) async fn bind(address: &str, reuse_port: bool) -> io::Result<Self> {
        Ok(Self {
            socket: Listening::bind(&Address::resolve(address).await?, reuse_port)?,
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
        let (stream, remote) = self.waiting.take().expect("the first loop ends with a connection");
        PeerConnection { stream, remote, slot: slots.admit(permit) }
    }
}
