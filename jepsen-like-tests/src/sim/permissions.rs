//! [`Administrator`]: enables auth, then grants and revokes a permission again and again while faults happen.
//!
//! After each acknowledged change, a user without other permissions sends a write and a linearizable read to
//! any member, which must decide by that change. Neither changes a key, so they stay out of the history. The
//! other clients act as root.

use std::time::Duration;

use kelson_member::testing::Call;
use kelson_proto::{authpb, etcdserverpb as pb};
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::{AuthChange, ROOT};
use kelson_storage::command::Command;
use kelson_storage::testing::Random;
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use tonic::Status;

use super::api::Connection;
use super::cluster::Cluster;
use super::nemesis::Counts;
use super::plan::{FaultKind, chance};

/// The name of the user whose permissions change, and of its role.
const TENANT: &str = "tenant";

/// Longest pause before a request, in milliseconds.
const PAUSE_MILLIS: u64 = 200;

/// Changes permissions and checks that they take effect.
pub(super) struct Administrator {
    cluster: Cluster,
    random: Random,
    /// Whether a request has ended without a known outcome, so that it may still take effect.
    is_in_doubt: bool,
}

impl Administrator {
    /// Creates the administrator of `cluster`.
    pub fn new(cluster: Cluster) -> Self {
        Self { random: chance(cluster.inner.plan.seed, "administrator"), cluster, is_in_doubt: false }
    }

    /// Runs until it is dropped. `counts` receives the number of changes.
    pub async fn run(mut self, counts: Counts) {
        self.enable().await;
        for round in 0..i32::MAX {
            // A key for each round, so that a late copy of a change cannot affect the next ones.
            let key = bytes::Bytes::from(format!("guarded/{round}"));
            let permission = authpb::Permission {
                perm_type: authpb::permission::Type::Readwrite.into(),
                key: key.clone(),
                ..Default::default()
            };
            let grant = pb::AuthRoleGrantPermissionRequest { name: TENANT.into(), perm: Some(permission) };
            self.is_in_doubt = false;
            self.change(grant, |_, connection, request| async move {
                AuthClient::new(connection).role_grant_permission(request).await
            })
            .await;
            let may_be_granted_again = self.is_in_doubt;
            self.expect(&key, true).await;
            let revoke = pb::AuthRoleRevokePermissionRequest {
                role: TENANT.into(),
                key: key.clone(),
                ..Default::default()
            };
            self.change(revoke, |_, connection, request| async move {
                AuthClient::new(connection).role_revoke_permission(request).await
            })
            .await;
            if !may_be_granted_again {
                self.expect(&key, false).await;
            }
            *counts.lock().entry(FaultKind::PermissionChange).or_default() += 2;
        }
    }

    async fn enable(&mut self) {
        // The handler waits for the feature level.
        let role = pb::AuthRoleAddRequest { name: TENANT.into() };
        self.change(role, |_, connection, request| async move {
            AuthClient::new(connection).role_add(request).await
        })
        .await;
        let users = [ROOT, TENANT].into_iter().flat_map(|name| {
            let (user, role) = (name.to_owned(), name.to_owned());
            let add = AuthChange::UserAdd { user: user.clone(), hash: None };
            [add, AuthChange::UserGrantRole { user, role }]
        });
        // Without a token key, which the handler would not draw from the seed.
        let changes: Vec<_> = users.chain([AuthChange::Enable { token_key: None }]).collect();
        for change in changes {
            let command = Command::Auth(Box::new(change));
            self.change(command, |root, _, command| async move {
                let proposed = root.propose(command).await;
                proposed.map_err(|error| Status::unknown(error.text()))
            })
            .await;
        }
    }

    /// Sends `request` as root until it has taken effect.
    async fn change<R: Clone, T: Send, F>(&mut self, request: R, call: impl Fn(Call, Connection, R) -> F)
    where
        F: Future<Output = Result<T, Status>> + Send,
    {
        use ClientError::{PermissionNotGranted, RoleAlreadyExist, UserAlreadyExist};
        let repeated = [RoleAlreadyExist, UserAlreadyExist, PermissionNotGranted];
        loop {
            match self.send(ROOT, |root, connection| call(root, connection, request.clone())).await {
                Some(Ok(_)) => return,
                Some(Err(status)) if repeated.iter().any(|error| error.text() == status.message()) => return,
                _ => self.is_in_doubt = true,
            }
        }
    }

    /// Requires that the tenant's write and read of `key` are both allowed, or both denied.
    async fn expect(&mut self, key: &bytes::Bytes, is_allowed: bool) {
        for is_write in [false, true] {
            let probe = |_, connection| {
                let (key, mut kv) = (key.clone(), KvClient::new(connection));
                async move {
                    if is_write {
                        let request = pb::DeleteRangeRequest { key, ..Default::default() };
                        kv.delete_range(request).await.map(drop)
                    } else {
                        let request = pb::RangeRequest { key, ..Default::default() };
                        kv.range(request).await.map(drop)
                    }
                }
            };
            let was_allowed = loop {
                match self.send(TENANT, probe).await {
                    Some(Ok(())) => break true,
                    Some(Err(status)) if status.message() == ClientError::PermissionDenied.text() => {
                        break false;
                    }
                    _ => {}
                }
            };
            if was_allowed != is_allowed {
                let request = if is_write { "write" } else { "read" };
                let outcome =
                    if was_allowed { "allowed after its revocation" } else { "denied after its grant" };
                let invariants = &self.cluster.inner.invariants;
                invariants.violated(format!("a {request} of {key:?} was {outcome}"));
            }
        }
    }

    /// Calls any member as `user`; `None` if it does not run or ends meanwhile.
    async fn send<F>(
        &mut self,
        user: &'static str,
        call: impl FnOnce(Call, Connection) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send,
    {
        tokio::time::sleep(Duration::from_millis(1 + self.random.below(PAUSE_MILLIS))).await;
        let mut members = self.cluster.members();
        let member = members.nth(self.random.place(members.len()))?;
        let (root, _) = self.cluster.member(member)?;
        let (connection, gone) = self.cluster.connect(member, user)?;
        tokio::select! {
            biased;
            () = gone.wait() => None,
            result = self.cluster.within(member, call(root, connection)) => Some(result),
        }
    }
}
