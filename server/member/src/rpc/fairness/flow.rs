//! [`Flow`]: the requests of one client on one [`Connection`], which is the unit of fair sharing.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::clients::{Client, Clients, Identity};
use super::queue::FlowKey;

/// What fairness knows about one client connection.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    address: Option<IpAddr>,
    common_name: Option<Arc<str>>,
    /// `None` before the first request.
    last: Mutex<Option<LastRequest>>,
    /// The number of [`Unread`] marks, and since when the client has taken nothing.
    unread: Mutex<(usize, Option<Instant>)>,
    closing: CancellationToken,
}

#[derive(Debug)]
struct LastRequest {
    connection_number: u64,
    user: Option<Arc<str>>,
    client: Arc<Client>,
}

impl Connection {
    /// Describes a connection from `address`, whose verified certificate has `common_name`.
    pub(crate) fn new(address: Option<IpAddr>, common_name: Option<Arc<str>>) -> Self {
        Self { address, common_name, ..Self::default() }
    }

    /// Resolves when the connection is to be closed, because it holds memory that others wait for.
    pub(crate) async fn evicted(&self) {
        self.closing.cancelled().await;
    }

    /// Records that its socket has accepted data.
    pub(crate) fn has_taken_data(&self) {
        if let (_, Some(since)) = &mut *self.unread.lock() {
            *since = Instant::now();
        }
    }

    /// Returns the record of the client that sends a request on this connection as `user`.
    fn client(&self, user: Option<&Arc<str>>, clients: &Clients) -> Arc<Client> {
        let name = user.or(self.common_name.as_ref()).cloned();
        clients.get(name.map_or(Identity::Address(self.address), Identity::Name), self.address)
    }

    pub(super) fn last_user(&self) -> Option<Arc<str>> {
        self.last.lock().as_ref()?.user.clone()
    }
}

/// The reported load of one client. Unlike a [`Flow`], it has no place in any queue.
#[derive(Debug, Default)]
pub(crate) struct Account(Option<Arc<Client>>);

impl Account {
    pub(super) fn of(connection: &Connection, user: Option<&Arc<str>>, clients: &Clients) -> Self {
        Self(Some(connection.client(user, clients)))
    }

    /// Adds `bytes` to the load by which the client is ranked.
    pub(crate) fn add_load(&self, bytes: u64) {
        if let Some(client) = &self.0 {
            client.add_load(bytes);
        }
    }
}

/// The client and the connection of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Flow(Option<Parts>);

#[derive(Clone, Debug)]
struct Parts {
    key: FlowKey,
    client: Arc<Client>,
    connection: Arc<Connection>,
}

impl Flow {
    /// The flow of the member's own work, and of all requests while fairness is off. Its writes never wait.
    pub(crate) const NONE: Self = Self(None);

    pub(super) fn of(connection: &Arc<Connection>, user: Option<&Arc<str>>, clients: &Clients) -> Self {
        let mut last = connection.last.lock();
        let last = match &mut *last {
            Some(last) if last.user.as_ref() == user => last,
            other => {
                let known = other.as_ref().map(|last| last.connection_number);
                other.insert(LastRequest {
                    connection_number: known.unwrap_or_else(|| clients.next_connection_number()),
                    user: user.cloned(),
                    client: connection.client(user, clients),
                })
            }
        };
        Self(Some(Parts {
            key: (last.client.number, last.connection_number),
            client: last.client.clone(),
            connection: connection.clone(),
        }))
    }

    /// Whether this is [`Flow::NONE`].
    pub(crate) fn is_none(&self) -> bool {
        self.0.is_none()
    }

    /// Returns its place in a [`FairQueue`](super::FairQueue).
    pub(crate) fn key(&self) -> FlowKey {
        self.0.as_ref().map_or((0, 0), |parts| parts.key)
    }

    /// Returns the account of its client.
    pub(crate) fn account(&self) -> Account {
        Account(self.0.as_ref().map(|parts| parts.client.clone()))
    }

    /// Adds `bytes` to the load by which its client is ranked.
    pub(crate) fn add_load(&self, bytes: u64) {
        self.record(|client| client.add_load(bytes));
    }

    /// Records that a request was refused for overload.
    pub(crate) fn refused(&self) {
        self.record(Client::refused);
    }

    /// Starts a wait in a queue. It is recorded when the result is dropped.
    pub(crate) fn wait(&self) -> Wait {
        Wait(self.clone(), Instant::now())
    }

    /// Marks a part of a response as ready for the client, until the result is dropped.
    pub(crate) fn unread(&self) -> Unread {
        Unread(self.0.as_ref().map(|parts| {
            let (marks, since) = &mut *parts.connection.unread.lock();
            *marks += 1;
            since.get_or_insert_with(Instant::now);
            parts.connection.clone()
        }))
    }

    /// Whether its connection is open, and has taken nothing although responses are ready for it, for
    /// `timeout`.
    pub(crate) fn is_stalled(&self, timeout: Duration) -> bool {
        self.0.as_ref().is_some_and(|Parts { connection, .. }| {
            let (_, since) = *connection.unread.lock();
            !connection.closing.is_cancelled() && since.is_some_and(|since| since.elapsed() >= timeout)
        })
    }

    /// Closes its connection. HTTP/2 offers no other way to take back a response that is in its buffers.
    pub(crate) fn evict(&self, held_bytes: usize) {
        if let Some(Parts { client, connection, .. }) = &self.0 {
            client.evicted();
            connection.closing.cancel();
            tracing::warn!(
                remote = connection.address.map(tracing::field::display),
                user = client.name(),
                "held-bytes" = held_bytes,
                "closing a connection that does not read its responses while others wait for memory"
            );
        }
    }

    fn record(&self, record: impl FnOnce(&Client)) {
        if let Some(parts) = &self.0 {
            record(&parts.client);
        }
    }
}

/// A request's time in a queue.
pub(crate) struct Wait(Flow, Instant);

impl Drop for Wait {
    fn drop(&mut self) {
        self.0.record(|client| client.waited(self.1.elapsed()));
    }
}

/// A part of a response that waits for its client. Dropping it counts as progress of the connection.
#[derive(Debug)]
pub(crate) struct Unread(Option<Arc<Connection>>);

impl Drop for Unread {
    fn drop(&mut self) {
        if let Some(connection) = &self.0 {
            let (marks, since) = &mut *connection.unread.lock();
            *marks -= 1;
            *since = (*marks > 0).then(Instant::now);
        }
    }
}
