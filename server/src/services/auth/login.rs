//! Authenticate: verifies a password against the newest users, and issues a token.

use kelson_proto::etcdserverpb as pb;
use kelson_storage::auth::AuthChange;
use kelson_storage::command::Command;

use crate::auth::{new_token_key, wall_time};
use crate::services::ServiceContext;
use crate::status::ClientError;

/// Exchanges a user name and password for a token. It writes nothing to the log, except that the first login after
/// an import creates the key of simple tokens.
pub async fn authenticate(
    context: &ServiceContext,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, ClientError> {
    let pb::AuthenticateRequest { name, password } = request;
    let authenticator = &context.shared.authenticator;
    context.node.read_index().await?;
    let stored_hash = || {
        let auth = context.reader().auth();
        if !auth.is_enabled() {
            return Err(ClientError::AuthNotEnabled);
        }
        let user = auth.user(&name).ok_or(ClientError::AuthFailed)?;
        let hash = user.hash.clone().ok_or(ClientError::AuthNoPassword)?;
        Ok((hash, auth))
    };
    let (verified, _) = stored_hash()?;
    if !authenticator.passwords.verify(password, verified.clone()).await? {
        tracing::info!(user = name, "invalid password");
        return Err(ClientError::AuthFailed);
    }
    if authenticator.tokens.lacks_key(&context.reader().auth()) {
        let change = AuthChange::SetTokenKey {
            token_key: new_token_key()?,
        };
        context.propose(Command::Auth(Box::new(change))).await?;
    }
    // The password may have changed while it was verified.
    let (hash, auth) = stored_hash()?;
    if hash != verified {
        return Err(ClientError::AuthFailed);
    }
    Ok(pb::AuthenticateResponse {
        header: Some(context.header_now()),
        token: authenticator.tokens.issue(&auth, &name, wall_time())?,
    })
}
