//! The Watch service: connects a client's stream to the [watch hub](crate::watch), which does the rest.
//!
//! There is no task per stream: polling the response body forwards requests and yields responses. If a client
//! stops reading responses, its requests are not read either.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_storage::auth::Auth;

use super::Call;
use super::access::Verdict;
use super::watch_move::{Moves, moved_starts, time_to_move};
use crate::rpc::Rpc;
use crate::rpc::grpc::repeated::RepeatedField;
use crate::rpc::woken::when_woken;
use crate::security::auth::Identity;
use crate::watch::{Client, Library, REASON_NEW_PASSWORD, WatchRequests, WatchResponses, is_denial};

/// Serves one watch stream of a client that uses `library`. When the client closes its side, its watchers go
/// on.
pub(crate) fn watch(
    library: Library,
    moves: Moves,
    call: Call,
    requests: impl Stream<Item = Result<pb::WatchRequest, ClientError>> + Send + Unpin + 'static,
) -> BoxStream<'static, Result<pb::WatchResponse, ClientError>> {
    let credentials = call.caller.credentials.as_ref();
    let peer = credentials.and_then(|credentials| credentials.peer());
    let remote = peer.and_then(|peer| peer.address());
    let client = Client { remote, library };
    let (hub, responses) = call.watch_hub.open_stream_from(client).split();
    if let Some(starts) = moved_starts(&call, moves) {
        hub.expect_moved(starts);
    }
    Box::pin(WatchSession {
        may_log_in: library == Library::EtcdClient && !call.reader().is_auth_enabled(),
        moving: (moves != Moves::Never)
            .then(|| when_woken(time_to_move(call.clone(), moves, hub.clone()).boxed())),
        requests: Some(when_woken(forward_requests(call, client, requests, hub).boxed())),
        responses,
        library,
        ended: false,
    })
}

/// Removes the events from a long response, to be encoded in chunks. A response holds a whole revision, of
/// any size, and its events are shared with other watchers.
pub(crate) fn detach_events(response: &mut pb::WatchResponse) -> RepeatedField {
    const EVENTS_FIELD: u32 = 11;
    RepeatedField::new(EVENTS_FIELD, std::mem::take(&mut response.events))
}

/// Forwards a stream's requests to the hub until the client closes its side. An error ends the stream.
///
/// Each create request is authorized first. A denial normally cancels only that watcher.
async fn forward_requests(
    call: Call,
    client: Client,
    mut requests: impl Stream<Item = Result<pb::WatchRequest, ClientError>> + Unpin,
    hub: WatchRequests,
) -> Result<(), ClientError> {
    // The last user that the stream's token identified. A token identifies no user while auth is disabled.
    let mut user = None;
    while let Some(request) = requests.next().await {
        let request = request?;
        let Some(RequestUnion::CreateRequest(create)) = request.request_union else {
            hub.request(request).await.map_err(|_stopped| ClientError::Stopped)?;
            continue;
        };
        let (actor, permission) = Box::pin(judge_create(&call, &create)).await;
        let reuses_stream =
            client.library == Library::EtcdClient || client.is_proxy(create.prev_kv, create.progress_notify);
        let forwarded = match permission {
            Ok(()) => {
                user = actor.or(user);
                hub.create_as(user.clone(), create).await
            }
            // The token was valid earlier. etcd's client and proxy reuse a stream while it has a watcher, so
            // all their new watchers would be denied. Unavailable makes them open another stream.
            Err(ClientError::InvalidAuthToken) if user.is_some() && reuses_stream => {
                return Err(token_has_ended());
            }
            Err(error) => hub.deny_create(create, cancel_reason(&error)).await,
        };
        forwarded.map_err(|_stopped| ClientError::Stopped)?;
    }
    Ok(())
}

/// Verifies the stream's credentials again, and requires READ on the watched range.
async fn judge_create(call: &Call, create: &pb::WatchCreateRequest) -> Verdict {
    let _span = call.caller.span.operation("", create);
    // The hub reads an empty key as the lowest one.
    let key = if create.key.is_empty() { &[0][..] } else { &create.key };
    let decide = |auth: &Auth, identity: &Identity| {
        if identity.is_outdated {
            return Err(ClientError::AuthOldRevision);
        }
        Ok(auth.rights(identity.actor.as_ref())?.read(key, &create.range_end)?)
    };
    call.judge_message(Rpc::Watch, create, true, decide).await
}

/// Returns the error that makes etcd's Go client and its proxy resume their watchers on a new stream.
fn token_has_ended() -> ClientError {
    let text = "etcdserver: the auth token has ended; open a new watch stream";
    ClientError::other(Code::Unavailable, text)
}

/// Formats a denial as Go prints a gRPC error. Go clients compare the text to decide whether to log in again.
fn cancel_reason(error: &ClientError) -> String {
    format!("rpc error: code = {:?} desc = {error}", error.code())
}

struct WatchSession {
    /// None once the client has closed its side.
    requests: Option<BoxFuture<'static, Result<(), ClientError>>>,
    responses: WatchResponses,
    library: Library,
    /// Resolves when the client should move to another member. It is polled only once all queued responses
    /// are sent.
    moving: Option<BoxFuture<'static, ClientError>>,
    /// Whether the client may have a password that it could not use, because auth was disabled when it opened
    /// the stream. A denial then ends the stream with Unavailable, so that the client logs in and resumes all
    /// its watchers.
    may_log_in: bool,
    ended: bool,
}

impl WatchSession {
    /// What ends the stream; none as long as it goes on.
    fn poll_requests(&mut self, cx: &mut Context<'_>) -> Option<ClientError> {
        match self.requests.as_mut()?.poll_unpin(cx) {
            Poll::Pending => None,
            Poll::Ready(Ok(())) => {
                self.requests = None;
                None
            }
            Poll::Ready(Err(error)) => Some(error),
        }
    }
}

impl Stream for WatchSession {
    type Item = Result<pb::WatchResponse, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let error = match self.poll_requests(cx) {
            Some(error) => error,
            None => match self.responses.poll_next_unpin(cx) {
                Poll::Pending => match &mut self.moving {
                    Some(moving) => ready!(moving.poll_unpin(cx)),
                    None => return Poll::Pending,
                },
                Poll::Ready(Some(response)) if response.cancel_reason == REASON_NEW_PASSWORD => {
                    match self.library {
                        Library::EtcdClient | Library::BareGo => token_has_ended(),
                        Library::Other => ClientError::InvalidAuthToken,
                    }
                }
                Poll::Ready(Some(response)) if self.may_log_in && is_denial(&response.cancel_reason) => {
                    ClientError::other(
                        Code::Unavailable,
                        "etcdserver: auth has been enabled; open a new watch stream",
                    )
                }
                Poll::Ready(Some(response)) => return Poll::Ready(Some(Ok(response))),
                // The hub ends streams only when the member stops.
                Poll::Ready(None) => ClientError::Stopped,
            },
        };
        self.ended = true;
        Poll::Ready(Some(Err(error)))
    }
}
