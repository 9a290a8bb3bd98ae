//! [`Pool`]: one part of the response budget, and its sharing among flows. No I/O.
//!
//! Memory cannot be taken back from a response, so a fair order of admission is not enough. The last quarter
//! of a pool is kept for connections that hold little, the last eighth for clients that hold less than half,
//! and connections that hold much and read nothing are closed if that admits a request of a lighter one.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::rpc::fairness::{FairQueue, Flow, FlowKey};

/// A flow that holds less than this fraction of a pool may use its last quarter.
const LIGHT_FRACTION: usize = 16;

/// No request waits for more than this fraction of a pool to be free.
const NEEDED_FRACTION: usize = 4;

/// Time for which a connection may take nothing of its responses while others wait for its memory. It
/// outlasts the pause of a healthy process or link, such as a migration of its virtual machine. A connection
/// that reads some of its responses is not closed for leaving others unread. But with a flow-control window
/// of 16 MiB, a client that reads less than 300 KB/s can look idle.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Stalled connections stay open while they hold less than this fraction of a pool together. The rest of it
/// then keeps serving the queue.
const STALLED_FRACTION: usize = 4;

/// The least time between two searches for a stalled connection. It lets a closed one free its memory.
const SEARCH_EVERY: Duration = Duration::from_millis(100);

/// A limit, who holds its bytes, and who waits for them.
#[derive(Debug, Default)]
pub(super) struct Pool {
    pub(super) limit: usize,
    pub(super) reserved: usize,
    /// Counts the parts of responses that clients have taken, and the releases.
    pub(super) progress: u64,
    /// A request is admitted by a message.
    pub(super) waiting: FairQueue<(Flow, oneshot::Sender<()>)>,
    /// The bytes of each flow that holds any, apart from [`Flow::NONE`].
    holders: BTreeMap<FlowKey, (Flow, usize)>,
    /// The same, summed by client.
    clients: BTreeMap<u64, usize>,
    searched: Option<Instant>,
}

impl Pool {
    /// Returns the free bytes that a request for `bytes` waits for. A larger one takes the pool beyond its
    /// limit: if it waited for all of its bytes, one slow reader would hold up that request and all behind
    /// it.
    fn needed(&self, bytes: usize) -> usize {
        bytes.min(self.limit / NEEDED_FRACTION)
    }

    fn fits(&self, bytes: usize) -> bool {
        self.reserved + self.needed(bytes) <= self.limit
    }

    /// Whether `bytes` more for `flow` would take from the part that is kept for others.
    fn exceeds_share(&self, flow: FlowKey, bytes: usize) -> bool {
        let free = self.limit.saturating_sub(self.reserved + self.needed(bytes));
        let of_connection = self.holders.get(&flow).map(|(_, held)| *held);
        let of_client = self.clients.get(&flow.0).copied();
        (free < self.limit / 4 && of_connection >= Some(self.limit / LIGHT_FRACTION))
            || (free < self.limit / 8 && of_client >= Some(self.limit / 2))
    }

    pub(super) fn is_half_free_after(&self, bytes: usize) -> bool {
        self.waiting.is_empty() && self.reserved.saturating_add(bytes) <= self.limit / 2
    }

    /// Counts `bytes` for `flow`, even beyond the limit.
    pub(super) fn take(&mut self, flow: &Flow, bytes: usize) {
        self.reserved += bytes;
        if !flow.is_none() && bytes > 0 {
            *self.clients.entry(flow.key().0).or_default() += bytes;
            self.holders.entry(flow.key()).or_insert_with(|| (flow.clone(), 0)).1 += bytes;
        }
    }

    /// Takes `bytes` if `flow` may have them and no request that may have its own waits.
    pub(super) fn try_take(&mut self, flow: &Flow, bytes: usize) -> bool {
        let is_free = self.fits(bytes) && !self.exceeds_share(flow.key(), bytes) && self.next().is_none();
        if is_free {
            self.take(flow, bytes);
        }
        is_free
    }

    /// Queues a request, and returns its ticket.
    pub(super) fn enqueue(&mut self, flow: &Flow, bytes: usize, admit: oneshot::Sender<()>) -> u64 {
        let ticket = self.waiting.push(flow.key(), bytes as u64, 0, (flow.clone(), admit));
        self.release(flow, 0);
        ticket
    }

    /// Frees `bytes` of `flow`, and admits the waiting requests that fit.
    pub(super) fn release(&mut self, flow: &Flow, bytes: usize) {
        self.reserved -= bytes;
        self.progress += u64::from(bytes > 0);
        if let Some((_, held)) = self.holders.get_mut(&flow.key()) {
            *held -= bytes;
            if *held == 0 {
                self.holders.remove(&flow.key());
            }
        }
        if let Some(held) = self.clients.get_mut(&flow.key().0) {
            *held -= bytes;
            if *held == 0 {
                self.clients.remove(&flow.key().0);
            }
        }
        while let Some((flow, wanted)) = self.next().filter(|(_, wanted)| self.fits(*wanted))
            && let Some((flow, admit)) = self.waiting.serve(flow)
        {
            self.take(&flow, wanted);
            // A ticket leaves the queue under the lock before it drops its receiver.
            let _ = admit.send(());
        }
    }

    /// Returns the flow whose turn it is, and the bytes that it wants. No other passes it, so that a large
    /// response is not starved by small ones.
    fn next(&self) -> Option<(FlowKey, usize)> {
        let mut flows = self.waiting.flows().map(|(flow, bytes)| (flow, bytes as usize));
        flows.find(|(flow, bytes)| !self.exceeds_share(*flow, *bytes))
    }

    /// Returns the flow that is to be closed, with its bytes: the stalled one that holds the most, if the
    /// stalled ones hold much, and their memory would admit a request of a flow that holds less and reads.
    pub(super) fn stalled_holder(&mut self) -> Option<(Flow, usize)> {
        if self.searched.is_some_and(|at| at.elapsed() < SEARCH_EVERY) {
            return None;
        }
        self.searched = Some(Instant::now());
        let stalled = self.holders.values().filter(|(flow, _)| flow.is_stalled(STALL_TIMEOUT));
        let stalled: Vec<_> = stalled.collect();
        let stalled_bytes: usize = stalled.iter().map(|(_, held)| held).sum();
        let (heaviest, most) = stalled.into_iter().max_by_key(|(_, held)| *held)?;
        let others = self.reserved - stalled_bytes;
        let would_gain = |(flow, wanted): (FlowKey, u64)| {
            let is_lighter = |(flow, held): &(Flow, usize)| held < most && !flow.is_stalled(STALL_TIMEOUT);
            self.holders.get(&flow).is_none_or(is_lighter)
                && others + self.needed(wanted as usize) <= self.limit
        };
        (stalled_bytes >= self.limit / STALLED_FRACTION && self.waiting.flows().any(would_gain))
            .then(|| (heaviest.clone(), *most))
    }
}
