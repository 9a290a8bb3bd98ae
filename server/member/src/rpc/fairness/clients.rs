//! [`Clients`]: the identities that use a member, with their recent load, their waits and their refusals.
//!
//! A client's *load* is the bytes of its writes and of its responses, including those on streams. Every call
//! counts as at least 256 bytes, and every long read adds 256 KiB. A certificate identifies a client also
//! through the gateway.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kelson_shared::base::key_text::bounded;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Number of clients that are reported.
const HEAVIEST_MAX: usize = 10;

/// Number of clients without a connection that are remembered. Up to twice as many exist between two sweeps.
pub(super) const DEPARTED_MAX: usize = 256;

/// Load is counted in periods of this length, and reported over the present one and the one before.
const PERIOD_SECONDS: u64 = 30;

/// What makes requests those of one client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Identity {
    /// A user, or else the common name of a certificate.
    Name(Arc<str>),
    /// An IP address; `None` for all clients on Unix sockets.
    Address(Option<IpAddr>),
}

/// What overload has cost one client, or all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Times that a request has waited in a queue.
    pub waits: u64,
    pub waited: Duration,
    pub refusals: u64,
    /// Connections that were closed for not reading their responses.
    pub evictions: u64,
}

/// One of the heaviest clients.
#[derive(Clone, Debug)]
pub(crate) struct ClientLoad {
    /// Stands for the client where its name must not appear. It is unique within the process.
    pub number: u64,
    /// Its user or common name, escaped and bounded.
    pub name: Option<String>,
    /// Of its newest connection.
    pub address: Option<IpAddr>,
    pub load_bytes_per_second: u64,
    pub counts: Counts,
}

/// The record of one identity.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) number: u64,
    identity: Identity,
    address: Mutex<Option<IpAddr>>,
    /// The number of the period that `load[0]` belongs to. A race between threads can misplace a request's
    /// load, which only affects reports.
    period: AtomicU64,
    load: [AtomicU64; 2],
    counts: Mutex<Counts>,
    member: Arc<Member>,
}

/// What all clients of a member share.
#[derive(Debug)]
struct Member {
    began: Instant,
    total: Mutex<Counts>,
}

impl Client {
    pub(super) fn name(&self) -> Option<String> {
        match &self.identity {
            Identity::Name(name) => Some(bounded(&**name)),
            Identity::Address(_) => None,
        }
    }

    pub(super) fn add_load(&self, bytes: u64) {
        let period = self.member.began.elapsed().as_secs() / PERIOD_SECONDS;
        if self.period.load(Relaxed) < period {
            let last = self.period.fetch_max(period, Relaxed);
            if last < period {
                let ended = self.load[0].swap(0, Relaxed);
                self.load[1].store(if last + 1 == period { ended } else { 0 }, Relaxed);
            }
        }
        self.load[0].fetch_add(bytes, Relaxed);
    }

    fn load_bytes_per_second(&self) -> u64 {
        self.add_load(0);
        let seconds = self.member.began.elapsed().as_secs();
        let span = seconds.min(PERIOD_SECONDS + seconds % PERIOD_SECONDS).max(1);
        self.load.iter().map(|load| load.load(Relaxed)).sum::<u64>().div_ceil(span)
    }

    pub(super) fn waited(&self, time: Duration) {
        self.count(|counts| {
            counts.waits += 1;
            counts.waited += time;
        });
    }

    pub(super) fn refused(&self) {
        self.count(|counts| counts.refusals += 1);
    }

    pub(super) fn evicted(&self) {
        self.count(|counts| counts.evictions += 1);
    }

    fn count(&self, count: impl Fn(&mut Counts)) {
        count(&mut self.counts.lock());
        count(&mut self.member.total.lock());
    }
}

/// All clients that have a connection or a request, and the heaviest of those that have left.
pub(super) struct Clients {
    known: Mutex<Known>,
    connections: AtomicU64,
    member: Arc<Member>,
}

#[derive(Default)]
struct Known {
    clients: BTreeMap<Identity, Arc<Client>>,
    last_number: u64,
}

impl Default for Clients {
    fn default() -> Self {
        Self {
            known: Mutex::default(),
            connections: AtomicU64::new(0),
            member: Arc::new(Member { began: Instant::now(), total: Mutex::default() }),
        }
    }
}

impl Clients {
    pub(super) fn next_connection_number(&self) -> u64 {
        self.connections.fetch_add(1, Relaxed) + 1
    }

    /// Returns the record of `identity`, which has connected from `address`.
    pub(super) fn get(&self, identity: Identity, address: Option<IpAddr>) -> Arc<Client> {
        let mut known = self.known.lock();
        if let Some(client) = known.clients.get(&identity) {
            *client.address.lock() = address;
            return client.clone();
        }
        known.last_number += 1;
        if known.last_number.is_multiple_of(DEPARTED_MAX as u64) {
            known.forget_departed();
        }
        let client = Arc::new(Client {
            number: known.last_number,
            identity: identity.clone(),
            address: Mutex::new(address),
            period: AtomicU64::new(0),
            load: Default::default(),
            counts: Mutex::default(),
            member: self.member.clone(),
        });
        known.clients.insert(identity, client.clone());
        client
    }

    pub(super) fn total(&self) -> Counts {
        *self.member.total.lock()
    }

    /// Returns the clients with the highest recent load, the heaviest first.
    pub(super) fn heaviest(&self) -> Vec<ClientLoad> {
        let mut clients: Vec<_> = self.known.lock().clients.values().cloned().collect();
        clients.sort_by_cached_key(|client| Reverse(client.load_bytes_per_second()));
        let describe = |client: &Arc<Client>| ClientLoad {
            number: client.number,
            name: client.name(),
            address: *client.address.lock(),
            load_bytes_per_second: client.load_bytes_per_second(),
            counts: *client.counts.lock(),
        };
        clients.iter().take(HEAVIEST_MAX).map(describe).collect()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.known.lock().clients.len()
    }
}

impl Known {
    fn forget_departed(&mut self) {
        let departed = self.clients.values().filter(|client| Arc::strong_count(client) == 1);
        let mut departed: Vec<_> = departed.cloned().collect();
        departed.sort_by_cached_key(|client| Reverse(client.load_bytes_per_second()));
        for client in departed.iter().skip(DEPARTED_MAX) {
            self.clients.remove(&client.identity);
        }
    }
}
