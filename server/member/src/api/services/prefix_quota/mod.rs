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

pub(crate) use self::decision::Write;
use self::decision::exceeded;
pub(crate) use self::usage::{PrefixQuotas, PrefixUsage};
use super::ServiceContext;

/// Whether `write` exceeds a limit, as far as this member knows. If so, the caller must ask
/// [`refuse_if_confirmed`].
pub(super) fn looks_exceeded(context: &ServiceContext, write: Write<'_>) -> bool {
    let quotas = context.shared.prefix_quotas.get();
    quotas.is_some_and(|quotas| exceeded(&quotas.rules, write, context.reader()).is_some())
}

/// Checks `write` again on state that is at least as new as the request, and refuses it if it still exceeds a
/// limit.
pub(super) async fn refuse_if_confirmed(
    context: &ServiceContext,
    write: Write<'_>,
) -> Result<(), ClientError> {
    let Some(quotas) = context.shared.prefix_quotas.get() else {
        return Ok(());
    };
    // A member that lags could take an update for a new key, or miss a deletion that has made room.
    // Mutant: the member refuses the write based on stale state.
    if !mutant!("quota-on-stale-state") {
        context.read_barrier().await?;
    }
    // Only a caller who may write there learns how full a prefix is.
    // Mutant: the permission is not checked first.
    if !mutant!("quota-before-auth") {
        let command = match write {
            Write::Put(put) => Command::Put(put.clone()),
            Write::Txn(txn) => Command::Txn(txn.clone()),
        };
        context.reader().authorize(context.actor(), &command)?;
    }
    let Some((limit, growth_bytes)) = exceeded(&quotas.rules, write, context.reader()) else {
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
