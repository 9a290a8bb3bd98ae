//! The `grpc.health.v1` service. The server as a whole (the empty service name) reports SERVING unless its
//! disk is stalled or it is a superseded replica; no other name is registered.
//!
//! A client with health checking then moves to another member, as it does while etcd defragments. The loss of
//! the quorum changes nothing, as in etcd: all members would report it, and such a client would lose
//! serializable reads too.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use kelson_proto::health::health_check_response::ServingStatus;
use kelson_proto::health::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};
use kelson_raft::node::Node;
use kelson_shared::rpc::errors::ClientError;

use super::{Call, Member};

/// Time between two checks for a Watch stream. A stall takes longer than this to be detected.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

fn reply(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

fn status(node: &Node) -> ServingStatus {
    let is_stalled = node.health(node.id()).is_some_and(|health| health.stall.is_some());
    if is_stalled || node.is_superseded() { ServingStatus::NotServing } else { ServingStatus::Serving }
}

/// Whether the named service serves.
pub(crate) async fn check(
    member: &Member,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, ClientError> {
    if request.service.is_empty() {
        Ok(reply(status(&member.node)))
    } else {
        Err(ClientError::UnknownService)
    }
}

/// Lists every service with its status.
pub(crate) async fn list(member: &Member, _: HealthListRequest) -> Result<HealthListResponse, ClientError> {
    let statuses = [(String::new(), reply(status(&member.node)))].into();
    Ok(HealthListResponse { statuses })
}

/// Streams whether the named service serves: immediately, and at each change. The stream never ends.
pub(crate) async fn watch(
    call: Call,
    request: HealthCheckRequest,
) -> Result<BoxStream<'static, Result<HealthCheckResponse, ClientError>>, ClientError> {
    if !request.service.is_empty() {
        let unknown = stream::iter([Ok(reply(ServingStatus::ServiceUnknown))]);
        return Ok(unknown.chain(stream::pending()).boxed());
    }
    let changes = stream::unfold((call, None), |(call, sent)| async move {
        loop {
            let status = status(&call.node);
            if sent != Some(status) {
                return Some((Ok(reply(status)), (call, Some(status))));
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    });
    Ok(changes.boxed())
}
