//! Election's Observe RPC: streams the leader's value, each change to it, and then the next leader's.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use kelson_proto::etcdserverpb as pb;
use kelson_proto::mvccpb::event::EventType;
use kelson_proto::mvccpb::{Event, KeyValue};
use kelson_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use kelson_shared::rpc::errors::ClientError;
use prost::Message;

use super::wait_queue;
use crate::api::services::{Call, kv};
use crate::watch::{REASON_NEW_PASSWORD, WatchResponses};

/// Tells who leads, from now on. Waits while nobody does; ends when the watch below it ends. The first read
/// precedes the stream, so that a denial is the outcome of the call, which the audit log records.
pub(crate) async fn observe(
    call: Call,
    request: LeaderRequest,
) -> Result<BoxStream<'static, Result<LeaderResponse, ClientError>>, ClientError> {
    let prefix = wait_queue::prefix_of(&request.name);
    let first_read = kv::range(&call, wait_queue::oldest(&prefix)).await;
    let observer = Observer {
        call,
        prefix,
        first_read: Some(first_read.map_err(ClientError::without_code)?),
        followed: None,
        changes: VecDeque::new(),
    };
    let replies = stream::unfold(Some(observer), |observer| async move {
        let mut observer = observer?;
        match observer.next().await {
            Ok(Some(reply)) => Some((Ok(reply), Some(observer))),
            Ok(None) => None,
            Err(error) => Some((Err(error.without_code()), None)),
        }
    });
    Ok(replies.boxed())
}

struct Observer {
    call: Call,
    prefix: Bytes,
    /// The oldest key below the prefix when the call began, until the search for the first leader takes it.
    first_read: Option<pb::RangeResponse>,
    /// The watch on the key of the present leader; none while looking for one.
    followed: Option<WatchResponses>,
    /// Values of the present leader that have not been told.
    changes: VecDeque<LeaderResponse>,
}

impl Observer {
    async fn next(&mut self) -> Result<Option<LeaderResponse>, ClientError> {
        loop {
            if let Some(change) = self.changes.pop_front() {
                return Ok(Some(change));
            }
            match &mut self.followed {
                None => return self.find_leader().await,
                Some(watch) => {
                    let Some(response) = next_of(watch).await? else {
                        return Ok(None);
                    };
                    self.follow(response)?;
                }
            }
        }
    }

    /// Takes in what happened to the leader's key.
    fn follow(&mut self, response: pb::WatchResponse) -> Result<(), ClientError> {
        for event in &response.events {
            let Some(kv) = put_by(event)? else {
                self.followed = None;
                return Ok(());
            };
            self.changes.push_back(LeaderResponse { header: response.header, kv: kv.encode_to_vec().into() });
        }
        Ok(())
    }

    async fn find_leader(&mut self) -> Result<Option<LeaderResponse>, ClientError> {
        let read = match self.first_read.take() {
            Some(read) => read,
            None => kv::range(&self.call, wait_queue::oldest(&self.prefix)).await?,
        };
        let revision = wait_queue::revision_of(read.header.as_ref());
        let Some(encoded) = read.kvs.into_iter().next() else {
            return self.wait_for_leader(revision).await;
        };
        let key = wait_queue::pair(&encoded)?.key;
        self.follow_from(key, revision + 1)?;
        Ok(Some(LeaderResponse { header: read.header, kv: encoded }))
    }

    /// Nobody led as of `revision`: the first put below the prefix makes a leader.
    async fn wait_for_leader(&mut self, revision: i64) -> Result<Option<LeaderResponse>, ClientError> {
        let mut watch = wait_queue::watch_puts_below(&self.call, &self.prefix, revision + 1)?;
        while let Some(response) = next_of(&mut watch).await? {
            let Some(event) = response.events.first() else {
                continue;
            };
            let Some(kv) = put_by(event)? else {
                continue;
            };
            self.follow_from(kv.key.clone(), kv.mod_revision + 1)?;
            let header =
                response.header.map(|header| pb::ResponseHeader { revision: kv.mod_revision, ..header });
            return Ok(Some(LeaderResponse { header, kv: kv.encode_to_vec().into() }));
        }
        Ok(None)
    }

    fn follow_from(&mut self, key: Bytes, revision: i64) -> Result<(), ClientError> {
        let create = pb::WatchCreateRequest { key, start_revision: revision, ..Default::default() };
        self.followed = Some(wait_queue::watch_from(&self.call, create)?);
        Ok(())
    }
}

/// Returns the next response of a watch; `None` once a compaction or the hub has ended it.
async fn next_of(watch: &mut WatchResponses) -> Result<Option<pb::WatchResponse>, ClientError> {
    match watch.next().await {
        Some(response) if response.cancel_reason == REASON_NEW_PASSWORD => Err(ClientError::InvalidAuthToken),
        // The hub gives a valid watch no other reason.
        Some(response) if !response.cancel_reason.is_empty() => Err(ClientError::PermissionDenied),
        response => Ok(response.filter(|response| !response.canceled)),
    }
}

/// The pair that an event put; none for a deletion.
fn put_by(event: &Bytes) -> Result<Option<KeyValue>, ClientError> {
    let event = Event::decode(event.clone()).map_err(|error| {
        tracing::error!(%error, "failed to decode an event");
        ClientError::other(kelson_shared::rpc::errors::Code::Internal, "etcdserver: unreadable event")
    })?;
    let is_put = event.r#type() == EventType::Put;
    Ok(if is_put { event.kv } else { None })
}
