//! [`Apiserver`]: the requests of a lightly loaded kube-apiserver for one resource, sent without an
//! apiserver.
//!
//! They differ from the other workloads in ways that decide which code of a member runs. Each write is a lone
//! transaction, and most reach a follower. The values compress. Every member has a watcher that asks for
//! previous values. The client also answers received data with an HTTP/2 PING, as grpc-go does to estimate
//! the bandwidth.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use h2::{Ping, PingPong};
use kelson_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::calls::kv;
use super::txn::{self, Write};
use super::values::Values;
use super::watchers::{Watchers, watch_prefix};
use crate::client::connection::Channel;
use crate::client::timer::Timer;

/// The number of objects that exist at any time.
const OBJECTS: usize = 100;

/// The sizes of the objects in turn, in bytes. They are those of a node's lease, a ConfigMap and a pod.
const OBJECT_BYTES: [usize; 5] = [600, 1200, 600, 1200, 4000];

/// A client with one connection to each member. It sends one request at a time.
pub(crate) struct Apiserver {
    prefix: &'static str,
    connections: Vec<Connection>,
    /// The key and the revision of each object. The one that was written last is at the back.
    objects: VecDeque<(Bytes, i64)>,
    /// The number of requests so far.
    requests: usize,
    /// The watchers and the senders of pings. They end only if they fail.
    tasks: JoinSet<anyhow::Result<()>>,
}

struct Connection {
    channel: Channel,
    /// Notified for each response and event.
    received: Arc<Notify>,
}

impl Apiserver {
    /// Connects to `endpoints`, watches `prefix` on each, and creates the objects below it.
    pub(crate) async fn start(endpoints: &[String], prefix: &'static str) -> anyhow::Result<Self> {
        let (mut connections, mut tasks) = (Vec::new(), JoinSet::new());
        for endpoint in endpoints {
            let opened = Channel::open_with_pings(endpoint).await;
            let (channel, pings) = opened.map_err(anyhow::Error::from_boxed)?;
            let watcher = WatchCreateRequest { prev_kv: true, ..watch_prefix(prefix, 0) };
            let received = Arc::new(Notify::new());
            tasks.spawn(take_events(Watchers::create(&channel, [watcher]).await?, received.clone()));
            tasks.spawn(send_pings(pings, received.clone()));
            connections.push(Connection { channel, received });
        }
        let mut apiserver = Self { prefix, connections, objects: VecDeque::new(), requests: 0, tasks };
        for _ in 0..OBJECTS {
            apiserver.create().await?;
        }
        Ok(apiserver)
    }

    /// Sends creates, updates, linearizable gets and deletes in turn for `time`, at `rate` per second or
    /// without a pause. Returns their number. Any failed request or canceled watch is an error.
    pub(crate) async fn run(&mut self, rate: Option<f64>, time: Duration) -> anyhow::Result<u64> {
        let (start, mut timer, mut sent) = (Instant::now(), Timer::new()?, 0_u32);
        loop {
            let due = match rate {
                Some(rate) => start + Duration::from_secs_f64(f64::from(sent) / rate),
                None => Instant::now(),
            };
            if due >= start + time {
                break;
            }
            timer.sleep_until(due).await?;
            match self.requests % 4 {
                0 => self.create().await?,
                1 => self.update().await?,
                2 => self.get().await?,
                _ => self.delete().await?,
            }
            sent += 1;
        }
        while let Some(ended) = self.tasks.try_join_next() {
            ended??;
        }
        Ok(sent.into())
    }

    async fn create(&mut self) -> anyhow::Result<()> {
        let key = Bytes::from(format!("{}object-{}", self.prefix, self.requests));
        self.put(key, 0).await
    }

    async fn update(&mut self) -> anyhow::Result<()> {
        let (key, revision) = self.objects.pop_front().context("no object is left")?;
        self.put(key, revision).await
    }

    async fn get(&mut self) -> anyhow::Result<()> {
        let (key, revision) = self.objects.front().cloned().context("no object is left")?;
        let request = RangeRequest { key, ..RangeRequest::default() };
        let connection = self.next_connection();
        let response = kv(&connection.channel).range(request).await?;
        connection.received.notify_one();
        let found = txn::revision_of(&response.get_ref().kvs)?;
        anyhow::ensure!(found == revision, "a get found revision {found} instead of {revision}");
        Ok(())
    }

    async fn delete(&mut self) -> anyhow::Result<()> {
        let (key, revision) = self.objects.pop_front().context("no object is left")?;
        self.write(&key, revision, Write::Delete).await.map(drop)
    }

    async fn put(&mut self, key: Bytes, revision: i64) -> anyhow::Result<()> {
        let value = Values::Compressible.generate(OBJECT_BYTES[self.requests % OBJECT_BYTES.len()]);
        let written = self.write(&key, revision, Write::Put(value.into(), 0)).await?;
        self.objects.push_back((key, written));
        Ok(())
    }

    /// Writes `key`, which must be at `revision`, and returns the revision of the write.
    async fn write(&mut self, key: &Bytes, revision: i64, write: Write) -> anyhow::Result<i64> {
        let connection = self.next_connection();
        let response = kv(&connection.channel).txn(txn::if_unchanged(key, revision, write)).await?;
        connection.received.notify_one();
        let (has_succeeded, written) = txn::outcome(response.get_ref())?;
        anyhow::ensure!(has_succeeded, "a write met a conflict");
        Ok(written)
    }

    fn next_connection(&mut self) -> &Connection {
        self.requests += 1;
        &self.connections[self.requests % self.connections.len()]
    }
}

async fn take_events(mut watchers: Watchers, received: Arc<Notify>) -> anyhow::Result<()> {
    loop {
        watchers.next().await?;
        received.notify_one();
    }
}

/// Sends a ping after data has been `received`, with at most one unanswered.
async fn send_pings(mut pings: PingPong, received: Arc<Notify>) -> anyhow::Result<()> {
    loop {
        received.notified().await;
        pings.ping(Ping::opaque()).await?;
    }
}
