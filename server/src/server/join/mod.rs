//! How a member without data enters a running cluster. It asks the peers in `--initial-cluster` for its ids
//! (`--initial-cluster-state=existing`), or has them replace its lost predecessor (`--self-heal`).
//!
//! This file does the asking and waiting. `decide.rs` chooses the next step from a peer's response, and `known.rs`
//! remembers that the cluster exists.

mod decide;
mod known;

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::peer::ClusterReply;
use kelson_raft::membership::join::{describe, replace};
use kelson_raft::network::transport::Transport;
use tokio::time::Instant;
use tracing::{info, warn};

use self::decide::{Applicant, Step};
pub(super) use self::known::{Known, NEVER_FOUNDS};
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
/// If no peer responds and none ever has, the cluster may be new, so a member that is not told to join founds it.
/// Its node takes no part in Raft until a quorum confirms that it is new.
pub(super) async fn find_entry(
    config: &Config,
    initial: &Bootstrap,
    transport: &dyn Transport,
) -> Result<Entry, String> {
    let (peers, known) = (peer_urls(initial), Known::of(config));
    let mut applicant = applicant(config, initial);
    let timeout = request_timeout(config);
    let started = Instant::now();
    let mut deadline = started + JOIN_TIMEOUT;
    let mut logged: Option<(String, Instant)> = None;
    loop {
        applicant.is_known = known.is_set()?;
        let reason = match ask(transport, &peers, timeout).await {
            Err(_) if applicant.founder.is_some() && !applicant.is_known => return Ok(Entry::Found),
            Err(errors) if applicant.founder.is_some() => {
                format!("no peer responds ({errors}), but {NEVER_FOUNDS}")
            }
            Err(errors) => format!(
                "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given \
                 URLs ({errors})"
            ),
            Ok((url, cluster)) => {
                let (cluster_id, asking) = (cluster.cluster_id, applicant.clone());
                // Comparing URLs may resolve names.
                let deciding = move || (asking.next_step(&cluster), asking.must_not_found(&cluster));
                let decided = tokio::task::spawn_blocking(deciding).await;
                let (step, must_not_found) = decided.map_err(|error| error.to_string())?;
                if must_not_found && !applicant.is_known {
                    known.set()?;
                }
                match step {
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

/// Resolves if the peers of a founding member turn out to run a cluster with other ids, as one that has grown does.
/// They refuse its connections before any record of it is compared, so nothing else would tell it.
pub(super) async fn superseded(config: &Config, initial: &Bootstrap, transport: &dyn Transport) {
    let (peers, applicant) = (peer_urls(initial), applicant(config, initial));
    // A record that is set already is from a start that crashed before it had discarded the directory.
    while Known::of(config).is_set() != Ok(true) {
        tokio::time::sleep(RETRY_PAUSE).await;
        let response = ask(transport, &peers, request_timeout(config)).await;
        if response.is_ok_and(|(_, cluster)| applicant.is_superseded_by(&cluster)) {
            return;
        }
    }
}

/// Returns the URLs of the other members in `initial`.
fn peer_urls(initial: &Bootstrap) -> Vec<&str> {
    let others = initial
        .members
        .iter()
        .filter(|member| member.id != initial.member_id);
    others
        .flat_map(|member| &member.peer_urls)
        .map(String::as_str)
        .collect()
}

fn applicant(config: &Config, initial: &Bootstrap) -> Applicant {
    let own = initial
        .members
        .iter()
        .filter(|member| member.id == initial.member_id);
    Applicant {
        name: config.name.clone(),
        peer_urls: own.flat_map(|member| member.peer_urls.clone()).collect(),
        listed: initial.members.len(),
        founder: (!config.cluster.joins_existing).then(|| founding_identity(initial)),
        self_heal: config.membership.self_heal,
        is_known: false,
    }
}

/// Returns the time for a dial, a TLS handshake and the peer's read barrier. A replacement also takes the peer's
/// request timeout.
fn request_timeout(config: &Config) -> Duration {
    4 * config.cluster.election_timeout + Duration::from_secs(1)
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
