//! Tests of the queue, the gates and the clients' records.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::time::Duration;

use futures::{FutureExt, poll};
use kelson_shared::rpc::errors::ClientError;
use tokio::time::{Instant, advance};

use super::backlog::CALL_BYTES;
use super::gate::Capacity;
use super::window::BYTES_MIN;
use super::*;

const MIB: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(7);

fn connection(address: u32, common_name: Option<&str>) -> Arc<Connection> {
    let address = Some(Ipv4Addr::from(address).into());
    Arc::new(Connection::new(address, common_name.map(Arc::from)))
}

fn waiter<'a>(fairness: &'a Fairness, flow: &'a Flow, bytes: u64) -> Waiter<'a> {
    let backlog = &fairness.backlog;
    Waiter { backlog, flow, bytes }
}

fn patience() -> Option<Patience> {
    Some(Patience { arrived: Instant::now(), timeout: TIMEOUT })
}

/// Returns a new connection of `fairness`, always from the same address.
fn source(fairness: &Arc<Fairness>) -> Source {
    Source { fairness: fairness.clone(), connection: connection(1, None) }
}

fn serve_next<T>(queue: &mut FairQueue<T>) -> (FlowKey, u64) {
    let (flow, cost) = queue.flows().next().unwrap();
    queue.serve(flow).unwrap();
    (flow, cost)
}

#[test]
fn clients_get_equal_shares_and_their_connections_divide_them() {
    let mut queue = FairQueue::default();
    let flows = [((1, 1), 100), ((2, 2), 7), ((2, 3), 1000), ((2, 4), 50), ((2, 5), 50)];
    for (flow, cost) in flows {
        for _ in 0..2000 / cost {
            queue.push(flow, cost, 1, ());
        }
    }
    let mut served = BTreeMap::<FlowKey, u64>::new();
    while served.values().sum::<u64>() < 800_000 {
        let (flow, cost) = serve_next(&mut queue);
        *served.entry(flow).or_default() += cost;
        queue.push(flow, cost, 1, ());
    }
    let shares: Vec<u64> = served.values().map(|cost| (cost + 2500) / 5000).collect();
    assert_eq!(shares, [80, 20, 20, 20, 20], "{served:?}");
}

#[test]
fn a_cheap_request_goes_first_and_cheap_ones_cannot_starve_an_expensive_one() {
    let mut queue = FairQueue::default();
    for connection in 0..300 {
        queue.push((1, connection % 30), 100_000, 1, ());
    }
    for _ in 0..95 {
        serve_next(&mut queue);
    }
    for light in [(1, 99), (2, 100)] {
        queue.push(light, 500, 1, ());
        assert_eq!(serve_next(&mut queue).0, light);
    }
    let overtaking = (0..10_000).take_while(|number| {
        queue.push((3 + number, 0), 500, 1, ());
        serve_next(&mut queue).1 == 500
    });
    assert!(overtaking.count() <= 2 * 100_000 / 500 + 1);
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        cases: 64,
        ..Default::default()
    })]

    /// Each flow sends its next request as soon as one has been served, so the queue never runs empty.
    #[test]
    fn no_request_waits_for_more_than_four_times_the_cost_that_was_ahead_of_it(
        flows in proptest::collection::vec((0..4u64, 0..14u32, 1..4usize), 2..60),
    ) {
        let largest = flows.iter().map(|(_, size, _)| 256 << size).max().unwrap();
        let (mut queue, mut waiting, mut served) = (FairQueue::default(), 0, 0);
        for (connection, (client, size, depth)) in (0..).zip(flows) {
            for _ in 0..depth {
                waiting += 256 << size;
                queue.push((client, connection), 256 << size, 0, 4 * waiting);
            }
        }
        for _ in 0..5000 {
            let (flow, cost) = queue.flows().next().unwrap();
            let limit = queue.serve(flow).unwrap();
            proptest::prop_assert!(served <= limit + largest, "{flow:?} waited until {served}, not {limit}");
            served += cost;
            queue.push(flow, cost, 0, served + 4 * waiting);
        }
    }
}

#[test]
fn a_flood_that_is_served_for_its_age_does_not_cost_a_new_client_its_place() {
    let mut queue = FairQueue::default();
    for (client, depth) in (0..10).map(|client| (client, if client == 0 { 1000 } else { 2 })) {
        for _ in 0..depth {
            queue.push((client, 0), 1000, 0, ());
        }
    }
    let serve = |queue: &mut FairQueue<()>| {
        let (flow, cost) = serve_next(queue);
        queue.push(flow, cost, 0, ());
        flow.0
    };
    let of_flood = (0..4000).filter(|_| serve(&mut queue) == 0).count();
    assert!((950..=1050).contains(&of_flood), "{of_flood}");
    queue.push((10, 0), 10, 0, ());
    assert!((0..11).any(|_| serve(&mut queue) == 10));
}

#[test]
fn a_large_request_among_many_small_writers_is_passed_by_three_times_its_cost() {
    let mut queue = FairQueue::default();
    for request in 0..300 {
        queue.push((1, request % 100), 16_000, 0, ());
    }
    queue.push((1, 100), 1_000_000, 0, ());
    let before = std::iter::repeat_with(|| {
        let (flow, cost) = serve_next(&mut queue);
        queue.push(flow, cost, 0, ());
        cost
    });
    assert_eq!(before.take_while(|cost| *cost == 16_000).count(), 300 + 188);
}

#[test]
fn the_newest_request_of_the_heaviest_clients_heaviest_connection_is_shed() {
    let mut queue = FairQueue::default();
    let requests = [((1, 1), 9, 'a'), ((2, 2), 4, 'b'), ((2, 2), 3, 'c'), ((2, 3), 6, 'd')];
    let tickets = requests.map(|(flow, bytes, name)| queue.push(flow, 1, bytes, name));
    assert_eq!([(); 3].map(|()| queue.shed().unwrap()), ['c', 'd', 'a']);
    assert_eq!(queue.cancel((1, 1), tickets[0]), None);
    assert_eq!(queue.cancel((2, 2), tickets[1]), Some('b'));
    assert_eq!((queue.len(), queue.bytes(), queue.flows().count()), (0, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_full_backlog_refuses_the_heavy_flow_and_cancelled_requests_hold_nothing() {
    let fairness = Fairness::new(1);
    let flows = [1, 2].map(|address| fairness.flow(&connection(address, None), None));
    let [heavy, light] = [0, 1].map(|flow| waiter(&fairness, &flows[flow], 16 * MIB - CALL_BYTES));
    let gate = &fairness.long_reads;
    let running = gate.enter(heavy, 1, None).now_or_never().unwrap().unwrap();
    let mut waiting = VecDeque::new();
    for _ in 0..BACKLOG_BYTES_MAX / (16 * MIB) {
        waiting.push_back(Box::pin(gate.enter(heavy, 1, patience())));
        assert!(poll!(waiting.back_mut().unwrap()).is_pending());
    }
    let mut second = Box::pin(gate.enter(light, 1, patience()));
    assert!(poll!(&mut second).is_pending());
    let newest = waiting.pop_back().unwrap().now_or_never().unwrap();
    assert_eq!(newest.err(), Some(ClientError::TooManyRequests));
    drop(running);
    // This one is admitted, and is cancelled before it notices.
    drop(waiting.pop_front());
    let running = second.now_or_never().unwrap().unwrap();
    let timed_out = waiting.pop_front().unwrap().await;
    assert_eq!(timed_out.err(), Some(ClientError::TooManyRequests));
    drop((waiting, running));
    assert_eq!(gate.inspect(|slots| slots.0), (1, 0));
    let usage = fairness.usage();
    let refusals: Vec<_> = usage.heaviest.iter().map(|client| client.counts.refusals).collect();
    assert_eq!((refusals, usage.total.waits, usage.backlog_bytes), (vec![2, 0], 65, 0));
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_while_others_succeed_and_gives_up_a_timeout_after_the_last() {
    let (fairness, flow, began) = (Fairness::new(1), Flow::NONE, Instant::now());
    // The idle time before does not count as missing progress.
    advance(10 * TIMEOUT).await;
    let arrived = Some(Patience { arrived: began, timeout: TIMEOUT });
    let request = async |succeeds| {
        let permit = fairness.long_reads.enter(waiter(&fairness, &flow, 0), 1, arrived).await;
        if let Ok(permit) = permit {
            tokio::time::sleep(TIMEOUT * 3 / 4).await;
            if succeeds {
                permit.succeed();
            }
            return None;
        }
        Some(began.elapsed())
    };
    let refusals = futures::future::join_all((0..24).map(|number| request(number < 20))).await;
    assert_eq!(refusals[..22], [None; 22]);
    assert_eq!(refusals[22..], [Some(TIMEOUT * (10 + 15 + 1)); 2]);
}

#[tokio::test]
async fn incomplete_requests_beyond_the_bound_are_refused_to_the_heavy_flow() {
    let fairness = Arc::new(Fairness::new(1));
    let (heavy, light) = (source(&fairness), source(&fairness));
    let arrive = |source: &Source| source.count(MIB as usize).unwrap();
    let mut held = Vec::new();
    let refusal = loop {
        let mut arrival = arrive(&heavy);
        match (&mut arrival).now_or_never() {
            Some(refusal) => break refusal,
            None => held.push(arrival),
        }
    };
    assert_eq!((refusal, held.len()), (ClientError::TooManyRequests, 1016));
    assert_eq!(arrive(&light).now_or_never(), None);
    assert_eq!((&mut held[1015]).now_or_never(), Some(ClientError::TooManyRequests));
    assert_eq!((&mut held[1014]).now_or_never(), None);
    fairness.set_enabled(false);
    assert!(heavy.count(MIB as usize).is_none());
}

/// Saturates `window` for `seconds` with writes of 100 KB, on a cluster that takes `round_trip` plus the time
/// to write them at 100 MB/s. Returns the last second's throughput in MB/s and its longest latency.
async fn saturate(window: &mut Window, round_trip: Duration, seconds: u64) -> (u64, Duration) {
    const COST: u64 = 100_000;
    const EACH: Duration = Duration::from_millis(1);
    let (mut in_flight, mut disk_free) = (VecDeque::new(), Instant::now());
    let (mut done, mut longest) = (0, Duration::ZERO);
    for millisecond in 0..seconds * 1000 {
        if millisecond % 1000 == 0 {
            (done, longest) = (0, Duration::ZERO);
        }
        let now = Instant::now();
        while let Some(&(began, _)) = in_flight.front().filter(|(_, ends)| *ends <= now) {
            in_flight.pop_front();
            window.give_back(COST, Some(now - began));
            (done, longest) = (done + 1, longest.max(now - began));
        }
        while window.try_take(COST) {
            disk_free = disk_free.max(now) + EACH;
            in_flight.push_back((now, disk_free + round_trip));
        }
        advance(EACH).await;
    }
    for _ in in_flight {
        window.give_back(COST, None);
    }
    (done / 10, longest)
}

#[tokio::test(start_paused = true)]
async fn the_window_fills_the_pipeline_without_a_long_queue_also_when_the_latency_changes() {
    let mut window = Window::default();
    for (round_trip, longest_max) in [(2, 60), (100, 200), (2, 60)] {
        let (throughput, longest) = saturate(&mut window, Duration::from_millis(round_trip), 20).await;
        assert!(throughput >= 95, "{throughput} MB/s at {round_trip} ms");
        assert!(longest.as_millis() <= longest_max, "{longest:?} at {round_trip} ms");
    }
}

#[test]
fn small_writes_pass_a_window_that_large_ones_fill_but_only_by_a_quarter() {
    let mut window = Window::default();
    assert!(window.try_take(50 * BYTES_MIN) && !window.try_take(100_000));
    let passing = (0..1000).take_while(|_| window.try_take(1024));
    assert_eq!(passing.count() as u64, BYTES_MIN / 4 / 1024);
}

#[test]
fn a_client_is_its_user_or_else_its_certificate_or_else_its_address() {
    let fairness = Fairness::new(1);
    let (user, shared) = (Arc::from("alice"), connection(1, Some("proxy")));
    let client = |connection: &_, user| fairness.flow(connection, user).key().0;
    let clients = [
        client(&shared, Some(&user)),
        client(&connection(2, None), Some(&user)),
        client(&shared, None),
        client(&connection(3, Some("proxy")), None),
        client(&connection(1, None), None),
        client(&connection(1, None), None),
        client(&connection(2, None), None),
    ];
    assert_eq!(clients, [1, 1, 2, 2, 3, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn clients_are_ranked_by_recent_load_and_those_that_left_are_bounded() {
    let fairness = Fairness::new(1);
    let flow = |address| fairness.flow(&connection(address, None), None);
    let connected = flow(0);
    connected.add_load(1 << 40);
    advance(Duration::from_secs(70)).await;
    flow(1).add_load(4000);
    for address in 2..3000 {
        flow(address).add_load(40);
    }
    assert!(fairness.clients.len() <= 2 * clients::DEPARTED_MAX + 1);
    assert_eq!(flow(0).key().0, connected.key().0);
    let heaviest = fairness.usage().heaviest;
    assert_eq!(heaviest.len(), 10);
    assert_eq!((heaviest[0].number, heaviest[0].load_bytes_per_second), (2, 100));
}
