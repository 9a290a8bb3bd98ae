//! [`Watchers`]: one watch per resource, like those that feed kube-apiserver's watch caches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use kelson_proto::etcdserverpb::watch_client::WatchClient;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use kelson_proto::mvccpb::Event;
use kelson_proto::mvccpb::event::EventType;
use prost::Message;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::api::{Api, RESOURCES, range_of};
use crate::client::balancer::{Effect, is_retried};
use crate::client::connection::Channel;
use crate::stats::latency::Summary;

/// Resources of which nothing is heard: the other built-in ones, and those of two hundred custom definitions.
const QUIET_RESOURCES: usize = 266;
/// While somebody waits for a read from the cache, the apiserver asks so often how far its watch is.
const PROGRESS_PERIOD: Duration = Duration::from_millis(100);

/// All watches of an apiserver.
pub struct Watchers {
    streams: JoinSet<anyhow::Result<Summary>>,
    ended: tokio::sync::watch::Sender<bool>,
    /// The longest delay of an event since [`Watchers::take_delay`], in milliseconds.
    delay_ms: Arc<AtomicU64>,
}

impl Watchers {
    /// Opens them and returns when they have been confirmed.
    pub async fn open(api: &Arc<Api>) -> anyhow::Result<Self> {
        let mut watchers = Self {
            streams: JoinSet::new(),
            ended: tokio::sync::watch::Sender::new(false),
            delay_ms: Arc::default(),
        };
        let quiet = (0..QUIET_RESOURCES).map(|number| format!("/registry/example.com/resource-{number:03}/"));
        let resources = RESOURCES.into_iter().map(str::to_owned).chain(quiet);
        let next = api.probe().await? + 1;
        for resource in resources {
            let watch = Watch::open(api, resource, next).await?;
            let (ended, delay_ms) = (watchers.ended.subscribe(), watchers.delay_ms.clone());
            watchers.streams.spawn(receive(api.clone(), watch, ended, delay_ms));
        }
        Ok(watchers)
    }

    /// Returns the longest delay of an event since the last call.
    pub fn take_delay(&self) -> Duration {
        Duration::from_millis(self.delay_ms.swap(0, Ordering::Relaxed))
    }

    /// Closes them. Returns how long after its write was due each event arrived. A busy watch that a
    /// compaction has canceled counts as an error.
    pub async fn end(mut self) -> anyhow::Result<Summary> {
        self.ended.send_replace(true);
        let mut sum = Summary::default();
        while let Some(done) = self.streams.join_next().await {
            sum.add(&done??);
        }
        Ok(sum)
    }
}

/// The stream of one resource.
struct Watch {
    resource: String,
    /// The first revision whose events have not arrived.
    next: i64,
    requests: mpsc::Sender<WatchRequest>,
    replies: Streaming<WatchResponse>,
}

impl Watch {
    /// Watches `resource` from the revision `next`, on any member.
    async fn open(api: &Api, resource: String, next: i64) -> Result<Self, Status> {
        let attempt = |channel| Self::open_on(channel, &resource, next);
        api.balancer().call(Effect::Repeatable, attempt).await
    }

    async fn open_on(channel: Channel, resource: &str, next: i64) -> Result<Self, Status> {
        let all = range_of(resource);
        let create = WatchCreateRequest {
            key: all.key,
            range_end: all.range_end,
            start_revision: next,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let (requests, outgoing) = mpsc::channel(1);
        let queued = requests.try_send(request(RequestUnion::CreateRequest(create)));
        queued.expect("the channel is empty");
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let mut replies = client.watch(ReceiverStream::new(outgoing)).await?.into_inner();
        let reply = replies.message().await?;
        let reply = reply.ok_or_else(|| Status::unavailable("the stream has ended"))?;
        if !reply.created || reply.canceled {
            return Err(Status::aborted(format!("not created: {}", reply.cancel_reason)));
        }
        Ok(Self { resource: resource.to_owned(), next, requests, replies })
    }
}

fn request(union: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(union) }
}

async fn receive(
    api: Arc<Api>,
    mut watch: Watch,
    mut ended: tokio::sync::watch::Receiver<bool>,
    delay_ms: Arc<AtomicU64>,
) -> anyhow::Result<Summary> {
    let mut sum = Summary::default();
    let mut progress = tokio::time::interval(PROGRESS_PERIOD);
    let mut is_busy = false;
    loop {
        let reply = tokio::select! {
            reply = watch.replies.message() => Some(reply),
            _ = progress.tick(), if is_busy => None,
            _ = ended.wait_for(|ended| *ended) => return Ok(sum),
        };
        let reply = match reply {
            Some(Ok(Some(reply))) => reply,
            Some(Err(status)) if !is_retried(&status, Effect::Repeatable) => return Err(status.into()),
            Some(_) => {
                watch = Watch::open(&api, watch.resource, watch.next).await?;
                continue;
            }
            None => {
                // If the queue is full a request is pending, and if it is closed the replies say why.
                let _ =
                    watch.requests.try_send(request(RequestUnion::ProgressRequest(WatchProgressRequest {})));
                continue;
            }
        };
        if reply.compact_revision > 0 {
            // kube-apiserver lists the resource again. That is harmless for a quiet one, which resumes at an
            // old revision.
            if is_busy {
                println!("the watch of {} was compacted at revision {}", watch.resource, watch.next);
                sum.errors += 1;
            }
            watch = Watch::open(&api, watch.resource, api.probe().await? + 1).await?;
            continue;
        }
        anyhow::ensure!(
            !reply.canceled,
            "the watch of {} was canceled at revision {}: {}",
            watch.resource,
            watch.next,
            reply.cancel_reason
        );
        if reply.events.is_empty() {
            watch.next = watch.next.max(reply.header.map_or(0, |header| header.revision) + 1);
        }
        // Of what never changes nobody reads.
        is_busy |= !reply.events.is_empty();
        for event in &reply.events {
            let event = Event::decode(event.clone())?;
            let pair = event.kv.context("an event without a pair")?;
            watch.next = pair.mod_revision + 1;
            if event.r#type == i32::from(EventType::Put)
                && let Some(age) = api.age(&pair.value)
            {
                sum.took(age);
                delay_ms.fetch_max(age.as_millis() as u64, Ordering::Relaxed);
            }
        }
    }
}
