//! Compact: proposes a compaction and, with `physical`, waits until this member has deleted the rows.

use std::time::Duration;

use kelson_proto::etcdserverpb as pb;
use kelson_storage::command::Command;
use kelson_storage::store::outcome::Applied;

use crate::api::services::ServiceContext;
use crate::rpc::convert;
use crate::rpc::errors::ClientError;

/// How often a physical compaction looks whether its rows are gone. Nothing waits for this but its caller.
const COMPACTION_POLL: Duration = Duration::from_millis(10);

/// Forgets history below a revision; with `physical`, answers once the rows are gone from this member's database.
pub async fn compact(
    context: &ServiceContext,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, ClientError> {
    let proposed = context
        .propose(Command::Compact {
            revision: request.revision,
        })
        .await;
    // A compaction that is refused because its revision is compacted already waits for that one, as in etcd.
    if request.physical && matches!(proposed, Ok(_) | Err(ClientError::Compacted)) {
        wait_for_compaction(context).await;
    }
    match proposed? {
        (header, Applied::Compact) => Ok(pb::CompactionResponse { header: Some(header) }),
        (_, other) => Err(convert::unexpected(&other)),
    }
}

async fn wait_for_compaction(context: &ServiceContext) {
    let Some(revision) = context.reader().compacted() else {
        return;
    };
    while !context.reader().compaction_finished(revision) {
        tokio::time::sleep(COMPACTION_POLL).await;
    }
}
