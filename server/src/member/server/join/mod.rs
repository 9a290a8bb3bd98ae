//! How a member without data enters a running cluster. It asks the peers in `--initial-cluster` for its ids
//! (`--initial-cluster-state=existing`), has them replace its lost predecessor (`--self-heal`), or has them add it
//! (`--self-add`).
//!
//! This file does the asking and waiting. `decide.rs` chooses the next step from a peer's response, `known.rs`
//! remembers that the cluster exists, `instance.rs` that this member has been in it, and `removed.rs` that it has left.

mod decide;
mod instance;
mod known;
mod removed;

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::peer::ClusterReply;
use kelson_raft::membership::join::{add, describe, is_offer_to_found, offer_to_found, replace};
use kelson_raft::network::transport::Transport;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::decide::{Adding, Applicant, Step};
pub(super) use self::instance::Instance;
pub(super) use self::known::{Known, NEVER_FOUNDS};
pub(super) use self::removed::Removed;
use crate::base::blocking::spawn_blocking;
use crate::config::bootstrap::Bootstrap;
use crate::config::urls::Url;
use crate::config::{Config, Settings};
use crate::data::data_dir::Identity;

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
/// Its node takes no part in Raft until a quorum confirms that it is new. With `--self-add`, silence is not enough: every
/// listed member must respond.
pub(super) async fn find_entry(
    settings: &Settings,
    initial: &Bootstrap,
    transport: &dyn Transport,
) -> Result<Entry, String> {
    let config = &settings.config;
    let mut applicant = applicant(config, initial);
    if let Some(instance) = Instance::of(settings) {
        applicant.adding = if instance.was_member()? {
            Adding::Spent
        } else {
            Adding::Allowed
        };
    }
    let (offers, cluster_exists) = (
        settings.self_add.is_some() && applicant.founder.is_some() && !Known::of(config).is_set()?,
        CancellationToken::new(),
    );
    let offering = cluster_exists.run_until_cancelled(offer(config, initial, transport));
    tokio::select! {
        entry = negotiate(settings, initial, transport, applicant, &cluster_exists) => entry,
        Some(Err(cause)) = offering, if offers => Err(cause),
    }
}

/// Tells the peers that ask that this member has no data either, until the future is dropped.
async fn offer(config: &Config, initial: &Bootstrap, transport: &dyn Transport) -> Result<(), String> {
    let mut listeners = Vec::new();
    for address in config.listen.peer_addresses()? {
        let listener = transport.listen(&address).await;
        listeners.push(listener.map_err(|error| format!("cannot listen on {address}: {error}"))?);
    }
    let (cluster_id, member_id, timeout) = (initial.cluster_id, initial.member_id, request_timeout(config));
    let listeners = listeners.iter_mut();
    futures::future::join_all(
        listeners.map(|listener| offer_to_found(listener.as_mut(), cluster_id, member_id, timeout)),
    )
    .await;
    Ok(())
}

/// The loop of [`find_entry`]. It cancels `cluster_exists` once a peer has reported that.
async fn negotiate(
    settings: &Settings,
    initial: &Bootstrap,
    transport: &dyn Transport,
    mut applicant: Applicant,
    cluster_exists: &CancellationToken,
) -> Result<Entry, String> {
    let config = &settings.config;
    let seeds = settings
        .self_add
        .as_ref()
        .map_or(&[][..], |self_add| &self_add.seeds);
    let (peers, known) = (peer_urls(initial), Known::of(config));
    let timeout = request_timeout(config);
    let started = Instant::now();
    let mut deadline = started + JOIN_TIMEOUT;
    let mut logged: Option<(String, Instant)> = None;
    loop {
        applicant.is_known = known.is_set()?;
        let Survey {
            newest,
            errors,
            is_complete,
        } = ask(transport, &peers, seeds, initial.cluster_id, timeout).await;
        let may_found = is_complete || applicant.adding == Adding::Never;
        let incomplete =
            || format!("with --self-add, a new cluster needs every member of --initial-cluster ({errors})");
        let reason = match newest {
            None if applicant.founder.is_none() => format!(
                "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given \
                 URLs ({errors})"
            ),
            None if applicant.is_known => format!("no peer responds ({errors}), but {NEVER_FOUNDS}"),
            None if may_found => return Ok(Entry::Found),
            None => incomplete(),
            Some((url, cluster)) => {
                let (cluster_id, is_current, asking) =
                    (cluster.cluster_id, cluster.is_current, applicant.clone());
                // Comparing URLs may resolve names.
                let deciding = move || (asking.next_step(&cluster), asking.must_not_found(&cluster));
                let decided = spawn_blocking(deciding).await;
                let (step, must_not_found) = decided.map_err(|error| error.to_string())?;
                if must_not_found && !applicant.is_known {
                    known.set()?;
                    cluster_exists.cancel();
                }
                let join = |member_id| {
                    Ok(Entry::Join(Identity {
                        member_id,
                        cluster_id,
                    }))
                };
                let (new_id, urls) = (rand::random_range(1..=u64::MAX), applicant.peer_urls.clone());
                match step {
                    Step::Found if may_found || is_current => return Ok(Entry::Found),
                    Step::Found => incomplete(),
                    Step::Join(member_id) => return join(member_id),
                    Step::Refuse(reason) => return Err(reason),
                    Step::Wait(reason) => reason,
                    Step::Resolve(reason) => {
                        deadline = started + RESOLVE_TIMEOUT;
                        reason
                    }
                    // It would be added, fail to force a cluster, and keep the next member from being added.
                    Step::Add | Step::Replace(_) if config.membership.force_new_cluster => {
                        "this member has no data, and joins only without --force-new-cluster".to_owned()
                    }
                    Step::Add => match within(
                        timeout + JOIN_TIMEOUT,
                        add(transport, url, cluster_id, new_id, urls),
                    )
                    .await
                    {
                        Ok(()) => {
                            info!(
                                "local-member-id" = format_args!("{new_id:x}"),
                                "added this member to the cluster"
                            );
                            return join(new_id);
                        }
                        Err(error) => format!("cannot add this member yet: {error}"),
                    },
                    Step::Replace(old) => {
                        let replacing = replace(transport, url, cluster_id, old, new_id, urls);
                        match within(timeout + JOIN_TIMEOUT, replacing).await {
                            Ok(()) => {
                                warn!(
                                    "old-member-id" = format_args!("{old:x}"),
                                    "local-member-id" = format_args!("{new_id:x}"),
                                    "the data directory was empty; replaced the lost member by a new one"
                                );
                                return join(new_id);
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
        let survey = ask(
            transport,
            &peers,
            &[],
            initial.cluster_id,
            request_timeout(config),
        )
        .await;
        if survey
            .newest
            .is_some_and(|(_, cluster)| applicant.is_superseded_by(&cluster))
        {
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
        adding: Adding::Never,
        is_known: false,
    }
}

/// Returns the time for a dial, a TLS handshake and the peer's read barrier. A replacement also takes the peer's
/// request timeout.
fn request_timeout(config: &Config) -> Duration {
    4 * config.cluster.election_timeout + Duration::from_secs(1)
}

/// What the peers have said.
struct Survey<'u> {
    /// The first description that a quorum has confirmed, or else the most advanced one, and the URL that it came from.
    newest: Option<(&'u str, ClusterReply)>,
    /// Why each other URL gave none.
    errors: String,
    /// Whether every URL but the seeds has described a cluster, or has offered to found the same one as this member.
    is_complete: bool,
}

/// Asks all `urls` and `seeds` at once. A seed counts only if it describes a cluster.
/// This member would found the cluster `founding_id`.
async fn ask<'u>(
    transport: &dyn Transport,
    urls: &[&'u str],
    seeds: &'u [Url],
    founding_id: u64,
    timeout: Duration,
) -> Survey<'u> {
    let request = async |url: &'u str| (url, within(timeout, describe(transport, url)).await);
    let seeds = seeds.iter().map(Url::as_str).filter(|seed| !urls.contains(seed));
    let mut requests: FuturesUnordered<_> = urls.iter().copied().chain(seeds).map(request).collect();
    let (mut responses, mut errors, mut offers) = (Vec::new(), Vec::new(), 0);
    while let Some((url, response)) = requests.next().await {
        match response {
            Ok(cluster) if cluster.is_current => {
                responses = vec![(url, cluster)];
                break;
            }
            Ok(cluster) if !cluster.members.is_empty() => responses.push((url, cluster)),
            _ if !urls.contains(&url) => {}
            Ok(cluster) if is_offer_to_found(&cluster, founding_id) => {
                offers += 1;
                errors.push(format!("{url}: it has no data either"));
            }
            Ok(_) => errors.push(format!("{url}: it is joining too")),
            Err(error) => errors.push(format!("{url}: {error}")),
        }
    }
    errors.sort();
    if urls.is_empty() {
        errors.push("--initial-cluster lists no other member".to_owned());
    }
    Survey {
        is_complete: responses.iter().filter(|(url, _)| urls.contains(url)).count() + offers == urls.len(),
        errors: errors.join("; "),
        newest: responses.into_iter().max_by_key(|(_, cluster)| cluster.applied),
    }
}

async fn within<T>(
    timeout: Duration,
    request: impl Future<Output = std::io::Result<T>>,
) -> std::io::Result<T> {
    let response = tokio::time::timeout(timeout, request).await;
    response.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
}
