//! [`Watchers`]: the client side of one Watch stream, which checks the events that it counts.

use std::collections::HashMap;

use anyhow::{Context, ensure};
use kelson_proto::etcdserverpb::watch_client::WatchClient;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use kelson_proto::mvccpb::Event;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::calls::prefix_end;
use crate::client::connection::Channel;

/// Returns a watcher of `prefix` from `start_revision`, or from the next revision if that is 0.
pub(crate) fn watch_prefix(prefix: &'static str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: prefix.into(),
        range_end: prefix_end(prefix),
        start_revision,
        ..WatchCreateRequest::default()
    }
}

/// Returns a watcher like [`watch_prefix`] that also receives previous values, as those of kube-apiserver do.
pub(crate) fn watch_with_previous(prefix: &'static str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { prev_kv: true, ..watch_prefix(prefix, start_revision) }
}

/// The watchers of one stream. Dropping them closes the stream.
pub(crate) struct Watchers {
    count: usize,
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watchers {
    /// Opens a stream and requests `watchers`, without waiting until they are created.
    pub(crate) async fn open(
        channel: &Channel,
        watchers: impl IntoIterator<Item = WatchCreateRequest>,
    ) -> anyhow::Result<Self> {
        let watchers: Vec<WatchCreateRequest> = watchers.into_iter().collect();
        let count = watchers.len();
        // etcd sends the response headers with the first response, so the requests are queued before the
        // call.
        let (requests, queued) = mpsc::channel(count);
        for watcher in watchers {
            let request_union = Some(RequestUnion::CreateRequest(watcher));
            requests.try_send(WatchRequest { request_union })?;
        }
        let mut client = WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let responses = client.watch(ReceiverStream::new(queued)).await?.into_inner();
        Ok(Self { count, requests, responses })
    }

    /// Opens a stream, and waits until `watchers` are created. None of them may have past events.
    pub(crate) async fn create(
        channel: &Channel,
        watchers: impl IntoIterator<Item = WatchCreateRequest>,
    ) -> anyhow::Result<Self> {
        let mut stream = Self::open(channel, watchers).await?;
        for _ in 0..stream.count {
            ensure!(stream.next().await?.created, "a watcher was not created");
        }
        Ok(stream)
    }

    /// Sends `request`, and returns the next response.
    pub(crate) async fn call(&mut self, request: RequestUnion) -> anyhow::Result<WatchResponse> {
        let request_union = Some(request);
        self.requests.send(WatchRequest { request_union }).await?;
        self.responses.message().await?.context("the watch has ended")
    }

    /// Returns the next response, or an error if it cancels a watcher. The future is cancel safe.
    pub(crate) async fn next(&mut self) -> anyhow::Result<WatchResponse> {
        let response = self.responses.message().await?.context("the watch has ended")?;
        ensure!(!response.canceled, "a watcher was canceled: {response:?}");
        Ok(response)
    }

    /// Waits until every watcher has received exactly `each` events, and returns the last event.
    pub(crate) async fn receive(&mut self, each: usize) -> anyhow::Result<Event> {
        let (mut received, mut complete) = (HashMap::<i64, usize>::new(), 0);
        loop {
            let mut response = self.next().await?;
            let total = received.entry(response.watch_id).or_default();
            *total += response.events.len();
            ensure!(*total <= each, "a watcher has {total} events instead of {each}");
            if let Some(last) = response.events.pop().filter(|_| *total == each) {
                complete += 1;
                if complete == self.count {
                    return Ok(Event::decode(last)?);
                }
            }
        }
    }
}
