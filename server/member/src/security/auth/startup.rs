//! The changes to auth that a member proposes after it has joined its cluster and before it serves clients: a
//! forced cluster discards its token key, and a [`RootReset`] is carried out.
//!
//! Each is retried for as long as there is no quorum, and is safe to repeat after a crash.

use std::io;
use std::path::Path;
use std::time::Duration;

use kelson_raft::node::Node;
use kelson_shared::config::Config;
use kelson_shared::data::root_reset::RootReset;
use kelson_storage::auth::{Actor, AuthChange, ROOT};
use kelson_storage::command::Command;
use tracing::{error, info, warn};

/// Pause before a step is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a step has not been taken.
enum Failure {
    /// It may succeed later, or may have succeeded.
    Transient(String),
    /// It never will.
    Final(String),
}

impl Failure {
    fn transient(cause: impl ToString) -> Self {
        Self::Transient(cause.to_string())
    }
}

/// Whether [`settle`] may have a change to make. Until it has, the member must accept no password and no
/// token.
pub(crate) fn is_needed(config: &Config) -> bool {
    config.membership.force_new_cluster || !matches!(RootReset::read(&config.data_dir), Ok(None))
}

/// Makes the changes that this start calls for. A change that is refused is logged, and does not stop the
/// member.
pub(crate) async fn settle(node: &Node, config: &Config) {
    if config.membership.force_new_cluster
        && let Err(cause) = retry(|| discard_token_key(node)).await
    {
        warn!(
            error = cause,
            "cannot replace the token key, so this cluster and the one that it was forced from accept each other's \
             tokens; run `kelson auth disable` and `kelson auth enable`"
        );
    }
    reset_root(node, &config.data_dir).await;
}

async fn retry<F: Future<Output = Result<(), Failure>>>(step: impl Fn() -> F) -> Result<(), String> {
    loop {
        match step().await {
            Ok(()) => return Ok(()),
            Err(Failure::Final(cause)) => return Err(cause),
            Err(Failure::Transient(cause)) => info!(error = cause, "retrying a change to auth at startup"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn propose(node: &Node, command: Command) -> Result<(), Failure> {
    let outcome = node.propose(command).await.map_err(Failure::transient)?;
    let applied = outcome.result.map(drop);
    applied.map_err(|rejected| Failure::Final(rejected.to_string()))
}

/// Discards the key that this cluster shares with the one that it was forced from. Apply only retires it when
/// a member is removed, and forcing a cluster of one member removes none.
async fn discard_token_key(node: &Node) -> Result<(), Failure> {
    node.read_index().await.map_err(Failure::transient)?;
    let auth = node.reader().auth();
    if auth.token_key().is_none() && auth.retired_token_keys().is_empty() {
        return Ok(());
    }
    propose(node, Command::Auth(Box::new(AuthChange::DiscardTokenKey))).await
}

/// Carries out the request in `data_dir`, if there is one, and deletes it.
async fn reset_root(node: &Node, data_dir: &Path) {
    let path = RootReset::path(data_dir).display().to_string();
    let outcome = match RootReset::read(data_dir) {
        Ok(None) => return,
        Ok(Some(request)) => retry(|| set_password(node, &request)).await,
        Err(cause) if cause.kind() == io::ErrorKind::InvalidData => Err(cause.to_string()),
        Err(cause) => {
            return error!(path, error = %cause, "cannot read the request to reset the root password");
        }
    };
    if let Err(cause) = RootReset::remove(data_dir) {
        error!(path, error = %cause, "cannot delete the request to reset the root password");
    }
    match outcome {
        Ok(()) => warn!(path, "reset the root password"),
        Err(cause) => error!(path, error = cause, "refused the request to reset the root password"),
    }
}

async fn set_password(node: &Node, request: &RootReset) -> Result<(), Failure> {
    let refuse = |cause: &str| Err(Failure::Final(cause.to_owned()));
    if (request.cluster_id, request.member_id) != (node.cluster_id(), node.id()) {
        return refuse("it was made for another member");
    }
    node.read_index().await.map_err(Failure::transient)?;
    let auth = node.reader().auth();
    let (true, Some(root)) = (auth.is_enabled(), auth.user(ROOT)) else {
        return refuse("auth is not enabled; use `kelson user passwd root`");
    };
    let (user, hash) = (ROOT.to_owned(), request.hash());
    // Each hash has its own salt, so an earlier attempt with this very request has succeeded.
    if root.hash.as_ref() == Some(&hash) {
        return Ok(());
    }
    if root.valid_from != request.valid_from {
        return refuse(
            "the password has changed since the state that the request was made on; make it again",
        );
    }
    let change = match root.hash {
        Some(_) => AuthChange::UserChangePassword { user, hash },
        None => AuthChange::UserSetPassword { user, hash },
    };
    // Apply rejects credentials from before a password change, so a concurrent change is not overwritten.
    let actor = Actor { name: ROOT.into(), revision: request.valid_from };
    let command = Box::new(Command::Auth(Box::new(change)));
    propose(node, Command::AsUser { actor, command }).await
}
