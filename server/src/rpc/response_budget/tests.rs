//! Tests of the response budget.

use std::pin::pin;

use futures::{FutureExt, poll};

use super::*;
use crate::rpc::fairness::{Connection, Fairness};

const MIB: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(7);

/// A budget whose large pool has 10 MiB and whose small pool has 2 MiB.
fn budget() -> ResponseBudget {
    let budget = ResponseBudget::default();
    budget.set_limit(16 << 20);
    budget
}

#[tokio::test(start_paused = true)]
async fn requests_are_admitted_in_order_and_small_ones_do_not_wait_for_large_ones() {
    let budget = budget();
    let held = budget.try_reserve(8 * MIB).unwrap();
    let mut first = pin!(budget.reserve(9 * MIB, TIMEOUT));
    let mut second = pin!(budget.reserve(2 * MIB, TIMEOUT));
    assert!(poll!(&mut first).is_pending());
    assert!(poll!(&mut second).is_pending(), "it fits, but must not overtake");
    assert!(budget.try_reserve(SMALL_BYTES_MAX).is_some());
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
    let held = budget.try_reserve(8 * MIB).unwrap();
    let mut queued = Box::pin(budget.wait_for(9 * MIB));
    let mut admitted = Box::pin(budget.wait_for(MIB));
    assert!(poll!(&mut queued).is_pending() && poll!(&mut admitted).is_pending());
    drop(queued);
    assert_eq!(budget.usage().reserved_bytes, 9 * MIB);
    drop((admitted, held));
    assert_eq!((budget.usage().reserved_bytes, budget.usage().waiting), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_and_a_timeout_refuse_everything_but_applied_writes() {
    let budget = budget();
    let held = budget.try_reserve(10 * MIB).unwrap();
    let mut queued: Vec<_> = (0..WAITING_MAX)
        .map(|_| Box::pin(budget.reserve(MIB, TIMEOUT)))
        .collect();
    for request in &mut queued {
        assert!(poll!(request).is_pending());
    }
    let refused = budget.reserve(MIB, TIMEOUT).now_or_never().unwrap();
    assert_eq!(refused.unwrap_err().code(), Code::ResourceExhausted);
    let mut applied = pin!(budget.wait_for(MIB));
    assert!(poll!(&mut applied).is_pending());
    for request in queued {
        assert_eq!(request.await.unwrap_err().code(), Code::ResourceExhausted);
    }
    assert_eq!(budget.usage().refused, WAITING_MAX as u64 + 1);
    drop(held);
    assert!(tokio::time::timeout(TIMEOUT, applied).await.is_ok());
}

#[test]
fn a_response_larger_than_its_pool_is_served_alone() {
    let budget = budget();
    let other = budget.try_reserve(MIB).unwrap();
    assert!(budget.try_reserve(20 * MIB).is_none());
    drop(other);
    let _oversized = budget.try_reserve(20 * MIB).unwrap();
    assert!(budget.try_reserve(MIB).is_none());
}

#[test]
fn optional_buffers_leave_half_of_the_pool_and_resizing_frees_the_excess() {
    let budget = budget();
    let mut held = budget.try_reserve(2 * MIB).unwrap();
    assert!(held.try_add_spare(3 * MIB));
    assert!(!held.try_add_spare(1) && !budget.is_under_pressure());
    let held = held.try_resize(&budget, MIB).unwrap();
    assert_eq!(budget.usage().reserved_bytes, MIB);
    let held = held.try_resize(&budget, 6 * MIB).unwrap();
    assert!(budget.is_under_pressure());
    drop(held);
    assert_eq!(budget.usage().reserved_bytes, 0);
}

/// Returns a handle of `budget` for a new connection, and that connection.
fn connect(budget: &ResponseBudget, fairness: &Fairness) -> (ResponseBudget, Arc<Connection>) {
    let connection = Arc::default();
    (budget.of(fairness.flow(&connection, None)), connection)
}

#[tokio::test(start_paused = true)]
async fn a_heavy_flow_leaves_a_quarter_and_is_refused_first() {
    let (budget, fairness) = (budget(), Fairness::new(1));
    let (heavy, _) = connect(&budget, &fairness);
    let light = budget.of(fairness.flow(&Arc::default(), Some(&"light".into())));
    let held: Vec<_> = std::iter::from_fn(|| heavy.try_reserve(MIB)).collect();
    assert_eq!(held.len(), 7);
    let mut queued: Vec<_> = (0..WAITING_MAX)
        .map(|_| Box::pin(heavy.reserve(MIB, TIMEOUT)))
        .collect();
    for request in &mut queued {
        assert!(poll!(request).is_pending());
    }
    drop(light.try_reserve(3 * MIB).unwrap());
    let mut larger = Box::pin(light.reserve(4 * MIB, TIMEOUT));
    assert!(poll!(&mut larger).is_pending());
    let newest = queued.pop().unwrap().now_or_never().unwrap();
    assert_eq!(newest.unwrap_err(), ClientError::TooManyRequests);
    drop(held);
    drop((larger.now_or_never().unwrap().unwrap(), queued));
    assert_eq!((budget.usage().reserved_bytes, budget.usage().waiting), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn only_a_connection_that_reads_nothing_is_closed_and_only_while_another_waits() {
    let (budget, fairness) = (budget(), Fairness::new(1));
    let [(hung, closed), (slow, open), (other, _)] = [(); 3].map(|()| connect(&budget, &fairness));
    let [of_hung, of_slow] = [(&hung, 3), (&slow, 7)].map(|(flow, mib)| flow.try_reserve(mib * MIB).unwrap());
    let _unread = [of_hung.flow().unread(), of_slow.flow().unread()];
    let reading = async {
        loop {
            drop(of_slow.flow().unread());
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    };
    let waiting = async {
        tokio::time::sleep(TIMEOUT).await;
        assert!(hung.reserve(MIB, TIMEOUT).await.is_err() && closed.evicted().now_or_never().is_none());
        let leaving = async {
            closed.evicted().await;
            drop(of_hung);
        };
        tokio::join!(other.reserve(MIB, TIMEOUT), leaving).0
    };
    let reserved = tokio::select! { reserved = waiting => reserved, () = reading => unreachable!() };
    assert!(reserved.is_ok() && open.evicted().now_or_never().is_none());
    assert_eq!(fairness.usage().total.evictions, 1);
}

#[test]
fn more_connections_do_not_give_a_client_the_whole_pool() {
    let (budget, fairness) = (budget(), Fairness::new(1));
    let held: Vec<_> = std::iter::from_fn(|| connect(&budget, &fairness).0.try_reserve(MIB)).collect();
    let light = budget.of(fairness.flow(&Arc::default(), Some(&"light".into())));
    assert!(held.len() == 8 && light.try_reserve(2 * MIB).is_some());
}
