//! [`FairQueue`]: fair queueing on two levels, among clients and then among each client's connections. No
//! I/O.
//!
//! Each level has a virtual clock, which advances by the cost of what is served, divided by the number of its
//! waiting lanes. A lane's next request is due at the lane's start time plus its cost, and the earliest is
//! served. So waiting lanes get equal shares of the cost, and a cheap request of an idle lane goes ahead of
//! expensive ones. An idle lane leaves nothing behind. Every operation takes logarithmic time.
//!
//! This is hierarchical weighted fair queueing with equal weights: Demers, Keshav and Shenker, "Analysis and
//! Simulation of a Fair Queueing Algorithm", SIGCOMM 1989.
//!
//! On its own, that makes an expensive request wait until every other lane has been served as much. So the
//! oldest request goes first once later ones have passed it by three times its cost. No request then waits
//! for much more than four times the cost that it would in order of arrival. In return, a flood can take a
//! quarter of a member's capacity, however many other clients are busy.

use std::collections::{BTreeMap, BTreeSet};

/// The number of a client, and that of one of its connections.
pub(crate) type FlowKey = (u64, u64);

/// Virtual time per unit of cost, so that the clock advances however many lanes wait.
const TICKS: u128 = 1 << 20;

/// The multiple of its cost by which later requests may pass the oldest. A flood can therefore take a quarter
/// of the service, however many clients want it.
const PASSING_MAX: u64 = 3;

/// Requests of type `T` that wait to be served.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    clients: Level<Level<Requests<T>>>,
    last_ticket: u64,
    /// The flow and the cost of each request, by ticket.
    by_age: BTreeMap<u64, (FlowKey, u64)>,
    /// The cost that has been served out of order, less what the oldest requests had to allow.
    passed: u64,
}

#[derive(Debug)]
struct Request<T> {
    /// What serving it costs, which decides the order.
    cost: u64,
    /// The memory that it holds, which decides what is refused.
    bytes: u64,
    content: T,
}

/// What a lane pays for a request that leaves it.
#[derive(Clone, Copy)]
enum Charge {
    None,
    InTurn(u64),
    /// The lane may be far ahead of the clock. If that followed it, new lanes would start behind all others.
    Overdue(u64),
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
        Self { waiting: BTreeMap::new(), bytes: 0 }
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
    /// Applies `change` to the backlog of lane `id`, and charges the lane.
    fn update<R>(&mut self, id: u64, charge: Charge, change: impl FnOnce(&mut B) -> R) -> R {
        let sharing = self.lanes.len().max(1) as u128;
        let lane = self.lanes.entry(id).or_insert_with(|| Lane { start: self.now, backlog: B::default() });
        if let Some(due) = lane.due() {
            self.by_due.remove(&(due, id));
            self.by_bytes.remove(&(lane.backlog.bytes(), id));
            self.bytes -= lane.backlog.bytes();
        }
        let result = change(&mut lane.backlog);
        if let Charge::InTurn(cost) = charge {
            // A clock that lagged behind the waiting lanes would favor new ones.
            self.now = (self.now + u128::from(cost) * TICKS / sharing).max(lane.start);
        }
        if let Charge::InTurn(cost) | Charge::Overdue(cost) = charge {
            lane.start += u128::from(cost) * TICKS;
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
        Self { clients: Level::default(), last_ticket: 0, by_age: BTreeMap::new(), passed: 0 }
    }
}

impl<T> FairQueue<T> {
    /// Returns the number of requests.
    pub(crate) fn len(&self) -> usize {
        self.by_age.len()
    }

    /// Whether no request waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_age.is_empty()
    }

    /// Returns the memory that the requests hold, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.clients.bytes
    }

    /// Adds a request of `flow` that takes `cost` to serve and holds `bytes` of memory. Returns its ticket.
    pub(crate) fn push(&mut self, flow: FlowKey, cost: u64, bytes: u64, content: T) -> u64 {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.by_age.insert(ticket, (flow, cost));
        self.update(flow, Charge::None, |requests| {
            requests.bytes += bytes;
            requests.waiting.insert(ticket, Request { cost, bytes, content });
        });
        ticket
    }

    /// Returns each waiting flow with the cost of its oldest request, beginning with the one that is due
    /// first.
    pub(crate) fn flows(&self) -> impl Iterator<Item = (FlowKey, u64)> {
        let oldest = self.by_age.values().next().copied();
        let overdue = oldest.filter(|(_, cost)| self.passed >= PASSING_MAX * cost);
        let in_order = self.clients.in_order().flat_map(|(client, connections)| {
            let flows = connections.in_order();
            flows
                .filter_map(move |(connection, requests)| Some(((client, connection), requests.next_cost()?)))
        });
        overdue.into_iter().chain(in_order.filter(move |next| Some(*next) != overdue))
    }

    /// Removes the oldest request of `flow`, and charges the flow its cost.
    pub(crate) fn serve(&mut self, flow: FlowKey) -> Option<T> {
        let requests = &self.clients.lanes.get(&flow.0)?.backlog.lanes.get(&flow.1)?.backlog;
        let (ticket, request) = requests.waiting.first_key_value()?;
        let (ticket, cost) = (*ticket, request.cost);
        let (oldest, (_, cost_of_oldest)) = self.by_age.first_key_value()?;
        let (is_oldest, is_overdue) = (*oldest == ticket, self.passed >= PASSING_MAX * cost_of_oldest);
        if is_oldest {
            self.passed = self.passed.saturating_sub(PASSING_MAX * cost);
        } else if !is_overdue {
            // Not while the oldest cannot be served. Making up for that would later hold up all others.
            self.passed += cost;
        }
        let charge = if is_oldest && is_overdue { Charge::Overdue } else { Charge::InTurn };
        self.take(flow, ticket, charge(cost))
    }

    /// Removes a request without a charge; `None` if it has left the queue.
    pub(crate) fn cancel(&mut self, flow: FlowKey, ticket: u64) -> Option<T> {
        self.take(flow, ticket, Charge::None)
    }

    /// Removes the newest request of the connection that holds the most memory, of the client that holds the
    /// most.
    pub(crate) fn shed(&mut self) -> Option<T> {
        let (client, connections) = self.clients.heaviest()?;
        let (connection, requests) = connections.heaviest()?;
        let (ticket, _) = requests.waiting.last_key_value()?;
        self.cancel((client, connection), *ticket)
    }

    fn take(&mut self, flow: FlowKey, ticket: u64, charge: Charge) -> Option<T> {
        let content = self.update(flow, charge, |requests| {
            let request = requests.waiting.remove(&ticket)?;
            requests.bytes -= request.bytes;
            Some(request.content)
        })?;
        self.by_age.remove(&ticket);
        if self.by_age.is_empty() {
            self.passed = 0;
        }
        Some(content)
    }

    fn update<R>(&mut self, flow: FlowKey, charge: Charge, change: impl FnOnce(&mut Requests<T>) -> R) -> R {
        let (client, connection) = flow;
        self.clients.update(client, charge, |connections| connections.update(connection, charge, change))
    }
}
