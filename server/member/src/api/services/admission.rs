//! [`Admission`]: authentication and authorization of one gRPC call, and its line in the audit log.
//!
//! Each RPC and each HTTP route has a [`Requirement`] that its caller must meet, such as
//! being a known user or being root. Permissions on keys are not checked here. They are checked where the
//! data is read or changed, so that they cannot change in between.

use std::any::Any;
use std::sync::Arc;

use http::HeaderMap;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::Auth;
use tokio::time::Instant;

use super::call::Caller;
use super::{Call, Member};
use crate::api::traces::Span;
use crate::rpc::fairness::{Account, Connection};
use crate::rpc::grpc::encode::ReplyBody;
use crate::rpc::{Requirement, Rpc};
use crate::security::auth::audit::Entry;
use crate::security::auth::{Credentials, Identity, Peer, policy};

/// The auth state of one call.
pub(crate) struct Admission {
    /// The gRPC path or the HTTP route.
    path: &'static str,
    requirement: Requirement,
    peer: Option<Arc<Peer>>,
    audit: Option<Box<Entry>>,
    /// The client whose load the response counts towards. It is set once the call is admitted.
    account: Account,
    /// The span of the call, or of its operation once the request is known.
    pub span: Span,
    /// The size of the call's request in bytes, once that is known.
    pub request_bytes: usize,
}

impl Admission {
    /// Begins a call to `rpc`.
    pub(crate) fn of_rpc(member: &Member, rpc: Rpc, peer: Option<Arc<Peer>>) -> Self {
        Self::begin(member, rpc.path(), rpc.requirement(), peer)
    }

    /// Begins a plain HTTP request for `path`; `None` if the [`policy`] has no row for it.
    pub(crate) fn of_route(member: &Member, path: &str, peer: Option<Arc<Peer>>) -> Option<Self> {
        policy::row(path).map(|(path, requirement)| Self::begin(member, path, requirement, peer))
    }

    fn begin(member: &Member, path: &'static str, requirement: Requirement, peer: Option<Arc<Peer>>) -> Self {
        // Each message of such a stream gets its own audit line, so the call itself gets none.
        let log = member.authenticator.audit.as_ref().filter(|_| requirement != Requirement::EachMessage);
        Self {
            audit: log.map(|log| log.begin(path, peer.as_deref())),
            path,
            requirement,
            peer,
            account: Account::default(),
            span: Span::default(),
            request_bytes: 0,
        }
    }

    /// The client's end of the call's connection, if it has one.
    pub(super) fn peer(&self) -> Option<&Peer> {
        self.peer.as_deref()
    }

    /// The connection of the call, if it has one.
    pub(crate) fn connection(&self) -> Option<&Arc<Connection>> {
        self.peer.as_deref().map(Peer::connection)
    }

    /// Adds what `request` refers to, such as its keys, to the audit line and the trace.
    pub(crate) fn describe(&mut self, request: &dyn Any) {
        self.span = self.span.operation(self.path, request);
        if let Some(entry) = &mut self.audit {
            entry.describe(request);
        }
    }

    /// Tells the audit log which members `request` changes, with their peer URLs.
    pub(crate) fn describe_members(&mut self, request: &dyn Any, member: &Member) {
        if let Some(entry) = &mut self.audit {
            entry.describe_members(request, || member.node.members());
        }
    }

    /// Identifies and checks the caller, and makes `call` act for it. `arrived` is when the call arrived.
    pub(crate) async fn admit(
        &mut self,
        call: &mut Call,
        headers: &HeaderMap,
        arrived: Instant,
    ) -> Result<(), ClientError> {
        let mut caller = self.identify(call, headers).await?;
        // `credentials` is set only for a stream, whose caller is identified again for each message. Streams
        // are not subject to fair queuing, so who has opened one matters only for the report of the load.
        let fairness = &call.fairness;
        self.account = match (self.connection(), &caller.credentials) {
            (None, _) => Account::default(),
            (Some(connection), None) => {
                caller.flow = fairness.flow(connection, caller.actor.as_ref().map(|actor| &actor.name));
                caller.flow.account()
            }
            (Some(connection), Some(credentials)) => {
                let identity = call.authenticator.identify(&call.reader().auth(), credentials);
                let actor = identity.ok().and_then(|identity| identity.actor);
                fairness.account(connection, actor.as_ref().map(|actor| &actor.name))
            }
        };
        call.caller = Caller {
            span: self.span.clone(),
            arrived: Some(arrived),
            request_bytes: self.request_bytes,
            ..caller
        };
        Ok(())
    }

    /// Determines who the caller is, and checks the call's [`Requirement`]. It skips that work if nothing
    /// needs the caller's identity.
    async fn identify(&mut self, call: &Call, headers: &HeaderMap) -> Result<Caller, ClientError> {
        let requirement = self.requirement;
        match requirement {
            Requirement::Public => return Ok(Caller::default()),
            Requirement::EachMessage => {
                let mut credentials = Credentials::of(headers, self.peer.clone());
                // A keep-alive stream stays identified even if the key that signed its token is replaced
                // later. A renewal gives access to nothing new, and the lease could expire before its client
                // has logged in again.
                if self.path == Rpc::LeaseKeepAlive.path() && Credentials::has_token(headers) {
                    credentials = credentials.outlasting_key();
                    let auth = call.reader().auth();
                    // The result is ignored here, because each message is checked by itself.
                    drop(call.authenticator.identify(&auth, &credentials));
                }
                return Ok(Caller { credentials: Some(credentials), ..Caller::default() });
            }
            // A lock can wait for so long that auth is enabled meanwhile, so its caller is always identified.
            Requirement::Recipe => {}
            _ if self.audit.is_some()
                || call.reader().is_auth_enabled()
                || Credentials::has_token(headers) => {}
            // The archive records who made each change, and takes that name from the client certificate.
            _ if call.reader().has_timeline()
                && self.peer.as_deref().and_then(Peer::common_name).is_some() => {}
            _ => return Ok(Caller::default()),
        }
        let credentials = Credentials::of(headers, self.peer.clone());
        let (actor, decision) =
            call.judge(&credentials, |auth, identity| decide(requirement, auth, identity)).await;
        if let Some(entry) = &mut self.audit {
            entry.identify(actor.as_ref(), &call.reader().auth(), decision.is_ok());
        }
        match decision {
            Err(error) if requirement == Requirement::Recipe => return Err(error.without_code()),
            decision => decision?,
        }
        Ok(Caller { actor, ..Caller::default() })
    }

    /// Adds the response to the load of the call's client: a single message now, and a stream as it is sent.
    pub(crate) fn count_load(&mut self, response: ReplyBody) -> ReplyBody {
        let account = std::mem::take(&mut self.account);
        let count = move |bytes: usize| account.add_load(bytes as u64);
        match response.message_bytes() {
            Some(bytes) => {
                count(bytes);
                response
            }
            None => response.on_stream_frame(count),
        }
    }

    /// Writes the call's line of the audit log.
    pub(crate) fn finish(self, error: Option<&ClientError>) {
        if let Some(mut entry) = self.audit {
            entry.finish(error);
        }
    }
}

/// Checks whether `identity` meets `requirement`.
fn decide(requirement: Requirement, auth: &Auth, identity: &Identity) -> Result<(), ClientError> {
    let actor = identity.actor.as_ref();
    match requirement {
        Requirement::Public | Requirement::Anybody | Requirement::EachMessage => Ok(()),
        Requirement::Keys | Requirement::Recipe if identity.is_outdated => Err(ClientError::AuthOldRevision),
        Requirement::User | Requirement::Keys | Requirement::Recipe => Ok(auth.check_identified(actor)?),
        Requirement::Root => Ok(auth.check_root(actor)?),
    }
}
