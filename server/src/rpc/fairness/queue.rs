//! [`FairQueue`]: fair queueing on two levels, among clients and then among each client's connections. No I/O.
//!
//! Each level has a virtual clock, which advances by the cost of what is served, divided by the number of its waiting
//! lanes. A lane's next request is due at the lane's start time plus its cost, and the earliest is served. So waiting
//! lanes get equal shares of the cost, and a cheap request of an idle lane goes ahead of expensive ones. An idle lane
//! leaves nothing behind. Every operation takes logarithmic time.
//!
//! This is hierarchical weighted fair queueing with equal weights: Demers, Keshav and Shenker, "Analysis and Simulation
//! of a Fair Queueing Algorithm", SIGCOMM 1989.

use std::collections::{BTreeMap, BTreeSet};

/// The number of a client, and that of one of its connections.
pub(crate) type FlowKey = (u64, u64);

/// Virtual time per unit of cost, so that the clock advances however many lanes wait.
const TICKS: u128 = 1 << 20;

/// Requests of type `T` that wait to be served.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    clients: Level<Level<Requests<T>>>,
    last_ticket: u64,
    len: usize,
}

#[derive(Debug)]
struct Request<T> {
    /// What serving it costs, which decides the order.
    cost: u64,
    /// The memory that it holds, which decides what is refused.
    bytes: u64,
    content: T,
}

/// What waits in a lane.
trait Backlog: Default {
    /// The cost of the request that is next; `None` if there is none.
    fn next_cost(&self) -> Option<u64>;
    fn bytes(&self) -> u64;
}

/// The requests of one flow, by ticket, which is their order of arrival.
#[derive(Debug)]
struct Requests<T> {
    waiting: BTreeMap<u64, Request<T>>,
    bytes: u64,
}

impl<T> Default for Requests<T> {
    fn default() -> Self {
        Self {
            waiting: BTreeMap::new(),
            bytes: 0,
        }
    }
}

impl<T> Backlog for Requests<T> {
    fn next_cost(&self) -> Option<u64> {
        self.waiting.first_key_value().map(|(_, request)| request.cost)
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[derive(Debug, Default)]
struct Level<B> {
    /// Only lanes in which something waits.
    lanes: BTreeMap<u64, Lane<B>>,
    by_due: BTreeSet<(u128, u64)>,
    by_bytes: BTreeSet<(u64, u64)>,
    now: u128,
    bytes: u64,
}

#[derive(Debug)]
struct Lane<B> {
    start: u128,
    backlog: B,
}

impl<B: Backlog> Lane<B> {
    fn due(&self) -> Option<u128> {
        Some(self.start + u128::from(self.backlog.next_cost()?) * TICKS)
    }
}

impl<B: Backlog> Level<B> {
    /// Applies `change` to the backlog of lane `id`, and charges the lane `served`.
    fn update<R>(&mut self, id: u64, served: u64, change: impl FnOnce(&mut B) -> R) -> R {
        let sharing = self.lanes.len().max(1) as u128;
        let lane = self.lanes.entry(id).or_insert_with(|| Lane {
            start: self.now,
            backlog: B::default(),
        });
        if let Some(due) = lane.due() {
            self.by_due.remove(&(due, id));
            self.by_bytes.remove(&(lane.backlog.bytes(), id));
            self.bytes -= lane.backlog.bytes();
        }
        let result = change(&mut lane.backlog);
        if served > 0 {
            let ticks = u128::from(served) * TICKS;
            // A clock that lagged behind the waiting lanes would favor new ones.
            self.now = (self.now + ticks / sharing).max(lane.start);
            lane.start += ticks;
        }
        if let Some(due) = lane.due() {
            self.by_due.insert((due, id));
            self.by_bytes.insert((lane.backlog.bytes(), id));
            self.bytes += lane.backlog.bytes();
        } else {
            self.lanes.remove(&id);
        }
        result
    }

    fn in_order(&self) -> impl Iterator<Item = (u64, &B)> {
        self.by_due.iter().map(|(_, id)| (*id, &self.lanes[id].backlog))
    }

    fn heaviest(&self) -> Option<(u64, &B)> {
        self.by_bytes.last().map(|(_, id)| (*id, &self.lanes[id].backlog))
    }
}

impl<B: Backlog> Backlog for Level<B> {
    fn next_cost(&self) -> Option<u64> {
        self.in_order().next()?.1.next_cost()
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            clients: Level::default(),
            last_ticket: 0,
            len: 0,
        }
    }
}

impl<T> FairQueue<T> {
    /// Returns the number of requests.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether no request waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the memory that the requests hold, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.clients.bytes
    }

    /// Adds a request of `flow` that takes `cost` to serve and holds `bytes` of memory. Returns its ticket.
    pub(crate) fn push(&mut self, flow: FlowKey, cost: u64, bytes: u64, content: T) -> u64 {
        self.last_ticket += 1;
        self.len += 1;
        let ticket = self.last_ticket;
        self.update(flow, 0, |requests| {
            requests.bytes += bytes;
            requests.waiting.insert(ticket, Request { cost, bytes, content });
        });
        ticket
    }

    /// Returns each waiting flow with the cost of its oldest request, beginning with the one that is due first.
    pub(crate) fn flows(&self) -> impl Iterator<Item = (FlowKey, u64)> {
        self.clients.in_order().flat_map(|(client, connections)| {
            let flows = connections.in_order();
            flows
                .filter_map(move |(connection, requests)| Some(((client, connection), requests.next_cost()?)))
        })
    }

    /// Removes the oldest request of `flow`, and charges the flow its cost.
    pub(crate) fn serve(&mut self, flow: FlowKey) -> Option<T> {
        let requests = &self
            .clients
            .lanes
            .get(&flow.0)?
            .backlog
            .lanes
            .get(&flow.1)?
            .backlog;
        let (ticket, request) = requests.waiting.first_key_value()?;
        self.take(flow, *ticket, request.cost)
    }

    /// Removes a request without a charge; `None` if it has left the queue.
    pub(crate) fn cancel(&mut self, flow: FlowKey, ticket: u64) -> Option<T> {
        self.take(flow, ticket, 0)
    }

    /// Removes the newest request of the connection that holds the most memory, of the client that holds the most.
    pub(crate) fn shed(&mut self) -> Option<T> {
        let (client, connections) = self.clients.heaviest()?;
        let (connection, requests) = connections.heaviest()?;
        let (ticket, _) = requests.waiting.last_key_value()?;
        self.cancel((client, connection), *ticket)
    }

    fn take(&mut self, flow: FlowKey, ticket: u64, served: u64) -> Option<T> {
        let content = self.update(flow, served, |requests| {
            let request = requests.waiting.remove(&ticket)?;
            requests.bytes -= request.bytes;
            Some(request.content)
        })?;
        self.len -= 1;
        Some(content)
    }

    fn update<R>(&mut self, flow: FlowKey, served: u64, change: impl FnOnce(&mut Requests<T>) -> R) -> R {
        let (client, connection) = flow;
        self.clients.update(client, served, |connections| {
            connections.update(connection, served, change)
        })
    }
}
