//! Authenticate: verifies a password against the newest users, and issues a token. A member without a leader
//! uses the users that it has, so that an operator can read its data and take a snapshot.

use std::time::Duration;

use kelson_proto::etcdserverpb as pb;
use kelson_raft::node::InabilityCause;
use kelson_shared::base::key_text::bounded;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::AuthChange;
use kelson_storage::command::Command;

use crate::api::services::Call;
use crate::api::services::failover::unable_until;
use crate::security::auth::{Now, new_token_key};

/// Most keys that one login draws. A key is discarded again only by a change of the members or of the feature
/// level.
const KEY_DRAWS_MAX: usize = 3;

/// Longest wait for a leader before a login is checked locally. etcdctl gives a login 2 s.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Time for which a member must have been unable to serve before it checks a login locally without any wait,
/// in election timeouts. An ordinary election has ended by then.
const CUT_OFF_TIMEOUTS: u32 = 2;

/// Waits until this member has applied all that is committed. Returns `false` if it has no leader to catch up
/// with.
async fn catch_up(call: &Call) -> Result<bool, ClientError> {
    let node = &call.node;
    let leaderless = async {
        let mut leaders = node.leader_changes();
        while leaders.wait_for(|(leader, _)| *leader == 0).await.is_ok() {
            let elected = async { leaders.wait_for(|(leader, _)| *leader != 0).await.is_ok() };
            if tokio::time::timeout(LEADER_WAIT_MAX, elected).await.is_err() {
                return;
            }
        }
        std::future::pending().await
    };
    // A Go client that gets here has spent its time on attempts that were turned away, and cannot afford
    // `LEADER_WAIT_MAX` too.
    let is_served_locally = call.failover.is_enabled() && call.caller.failover_wait.is_none();
    let long_cut_off = unable_until(node, |state| {
        (state.cause == InabilityCause::NoLeader)
            .then(|| state.since + CUT_OFF_TIMEOUTS * node.election_timeout())
    });
    tokio::select! {
        biased;
        caught_up = call.unless_unable(node.read_index()) => caught_up.map(|()| true),
        () = leaderless => Ok(false),
        _ = long_cut_off, if is_served_locally => Ok(false),
    }
}

/// Exchanges a user name and password for a token. It writes nothing to the log, except that it creates the
/// key of simple tokens if there is none.
pub(crate) async fn authenticate(
    call: &Call,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, ClientError> {
    let pb::AuthenticateRequest { name, password } = request;
    let authenticator = &call.authenticator;
    let has_leader = catch_up(call).await?;
    let stored_hash = || {
        let auth = call.reader().auth();
        if !auth.is_enabled() {
            return Err(ClientError::AuthNotEnabled);
        }
        let user = auth.user(&name).ok_or(ClientError::AuthFailed)?;
        let hash = user.hash.clone().ok_or(ClientError::AuthNoPassword)?;
        Ok((hash, auth))
    };
    let (verified, _) = stored_hash()?;
    if !authenticator.passwords.verify(call.waiter(), password, verified.clone()).await? {
        tracing::info!(user = bounded(&name), "invalid password");
        return Err(ClientError::AuthFailed);
    }
    let mut draws = 0;
    loop {
        // The password may have changed while it was verified.
        let (hash, mut auth) = stored_hash()?;
        if hash != verified {
            return Err(ClientError::AuthFailed);
        }
        if !has_leader && authenticator.tokens.lacks_key(&auth) {
            auth = authenticator.tokens.with_local_key(&auth)?;
        }
        if !authenticator.tokens.lacks_key(&auth) {
            return Ok(pb::AuthenticateResponse {
                header: Some(call.header_now()),
                token: authenticator.tokens.issue(&auth, &name, Now::read())?,
            });
        }
        if draws == KEY_DRAWS_MAX {
            return Err(ClientError::Timeout);
        }
        draws += 1;
        let change = AuthChange::SetTokenKey { token_key: new_token_key()? };
        call.propose(Command::Auth(Box::new(change))).await?;
    }
}
