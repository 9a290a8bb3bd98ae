//! Tests of the queue, the gates and the clients' records.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::time::Duration;

use futures::{FutureExt, poll};
use tokio::time::{Instant, advance};

use super::gate::{Capacity, QUEUE_BYTES_MAX};
use super::window::BYTES_MIN;
use super::*;
use crate::rpc::errors::ClientError;

const MIB: u64 = 1 << 20;
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(7));

fn connection(address: u32, common_name: Option<&str>) -> Arc<Connection> {
    let address = Some(Ipv4Addr::from(address).into());
    Arc::new(Connection::new(address, common_name.map(Arc::from)))
}

fn serve_next<T>(queue: &mut FairQueue<T>) -> (FlowKey, u64) {
    let (flow, cost) = queue.flows().next().unwrap();
    queue.serve(flow).unwrap();
    (flow, cost)
}

#[test]
fn clients_get_equal_shares_and_their_connections_divide_them() {
    let mut queue = FairQueue::default();
    let flows = [
        ((1, 1), 100),
        ((2, 2), 7),
        ((2, 3), 1000),
        ((2, 4), 50),
        ((2, 5), 50),
    ];
    for (flow, cost) in flows {
        queue.push(flow, cost, 1, ());
        queue.push(flow, cost, 1, ());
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

#[test]
fn the_newest_request_of_the_heaviest_clients_heaviest_connection_is_shed() {
    let mut queue = FairQueue::default();
    let requests = [
        ((1, 1), 9, 'a'),
        ((2, 2), 4, 'b'),
        ((2, 2), 3, 'c'),
        ((2, 3), 6, 'd'),
    ];
    let tickets = requests.map(|(flow, bytes, name)| queue.push(flow, 1, bytes, name));
    assert_eq!([(); 3].map(|()| queue.shed().unwrap()), ['c', 'd', 'a']);
    assert_eq!(queue.cancel((1, 1), tickets[0]), None);
    assert_eq!(queue.cancel((2, 2), tickets[1]), Some('b'));
    assert_eq!((queue.len(), queue.bytes(), queue.flows().count()), (0, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_refuses_the_heavy_flow_and_cancelled_requests_hold_nothing() {
    let fairness = Fairness::new(1);
    let [heavy, light] = [1, 2].map(|address| fairness.flow(&connection(address, None), None));
    let gate = &fairness.long_reads;
    let running = gate.enter(&heavy, 1, 0, None).now_or_never().unwrap().unwrap();
    let mut waiting = VecDeque::new();
    for _ in 1..QUEUE_BYTES_MAX / MIB {
        waiting.push_back(Box::pin(gate.enter(&heavy, 1, MIB, TIMEOUT)));
        assert!(poll!(waiting.back_mut().unwrap()).is_pending());
    }
    let mut second = Box::pin(gate.enter(&light, 1, MIB, TIMEOUT));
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
    let refusals: Vec<_> = usage
        .heaviest
        .iter()
        .map(|client| client.counts.refusals)
        .collect();
    assert_eq!((refusals, usage.total.waits), (vec![2, 0], 128));
}

#[tokio::test]
async fn incomplete_requests_beyond_the_bound_are_refused_to_the_heavy_flow() {
    let fairness = Fairness::new(1);
    let [heavy, light] = [1, 1].map(|address| connection(address, None));
    let arrive = |connection| fairness.arriving(connection, MIB as usize).unwrap();
    let mut held: Vec<_> = (0..128).map(|_| arrive(&heavy)).collect();
    assert_eq!(arrive(&heavy).now_or_never(), Some(ClientError::TooManyRequests));
    let mut other = arrive(&light);
    assert!(poll!(&mut other).is_pending() && poll!(&mut held[126]).is_pending());
    assert!(poll!(&mut held[127]).is_ready());
    fairness.set_enabled(false);
    assert!(fairness.arriving(&heavy, MIB as usize).is_none());
}

/// Saturates `window` for `seconds` with writes of 100 KB, on a cluster that takes `round_trip` plus the time to write them
/// at 100 MB/s. Returns the last second's throughput in MB/s and its longest latency.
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
        while let Some((began, _)) = in_flight.pop_front_if(|(_, ends)| *ends <= now) {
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
        assert!(
            longest.as_millis() <= longest_max,
            "{longest:?} at {round_trip} ms"
        );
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
