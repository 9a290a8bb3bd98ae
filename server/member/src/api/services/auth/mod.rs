//! The Auth service. `login.rs` is Authenticate, `changes.rs` has the RPCs that change users and roles, and
//! `queries.rs` those that read them.

mod changes;
mod login;
mod queries;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::changes::*;
pub(crate) use self::login::authenticate;
pub(crate) use self::queries::*;
use super::Member;

/// Keeps the token clocks and the grace periods of retired keys current, for as long as the member serves.
pub(crate) async fn maintain_tokens(member: Arc<Member>) {
    loop {
        member.authenticator.time_exchange.tick(&member.node);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
