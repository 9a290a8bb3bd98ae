//! Asks the other members whether the quorum is really lost, before a new cluster is forced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use kelson_proto::peer::ClusterReply;
use kelson_storage::revision::LogPosition;

use super::force::Survivor;
use crate::config::NodeConfig;
use crate::membership::join::{Standby, describe};
use crate::network::release::OlderPeer;
use crate::network::transport::{Listener, Transport};

/// A member of this cluster that has responded.
struct Response {
    url: String,
    /// `None` for a URL that only `--initial-cluster` lists.
    id: Option<u64>,
    cluster: ClusterReply,
}

/// Returns why forcing is needless or loses acknowledged writes, if the other members' responses show that.
///
/// Meanwhile this member responds on `listeners` with a description without members. Of several members that
/// start with the flag, each then finds those that have bound their ports before it.
pub(super) async fn objection_to(
    survivor: &Survivor,
    config: &NodeConfig,
    transport: &dyn Transport,
    listeners: &mut [Box<dyn Listener>],
) -> Option<String> {
    if survivor.membership.nodes().count() == 1 {
        return None;
    }
    // A dial, a TLS handshake and the peer's read barrier.
    let timeout = 4 * config.election_timeout + Duration::from_secs(1);
    let ask = async |(url, id): (String, Option<u64>)| {
        let cluster = match tokio::time::timeout(timeout, describe(transport, &url)).await.ok()? {
            Ok(cluster) => cluster,
            // A member that is too old cannot be asked, and may belong to a quorum.
            Err(error) => {
                let older = OlderPeer::of(&error).filter(|older| older.cluster_id == config.cluster_id)?;
                return Some(Err(format!("{url} is running, on Kelson {}", older.release)));
            }
        };
        // A member that has lost its data, and waits to be admitted, has applied nothing.
        (cluster.cluster_id == config.cluster_id && cluster.applied > 0).then_some(Ok(Response {
            url,
            id,
            cluster,
        }))
    };
    let standby = Standby { cluster_id: config.cluster_id, member_id: config.id, timeout };
    let own = ClusterReply {
        cluster_id: config.cluster_id,
        applied: survivor.last.index,
        ..ClusterReply::default()
    };
    let responding = async {
        join_all(listeners.iter_mut().map(|listener| standby.describe(listener.as_mut(), &own))).await;
        std::future::pending().await
    };
    let responses = tokio::select! {
        biased;
        responses = join_all(peers(survivor, config).into_iter().map(ask)) => responses,
        never = responding => never,
    };
    match responses.into_iter().flatten().collect::<Result<Vec<_>, _>>() {
        Ok(responses) => objection(survivor, config.id, &responses),
        Err(objection) => Some(objection),
    }
}

/// Returns the URLs to ask, with their members' ids. `--initial-cluster` can be newer than this member's log.
fn peers(survivor: &Survivor, config: &NodeConfig) -> BTreeMap<String, Option<u64>> {
    let listed = config.names_by_url.keys().map(|url| (url.clone(), None));
    let members = survivor.membership.nodes();
    let known = members.flat_map(|(id, node)| node.urls.iter().map(|url| (url.clone(), Some(*id))));
    let mut peers: BTreeMap<_, _> = listed.chain(known).collect();
    peers.retain(|url, member| *member != Some(config.id) && !config.advertised_urls.contains(url));
    peers
}

/// Returns why member `id` must not be forced, given the `responses` of the others.
fn objection(survivor: &Survivor, id: u64, responses: &[Response]) -> Option<String> {
    if let Some(Response { url, .. }) = responses.iter().find(|response| response.cluster.is_current) {
        return Some(format!("the cluster is running with a quorum, as {url} has confirmed"));
    }
    let members = || responses.iter().filter(|response| response.id.is_some());
    if let Some(Response { url, .. }) = members().find(|response| response.cluster.members.is_empty()) {
        return Some(format!("{url} is starting with --force-new-cluster too, or with --restored"));
    }
    let running: BTreeSet<u64> = members().filter_map(|response| response.id).chain([id]).collect();
    let voters: BTreeSet<u64> = survivor.membership.voter_ids().collect();
    let running_voters = running.intersection(&voters).count();
    if voters.iter().any(|voter| *voter != id) && running_voters * 2 > voters.len() {
        return Some(format!(
            "the quorum is not lost: with this member, {running_voters} of {} voters are running",
            voters.len()
        ));
    }
    let applied = |response: &Response| LogPosition {
        term: response.cluster.applied_term.unwrap_or(survivor.last.term),
        index: response.cluster.applied,
    };
    let ahead = members().find(|response| applied(response) > survivor.last)?;
    Some(format!("{} has committed entries that this member lacks, so force that member instead", ahead.url))
}

#[cfg(test)]
mod tests {
    use kelson_proto::peer::ClusterMember;

    use super::*;
    use crate::type_config::{Membership, PeerNode};

    /// Member 1 with a log up to index 10, among voters `1..=voters` and learner 9.
    fn survivor(voters: u64) -> Survivor {
        Survivor {
            last: LogPosition { term: 1, index: 10 },
            membership: Membership::new_with_defaults(vec![(1..=voters).collect()], [9]),
            node: PeerNode::default(),
        }
    }

    fn response(id: Option<u64>, applied: u64, is_current: bool, is_forcing: bool) -> Response {
        Response {
            url: "peer".to_owned(),
            id,
            cluster: ClusterReply {
                applied,
                is_current,
                members: vec![ClusterMember::default(); usize::from(!is_forcing)],
                ..ClusterReply::default()
            },
        }
    }

    #[test]
    fn only_a_lost_quorum_and_the_newest_running_member_may_be_forced() {
        let idle = |id| response(Some(id), 10, false, false);
        let mut of_later_term = response(Some(2), 8, false, false);
        of_later_term.cluster.applied_term = Some(2);
        for (voters, responses, expected) in [
            (3, vec![], None),
            (3, vec![idle(9)], None),
            (1, vec![idle(9)], None),
            (5, vec![idle(2), idle(2)], None),
            (3, vec![response(None, 99, false, false)], None),
            (2, vec![idle(2)], Some("2 of 2 voters")),
            (3, vec![idle(2)], Some("2 of 3 voters")),
            (3, vec![response(None, 5, true, false)], Some("with a quorum")),
            (5, vec![response(Some(2), 5, false, true)], Some("too")),
            (5, vec![of_later_term], Some("lacks")),
            (5, vec![response(Some(9), 11, false, false)], Some("lacks")),
        ] {
            let found = objection(&survivor(voters), 1, &responses);
            assert_eq!(found.is_some(), expected.is_some(), "{voters}: {found:?}");
            assert!(found.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
