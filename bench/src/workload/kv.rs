//! Key-value and lease keepalive load from concurrent clients, each with one request in flight.
//!
//! In a closed loop, a client sends its next request as soon as it has a response. At a fixed rate, latency
//! is measured from each request's scheduled time, so a stall is not hidden by the requests that it delayed
//! (coordinated omission). Above 2,000 requests/s, those that are due within 0.5 ms are sent together, which
//! adds up to 0.5 ms for any server.

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::lease_client::LeaseClient;
use kelson_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, RangeRequest, RequestOp,
    TxnRequest, request_op,
};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::client::connection::{Channel, connect};
use crate::client::timer::Timer;
use crate::stats::latency::Summary;
use crate::workload::{txn, values};

/// Puts of one transaction while filling; etcd allows 128 operations.
const TXN_PUTS_MAX: u64 = 100;
/// Transactions under way at once while filling. With 256 of them etcd's requests timed out.
const FILL_CLIENTS: usize = 32;

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// One key each time.
    Put,
    /// One key each time.
    Get {
        /// From the member asked alone.
        serializable: bool,
    },
    /// So many puts in one transaction without compares.
    Txn {
        /// How many.
        puts: u64,
    },
    /// Each client keeps a lease of its own alive, on a stream of its own.
    KeepAlive,
    /// A read of one key and a write over what was read, again if somebody else wrote meanwhile: etcd's STM.
    Stm,
    /// What renews the lease of a Kubernetes node: a write over the object that the apiserver's cache holds.
    /// Each key is a node, and all have their turn.
    NodeLeases,
    /// Of ten requests six linearizable reads of a key, one of a hundred keys, two puts and one write over
    /// what was read.
    Mixed,
}

/// When a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// After so many requests.
    Requests(u64),
    /// After this time.
    Time(Duration),
}

/// How often the generator wakes for requests that are due, at most: those of a higher rate go out together.
/// To wake costs more than a put, and not only here: at a rate of 11,000 a second the cores were as busy as
/// in a closed loop of 14,000.
const WAKES_PER_SECOND_MAX: f64 = 2_000.0;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Load {
    /// What clients ask for.
    pub work: Work,
    /// Requests under way at once.
    pub clients: usize,
    /// Keys are drawn in an order that is scattered but always the same; each once before any comes again.
    pub keys: u64,
    /// Bytes of each value written.
    pub value_bytes: usize,
    /// Requests per second over all clients; none: each client asks again as soon as it is answered.
    pub rate: Option<f64>,
    /// When it ends.
    pub length: Length,
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.work {
            Work::Put => write!(f, "puts of {} B", self.value_bytes),
            Work::Get { serializable: false } => write!(f, "linearizable gets"),
            Work::Get { serializable: true } => write!(f, "serializable gets"),
            Work::Txn { puts } => write!(f, "transactions of {puts} puts of {} B", self.value_bytes),
            Work::KeepAlive => write!(f, "lease keepalives"),
            Work::Stm => write!(f, "STM read and write of {} B", self.value_bytes),
            Work::NodeLeases => write!(f, "Kubernetes node lease renewals of {} B", self.value_bytes),
            Work::Mixed => {
                write!(f, "of ten requests 6 gets, 1 of 100 keys, 2 puts and 1 STM of {} B", self.value_bytes)
            }
        }?;
        match self.work {
            Work::KeepAlive => {}
            Work::NodeLeases => write!(f, " of {} nodes", self.keys)?,
            _ => write!(f, " over {} keys", self.keys)?,
        }
        write!(f, ", {} clients", self.clients)?;
        match self.rate {
            None => write!(f, ", closed loop"),
            Some(rate) => write!(f, ", {rate:.0}/s"),
        }
    }
}

/// The key of a number: all below one prefix, so that a range over it counts them.
pub fn key(number: u64) -> String {
    // Without the formatter, which takes a tenth of the generator's time when transactions of ten keys are
    // made.
    let digits = number.to_string();
    ["bench/", &"000000000000"[digits.len().min(12)..], &digits].concat()
}

/// Puts all of the first `keys` keys, many in a transaction: what is there counts, not how it came.
pub async fn fill(channels: &[Channel], keys: u64, value_bytes: usize) -> anyhow::Result<Summary> {
    // Below what a request may be.
    const TXN_BYTES_MAX: u64 = 1 << 18;
    let puts = TXN_BYTES_MAX / (value_bytes as u64).max(1);
    let puts = puts.min(keys).clamp(1, TXN_PUTS_MAX);
    // The last one may meet the first keys once more.
    prepare(channels, Work::Txn { puts }, FILL_CLIENTS, keys, value_bytes, keys.div_ceil(puts)).await
}

/// Puts keys of the first `keys` `times` times, a revision each.
pub async fn rewrite(
    channels: &[Channel],
    keys: u64,
    value_bytes: usize,
    times: u64,
) -> anyhow::Result<Summary> {
    prepare(channels, Work::Put, 256, keys, value_bytes, times).await
}

async fn prepare(
    channels: &[Channel],
    work: Work,
    clients: usize,
    keys: u64,
    value_bytes: usize,
    requests: u64,
) -> anyhow::Result<Summary> {
    let load = Load { work, clients, keys, value_bytes, rate: None, length: Length::Requests(requests) };
    let summary = run(channels, &load).await?;
    anyhow::ensure!(summary.errors == 0, "{} requests failed while filling", summary.errors);
    Ok(summary)
}

/// What the apiserver's cache knows: the revision of each node's lease.
pub type Nodes = Arc<Vec<AtomicI64>>;

/// Makes the leases of all nodes of `load`, many in a transaction, and says what is known of them then.
pub async fn make_nodes(channels: &[Channel], load: &Load) -> anyhow::Result<Nodes> {
    let nodes = unknown_nodes(load);
    let next = Arc::new(AtomicU64::new(0));
    let mut clients = JoinSet::new();
    for number in 0..FILL_CLIENTS {
        let channel = channels[number % channels.len()].clone();
        clients.spawn(make_some_nodes(channel, nodes.clone(), next.clone(), load.value_bytes));
    }
    while let Some(made) = clients.join_next().await {
        made??;
    }
    Ok(nodes)
}

/// Makes the leases of the [`TXN_PUTS_MAX`] nodes that come next, until there are no more.
async fn make_some_nodes(
    channel: Channel,
    nodes: Nodes,
    next: Arc<AtomicU64>,
    value_bytes: usize,
) -> anyhow::Result<()> {
    let mut client = KvClient::new(channel);
    loop {
        let first = next.fetch_add(TXN_PUTS_MAX, Ordering::Relaxed);
        let made = first..(first + TXN_PUTS_MAX).min(nodes.len() as u64);
        if made.is_empty() {
            return Ok(());
        }
        let puts = made.clone().map(|node| {
            put_op(PutRequest {
                key: node_key(node).into(),
                value: values::random(value_bytes).into(),
                ..PutRequest::default()
            })
        });
        let request = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
        let header = client.txn(request).await?.into_inner().header;
        let revision = header.context("a reply without a header")?.revision;
        for node in made {
            nodes[node as usize].store(revision, Ordering::Relaxed);
        }
    }
}

fn node_key(node: u64) -> String {
    format!("/registry/leases/kube-node-lease/node-{node:06}")
}

fn put_op(put: PutRequest) -> RequestOp {
    RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

fn unknown_nodes(load: &Load) -> Nodes {
    let nodes = match load.work {
        Work::NodeLeases => load.keys,
        _ => 0,
    };
    Arc::new((0..nodes).map(|_| AtomicI64::new(0)).collect())
}

/// What all clients of a run share.
struct Shared {
    load: Load,
    /// Number of the next request.
    next: AtomicU64,
    /// Requests of earlier runs that this one goes on from.
    earlier: u64,
    nodes: Nodes,
    /// One for all clients: to add up a thousand, each when its client was done, held up the answers that
    /// others still waited for.
    summary: Mutex<Summary>,
    started: Instant,
}

/// Runs a load. With a fixed rate latencies count from when a request was due, so that stalls are not hidden.
pub async fn run(channels: &[Channel], load: &Load) -> anyhow::Result<Summary> {
    run_knowing(channels, load, unknown_nodes(load)).await
}

/// Runs of a load, each of which goes on with the keys where the one before has ended. Short runs that each
/// began anew would come to the same few keys again and again, however many the load has.
#[derive(Debug, Default)]
pub struct Series {
    requests: Cell<u64>,
}

impl Series {
    /// The next run; see [`run`].
    pub async fn run(&self, channels: &[Channel], load: &Load) -> anyhow::Result<Summary> {
        let earlier = self.requests.get();
        let summary = run_after(channels, load, unknown_nodes(load), earlier).await?;
        self.requests.set(earlier + summary.count() + summary.errors);
        Ok(summary)
    }
}

/// Runs a load that goes on beside the one that is measured; see [`beside`].
pub async fn run_beside(endpoints: &[String], connections: usize, load: &Load) -> anyhow::Result<Summary> {
    let (endpoints, load) = (endpoints.to_vec(), load.clone());
    beside(async move || run(&connect(&endpoints, connections).await?, &load).await).await
}

/// Does work that is not measured on a thread of its own: requests that are timed shall not wait for what
/// this program does for others.
pub async fn beside<T: Send + 'static>(
    work: impl AsyncFnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let thread = tokio::task::spawn_blocking(move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build()?.block_on(work())
    });
    thread.await?
}

/// As [`run`], with what is known of the nodes of this load.
pub async fn run_knowing(channels: &[Channel], load: &Load, nodes: Nodes) -> anyhow::Result<Summary> {
    run_after(channels, load, nodes, 0).await
}

/// As [`run_knowing`], with the keys that follow those of so many `earlier` requests.
async fn run_after(channels: &[Channel], load: &Load, nodes: Nodes, earlier: u64) -> anyhow::Result<Summary> {
    // Made before the clock starts, and closed after it has stopped.
    let timers = (0..load.clients).map(|_| load.rate.map(|_| Timer::new()).transpose());
    let timers = timers.collect::<anyhow::Result<Vec<_>>>()?;
    let shared = Arc::new(Shared {
        load: load.clone(),
        next: AtomicU64::new(0),
        earlier,
        nodes,
        summary: Mutex::new(match load.rate {
            None => Summary::default(),
            Some(_) => Summary::by_second(),
        }),
        started: Instant::now(),
    });
    let mut clients = JoinSet::new();
    for (mut timer, channel) in timers.into_iter().zip(channels.iter().cycle().cloned()) {
        let shared = shared.clone();
        clients.spawn(async move { shared.client(channel, timer.as_mut()).await.map(|()| timer) });
    }
    let mut used_timers = Vec::new();
    while let Some(done) = clients.join_next().await {
        used_timers.push(done??);
    }
    let elapsed = shared.started.elapsed();
    let mut summary = std::mem::take(&mut *shared.summary.lock());
    summary.elapsed = elapsed;
    Ok(summary)
}

/// When to wake for a request that is due so long after the beginning.
fn wake_for(due: Duration, rate: f64) -> Duration {
    if rate <= WAKES_PER_SECOND_MAX {
        return due;
    }
    Duration::from_secs_f64((due.as_secs_f64() * WAKES_PER_SECOND_MAX).ceil() / WAKES_PER_SECOND_MAX)
}

impl Shared {
    /// Asks again and again; with a rate, when `timer` says.
    async fn client(&self, channel: Channel, mut timer: Option<&mut Timer>) -> anyhow::Result<()> {
        let opened = match self.load.work {
            Work::KeepAlive => Lease::grant(channel.clone()).await.map(Some),
            _ => Ok(None),
        };
        let mut lease = match opened {
            Ok(lease) => lease,
            Err(status) => {
                self.summary.lock().failed(&status);
                return Ok(());
            }
        };
        let mut client = KvClient::new(channel);
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52 requests")]
            let due = match self.load.rate {
                None => Instant::now(),
                Some(rate) => self.started + Duration::from_secs_f64(number as f64 / rate),
            };
            let over = match self.load.length {
                Length::Requests(total) => number >= total,
                Length::Time(time) => due >= self.started + time,
            };
            if over {
                return Ok(());
            }
            if let (Some(timer), Some(rate)) = (&mut timer, self.load.rate) {
                let wake = self.started + wake_for(due - self.started, rate);
                timer.sleep_until(wake).await?;
            }
            let answered = match &mut lease {
                Some(lease) => lease.keep_alive().await,
                None => self.ask(&mut client, self.earlier + number).await,
            };
            match answered {
                Ok(()) => self.summary.lock().took_from(due - self.started, due.elapsed()),
                Err(status) => self.summary.lock().failed(&status),
            }
        }
    }

    async fn ask(&self, client: &mut KvClient<Channel>, number: u64) -> Result<(), Status> {
        match self.load.work {
            Work::Put => {
                client.put(self.put(number)).await?;
            }
            Work::Get { serializable } => self.get(client, number, serializable).await?,
            Work::Mixed => match number % 10 {
                0..6 => self.get(client, number, false).await?,
                6 => {
                    let from = self.scattered(number);
                    let request = RangeRequest {
                        key: key(from).into(),
                        range_end: key(from + 100).into(),
                        ..RangeRequest::default()
                    };
                    client.range(request).await?;
                }
                7 | 8 => {
                    client.put(self.put(number)).await?;
                }
                _ => self.read_and_write(client, number).await?,
            },
            Work::Txn { puts } => {
                let success = (0..puts).map(|place| put_op(self.put(number * puts + place)));
                let request = TxnRequest { success: success.collect(), ..TxnRequest::default() };
                client.txn(request).await?;
            }
            Work::Stm => self.read_and_write(client, number).await?,
            Work::NodeLeases => self.renew_node(client, number).await?,
            Work::KeepAlive => {}
        }
        Ok(())
    }

    async fn get(
        &self,
        client: &mut KvClient<Channel>,
        number: u64,
        serializable: bool,
    ) -> Result<(), Status> {
        let request =
            RangeRequest { key: key(self.scattered(number)).into(), serializable, ..RangeRequest::default() };
        client.range(request).await.map(drop)
    }

    async fn read_and_write(&self, client: &mut KvClient<Channel>, number: u64) -> Result<(), Status> {
        let key = Bytes::from(key(self.scattered(number)));
        let read = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let found = client.range(read).await?.into_inner();
        let mut revision = txn::revision_of(&found.kvs)?;
        loop {
            let request = txn::put_if_unchanged(&key, revision, values::random(self.load.value_bytes).into());
            let reply = client.txn(request).await?.into_inner();
            match txn::outcome(&reply)? {
                (true, _) => return Ok(()),
                (false, newer) => revision = newer,
            }
        }
    }

    async fn renew_node(&self, client: &mut KvClient<Channel>, number: u64) -> Result<(), Status> {
        let node = number % self.load.keys;
        let key = Bytes::from(node_key(node));
        let cached = &self.nodes[node as usize];
        loop {
            let expected = cached.load(Ordering::Relaxed);
            let request = txn::put_if_unchanged(&key, expected, values::random(self.load.value_bytes).into());
            let reply = client.txn(request).await?.into_inner();
            let (held, revision) = txn::outcome(&reply)?;
            cached.store(revision, Ordering::Relaxed);
            if held {
                return Ok(());
            }
        }
    }

    fn put(&self, number: u64) -> PutRequest {
        PutRequest {
            key: key(self.scattered(number)).into(),
            value: values::random(self.load.value_bytes).into(),
            ..PutRequest::default()
        }
    }

    /// Some key; all of them in as many requests.
    fn scattered(&self, number: u64) -> u64 {
        // A step that has no factor in common with the number of keys meets all of them.
        const STEPS: [u64; 3] = [7_368_787, 15_485_863, 32_452_843];
        let keys = self.load.keys;
        let step = STEPS.into_iter().find(|step| !keys.is_multiple_of(*step));
        (number % keys).wrapping_mul(step.unwrap_or(1)) % keys
    }
}

/// A lease and the stream that keeps it alive.
struct Lease {
    id: i64,
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    replies: Streaming<LeaseKeepAliveResponse>,
}

impl Lease {
    /// Seconds; longer than any run.
    const TTL: i64 = 3600;

    async fn grant(channel: Channel) -> Result<Self, Status> {
        let mut client = LeaseClient::new(channel);
        let request = LeaseGrantRequest { ttl: Self::TTL, ..LeaseGrantRequest::default() };
        let id = client.lease_grant(request).await?.into_inner().id;
        let (requests, outgoing) = mpsc::channel(1);
        let first = LeaseKeepAliveRequest { id };
        // Some servers answer a stream only once something has come on it.
        let _ = requests.send(first).await;
        let replies = client.lease_keep_alive(ReceiverStream::new(outgoing)).await?;
        let mut lease = Self { id, requests, replies: replies.into_inner() };
        lease.reply().await?;
        Ok(lease)
    }

    async fn keep_alive(&mut self) -> Result<(), Status> {
        let request = LeaseKeepAliveRequest { id: self.id };
        self.requests.send(request).await.map_err(|_| Status::unavailable("the stream has ended"))?;
        self.reply().await
    }

    async fn reply(&mut self) -> Result<(), Status> {
        match self.replies.message().await? {
            Some(reply) if reply.ttl > 0 => Ok(()),
            Some(_) => Err(Status::not_found("the lease is gone")),
            None => Err(Status::unavailable("the stream has ended")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use http_body_util::BodyExt;
    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use prost::Message;
    use tokio::net::TcpListener;

    use super::*;
    use crate::null_server::empty_reply;

    /// Answers the puts of one connection, and returns their keys when it has ended.
    async fn keys_put_at(listener: TcpListener) -> anyhow::Result<BTreeSet<Bytes>> {
        const MESSAGE_HEAD_BYTES: usize = 5;
        let keys = Arc::new(Mutex::new(BTreeSet::new()));
        let answer = service_fn(|request: http::Request<Incoming>| {
            let keys = keys.clone();
            async move {
                let body = request.into_body().collect().await?.to_bytes();
                keys.lock().insert(PutRequest::decode(&body[MESSAGE_HEAD_BYTES..])?.key);
                anyhow::Ok(empty_reply())
            }
        });
        let stream = TokioIo::new(listener.accept().await?.0);
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        // The client just goes away.
        let _ = server.serve_connection(stream, answer).await;
        Ok(std::mem::take(&mut keys.lock()))
    }

    /// Each ten seconds of a soak "over a million keys" put the same quarter of them, and each turn the same
    /// twentieth.
    #[tokio::test]
    async fn the_runs_of_a_series_come_to_all_keys() -> anyhow::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let endpoints = [listener.local_addr()?.to_string()];
        let load = Load {
            work: Work::Put,
            clients: 3,
            keys: 20,
            value_bytes: 0,
            rate: None,
            length: Length::Requests(5),
        };
        let client = async {
            let (channels, series) = (connect(&endpoints, 1).await?, Series::default());
            for _ in 0..4 {
                series.run(&channels, &load).await?;
            }
            Ok(())
        };
        let (keys, ()) = tokio::try_join!(keys_put_at(listener), client)?;
        assert_eq!(keys.len(), 20);
        Ok(())
    }

    #[test]
    fn requests_of_a_high_rate_wait_for_each_other_and_others_for_none() {
        let micros = Duration::from_micros;
        assert_eq!(wake_for(micros(777), 1_500.0), micros(777));
        for (due, wake) in [(0, 0), (1, 500), (499, 500), (501, 1_000), (1_250, 1_500)] {
            assert_eq!(wake_for(micros(due), 9_000.0), micros(wake));
        }
    }

    #[test]
    fn every_key_is_met_once_before_any_comes_again() {
        for keys in [1, 2, 999, 10_000, 7_368_787] {
            let shared = Shared {
                load: Load {
                    work: Work::Put,
                    clients: 1,
                    keys,
                    value_bytes: 0,
                    rate: None,
                    length: Length::Requests(0),
                },
                next: AtomicU64::new(0),
                earlier: 0,
                nodes: Nodes::default(),
                summary: Mutex::default(),
                started: Instant::now(),
            };
            let some = keys.min(10_000);
            let met: BTreeSet<u64> = (0..some).map(|number| shared.scattered(number)).collect();
            assert_eq!(met.len() as u64, some, "of {keys}");
            assert!(met.iter().all(|key| *key < keys));
        }
    }
}
