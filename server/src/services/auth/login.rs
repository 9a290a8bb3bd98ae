//! Authenticate: verifies a password against the newest users, and issues a token.

use kelson_proto::etcdserverpb as pb;
use kelson_storage::auth::AuthChange;
use kelson_storage::command::Command;

use crate::auth::{new_token_key, wall_time};
use crate::services::ServiceContext;
use crate::status::ClientError;

/// Most keys that one login draws. A key is discarded again only by a change of the members or of the feature level.
const KEY_DRAWS_MAX: usize = 3;

/// Exchanges a user name and password for a token. It writes nothing to the log, except that it creates the key of
/// simple tokens if there is none.
pub async fn authenticate(
    context: &ServiceContext,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, ClientError> {
    let pb::AuthenticateRequest { name, password } = request;
    let authenticator = &context.shared.authenticator;
    context.node.read_index().await?;
    let stored_hash = || {
        let (auth, level) = context.reader().auth_and_level();
        if !auth.is_enabled() {
            return Err(ClientError::AuthNotEnabled);
        }
        let user = auth.user(&name).ok_or(ClientError::AuthFailed)?;
        let hash = user.hash.clone().ok_or(ClientError::AuthNoPassword)?;
        Ok((hash, auth, level))
    };
    let (verified, ..) = stored_hash()?;
    if !authenticator.passwords.verify(password, verified.clone()).await? {
        tracing::info!(user = name, "invalid password");
        return Err(ClientError::AuthFailed);
    }
    let mut draws = 0;
    loop {
        // The password may have changed while it was verified.
        let (hash, auth, level) = stored_hash()?;
        if hash != verified {
            return Err(ClientError::AuthFailed);
        }
        if !authenticator.tokens.lacks_key(&auth) {
            return Ok(pb::AuthenticateResponse {
                header: Some(context.header_now()),
                token: authenticator.tokens.issue(&auth, level, &name, wall_time())?,
            });
        }
        if draws == KEY_DRAWS_MAX {
            return Err(ClientError::Timeout);
        }
        draws += 1;
        let change = AuthChange::SetTokenKey {
            token_key: new_token_key()?,
        };
        context.propose(Command::Auth(Box::new(change))).await?;
    }
}
