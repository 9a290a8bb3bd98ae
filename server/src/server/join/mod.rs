//! How a member without data enters a running cluster. It asks the peers in `--initial-cluster` for its ids
//! (`--initial-cluster-state=existing`), or has them replace its lost predecessor (`--self-heal`).
//!
//! This file does the asking and waiting. `decide.rs` chooses the next step from a peer's response.

mod decide;

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::peer::ClusterReply;
use kelson_raft::membership::join::{describe, replace};
use kelson_raft::network::transport::Transport;
use tokio::time::Instant;
use tracing::{info, warn};

use self::decide::{Applicant, Step};
use crate::config::Config;
use crate::config::bootstrap::Bootstrap;
use crate::data_dir::Identity;

/// Time for which a joiner without `--self-heal` keeps asking. Source: etcd's timeout for one peer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for which a member without data waits for its own peer URLs to resolve. Source: etcd's
/// `advertiseMatchesCluster`.
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause between two rounds of requests.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Time after which an unchanged reason for waiting is logged again.
const REPEAT_LOG_AFTER: Duration = Duration::from_secs(10);

/// How a member without data starts.
pub(super) enum Entry {
    /// As a founding member, with the ids that the flags yield.
    Found,
    /// With an empty log and these ids.
    Join(Identity),
}

/// Returns the ids of a founding member.
pub(super) fn founding_identity(initial: &Bootstrap) -> Identity {
    Identity {
        member_id: initial.member_id,
        cluster_id: initial.cluster_id,
    }
}

/// Asks the other members of `initial` until it is clear how this member starts. With `--self-heal` it waits for
/// as long as that takes, and logs why.
///
/// If `may_found` is set and no peer responds, the cluster may be new, so the member founds it. That is safe in
/// any case: its node takes no part in Raft until a quorum confirms that it is new.
pub(super) async fn find_entry(
    config: &Config,
    initial: &Bootstrap,
    transport: &dyn Transport,
    may_found: bool,
) -> Result<Entry, String> {
    let (own, others): (Vec<_>, Vec<_>) = initial
        .members
        .iter()
        .partition(|member| member.id == initial.member_id);
    let peers: Vec<&str> = others
        .iter()
        .flat_map(|member| &member.peer_urls)
        .map(String::as_str)
        .collect();
    let applicant = Applicant {
        name: config.name.clone(),
        peer_urls: own.iter().flat_map(|member| member.peer_urls.clone()).collect(),
        listed: initial.members.len(),
        founder: may_found.then(|| founding_identity(initial)),
        self_heal: config.membership.self_heal,
    };
    // A dial, a TLS handshake and the peer's read barrier; a replacement also takes the peer's request timeout.
    let timeout = 4 * config.cluster.election_timeout + Duration::from_secs(1);
    let started = Instant::now();
    let mut deadline = started + JOIN_TIMEOUT;
    let mut logged: Option<(String, Instant)> = None;
    loop {
        let reason = match ask(transport, &peers, timeout).await {
            Err(_) if may_found => return Ok(Entry::Found),
            Err(errors) => format!(
                "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given \
                 URLs ({errors})"
            ),
            Ok((url, cluster)) => {
                let (cluster_id, asking) = (cluster.cluster_id, applicant.clone());
                // Comparing URLs may resolve names.
                let step = tokio::task::spawn_blocking(move || asking.next_step(&cluster)).await;
                match step.map_err(|error| error.to_string())? {
                    Step::Found => return Ok(Entry::Found),
                    Step::Join(member_id) => {
                        return Ok(Entry::Join(Identity {
                            member_id,
                            cluster_id,
                        }));
                    }
                    Step::Refuse(reason) => return Err(reason),
                    Step::Wait(reason) => reason,
                    Step::Resolve(reason) => {
                        deadline = started + RESOLVE_TIMEOUT;
                        reason
                    }
                    Step::Replace(old) => {
                        let member_id = rand::random_range(1..=u64::MAX);
                        let replacing = replace(
                            transport,
                            url,
                            cluster_id,
                            old,
                            member_id,
                            applicant.peer_urls.clone(),
                        );
                        match within(timeout + JOIN_TIMEOUT, replacing).await {
                            Ok(()) => {
                                warn!(
                                    "old-member-id" = format_args!("{old:x}"),
                                    "local-member-id" = format_args!("{member_id:x}"),
                                    "the data directory was empty; replaced the lost member by a new one"
                                );
                                return Ok(Entry::Join(Identity {
                                    member_id,
                                    cluster_id,
                                }));
                            }
                            Err(error) => format!("cannot replace member {old:x} yet: {error}"),
                        }
                    }
                }
            }
        };
        if !applicant.self_heal && (peers.is_empty() || Instant::now() >= deadline) {
            return Err(reason);
        }
        if logged
            .as_ref()
            .is_none_or(|(last, at)| *last != reason || at.elapsed() >= REPEAT_LOG_AFTER)
        {
            info!(reason, "waiting to join the cluster");
            logged = Some((reason, Instant::now()));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Asks all `urls` at once. Returns the first response that a quorum has confirmed, or else the most advanced one.
/// The error lists why each URL failed.
async fn ask<'u>(
    transport: &dyn Transport,
    urls: &[&'u str],
    timeout: Duration,
) -> Result<(&'u str, ClusterReply), String> {
    let request = async |url: &'u str| (url, within(timeout, describe(transport, url)).await);
    let mut requests: FuturesUnordered<_> = urls.iter().map(|url| request(url)).collect();
    let (mut responses, mut errors) = (Vec::new(), Vec::new());
    while let Some((url, response)) = requests.next().await {
        match response {
            Ok(cluster) if cluster.is_current => return Ok((url, cluster)),
            Ok(cluster) if cluster.members.is_empty() => errors.push(format!("{url}: it is joining too")),
            Ok(cluster) => responses.push((url, cluster)),
            Err(error) => errors.push(format!("{url}: {error}")),
        }
    }
    errors.sort();
    if urls.is_empty() {
        errors.push("--initial-cluster lists no other member".to_owned());
    }
    let newest = responses.into_iter().max_by_key(|(_, cluster)| cluster.applied);
    newest.ok_or_else(|| errors.join("; "))
}

async fn within<T>(
    timeout: Duration,
    request: impl Future<Output = std::io::Result<T>>,
) -> std::io::Result<T> {
    let response = tokio::time::timeout(timeout, request).await;
    response.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
}
