//! The Auth service. `login.rs` is Authenticate, `changes.rs` has the RPCs that change users and roles, and
//! `queries.rs` those that read them.

mod changes;
mod login;
mod queries;
mod released;

use std::sync::Arc;
use std::time::Duration;

pub use self::changes::*;
pub use self::login::authenticate;
pub use self::queries::*;
#[doc(hidden)]
pub use self::released::{is_method, not_offered};
use super::ServiceContext;
use crate::security::auth::wall_time;

/// Notes when the removal of a member has retired a key of simple tokens, which starts that key's grace period. It runs for as long
/// as the member serves. `is_new_member` says that the member has started without data.
pub(crate) async fn watch_token_keys(context: Arc<ServiceContext>, is_new_member: bool) {
    let tokens = &context.shared.authenticator.tokens;
    if is_new_member {
        tokens.inherit_retired_key(&context.reader().auth(), wall_time());
    }
    loop {
        tokens.observe_retired_keys(&context.reader().auth(), wall_time());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
