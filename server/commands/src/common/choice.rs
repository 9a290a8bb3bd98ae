//! Chooses the endpoint that a command calls.
//!
//! All endpoints are probed concurrently. While one suitable member responds, a command therefore does not
//! wait for the timeout of a member that is down or frozen.
//!
//! A member is suitable if it has a leader. `put-back`, `undo` and `shrink` pass over a learner, unless it is
//! a replica. If no member has a leader, `snapshot save --allow-stale` uses the first one that responds. It
//! first waits for every endpoint to respond or time out, because a slow member may have a leader.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::etcdserverpb::{MemberListRequest, StatusRequest, StatusResponse};
use kelson_proto::health::HealthCheckRequest;
use kelson_proto::health::health_client::HealthClient;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Client, Dialer, cause, within};
use kelson_shared::rpc::errors::ClientError;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Status};

use crate::common::connection::failure::{certificate_advice, is_refused, setup_mistake};
use crate::common::rpc_status::{is_about_user, is_from_member, is_no_leader};

/// How long the earlier endpoints of the list may still respond after a later one has proved suitable.
/// A frozen member delays a command by this much. A lower value would pass over a healthy member on another
/// continent, whose probe takes up to four round trips.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Which member a command prefers, among those that have a leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Preference {
    /// The voter that responds first.
    FastestVoter,
    /// The first in the list that accepts writes: a voter or a replica.
    FirstWritable,
    /// The first in the list, even if it is a learner.
    FirstListed,
}

/// How well a member suits a command, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The member has a leader, and a role that the [`Preference`] asks for.
    Suitable,
    /// The member has a leader, but the [`Preference`] asks for another role.
    Learner,
    /// The member has no leader. It still serves snapshots and serializable reads.
    Leaderless,
    /// The member has refused the probe for another reason. It may still serve the command's own request.
    Refusing,
}

/// A member that has responded to its probe.
pub(super) struct Candidate {
    /// A client that has not logged in.
    pub client: Client,
    rank: Rank,
    /// The index of the member's endpoint in the list.
    position: usize,
}

impl Candidate {
    /// Returns `false` if the member has reported that it has no leader.
    pub(super) fn has_leader(&self) -> bool {
        self.rank != Rank::Leaderless
    }
}

/// An endpoint that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{url}: {cause}")]
pub(super) struct FailedEndpoint {
    pub url: Url,
    cause: String,
    /// Whether nothing listens at the endpoint, as is the case while its member starts.
    pub may_be_starting: bool,
}

impl FailedEndpoint {
    /// Describes a call of `client` that has failed with `status`, with advice if a TLS flag may be wrong.
    pub(super) async fn diagnose(client: &Client, status: &Status) -> Self {
        let url = client.url.clone();
        let cause = match setup_mistake(&url, status).await {
            Some(mistake) => mistake,
            None => cause(status) + &certificate_advice(&client.access, &url, status),
        };
        Self { url, cause, may_be_starting: is_refused(status) }
    }
}

/// Returns the member of the best [`Rank`] among `endpoints`. Fails only if no member responds.
pub(super) async fn choose(
    dialer: &Dialer,
    endpoints: &[Url],
    preference: Preference,
) -> Result<Candidate, Vec<FailedEndpoint>> {
    let halftime = Instant::now() + dialer.access.timeout / 2;
    // The role of a sole endpoint decides nothing, and finding it out can take another request.
    let preference = if endpoints.len() == 1 { Preference::FirstListed } else { preference };
    let examine = async |position: usize| {
        let client = dialer.client(&Handle::current(), &endpoints[position]);
        let outcome = match within(dialer.access.timeout, rank(&client, preference)).await {
            Ok(rank) => Ok(Candidate { client, rank, position }),
            Err(status) => Err(FailedEndpoint::diagnose(&client, &status).await),
        };
        (position, outcome)
    };
    let mut pending: BTreeSet<_> = (0..endpoints.len()).collect();
    let mut probes: FuturesUnordered<_> = (0..endpoints.len()).map(examine).collect();
    let (mut candidates, mut failures, mut deadline) = (Vec::new(), Vec::new(), None);
    while let Some((position, outcome)) = match deadline {
        Some(deadline) => timeout_at(deadline, probes.next()).await.unwrap_or(None),
        None => probes.next().await,
    } {
        pending.remove(&position);
        match outcome {
            Ok(candidate) => candidates.push(candidate),
            Err(failure) => failures.push(failure),
        }
        candidates.sort_by_key(|candidate| (candidate.rank, candidate.position));
        let Some(best) = candidates.first() else { continue };
        let is_earlier_pending = pending.iter().any(|position| *position < best.position);
        match (preference, best.rank) {
            (Preference::FastestVoter, Rank::Suitable) => break,
            // The command's first read shares its time limit with the probes, so they must leave it half.
            (Preference::FastestVoter, _) => deadline = Some(halftime),
            (_, Rank::Suitable) if !is_earlier_pending => break,
            (_, Rank::Suitable) => deadline = deadline.or(Some(Instant::now() + GRACE_PERIOD)),
            // A pending endpoint may be the only suitable one, so it gets its full time limit.
            _ => {}
        }
    }
    candidates.into_iter().next().ok_or(failures)
}

/// Probes the member of `client`. Fails if the member does not respond.
async fn rank(client: &Client, preference: Preference) -> Result<Rank, Status> {
    let status = match probe(client).await {
        Ok(status) => status,
        Err(refusal) if is_no_leader(&refusal) => return Ok(Rank::Leaderless),
        Err(refusal) if is_learners_refusal(&refusal) => return Ok(Rank::Learner),
        Err(refusal) if is_from_member(&refusal) => return Ok(Rank::Refusing),
        Err(failure) => return Err(failure),
    };
    let is_suitable = match (preference, status) {
        (Preference::FirstListed, _) => true,
        // A learner would have refused the probe of a client that has yet to log in.
        (_, None) if has_password(client) => true,
        (_, Some(status)) if !status.is_learner => true,
        (Preference::FastestVoter, Some(_)) => false,
        // Either auth hides the role, or the learner may be a replica, which serves all calls.
        _ => !refuses_as_learner(client).await,
    };
    Ok(if is_suitable { Rank::Suitable } else { Rank::Learner })
}

/// Returns the status of the member of `client`, or `None` if auth hides it. Fails if the member has no
/// leader, which a member checks before it checks the user.
///
/// A client with a password has not logged in at this point, so the member would refuse its Status call and
/// record a denial in the audit log. Such a client calls gRPC's health check instead, which needs no user.
pub(super) async fn probe(client: &Client) -> Result<Option<StatusResponse>, Status> {
    if has_password(client) {
        let request = requiring_leader(Request::new(HealthCheckRequest::default()));
        return match HealthClient::new(client.channel()).check(request).await {
            // etcd's gRPC proxy has no health service, and passes on all other calls.
            Err(failure) if failure.code() != Code::Unimplemented => Err(failure),
            _ => Ok(None),
        };
    }
    let request = requiring_leader(client.request(StatusRequest {}));
    match client.maintenance().status(request).await {
        Ok(response) => Ok(Some(response.into_inner())),
        Err(refusal) if is_about_user(&refusal) => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Whether the member of `client` refuses calls because it is a learner. That refusal needs no login.
async fn refuses_as_learner(client: &Client) -> bool {
    let list = client.cluster().member_list(client.request(MemberListRequest::default())).await;
    list.is_err_and(|status| is_learners_refusal(&status))
}

fn is_learners_refusal(status: &Status) -> bool {
    status.message() == ClientError::NotSupportedForLearner.text()
}

fn has_password(client: &Client) -> bool {
    client.access.credentials.is_some()
}

/// Makes a member without a leader refuse `request`, and end its stream once it has lost the leader.
pub(crate) fn requiring_leader<T>(mut request: Request<T>) -> Request<T> {
    let yes = AsciiMetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", yes);
    request
}
