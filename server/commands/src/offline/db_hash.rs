//! `kelson db-hash`: prints hashes and counts of a stopped member's state.

use std::io::Write;

use clap::Args;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::ReadError;
use serde_json::{Value, json};

use super::{Member, MemberFlags};
use crate::common::output::CommandError;
use crate::common::values::decimal;

/// Print the hashes of a stopped member's state as one line of JSON: its database after replaying the
/// committed entries of its log.
///
/// To compare members, give all of them the same --to-index.
#[derive(Args)]
pub struct DbHash {
    #[command(flatten)]
    member: MemberFlags,
    /// Last log index to apply.
    #[arg(long, value_name = "N", value_parser = decimal::<u64>)]
    to_index: Option<u64>,
    /// Revision at which `hash` is computed, as in HashKV; 0: the newest.
    #[arg(long, value_name = "N", default_value = "0", value_parser = decimal::<i64>)]
    rev: i64,
}

/// Prints the state at the newest committed entry, or at the one that the flags name, as one line of JSON.
/// The tables are counted as a checkpoint at that entry leaves them, whatever had been written of it.
pub fn run(arguments: &DbHash, output: &mut dyn Write) -> Result<(), CommandError> {
    let to = arguments.to_index.map_or(u64::MAX, |index| index.saturating_add(1));
    let revision = arguments.rev;
    let member = Member::open(&arguments.member)?;
    let (store, checkpoint) = member.log.replay(member.disk.clone(), &member.database, to)?;
    let reader = store.reader();
    let hash = reader.hash_kv(revision).map_err(|error| match error {
        ReadError::Fault(fault) => CommandError::Fault(fault),
        ReadError::Rejected(rejected) => CommandError::Failed(format!("revision {revision}: {rejected}")),
    })?;
    let (applied, rolling_hash) = reader.rolling_hash();
    let contents = reader.tables().contents();
    let leases = reader.leases().into_iter().map(|(id, ttl)| {
        let keys = reader.lease_keys(id).map_or(0, |keys| keys.len());
        json!({ "id": id, "ttl": ttl, "keys": keys })
    });
    let leases: Value = leases.collect();
    let alarms = reader.alarms().into_iter();
    let alarms: Value = alarms
        .map(|(member, kind)| json!({ "member": format!("{member:x}"), "alarm": format!("{kind:?}") }))
        .collect();
    let members = reader.members().into_iter();
    let members: Value = members.map(|member| format!("{:x}", member.id)).collect();
    let line = json!({
        "member_id": format!("{:x}", member.identity.member_id),
        "cluster_id": format!("{:x}", member.identity.cluster_id),
        "applied": position(applied),
        "checkpoint": position(checkpoint),
        "committed": position(member.log.committed()),
        "revision": hash.revision,
        "compact_revision": hash.compact_revision,
        "hash_revision": hash.hash_revision,
        "hash": hash.hash,
        "rolling_hash": format!("{rolling_hash:016x}"),
        "tables": {
            "rev": { "rows": contents.rows, "bytes": contents.row_bytes },
            "lease": { "rows": contents.leases },
        },
        "leases": leases,
        "alarms": alarms,
        "members": members,
    });
    writeln!(output, "{line}")?;
    Ok(())
}

fn position(at: Option<LogPosition>) -> Value {
    at.map_or(Value::Null, |at| json!({ "term": at.term, "index": at.index }))
}
