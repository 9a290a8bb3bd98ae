//! Tests of the response budget.

use std::pin::pin;

use futures::{FutureExt, poll};

use super::*;
use crate::rpc::fairness::{Backlog, Connection, Fairness, Unread};

const MIB: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(7);

/// A budget whose large pool has 10 MiB and whose small pool has 2 MiB.
fn budget() -> ResponseBudget {
    let budget = ResponseBudget::default();
    budget.set_limit(16 << 20);
    budget
}

async fn reserve(budget: &ResponseBudget, flow: &Flow, bytes: usize) -> Result<Reservation, ClientError> {
    let waiter = Waiter { backlog: &Backlog::default(), flow, bytes: 0 };
    budget.reserve(waiter, bytes, TIMEOUT).await
}

#[tokio::test(start_paused = true)]
async fn requests_are_admitted_in_order_and_small_ones_do_not_wait_for_large_ones() {
    let budget = budget();
    let held = budget.try_reserve(&Flow::NONE, 8 * MIB).unwrap();
    let mut first = pin!(reserve(&budget, &Flow::NONE, 9 * MIB));
    let mut second = pin!(reserve(&budget, &Flow::NONE, 2 * MIB));
    assert!(poll!(&mut first).is_pending());
    assert!(poll!(&mut second).is_pending(), "it fits, but must not overtake");
    assert!(budget.try_reserve(&Flow::NONE, SMALL_BYTES_MAX).is_some());
    drop(held);
    let first = first.await.unwrap();
    assert!(poll!(&mut second).is_pending());
    drop(first);
    let _second = second.await.unwrap();
    assert_eq!(budget.usage().reserved_bytes, 2 * MIB);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_request_holds_nothing_and_blocks_no_other() {
    let budget = budget();
    let held = budget.try_reserve(&Flow::NONE, 8 * MIB).unwrap();
    let mut queued = Box::pin(budget.wait_for(&Flow::NONE, 9 * MIB));
    let mut admitted = Box::pin(budget.wait_for(&Flow::NONE, MIB));
    assert!(poll!(&mut queued).is_pending() && poll!(&mut admitted).is_pending());
    drop(queued);
    assert_eq!(budget.usage().reserved_bytes, 9 * MIB);
    drop((admitted, held));
    assert_eq!((budget.usage().reserved_bytes, budget.usage().waiting), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn requests_wait_while_the_pool_is_read_and_only_applied_writes_wait_after_that() {
    let budget = budget();
    let held = budget.try_reserve(&Flow::NONE, 10 * MIB).unwrap();
    let mut queued = futures::future::join_all((0..2000).map(|_| reserve(&budget, &Flow::NONE, MIB)));
    let mut applied = pin!(budget.wait_for(&Flow::NONE, MIB));
    assert!(poll!(&mut applied).is_pending());
    for _ in 0..5 {
        assert!(tokio::time::timeout(TIMEOUT / 2, &mut queued).await.is_err());
        held.advance();
    }
    assert_eq!(budget.usage().refused, 0);
    for refused in tokio::time::timeout(2 * TIMEOUT, queued).await.unwrap() {
        assert_eq!(refused.unwrap_err().code(), Code::ResourceExhausted);
    }
    assert_eq!(budget.usage().refused, 2000);
    assert!(poll!(&mut applied).is_pending());
    drop(held);
    assert!(tokio::time::timeout(TIMEOUT, applied).await.is_ok());
}

#[test]
fn a_response_larger_than_its_pool_needs_a_quarter_of_it_and_is_the_last_to_be_admitted() {
    let budget = budget();
    let (_slow, other) = (budget.try_reserve(&Flow::NONE, 7 * MIB), budget.try_reserve(&Flow::NONE, MIB));
    assert!(budget.try_reserve(&Flow::NONE, 20 * MIB).is_none());
    drop(other);
    let _oversized = budget.try_reserve(&Flow::NONE, 20 * MIB).unwrap();
    assert!(budget.try_reserve(&Flow::NONE, MIB).is_none());
}

#[test]
fn optional_buffers_leave_half_of_the_pool_and_resizing_frees_the_excess() {
    let budget = budget();
    let mut held = budget.try_reserve(&Flow::NONE, 2 * MIB).unwrap();
    assert!(held.try_add_spare(3 * MIB));
    assert!(!held.try_add_spare(1) && !budget.is_under_pressure());
    let held = held.try_resize(&budget, &Flow::NONE, MIB).unwrap();
    assert_eq!(budget.usage().reserved_bytes, MIB);
    let held = held.try_resize(&budget, &Flow::NONE, 6 * MIB).unwrap();
    assert!(budget.is_under_pressure());
    drop(held);
    assert_eq!(budget.usage().reserved_bytes, 0);
}

/// Returns the flow of a new connection, and that connection.
fn connect(fairness: &Fairness) -> (Flow, Arc<Connection>) {
    let connection = Arc::default();
    (fairness.flow(&connection, None), connection)
}

#[tokio::test(start_paused = true)]
async fn a_heavy_flow_leaves_a_quarter() {
    let (budget, fairness) = (budget(), Fairness::new(1));
    let (heavy, _) = connect(&fairness);
    let light = fairness.flow(&Arc::default(), Some(&"light".into()));
    let held: Vec<_> = std::iter::from_fn(|| budget.try_reserve(&heavy, MIB)).collect();
    assert_eq!(held.len(), 7);
    let mut queued: Vec<_> = (0..100).map(|_| Box::pin(reserve(&budget, &heavy, MIB))).collect();
    for request in &mut queued {
        assert!(poll!(request).is_pending());
    }
    let first = budget.try_reserve(&light, 3 * MIB).unwrap();
    let mut larger = Box::pin(reserve(&budget, &light, 4 * MIB));
    assert!(poll!(&mut larger).is_pending());
    drop((first, held));
    drop((larger.now_or_never().unwrap().unwrap(), queued));
    assert_eq!((budget.usage().reserved_bytes, budget.usage().waiting), (0, 0));
}

/// A connection with a response that it has not read yet.
struct Holder {
    flow: Flow,
    connection: Arc<Connection>,
    response: Option<(Reservation, Unread)>,
    is_reading: bool,
}

/// Gives each of `holders` its KiB of a pool of 10 MiB, and lets it read or not. Then the holder at
/// `waiting`, or else a new connection, asks for 2 MiB for at most `seconds`. Returns whether that succeeded,
/// and the closed holders.
async fn closed(
    holders: &[(usize, bool)],
    waiting: Option<usize>,
    seconds: u64,
) -> (Option<bool>, Vec<usize>) {
    let (budget, fairness) = (budget(), Fairness::new(1));
    let hold = |(kib, is_reading): &(usize, bool)| {
        let (flow, connection) = connect(&fairness);
        Holder {
            response: Some((budget.charge(&flow, kib * 1024), flow.unread())),
            is_reading: *is_reading,
            flow,
            connection,
        }
    };
    let mut holders: Vec<_> = holders.iter().map(hold).collect();
    let waiter = waiting.map_or_else(|| connect(&fairness).0, |at| holders[at].flow.clone());
    let reading = async {
        for _ in 0..seconds * 10 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            for holder in &mut holders {
                if holder.connection.evicted().now_or_never().is_some() {
                    holder.response = None;
                } else if let (Some((reservation, _)), true) = (&holder.response, holder.is_reading) {
                    holder.connection.has_taken_data();
                    reservation.advance();
                }
            }
        }
    };
    let outcome = tokio::select! {
        reserved = reserve(&budget, &waiter, 2 * MIB) => Some(reserved.is_ok()),
        () = reading => None,
    };
    let closed = (0..holders.len()).filter(|at| holders[*at].response.is_none());
    (outcome, closed.collect())
}

#[tokio::test(start_paused = true)]
async fn stalled_connections_are_closed_only_if_they_hold_much_and_that_admits_a_lighter_one() {
    const READS: bool = true;
    const STALLS: bool = false;
    let light_and_heavy = [(2000, STALLS), (7000, READS)];
    let two_stalled = [(1000, STALLS), (8000, STALLS)];
    let waits = (None, vec![]);
    // A light connection is spared, whichever request waits.
    assert_eq!(closed(&light_and_heavy, Some(1), 600).await, waits);
    assert_eq!(closed(&light_and_heavy, None, 600).await, waits);
    // So is one that has only paused, one whose own request waits, and one for which a heavier one waits.
    assert_eq!(closed(&two_stalled, None, 14).await, waits);
    assert_eq!(closed(&two_stalled, Some(1), 600).await, waits);
    assert_eq!(closed(&two_stalled, Some(0), 600).await, waits);
    assert_eq!(closed(&[(3000, STALLS), (6000, READS)], Some(1), 600).await, waits);
    // And one whose memory would not be enough.
    assert_eq!(closed(&[(3000, STALLS), (9000, READS)], None, 600).await, waits);

    assert_eq!(closed(&two_stalled, None, 20).await, (Some(true), vec![1]));
    assert_eq!(closed(&[(500, STALLS); 18], None, 25).await, (Some(true), vec![13, 14, 15, 16, 17]));
}

#[test]
fn more_connections_do_not_give_a_client_the_whole_pool() {
    let (budget, fairness) = (budget(), Fairness::new(1));
    let held: Vec<_> = std::iter::from_fn(|| budget.try_reserve(&connect(&fairness).0, MIB)).collect();
    let light = fairness.flow(&Arc::default(), Some(&"light".into()));
    assert!(held.len() == 8 && budget.try_reserve(&light, 2 * MIB).is_some());
}
