//! Functions that earlier releases have made public, and that Kelson itself no longer calls. They must keep
//! working.

use kelson_proto::etcdserverpb as pb;

use super::put::put_command;
use super::write;
use crate::api::services::ServiceContext;
use crate::rpc::errors::ClientError;

/// Writes one key, and returns the whole response.
pub async fn put(context: &ServiceContext, request: pb::PutRequest) -> Result<pb::PutResponse, ClientError> {
    write::in_memory(context, put_command(context, request).await?).await
}
