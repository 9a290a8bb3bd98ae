//! [`Admission`]: authentication and authorization of one gRPC call, and its line in the audit log.
//!
//! The [`policy`] table has one row per RPC, with the [`Requirement`] that its caller must meet, such as
//! being a known user or being root. Permissions on keys are not checked here. They are checked where the
//! data is read or changed, so that they cannot change in between.

use std::any::Any;
use std::sync::Arc;

use http::HeaderMap;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::Auth;
use tokio::time::Instant;

use super::failover::Treatment;
use crate::api::services::ServiceContext;
use crate::api::services::access::Caller;
use crate::api::traces::Span;
use crate::rpc::fairness::{Account, Connection, UNCOUNTED_BYTES_MAX};
use crate::rpc::grpc::encode::ReplyBody;
use crate::security::auth::audit::Entry;
use crate::security::auth::policy::{self, Requirement};
use crate::security::auth::{Credentials, Identity, Peer};

/// The auth state of one call.
pub(super) struct Admission {
    /// The call's gRPC path.
    pub rpc: &'static str,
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
    /// Begins a call to `path`; `None` if the policy has no row for it.
    pub(crate) fn begin(context: &ServiceContext, path: &str, peer: Option<Arc<Peer>>) -> Option<Self> {
        let (rpc, requirement) = policy::row(path)?;
        let log = context.shared.authenticator.audit.as_ref();
        // Each message of such a stream gets its own audit line, so the call itself gets none.
        let log = if requirement == Requirement::EachMessage { None } else { log };
        Some(Self {
            audit: log.map(|log| log.begin(rpc, peer.as_deref())),
            rpc,
            requirement,
            peer,
            account: Account::default(),
            span: Span::default(),
            request_bytes: 0,
        })
    }

    /// The connection of the call, if it has one.
    pub(crate) fn connection(&self) -> Option<&Arc<Connection>> {
        self.peer.as_deref().map(Peer::connection)
    }

    /// Adds what `request` refers to, such as its keys, to the audit line and the trace.
    pub(crate) fn describe(&mut self, request: &dyn Any) {
        self.span = self.span.operation(self.rpc, request);
        if let Some(entry) = &mut self.audit {
            entry.describe(request);
        }
    }

    /// Tells the audit log which members `request` changes, with their peer URLs.
    pub(crate) fn describe_members(&mut self, request: &dyn Any, context: &ServiceContext) {
        if let Some(entry) = &mut self.audit {
            entry.describe_members(request, || context.node.members());
        }
    }

    /// Identifies and checks the caller, and replaces `context` with one that acts for that caller. `arrived`
    /// is when the call arrived, and `treatment` is how it is handled while this member is unable to serve.
    pub(crate) async fn admit(
        &mut self,
        context: &mut Arc<ServiceContext>,
        headers: &HeaderMap,
        arrived: Instant,
        treatment: Treatment,
    ) -> Result<(), ClientError> {
        let mut caller = self.identify(context, headers).await?;
        if caller.credentials.is_none() {
            // A router that is used inside the process may have been given a context that already acts for a
            // user.
            caller.actor = caller.actor.or_else(|| context.actor().cloned());
        }
        // `credentials` is set only for a stream, whose caller is identified again for each message. Streams
        // are not subject to fair queuing, so who has opened one matters only for the report of the load.
        let fairness = &context.shared.fairness;
        self.account = match (self.connection(), &caller.credentials) {
            (None, _) => Account::default(),
            (Some(connection), None) => {
                caller.flow = fairness.flow(connection, caller.actor.as_ref().map(|actor| &actor.name));
                caller.flow.account()
            }
            (Some(connection), Some(credentials)) => {
                let identity = (context.shared.authenticator).identify(&context.reader().auth(), credentials);
                let actor = identity.ok().and_then(|identity| identity.actor);
                fairness.account(connection, actor.as_ref().map(|actor| &actor.name))
            }
        };
        (caller.span, caller.arrived) = (self.span.clone(), Some(arrived));
        caller.request_bytes = self.request_bytes;
        caller.failover_wait = treatment.barrier_wait(context, headers, self.peer.as_deref());
        // A new context costs an allocation, so the shared one is kept if the caller needs nothing of its
        // own.
        if caller.actor.is_some()
            || caller.failover_wait.is_some()
            || caller.credentials.is_some()
            || !caller.flow.is_none()
            || self.span.is_recording()
            || self.request_bytes > UNCOUNTED_BYTES_MAX
        {
            *context = context.with_caller(caller);
        }
        Ok(())
    }

    /// Determines who the caller is, and checks the call's [`Requirement`]. It skips that work if nothing
    /// needs the caller's identity.
    async fn identify(
        &mut self,
        context: &ServiceContext,
        headers: &HeaderMap,
    ) -> Result<Caller, ClientError> {
        let requirement = self.requirement;
        match requirement {
            Requirement::Public => return Ok(Caller::default()),
            Requirement::EachMessage => {
                let mut credentials = Credentials::of(headers, self.peer.clone());
                // A keep-alive stream stays identified even if the key that signed its token is replaced
                // later. A renewal gives access to nothing new, and the lease could expire before its client
                // has logged in again.
                if self.rpc == "/etcdserverpb.Lease/LeaseKeepAlive" && Credentials::has_token(headers) {
                    credentials = credentials.outlasting_key();
                    let auth = context.reader().auth();
                    // The result is ignored here, because each message is checked by itself.
                    drop(context.shared.authenticator.identify(&auth, &credentials));
                }
                return Ok(Caller { credentials: Some(credentials), ..Caller::default() });
            }
            // A lock can wait for so long that auth is enabled meanwhile, so its caller is always identified.
            Requirement::Recipe => {}
            _ if self.audit.is_some()
                || context.reader().is_auth_enabled()
                || Credentials::has_token(headers) => {}
            // The archive records who made each change, and takes that name from the client certificate.
            _ if context.reader().has_timeline()
                && self.peer.as_deref().and_then(Peer::common_name).is_some() => {}
            _ => return Ok(Caller::default()),
        }
        let credentials = Credentials::of(headers, self.peer.clone());
        let decide = |auth: &Auth, identity: &Identity| decide(requirement, auth, identity);
        let (actor, decision) = context.judge(&credentials, decide).await;
        if let Some(entry) = &mut self.audit {
            entry.identify(actor.as_ref(), &context.reader().auth(), decision.is_ok());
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
