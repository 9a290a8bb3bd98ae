//! The checks that precede every handler, in etcd's order: capability, learner, client version, leader.
//!
//! etcd's capability check cannot fail on a cluster that serves only API v3, so it has no code here.
//!
//! The credentials, the quota, the arguments and the size are checked afterwards, in that order. etcd checks
//! the arguments before the credentials. Watch and keepalive streams are checked before their first message.

use futures::FutureExt;
use futures::stream::BoxStream;
use http::{HeaderMap, HeaderName};
use kelson_raft::node::{InabilityCause, Node};
use kelson_shared::rpc::errors::ClientError;

use crate::api::services::ServiceContext;
use crate::api::services::failover::{leaderless_limit, unable_until};
use crate::rpc::grpc::{CLIENT_API_VERSION, end_with};

/// The metadata with which a call requires a leader. Source: etcd's `MetadataRequireLeaderKey`.
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// Whether a learner serves a call. One that runs with `--replica` serves all calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Learner {
    /// A learner serves the call.
    Serves,
    /// A learner refuses the call.
    Refuses,
}

impl From<bool> for Learner {
    fn from(serves: bool) -> Self {
        if serves { Self::Serves } else { Self::Refuses }
    }
}

/// What a stream that requires a leader needs of this member, in order to make progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// The member must apply the leader's log, so a stalled disk stops the stream too.
    Log,
    /// The member must only reach the leader, as for lease renewals.
    LeaderOnly,
    /// The member must only know a leader. The stream's service deals with a member that is unable to serve.
    KnownLeader,
}

/// Runs the checks of this module on a call. `learner` is whether a learner serves it.
pub(crate) fn admit(
    context: &ServiceContext,
    headers: &HeaderMap,
    learner: Learner,
) -> Result<(), ClientError> {
    let needs_leader = needs_leader(headers);
    if learner == Learner::Refuses || needs_leader {
        let status = context.node.status();
        if learner == Learner::Refuses && status.is_learner && !context.node.has_replica_flag() {
            return Err(ClientError::NotSupportedForLearner);
        }
        check_client_version(headers)?;
        if needs_leader && status.leader == 0 {
            return Err(ClientError::NoLeader);
        }
        return Ok(());
    }
    check_client_version(headers)
}

fn check_client_version(headers: &HeaderMap) -> Result<(), ClientError> {
    match headers.get(CLIENT_API_VERSION) {
        Some(version) if std::str::from_utf8(version.as_bytes()).is_err() => {
            Err(ClientError::InvalidClientApiVersion)
        }
        _ => Ok(()),
    }
}

/// Whether the caller requires a leader. Only the exact value `true`, and only the first one, counts.
pub(super) fn needs_leader(headers: &HeaderMap) -> bool {
    headers.get(HAS_LEADER).is_some_and(|value| value == "true")
}

/// If the caller requires a leader, ends `messages` once this member has had no leader for too long, or has
/// been unable to serve for as long. The client would otherwise wait on a stream that makes no progress.
pub(super) fn guard_stream<M: Send + 'static>(
    context: &ServiceContext,
    headers: &HeaderMap,
    needs: Needs,
    messages: BoxStream<'static, Result<M, ClientError>>,
) -> BoxStream<'static, Result<M, ClientError>> {
    if !needs_leader(headers) {
        return messages;
    }
    let (node, failover) = (context.node.clone(), context.shared.failover.clone());
    let end = async move {
        let unable_for_long = unable_until(&node, |state| {
            let stops_stream = match state.cause {
                InabilityCause::NoLeader => needs != Needs::KnownLeader,
                InabilityCause::StalledDisk => needs == Needs::Log,
                // The member may only be catching up over a slow link, and `no leader` makes kube-apiserver
                // list everything again.
                _ => false,
            };
            stops_stream.then(|| state.since + leaderless_limit(&node))
        });
        tokio::select! {
            biased;
            _ = unable_for_long, if failover.is_enabled() => failover.turn_away(ClientError::NoLeader),
            () = leaderless_for_long(&node) => ClientError::NoLeader,
        }
    };
    end_with(messages, end.boxed())
}

/// Resolves once this node has known no leader for three consecutive election timeouts.
async fn leaderless_for_long(node: &Node) {
    let timeout = leaderless_limit(node);
    let mut leaders = node.leader_changes();
    loop {
        if leaders.wait_for(|&(leader, _)| leader == 0).await.is_err() {
            // The node has stopped, and its streams end for that reason.
            return std::future::pending().await;
        }
        let back = leaders.wait_for(|&(leader, _)| leader != 0);
        if tokio::time::timeout(timeout, back).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_first_value_asks_for_a_leader() {
        let mut headers = HeaderMap::new();
        assert!(!needs_leader(&headers));
        headers.append("hasleader", "TRUE".parse().expect("valid value"));
        headers.append("hasleader", "true".parse().expect("valid value"));
        assert!(!needs_leader(&headers));
        headers.insert("hasleader", "true".parse().expect("valid value"));
        assert!(needs_leader(&headers));
    }

    #[test]
    fn client_version_must_be_utf8_when_given() {
        let mut headers = HeaderMap::new();
        assert_eq!(check_client_version(&headers), Ok(()));
        let version = |bytes: &[u8]| http::HeaderValue::from_bytes(bytes).expect("valid value");
        headers.insert("client-api-version", version(b"3.7"));
        assert_eq!(check_client_version(&headers), Ok(()));
        headers.insert("client-api-version", version(b"\xff\xfe"));
        assert_eq!(check_client_version(&headers), Err(ClientError::InvalidClientApiVersion));
    }
}
