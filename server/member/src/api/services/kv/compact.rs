//! Compact: proposes a compaction and, with `physical`, waits until this member has deleted the rows.

use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::Command;
use kelson_storage::store::outcome::Applied;

use crate::api::services::Call;

/// Forgets history below a revision; with `physical`, answers once the rows are gone from this member's
/// database.
pub(crate) async fn compact(
    call: &Call,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, ClientError> {
    let proposed = call.propose(Command::Compact { revision: request.revision }).await;
    // A compaction that is refused because its revision is compacted already waits for that one, as in etcd.
    let must_wait = request.physical && matches!(proposed, Ok(_) | Err(ClientError::Compacted));
    if must_wait && !call.node.finish_compaction().await {
        return Err(ClientError::Stopped);
    }
    match proposed? {
        (header, Applied::Compact) => Ok(pb::CompactionResponse { header: Some(header) }),
        (_, other) => Err(convert::unexpected(&other)),
    }
}
