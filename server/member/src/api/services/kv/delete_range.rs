//! DeleteRange: validates the request and passes the command to `write.rs`.

use std::sync::Arc;

use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::Command;
use prost::Message;

use super::reply::Reply;
use super::write;
use crate::api::services::ServiceContext;

/// Deletes a range of keys. It is not subject to the quota, because deleting is how a client frees space.
pub(crate) async fn delete_range(
    context: &ServiceContext,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, ClientError> {
    write::in_memory(context, delete_command(context, request)?).await
}

/// Serves DeleteRange.
pub(crate) async fn delete_range_reply(
    context: &Arc<ServiceContext>,
    request: pb::DeleteRangeRequest,
) -> Result<Reply<pb::DeleteRangeResponse>, ClientError> {
    write::budgeted(context, delete_command(context, request)?).await
}

fn delete_command(context: &ServiceContext, request: pb::DeleteRangeRequest) -> Result<Command, ClientError> {
    let encoded_bytes = request.encoded_len();
    let delete = convert::delete_range(request)?;
    context.check_request_size(encoded_bytes)?;
    Ok(Command::DeleteRange(delete))
}
