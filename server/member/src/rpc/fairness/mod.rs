//! [`Fairness`]: shares a member among its clients when they ask for more than it can do.
//! `docs/reference/limits.md` describes the rules.
//!
//! | file | role |
//! |---|---|
//! | `flow.rs` | whose request it is: a client and one of its connections |
//! | `clients.rs` | the clients' identities, and their load, waits and refusals |
//! | `queue.rs` | the order in which flows are served, and in which they are refused |
//! | `gate.rs` | a queue in front of a capacity: writes, long reads and logins |
//! | `window.rs` | the capacity for writes, which follows their latency |
//! | `backlog.rs` | the bound on all requests that are incomplete or wait |
//!
//! [`crate::rpc::response_budget`] uses the same flows and queue.
//!
//! Short reads and the decompression of gzip requests are served in order of arrival. Watchers that catch up
//! on history take turns by stream, and not by client. A long read that has begun is not interrupted.

mod backlog;
mod clients;
mod flow;
mod gate;
mod queue;
#[cfg(test)]
mod tests;
mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) use self::backlog::{BACKLOG_BYTES_MAX, Backlog, Held, Waiter};
use self::clients::Clients;
pub(crate) use self::clients::{ClientLoad, Counts};
pub(crate) use self::flow::{Account, Connection, Flow, Unread};
pub(crate) use self::gate::{Gate, Patience, Permit, Slots};
pub(crate) use self::queue::{FairQueue, FlowKey};
pub(crate) use self::window::Window;

/// The load of any call, in bytes: about what its headers and its task cost, next to the cost of a stored
/// byte.
pub(crate) const CALL_COST_BYTES: u64 = 256;

/// Messages of up to this many bytes need not be counted: they are about the size of one HTTP/2 frame.
pub(crate) const UNCOUNTED_BYTES_MAX: usize = 16 * 1024;

/// The fairness state of one member.
pub(crate) struct Fairness {
    is_enabled: AtomicBool,
    clients: Clients,
    /// Counts the requests that wait in any queue.
    pub(crate) backlog: Backlog,
    /// Writes wait here before they are proposed.
    pub(crate) writes: Gate<Window>,
    /// Reads wait here for a thread.
    pub(crate) long_reads: Gate<Slots>,
}

/// One connection of a member, as the readers of its requests see it.
#[derive(Clone)]
pub(crate) struct Source {
    pub fairness: Arc<Fairness>,
    pub connection: Arc<Connection>,
}

impl Source {
    /// Returns the flow of the connection's last request, for memory that no verified call accounts for.
    pub(crate) fn flow(&self) -> Flow {
        (self.fairness).flow(&self.connection, self.connection.last_user().as_ref())
    }

    /// Counts an incomplete message of `bytes` in the backlog; `None` if it is short, or fairness is off. Its
    /// caller is not verified yet, so it counts for that of the connection's last request.
    ///
    /// The message must be read on until it is complete or refused. A proxy has one buffer for all streams of
    /// a connection, so a stream that is left unread can keep the others from arriving.
    pub(crate) fn count(&self, bytes: usize) -> Option<Held> {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return None;
        }
        let flow = self.flow();
        (!flow.is_none()).then(|| self.fairness.backlog.hold(&flow, bytes as u64))
    }
}

/// What the status page and the metrics show.
#[derive(Clone, Debug)]
pub(crate) struct Usage {
    pub is_enabled: bool,
    /// Of all clients since the member started.
    pub total: Counts,
    /// The heaviest first.
    pub heaviest: Vec<ClientLoad>,
    pub write_window_bytes: u64,
    pub waiting_writes: usize,
    pub backlog_bytes: u64,
}

impl Fairness {
    /// Creates the state of a member that runs `long_reads` reads off the runtime at a time.
    pub(crate) fn new(long_reads: usize) -> Self {
        Self {
            is_enabled: AtomicBool::new(true),
            clients: Clients::default(),
            backlog: Backlog::default(),
            writes: Gate::new(Window::default()),
            long_reads: Gate::new(Slots(long_reads)),
        }
    }

    /// Applies `--fairness`. Call it before the first request.
    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    /// Returns the flow of a request on `connection` whose verified caller is `user`. It is [`Flow::NONE`] if
    /// fairness is off.
    pub(crate) fn flow(&self, connection: &Arc<Connection>, user: Option<&Arc<str>>) -> Flow {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return Flow::NONE;
        }
        Flow::of(connection, user, &self.clients)
    }

    /// Returns the account of a stream on `connection` that `user` has opened. It counts nothing if fairness
    /// is off.
    pub(crate) fn account(&self, connection: &Connection, user: Option<&Arc<str>>) -> Account {
        match self.is_enabled.load(Ordering::Relaxed) {
            true => Account::of(connection, user, &self.clients),
            false => Account::default(),
        }
    }

    /// Returns the present figures.
    pub(crate) fn usage(&self) -> Usage {
        let (write_window_bytes, waiting_writes) = self.writes.inspect(Window::bytes);
        Usage {
            is_enabled: self.is_enabled.load(Ordering::Relaxed),
            total: self.clients.total(),
            heaviest: self.clients.heaviest(),
            write_window_bytes,
            waiting_writes,
            backlog_bytes: self.backlog.bytes(),
        }
    }
}
