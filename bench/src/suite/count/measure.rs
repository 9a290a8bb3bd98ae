//! The loads of `kelson-bench count`, and the work that three members do for one request of each.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::watch_client::WatchClient;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tonic::Streaming;

use crate::client::connection::{self, Channel};
use crate::cluster::Cluster;
use crate::cluster::callgrind::Counts;
use crate::cluster::setup::Setup;
use crate::cluster::usage::wake_ups_of;
use crate::workload::{txn, values};

/// The names of the loads, which are also those of their profiles.
pub(super) const LOADS: [&str; 7] = ["put", "get", "renewal", "watched-put", "list", "update", "batch"];

/// Requests of each kind that are counted, and the time from one to the next.
const REQUESTS: u32 = 400;
const PERIOD: Duration = Duration::from_millis(50);

/// Requests of each kind before the counting, during which callgrind translates their code.
const WARM_UP_REQUESTS: u32 = KEYS;

/// The time after the last request in which its background work ends, such as a checkpoint.
const SETTLING: Duration = Duration::from_secs(6);

/// Keys that the requests go to.
const KEYS: u32 = 100;

/// Streams that each watch all keys while events are counted. With several, events outweigh the puts that
/// cause them.
const WATCHERS: u32 = 20;

/// Bytes of the value of a put, and of a Kubernetes node's lease.
const VALUE_BYTES: usize = 256;
const NODE_LEASE_BYTES: usize = 800;

/// Keys in the response of a small list.
const LISTED_KEYS: u32 = 20;

/// Bytes of the object that a Kubernetes update writes.
const OBJECT_BYTES: usize = 1024;

/// The watch streams of a kube-apiserver without custom resources. It has a connection and a stream for each
/// resource.
const APISERVER_STREAMS: usize = 62;

/// Puts that are sent together so that they share entries, and the number of periods from one such burst to
/// the next.
const BURST_PUTS: u32 = 1000;
const BURST_PERIODS: u32 = 50;

/// The counts for one request, by the label of its row.
pub(super) type Figures = BTreeMap<String, Counts>;

/// Starts three members. Returns them with the index of the leader, and a connection to it.
async fn start(server: &str, directory: &Path, callgrind: bool) -> anyhow::Result<(Cluster, usize, Channel)> {
    std::fs::create_dir_all(directory)?;
    let setup = Setup {
        callgrind,
        // The default depends on the number of cores.
        workers: Some(0),
        ..Setup::of(3)
    };
    let cluster = Cluster::start_with(server, setup, directory).await?;
    let leader = cluster.leader().await?;
    let channel = connection::connect(&cluster.endpoints()[leader..=leader], 1).await?.swap_remove(0);
    Ok((cluster, leader, channel))
}

async fn put(channel: Channel, key: Bytes) -> anyhow::Result<()> {
    let request = PutRequest { key, value: values::random(VALUE_BYTES).into(), ..PutRequest::default() };
    Ok(KvClient::new(channel).put(request).await.map(drop)?)
}

/// Returns the wake-ups of each member during [`REQUESTS`] puts without callgrind, beginning with the leader.
async fn wake_ups(server: &str, directory: &Path) -> anyhow::Result<Vec<f64>> {
    let (cluster, leader, channel) = start(server, directory, false).await?;
    let mut members = cluster.processes()?;
    members.swap(0, leader);
    // A thread takes its count with it, so those of the start must have ended.
    tokio::time::sleep(2 * SETTLING).await;
    let before: Vec<_> = members.iter().map(wake_ups_of).collect();
    let mut pace = tokio::time::interval(PERIOD);
    for number in 0..REQUESTS {
        pace.tick().await;
        put(channel.clone(), key("key", number)).await?;
    }
    let since = |(member, before): (_, anyhow::Result<u64>)| {
        Ok(u32::try_from(wake_ups_of(member)?.saturating_sub(before?))?.into())
    };
    members.iter().zip(before).map(since).collect()
}

/// Runs `loads` on `server`, in the order of [`LOADS`].
pub(super) async fn measure(server: &str, directory: &Path, loads: &[&str]) -> anyhow::Result<Figures> {
    // A watch event is the difference between a watched put and a plain one.
    let has_puts = loads.contains(&"put") || loads.contains(&"watched-put");
    let wake_ups = if has_puts { wake_ups(server, directory).await? } else { Vec::new() };
    let (cluster, leader, channel) = start(server, directory, true).await?;
    let mut figures = Figures::new();
    let mut add = |label: &str, counts| figures.insert(label.to_owned(), counts);
    let put = async |number| put(channel.clone(), key("key", number)).await;
    let mut puts = Vec::new();
    if has_puts {
        puts = count(&cluster, "put", put).await?;
        let mut puts = puts.clone();
        puts.swap(0, leader);
        for (counts, wake_ups) in puts.iter_mut().zip(wake_ups) {
            counts.wake_ups = wake_ups;
        }
        add("put", each(&puts, &[], REQUESTS));
        add("put on the leader", each(&puts[..1], &[], REQUESTS));
        add("put on a follower", each(&puts[1..], &[], 2 * REQUESTS));
    } else {
        for number in 0..KEYS {
            put(number).await?;
        }
    }
    if loads.contains(&"get") {
        let get = async |number| range(&channel, key("key", number), Bytes::new(), 1).await;
        add("get", each(&count(&cluster, "get", get).await?, &[], REQUESTS));
    }
    if loads.contains(&"renewal") {
        let mut nodes = Objects::new("node", NODE_LEASE_BYTES);
        let renew = async |number| nodes.update(&channel, number).await;
        add("renewal", each(&count(&cluster, "renewal", renew).await?, &[], REQUESTS));
    }
    if loads.contains(&"watched-put") {
        add("watch event", each(&watched_puts(&cluster, &channel).await?, &puts, REQUESTS * WATCHERS));
    }
    if loads.contains(&"list") {
        let list = async |_| range(&channel, key("key", 0), key("key", LISTED_KEYS), LISTED_KEYS).await;
        add("small list", each(&count(&cluster, "list", list).await?, &[], REQUESTS));
    }
    if loads.contains(&"update") {
        add("Kubernetes update", each(&kubernetes_updates(&cluster, leader).await?, &[], REQUESTS));
    }
    if loads.contains(&"batch") {
        // The rows of the other loads would decide whether the index file is written during this one.
        drop((cluster, channel));
        let (cluster, _, channel) = start(server, directory, true).await?;
        let puts = REQUESTS / BURST_PERIODS * BURST_PUTS;
        add("put in a full batch", each(&bursts(&cluster, &channel).await?, &[], puts));
    }
    Ok(figures)
}

/// Reads a range linearizably, and fails unless the response has `expected` keys.
async fn range(channel: &Channel, key: Bytes, range_end: Bytes, expected: u32) -> anyhow::Result<()> {
    let request = RangeRequest { key, range_end, ..RangeRequest::default() };
    let found = KvClient::new(channel.clone()).range(request).await?.into_inner().kvs.len();
    anyhow::ensure!(found == expected as usize, "a range has {found} keys instead of {expected}");
    Ok(())
}

/// [`KEYS`] objects that are written as kube-apiserver writes them: only if their revision is the known one.
struct Objects {
    prefix: &'static str,
    bytes: usize,
    revisions: [i64; KEYS as usize],
}

impl Objects {
    fn new(prefix: &'static str, bytes: usize) -> Self {
        Self { prefix, bytes, revisions: [0; KEYS as usize] }
    }

    async fn update(&mut self, channel: &Channel, number: u32) -> anyhow::Result<()> {
        let revision = &mut self.revisions[(number % KEYS) as usize];
        let request =
            txn::put_if_unchanged(&key(self.prefix, number), *revision, values::random(self.bytes).into());
        let reply = KvClient::new(channel.clone()).txn(request).await?;
        let succeeded;
        (succeeded, *revision) = txn::outcome(reply.get_ref())?;
        anyhow::ensure!(succeeded, "an update met a conflict");
        Ok(())
    }
}

/// Counts puts of which each has [`WATCHERS`] watchers.
async fn watched_puts(cluster: &Cluster, channel: &Channel) -> anyhow::Result<Vec<Counts>> {
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        watchers.push(watch(channel, "key", false).await?);
    }
    let watched_put = async |number| {
        put(channel.clone(), key("key", number)).await?;
        for watcher in &mut watchers {
            one_event(watcher).await?;
        }
        Ok(())
    };
    count(cluster, "watched-put", watched_put).await
}

/// Counts the updates of a kube-apiserver that has all endpoints. They go to the members in turn. Every
/// member has watchers, and one watcher on a follower receives each update with the previous value.
async fn kubernetes_updates(cluster: &Cluster, leader: usize) -> anyhow::Result<Vec<Counts>> {
    let mut endpoints = cluster.endpoints();
    endpoints.rotate_left(leader + 1);
    let channels = connection::connect(&endpoints, APISERVER_STREAMS).await?;
    let mut watchers = vec![watch(&channels[0], "object", true).await?];
    for (number, channel) in channels.iter().enumerate().skip(1) {
        watchers.push(watch(channel, &format!("resource-{number}"), true).await?);
    }
    let mut objects = Objects::new("object", OBJECT_BYTES);
    let update = async |number| {
        objects.update(&channels[number as usize % endpoints.len()], number).await?;
        one_event(&mut watchers[0]).await
    };
    count(cluster, "update", update).await
}

/// Counts bursts of puts to new keys in scattered order, as a saturating load sends them.
async fn bursts(cluster: &Cluster, channel: &Channel) -> anyhow::Result<Vec<Counts>> {
    let mut keys = (0_u32..).map(|number| Bytes::from(format!("batch/{:012}", number.reverse_bits())));
    let mut burst = async |number| {
        if number % BURST_PERIODS != 0 {
            return Ok(());
        }
        let puts = keys.by_ref().take(BURST_PUTS as usize).map(|key| put(channel.clone(), key));
        puts.collect::<JoinSet<_>>().join_all().await.into_iter().collect()
    };
    // A new database tries to train a dictionary on its first 2 MiB, and rarely afterwards.
    for number in 0..REQUESTS {
        burst(number).await?;
    }
    count(cluster, "batch", burst).await
}

/// Returns each member's work for [`REQUESTS`] calls of `request`, which gets their numbers. `name` is that
/// of the profiles.
async fn count(
    cluster: &Cluster,
    name: &str,
    mut request: impl AsyncFnMut(u32) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<Counts>> {
    for number in 0..WARM_UP_REQUESTS {
        request(number).await?;
    }
    tokio::time::sleep(SETTLING).await;
    cluster.take_counts(name).await?;
    let start = Instant::now();
    for number in 0..REQUESTS {
        tokio::time::sleep_until(start + PERIOD * number).await;
        request(number).await?;
    }
    let end = start + PERIOD * REQUESTS;
    anyhow::ensure!(
        Instant::now() < end + SETTLING / 4,
        "the members fell behind one request per {PERIOD:?}; the machine is too busy to count"
    );
    tokio::time::sleep_until(end + SETTLING).await;
    cluster.take_counts(name).await
}

/// Returns the share of each of `requests` in what `total` has more than `base`, to two decimals.
fn each(total: &[Counts], base: &[Counts], requests: u32) -> Counts {
    let [total, base] = [total, base].map(|members| members.iter().copied().sum::<Counts>());
    let share = |total: f64, base: f64| ((total - base) / f64::from(requests) * 100.0).round() / 100.0;
    Counts {
        instructions: share(total.instructions, base.instructions).round(),
        allocations: share(total.allocations, base.allocations),
        system_calls: share(total.system_calls, base.system_calls),
        wake_ups: share(total.wake_ups, base.wake_ups),
    }
}

fn key(prefix: &str, number: u32) -> Bytes {
    format!("{prefix}/{:012}", number % KEYS).into()
}

/// Opens a stream that watches the keys below `prefix`.
async fn watch(channel: &Channel, prefix: &str, prev_kv: bool) -> anyhow::Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest {
        key: format!("{prefix}/").into(),
        range_end: format!("{prefix}0").into(),
        prev_kv,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut replies = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
    let created = replies.message().await?.is_some_and(|reply| reply.created);
    anyhow::ensure!(created, "a watch was not created");
    Ok(replies)
}

/// Waits for the next response of `watcher`, and fails unless it has one event.
async fn one_event(watcher: &mut Streaming<WatchResponse>) -> anyhow::Result<()> {
    let events = watcher.message().await?.map_or(0, |reply| reply.events.len());
    anyhow::ensure!(events == 1, "a write caused {events} events");
    Ok(())
}
