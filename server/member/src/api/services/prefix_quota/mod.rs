//! `--quota-prefix-bytes`: a prefix that is full refuses new keys, while all other prefixes notice nothing.
//!
//! Like the backend quota, it is checked by the member that receives a request. Apply, hashes and files never
//! depend on a rule, so writes in flight can overshoot a limit. `decision.rs` decides, and `usage.rs` keeps
//! what operators are shown.

mod decision;
mod usage;

use kelson_shared::base::key_text::escape;
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_storage::command::Command;
use kelson_storage::mutant;

use self::decision::exceeded;
pub(super) use self::decision::{UPDATE_GROWTH_BYTES_MAX, added_bytes};
pub(crate) use self::usage::{PrefixQuotas, PrefixUsage};
use super::Call;

/// Whether `command` exceeds a limit, as far as this member knows. If so, the caller must ask
/// [`refuse_if_confirmed`].
pub(super) fn looks_exceeded(call: &Call, command: &Command) -> bool {
    let quotas = call.prefix_quotas.get();
    quotas.is_some_and(|quotas| exceeded(&quotas.rules, command, call.reader()).is_some())
}

/// Checks `command` again on state that is at least as new as the request, and refuses it if it still exceeds
/// a limit.
pub(super) async fn refuse_if_confirmed(call: &Call, command: &Command) -> Result<(), ClientError> {
    let Some(quotas) = call.prefix_quotas.get() else {
        return Ok(());
    };
    // A member that lags could take an update for a new key, or miss a deletion that has made room.
    // Mutant: the member refuses the write based on stale state.
    if !mutant!("quota-on-stale-state") {
        call.read_barrier().await?;
    }
    // Only a caller who may write there learns how full a prefix is.
    // Mutant: the permission is not checked first.
    if !mutant!("quota-before-auth") {
        call.reader().authorize(call.actor(), command)?;
    }
    let Some((limit, growth_bytes)) = exceeded(&quotas.rules, command, call.reader()) else {
        return Ok(());
    };
    quotas.record_refusal(limit, growth_bytes);
    let text = format!(
        "etcdserver: prefix quota exceeded: {} is limited to {} bytes",
        escape(limit.prefix),
        limit.bytes
    );
    Err(ClientError::other(Code::ResourceExhausted, text))
}
