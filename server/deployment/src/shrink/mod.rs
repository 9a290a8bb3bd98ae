//! `kelson shrink`: removes the members that a smaller cluster no longer has, before their machines or pods
//! are stopped.
//!
//! The Helm chart runs it around every upgrade. So it succeeds if there is nothing to remove, also while the
//! cluster is down, because that upgrade may be the repair. There it first waits until the upgrade's rolling
//! update is safe (`rollout.rs`).
//!
//! A host that is to be removed may be about to add itself. So if any listed name resolves, the command also
//! waits until no listed host has been a member for `--settle`. Without a quorum, there is nothing to remove
//! only if no listed name exists in DNS, and no responding member lists one. The chart's hook then also
//! refuses a lower `replicaCount`, unless the surplus pods have no data.

mod pods;
mod release;
mod rollout;

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use kelson_commands::common::blocking::Blocking;
use kelson_commands::common::connection::Connection;
use kelson_commands::common::output::{CommandError, print};
use kelson_commands::common::values::duration;
use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::cluster_client::ClusterClient;
use kelson_shared::base::key_text::printable;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Access, cause};
use tokio::time::Instant;

use self::pods::Pod;
use self::release::Release;
use crate::setup::syntax_error;

/// Remove each member that has one of these peer URLs, one at a time, and as soon as that is safe.
///
/// Exits with 0 once no such member is left, or if the cluster is unreachable and none of the URLs' host
/// names exists. Pass the endpoints of the members that stay.
#[derive(Args)]
pub struct Shrink {
    /// Peer URLs, separated by commas. A URL that belongs to no member is ignored.
    #[arg(long, value_name = "URLS", value_parser = Url::parse_list)]
    peer_urls: Urls,
    /// How long to keep trying.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration)]
    timeout: Duration,
    /// While one of the host names still exists, how long the cluster must stay free of these peer URLs.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    settle: Duration,
    #[command(flatten)]
    connection: Connection,
}

/// The URLs in one value. clap would take a field of type `Vec` for a flag whose repetitions add up.
type Urls = Vec<Url>;

/// Pause between two attempts. A member must have been connected for 5 s to count towards the remaining
/// quorum.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

struct Options {
    access: Access,
    peer_urls: Vec<Url>,
    timeout: Duration,
    /// How long the members must stay absent. A removal can unblock a member that waits to add itself, which
    /// then needs 5 s of healthy peers and one more attempt.
    settle: Duration,
    release: Release,
}

pub fn run(arguments: &Shrink) -> Result<(), CommandError> {
    let mut options = Options {
        peer_urls: arguments.peer_urls.clone(),
        timeout: arguments.timeout,
        settle: arguments.settle,
        release: Release::from_environment().map_err(syntax_error)?,
        access: arguments.connection.access()?,
    };
    // The chart passes the contents of `--auth-root-password-file`, whose final line break is not part of the
    // password.
    if let Some((_, password)) = &mut options.access.credentials {
        *password = password.trim_end_matches(['\r', '\n']).to_owned();
    }
    shrink(&options)
}

#[expect(clippy::disallowed_methods, reason = "the command has no runtime between its calls")]
fn shrink(options: &Options) -> Result<(), CommandError> {
    options.release.check_restore()?;
    let started_at = Instant::now();
    if let Some(staying_members) = options.release.rolling_update(&options.peer_urls) {
        rollout::wait_until_safe(&staying_members, options.timeout)?;
    }
    let are_hosts_absent = || options.peer_urls.iter().all(is_absent);
    // Since when the cluster has listed none of the members.
    let mut clear_since = None;
    // A refusal proves that one of the members exists, even if the cluster cannot be asked later.
    let mut was_refused = false;
    loop {
        let empty_pod_urls = empty_pods(&options.release)?;
        let is_empty = |url: &Url| empty_pod_urls.iter().any(|pod| pod.host() == url.host());
        let has_no_data =
            |url: &Url| is_empty(url) || (!options.release.may_have_data(url) && is_absent(url));
        // An empty pod holds every call until it times out.
        let mut access = options.access.clone();
        access.endpoints.retain(|url| !is_empty(url));
        let outcome = match access.endpoints.is_empty() {
            true => Err(Failure::Unlisted("the pods that stay have no data".to_owned())),
            false => remove_one(&access, &options.peer_urls),
        };
        if !matches!(outcome, Ok(None)) {
            clear_since = None;
        }
        was_refused |= matches!(outcome, Err(Failure::Refused(_)));
        let cause = match outcome {
            Ok(Some(removed_member)) => {
                print(&format!(
                    "removed member {:x} {}\n",
                    removed_member.id,
                    printable(&removed_member.name)
                ))?;
                continue;
            }
            Ok(None) => {
                let has_settled = clear_since.get_or_insert_with(Instant::now).elapsed() >= options.settle;
                // A host that does not exist cannot add itself, so it needs no wait.
                if has_settled || are_hosts_absent() {
                    return Ok(print("no member has these peer URLs\n")?);
                }
                std::thread::sleep(RETRY_PAUSE);
                continue;
            }
            // The member list is unavailable, but stopping pods without data loses nothing.
            Err(Failure::Unlisted(cause)) if !was_refused && options.peer_urls.iter().all(has_no_data) => {
                return Ok(print(&format!(
                    "none of these hosts exists or has data, and the cluster is unreachable: {}\n",
                    printable(&cause)
                ))?);
            }
            Err(failure) => failure,
        };
        if started_at.elapsed() >= options.timeout {
            return Err(anyhow!("cannot remove the members, so do not stop them: {cause}").into());
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Returns the probe URLs of the chart's pods that run without data, and have found no cluster.
fn empty_pods(release: &Release) -> anyhow::Result<Vec<Url>> {
    let urls = release.probe_urls();
    let pods = urls.iter().cloned().zip(pods::probe(urls)?);
    Ok(pods.filter_map(|(url, pod)| (pod == Pod::Empty).then_some(url)).collect())
}

/// Why an attempt has removed no member.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The cluster has given no member list.
    #[error("{0}")]
    Unlisted(String),
    /// The cluster has one of the members, and has not removed it.
    #[error("{0}")]
    Refused(String),
}

/// Removes the first of the members whose removal the cluster allows. Returns it, or `None` if none is left.
fn remove_one(access: &Access, peer_urls: &[Url]) -> Result<Option<pb::Member>, Failure> {
    let client = Blocking::connect(access).map_err(|error| Failure::Unlisted(format!("{error:#}")))?;
    let mut cluster = ClusterClient::new(client.channel());
    let mut list = |request: pb::MemberListRequest| {
        let list = cluster.member_list(client.request(request));
        let list = client.call(list).map_err(|status| cause(&status));
        list.map(|list| list.members)
    };
    let is_named = |url: &String| peer_urls.iter().any(|named| named.as_str() == url);
    let is_surplus = |member: &pb::Member| member.peer_ur_ls.iter().any(is_named);
    let quorum_read = pb::MemberListRequest { linearizable: true };
    let local_read = pb::MemberListRequest { linearizable: false };
    // Without a quorum, a member's local list can still show that a pod must not be stopped.
    let members =
        list(quorum_read).map_err(|cause| match list(local_read).into_iter().flatten().find(is_surplus) {
            Some(member) => Failure::Refused(format!(
                "{:x} is still a member, and there is no quorum: {cause}",
                member.id
            )),
            None => Failure::Unlisted(cause),
        })?;
    let (surplus_members, staying_members): (Vec<_>, Vec<_>) = members.into_iter().partition(is_surplus);
    // A member has no name until it has started.
    let leaves_no_voter = staying_members.iter().all(|member| member.is_learner || member.name.is_empty());
    if !surplus_members.is_empty() && leaves_no_voter {
        return Err(Failure::Refused("no running voter would be left".to_owned()));
    }
    let mut outcome = Ok(None);
    for member in surplus_members {
        let removal = cluster.member_remove(client.request(pb::MemberRemoveRequest { id: member.id }));
        match client.call(removal) {
            Ok(_) => return Ok(Some(member)),
            Err(status) => {
                outcome = Err(Failure::Refused(format!("member {:x}: {}", member.id, cause(&status))))
            }
        }
    }
    outcome
}

/// Whether the resolver says that the host of `url` does not exist, as opposed to failing.
fn is_absent(url: &Url) -> bool {
    let lookup = dns_lookup::getaddrinfo(Some(url.host()), None, None);
    url.is_tcp() && lookup.is_err_and(|error| matches!(error.kind(), dns_lookup::LookupErrorKind::NoName))
}
