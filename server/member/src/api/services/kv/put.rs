//! The handler of Put: checks the quotas, validates the request and passes the command to `write.rs`, which
//! replicates it and builds the response.

use std::sync::Arc;

use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::Command;
use prost::Message;

use super::reply::Reply;
use super::write;
use crate::api::services::prefix_quota::{self, Write};
use crate::api::services::{ServiceContext, quota};

/// Serves Put.
pub(crate) async fn put_reply(
    context: &Arc<ServiceContext>,
    request: pb::PutRequest,
) -> Result<Reply<pb::PutResponse>, ClientError> {
    write::budgeted(context, put_command(context, request).await?).await
}

/// Checks `request` against the quotas and the size limit, and converts it to a command.
pub(super) async fn put_command(
    context: &ServiceContext,
    request: pb::PutRequest,
) -> Result<Command, ClientError> {
    quota::admit(context, quota::put_cost(&request)).await?;
    let encoded_bytes = request.encoded_len();
    let put = convert::put(request)?;
    context.check_request_size(encoded_bytes)?;
    // The first check uses this member's state, which may be behind. A write is refused only after a second
    // check on up-to-date state. That rare path is boxed, to keep the future of every put small.
    if prefix_quota::looks_exceeded(context, Write::Put(&put)) {
        Box::pin(prefix_quota::refuse_if_confirmed(context, Write::Put(&put))).await?;
    }
    Ok(Command::Put(put))
}
