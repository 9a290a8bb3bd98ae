//! Identifies the caller of a [`Call`] by its credentials.
//!
//! The router identifies a caller once per call, and a stream once per message. That only decides who reaches
//! a handler. Permissions on keys are checked where the keys are: at apply, on the view of a read, and in the
//! watch hub.

use std::any::Any;

use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::{Actor, Auth};
use kelson_storage::command::{Command, Operation};

use super::Call;
use crate::rpc::Rpc;
use crate::security::auth::{Credentials, Identity};

/// Who a caller is, if that could be established, and whether it may go on.
pub(crate) type Verdict = (Option<Actor>, Result<(), ClientError>);

impl Call {
    /// Names the caller in a command whose permissions apply checks. While auth is disabled the command stays
    /// anonymous, so that it costs nothing, unless the archive records who
    /// sent it.
    pub(super) fn attribute(&self, command: Command) -> Command {
        use Operation::{DeleteRange, LeaseGrant, LeaseRevoke, Put, Txn};
        let is_checked = matches!(command.operation(), Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke)
            || matches!(command, Command::Auth(_));
        match self.actor() {
            Some(actor)
                if is_checked && (self.reader().is_auth_enabled() || self.reader().has_timeline()) =>
            {
                Command::AsUser { actor: actor.clone(), command: Box::new(command) }
            }
            _ => command,
        }
    }

    /// Verifies `credentials` and lets `decide` judge the result.
    ///
    /// This member may not have applied a change that another one has acknowledged, so it catches up and
    /// tries again before it refuses.
    pub(crate) async fn judge(
        &self,
        credentials: &Credentials,
        decide: impl Fn(&Auth, &Identity) -> Result<(), ClientError>,
    ) -> Verdict {
        let authenticator = &self.authenticator;
        let attempt = |auth: &Auth| match authenticator.identify(auth, credentials) {
            Ok(identity) => {
                let decision = decide(auth, &identity);
                (identity.actor, decision)
            }
            Err(error) => (None, Err(error)),
        };
        let auth = self.reader().auth();
        let verdict = attempt(&auth);
        if verdict.1.is_ok() && !authenticator.suggests_lag(&auth, credentials) {
            return verdict;
        }
        Box::pin(self.try_to_catch_up()).await;
        let auth = self.reader().auth();
        attempt(&auth)
    }

    /// Judges one message of a stream to `rpc`. The audit log gets the `request` if it is denied or
    /// `is_notable`.
    pub(super) async fn judge_message(
        &self,
        rpc: Rpc,
        request: &(dyn Any + Sync),
        is_notable: bool,
        decide: impl Fn(&Auth, &Identity) -> Result<(), ClientError>,
    ) -> Verdict {
        let Some(credentials) = &self.caller.credentials else {
            let identity = Identity { actor: self.caller.actor.clone(), is_outdated: false };
            return (identity.actor.clone(), decide(&self.reader().auth(), &identity));
        };
        let (actor, decision) = self.judge(credentials, decide).await;
        if let Some(log) = &self.authenticator.audit
            && (is_notable || decision.is_err())
        {
            let mut entry = log.begin(rpc.path(), credentials.peer());
            entry.describe(request);
            entry.identify(actor.as_ref(), &self.reader().auth(), decision.is_ok());
            entry.finish(decision.as_ref().err());
        }
        (actor, decision)
    }

    /// Waits until this member has applied all that is committed, for at most an election timeout and only if
    /// it knows a leader.
    pub(super) async fn try_to_catch_up(&self) {
        if self.node.status().leader != 0 {
            let _ = tokio::time::timeout(self.node.election_timeout(), self.node.read_index()).await;
        }
    }
}
