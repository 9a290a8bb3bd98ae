//! [`Connection`]: a client's path to a member, from tonic's generated clients straight into the member's
//! [`Router`].
//!
//! Requests and responses are framed as on a socket, and pass admission and the response budget. Only HTTP/2
//! is left out.

use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use kelson_member::testing::{ReplyBody, Router, calls};
use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::errors::ClientError;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use prost::DecodeError;
use tonic::Status;
use tonic::codegen::{Service, http};

use crate::history::{Outcome, Request, Response, convert};

/// A client's connection to one process lifetime of a member.
#[derive(Clone)]
pub struct Connection {
    pub router: Router,
    /// The common name of the client's certificate.
    pub user: &'static str,
    /// The member's end; `None` if each request counts as a connection of its own.
    pub link: Option<calls::Link>,
    /// How long the client leaves a response unread, which keeps its memory reserved.
    pub read_delay: Duration,
    /// Whether requests carry the metadata of etcd's Go client, so that a member which is unable to serve
    /// turns them away.
    pub is_go_client: bool,
}

impl Service<http::Request<tonic::body::Body>> for Connection {
    type Response = http::Response<ReplyBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<tonic::body::Body>) -> Self::Future {
        if self.is_go_client {
            for (name, value) in [("user-agent", "grpc-go/1.82.1"), ("client-api-version", "3.7")] {
                request.headers_mut().insert(name, http::HeaderValue::from_static(value));
            }
        }
        match &self.link {
            Some(link) => link.carry(&mut request),
            None => calls::present_certificate(&mut request, self.user),
        }
        let (response, read_delay) = (self.router.call(request), self.read_delay);
        Box::pin(async move {
            let response = response.await;
            if !read_delay.is_zero() {
                tokio::time::sleep(read_delay).await;
            }
            response
        })
    }
}

/// Sends `request` and waits for its outcome. Like etcd's Go client, it repeats a write that was denied
/// because its member had not learned yet that auth is enabled, which `is_auth_enabled` reports.
pub async fn answer(
    connection: &Connection,
    is_auth_enabled: impl Fn() -> bool,
    request: &Request,
) -> Outcome {
    loop {
        let was_enabled = is_auth_enabled();
        let outcome = answer_once(connection, request).await;
        match &outcome {
            Outcome::Failed { text, .. } | Outcome::Unknown { text, .. }
                if !was_enabled && text == ClientError::UserEmpty.text() => {}
            _ => return outcome,
        }
    }
}

async fn answer_once(connection: &Connection, request: &Request) -> Outcome {
    let kv = || KvClient::new(connection.clone());
    let lease = || LeaseClient::new(connection.clone());
    match request {
        Request::Range(range) => outcome(kv().range(pb::RangeRequest::from(range)).await, |reply| {
            convert::range(reply).map(Response::Range)
        }),
        Request::Put(put) => {
            outcome(kv().put(pb::PutRequest::from(put)).await, |reply| convert::put(reply).map(Response::Put))
        }
        Request::DeleteRange(delete) => {
            let reply = kv().delete_range(pb::DeleteRangeRequest::from(delete)).await;
            outcome(reply, |reply| convert::delete_range(reply).map(Response::DeleteRange))
        }
        Request::Txn(txn) => {
            outcome(kv().txn(pb::TxnRequest::from(txn)).await, |reply| convert::txn(reply).map(Response::Txn))
        }
        Request::Compact(compact) => {
            let reply = kv().compact(pb::CompactionRequest::from(compact)).await;
            outcome(reply, |reply| Ok(Response::Compact(convert::compact(reply))))
        }
        Request::LeaseGrant(grant) => {
            let reply = lease().lease_grant(pb::LeaseGrantRequest::from(grant)).await;
            outcome(reply, |reply| Ok(Response::LeaseGrant(convert::lease_grant(reply))))
        }
        Request::LeaseRevoke(id) => {
            let reply = lease().lease_revoke(pb::LeaseRevokeRequest::from(id)).await;
            outcome(reply, |reply| Ok(Response::LeaseRevoke(convert::lease_revoke(reply))))
        }
        Request::LeaseKeepAlive(id) => {
            let requests = futures::stream::iter([pb::LeaseKeepAliveRequest::from(id)]);
            match lease().lease_keep_alive(requests).await {
                Ok(replies) => renewal(replies.into_inner().message().await),
                Err(status) => convert::failure(&status),
            }
        }
        Request::LeaseTimeToLive(id) => {
            let reply = lease().lease_time_to_live(pb::LeaseTimeToLiveRequest::from(id)).await;
            outcome(reply, |reply| Ok(Response::LeaseTimeToLive(convert::lease_time_to_live(reply))))
        }
        Request::Admin(_) => unknown("clients of the simulation administer nothing"),
    }
}

/// Returns the outcome of a renewal, given the next item of its keepalive stream.
pub fn renewal(reply: Result<Option<pb::LeaseKeepAliveResponse>, Status>) -> Outcome {
    match reply {
        Ok(Some(reply)) => Outcome::Ok(Response::LeaseKeepAlive(convert::lease_keep_alive(reply))),
        Ok(None) => unknown("the stream ended"),
        Err(status) => convert::failure(&status),
    }
}

fn outcome<T>(
    result: Result<tonic::Response<T>, Status>,
    response: impl FnOnce(T) -> Result<Response, DecodeError>,
) -> Outcome {
    convert::outcome(result.map(tonic::Response::into_inner), response)
}

/// The outcome when nobody knows.
pub fn unknown(text: &str) -> Outcome {
    Outcome::Unknown { code: -1, text: text.to_owned() }
}
