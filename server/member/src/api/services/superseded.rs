//! Refuses the local reads, and ends the watches, of a read replica whose voters were replaced by a restore
//! ([`Node::is_superseded`]). Logins, status requests and snapshots still work, so that an operator can save
//! the replica's data.

use futures::FutureExt;
use futures::stream::BoxStream;
use kelson_raft::node::Node;
use kelson_shared::rpc::errors::{ClientError, Code};

use crate::rpc::grpc::end_with;

const TEXT: &str =
    "etcdserver: another cluster has replaced the voters of this replica, so its data is outdated";

/// Fails if `node` is superseded. After this error, etcd's Go client repeats the read on its next endpoint.
pub(crate) fn check(node: &Node) -> Result<(), ClientError> {
    match node.is_superseded() {
        true => Err(ClientError::other(Code::Unavailable, TEXT)),
        false => Ok(()),
    }
}

/// Ends `responses` once `node` is superseded.
///
/// After `Unavailable`, etcd's Go client would resume its watchers without telling the application. If the
/// replica is its only endpoint, they would stay silent forever.
pub(crate) fn guard_stream<M: Send + 'static>(
    node: &Node,
    responses: BoxStream<'static, Result<M, ClientError>>,
) -> BoxStream<'static, Result<M, ClientError>> {
    let Some(mut superseded) = node.superseded_changes() else {
        return responses;
    };
    let end = async move {
        if superseded.wait_for(|superseded| *superseded).await.is_err() {
            // The node has stopped, and its streams end for that reason.
            return std::future::pending().await;
        }
        ClientError::other(Code::FailedPrecondition, TEXT)
    };
    end_with(responses, end.boxed())
}
