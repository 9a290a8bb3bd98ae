//! [`Session`]: the connection through which a command calls one of its endpoints. `choice.rs` chooses that
//! endpoint.
//!
//! A read is repeated until its deadline. A change is sent once, because one that has failed may still take
//! effect. Only a change that the member has refused for its token is sent again.

use std::time::Duration;

use anyhow::anyhow;
use kelson_proto::etcdserverpb::StatusRequest;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Access, Client, Dialer, Reply, cause, within};
use kelson_shared::rpc::errors::ClientError;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Response, Status};

use crate::common::choice::{Candidate, FailedEndpoint, Preference, choose, probe};
use crate::common::output::CommandError;
use crate::common::rpc_status::{
    has_unknown_outcome, is_about_token, is_from_member, is_no_leader, is_transient,
};

/// How long endpoints that refuse connections are dialed again, without `--dial-timeout`. Source: etcdctl's
/// default for that flag.
const REDIAL_TIME_DEFAULT: Duration = Duration::from_secs(2);

/// Pause before a failed connection, read or watch is attempted again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Interval of the pings that detect a frozen member during a call without a time limit. Source: gRPC's Go
/// client, which pings no faster.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Time limit for asking a member, after a call has failed, whether it has a leader. The command outlasts its
/// deadline by that much.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_millis(500);

/// Most logins that follow the refusal of a change for its token. Each change of users or roles can outdate
/// the newest token.
const LOGINS_PER_CHANGE_MAX: usize = 10;

/// Why there is no session.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoSession {
    /// No endpoint serves now. The text has the cause for each.
    #[error("{0}")]
    Unreachable(String),
    /// The user's name or password is wrong.
    #[error("{0}")]
    Denied(String),
}

/// A call that has failed.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    pub status: Status,
    /// The message for the user, which begins with the endpoint.
    pub text: String,
}

impl From<Failure> for CommandError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure.text)
    }
}

/// A client that has logged in to a member.
pub(crate) struct Session {
    pub client: Client,
    dialer: Dialer,
    /// The endpoints among which [`Self::reconnect`] chooses.
    endpoints: Vec<Url>,
    /// Whether the member had a leader when it was last asked.
    pub has_leader: bool,
    /// When the connection was begun. The first call takes this value, because a first read shares its
    /// deadline with the connection and the login.
    opened_at: Option<Instant>,
}

impl Session {
    /// Reads the certificates, and connects. Endpoints that are just starting get a moment to listen.
    pub(crate) async fn open(access: &Access) -> anyhow::Result<Self> {
        let dialer = Dialer::for_grpc(access).map_err(anyhow::Error::msg)?;
        Self::among(&dialer, &access.endpoints).await
    }

    /// As [`Self::open`], to one of `endpoints`.
    pub(crate) async fn among(dialer: &Dialer, endpoints: &[Url]) -> anyhow::Result<Self> {
        let redial_time = dialer.access.dial_timeout.unwrap_or(REDIAL_TIME_DEFAULT);
        Ok(Self::connect(dialer, endpoints, redial_time).await?)
    }

    /// Connects to the best endpoint by `preference` at which the login succeeds. A member without a leader
    /// is the last resort. The error has the cause for each endpoint.
    pub(super) async fn open_preferring(access: &Access, preference: Preference) -> anyhow::Result<Self> {
        let dialer = Dialer::for_grpc(access).map_err(anyhow::Error::msg)?;
        let mut untried = access.endpoints.clone();
        let (mut failures, mut leaderless) = (Vec::new(), None);
        loop {
            let mut session = match choose(&dialer, &untried, preference).await {
                Ok(chosen) => Self::new(chosen, &dialer, &access.endpoints),
                Err(unreachable) => {
                    failures.extend(unreachable);
                    break;
                }
            };
            untried.retain(|url| *url != session.client.url);
            let had_leader = session.has_leader;
            match session.log_in_and_check_leader().await {
                Ok(()) if session.has_leader => return Ok(session),
                // The member has lost its leader during the login, so another member may be better now.
                Ok(()) if had_leader => leaderless = leaderless.or(Some(session)),
                // The dial prefers a member with a leader, so no other endpoint has one either.
                Ok(()) => return Ok(leaderless.unwrap_or(session)),
                Err(status) => failures.push(FailedEndpoint::diagnose(&session.client, &status).await),
            }
        }
        failures.sort_by_key(|failure| access.endpoints.iter().position(|url| *url == failure.url));
        let causes: Vec<_> = failures.iter().map(ToString::to_string).collect();
        leaderless.ok_or_else(|| anyhow!(causes.join("; ")))
    }

    fn new(chosen: Candidate, dialer: &Dialer, endpoints: &[Url]) -> Self {
        Self {
            has_leader: chosen.has_leader(),
            client: chosen.client,
            dialer: dialer.clone(),
            endpoints: endpoints.to_vec(),
            opened_at: None,
        }
    }

    /// Logs in, and updates [`Self::has_leader`]. Fails if the member requires a user and there is none.
    async fn log_in_and_check_leader(&mut self) -> Result<(), Status> {
        log_in(&mut self.client).await?;
        let request = self.client.request(StatusRequest {});
        match self.client.call(self.client.maintenance().status(request)).await {
            // A user who may write keys need not be allowed to read the status.
            Err(status) if status.code() == Code::PermissionDenied => {}
            response => self.has_leader = response?.leader != 0,
        }
        Ok(())
    }

    /// Chooses a member again, and gets a new token.
    pub(crate) async fn reconnect(&mut self) -> Result<(), NoSession> {
        *self = Self::connect(&self.dialer, &self.endpoints, Duration::ZERO).await?;
        self.opened_at = None;
        Ok(())
    }

    async fn connect(dialer: &Dialer, endpoints: &[Url], redial_time: Duration) -> Result<Self, NoSession> {
        let start = Instant::now();
        let (began, chosen) = loop {
            let began = Instant::now();
            let failures = match choose(dialer, endpoints, Preference::FastestVoter).await {
                Ok(chosen) => break (began, chosen),
                Err(failures) => failures,
            };
            if start.elapsed() >= redial_time || !failures.iter().any(|failure| failure.may_be_starting) {
                let mut causes: Vec<_> = failures.iter().map(ToString::to_string).collect();
                causes.sort();
                return Err(NoSession::Unreachable(causes.join("; ")));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        let mut session = Self::new(chosen, dialer, endpoints);
        session.opened_at = Some(began);
        let limit = dialer.access.timeout;
        match until(began + limit, limit, log_in(&mut session.client)).await {
            Ok(()) => Ok(session),
            Err(status) if is_transient(&status) => {
                Err(NoSession::Unreachable(session.explain(status).await.text))
            }
            Err(status) => Err(NoSession::Denied(session.failure(&status))),
        }
    }

    /// Returns a client of another member of the same cluster, with this session's token.
    pub(crate) fn client_of(&self, url: &Url) -> Client {
        let client = self.dialer.client(&Handle::current(), url);
        client.with_token_of(&self.client)
    }

    /// Makes a `call` that may be repeated, and repeats it on a new connection while a member or the token
    /// fails. All attempts together take at most [`Access::timeout`].
    pub(crate) async fn read<T>(
        &mut self,
        call: impl AsyncFn(&Client) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        let limit = self.client.access.timeout;
        let deadline = self.opened_at.take().unwrap_or_else(Instant::now) + limit;
        let mut earlier = None;
        loop {
            let status = match until(deadline, limit, call(&self.client)).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            if status.code() == Code::DeadlineExceeded {
                // What a member has responded says more than the deadline.
                return Err(self.explain(earlier.unwrap_or(status)).await);
            }
            if !self.prepare_retry(&status, earlier.is_some(), deadline).await {
                return Err(self.explain(status).await);
            }
            earlier = Some(status);
        }
    }

    /// Reconnects before `deadline` if a read that has failed with `status` may succeed then. Returns whether
    /// it has.
    async fn prepare_retry(&mut self, status: &Status, was_repeated: bool, deadline: Instant) -> bool {
        // An outage is retried until the deadline. Any other transient error is retried only once.
        let is_outage = status.code() == Code::Unavailable || !is_from_member(status);
        if !is_transient(status) || (was_repeated && !is_outage) {
            return false;
        }
        let reconnecting = async {
            if was_repeated {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            loop {
                match self.reconnect().await {
                    Ok(()) => return true,
                    Err(NoSession::Denied(_)) => return false,
                    Err(NoSession::Unreachable(_)) => tokio::time::sleep(RETRY_PAUSE).await,
                }
            }
        };
        timeout_at(deadline, reconnecting).await.unwrap_or(false)
    }

    /// Makes a `call` that changes something, once, and waits for at most [`Access::timeout`].
    pub(crate) async fn change<T>(
        &mut self,
        call: impl AsyncFnOnce(&Client) -> Result<Response<T>, Status> + Clone,
    ) -> Result<T, Failure> {
        self.change_within(self.client.access.timeout, call).await
    }

    /// As [`Self::change`], with another time `limit`. If the outcome is unknown, the failure says so.
    pub(crate) async fn change_within<T>(
        &mut self,
        limit: Duration,
        call: impl AsyncFnOnce(&Client) -> Result<Response<T>, Status> + Clone,
    ) -> Result<T, Failure> {
        self.opened_at = None;
        let mut logins = 0;
        let status = loop {
            let status = match within(limit, call.clone()(&self.client)).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            // A change that was refused for its token has had no effect.
            let needs_login = is_about_token(status.message()) && logins < LOGINS_PER_CHANGE_MAX;
            if !needs_login || log_in(&mut self.client).await.is_err() {
                break status;
            }
            logins += 1;
        };
        let mut failure = self.explain(status).await;
        if has_unknown_outcome(&failure.status) {
            failure.text += "; the change may have taken effect, so check before you repeat it";
        }
        Err(failure)
    }

    /// Returns the message for a failed call, which names the endpoint.
    pub(crate) fn failure(&self, status: &Status) -> String {
        format!("{}: {}", self.client.url, cause(status))
    }

    /// Describes a failed call. A member without a leader only reports a timeout, so this asks the member
    /// whether it has one.
    async fn explain(&mut self, status: Status) -> Failure {
        let is_stuck = status.code() == Code::Unavailable || has_unknown_outcome(&status);
        if is_stuck {
            match within(DIAGNOSIS_TIMEOUT, probe(&self.client)).await {
                Ok(_) => self.has_leader = true,
                Err(status) if is_no_leader(&status) => self.has_leader = false,
                Err(_) => {}
            }
        }
        let text = match is_stuck && !self.has_leader {
            true => format!(
                "{}: there is no leader, so the quorum is lost or this member is cut off ({})",
                self.client.url,
                cause(&status)
            ),
            false => self.failure(&status),
        };
        Failure { status, text }
    }
}

/// Gets a new token for `client`. etcd fails a login that meets an election, so such a login is repeated
/// once.
async fn log_in(client: &mut Client) -> Result<(), Status> {
    match client.log_in().await {
        Err(status) if status.message() == ClientError::LeaderChanged.text() => client.log_in().await,
        result => result,
    }
}

/// Waits for `reply` until `deadline`, at which a time `limit` ends.
async fn until<T>(deadline: Instant, limit: Duration, reply: impl Reply<T>) -> Result<T, Status> {
    let result = timeout_at(deadline, reply).await;
    result.unwrap_or_else(|_| Err(Status::deadline_exceeded(format!("no response within {limit:?}"))))
}
