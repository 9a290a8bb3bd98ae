//! [`Reply`]: a unary response with its share of the response budget, in memory or streamed.
//!
//! All responses that are in memory share one budget, so that many slow clients cannot exhaust the member's
//! memory. A [`Reservation`] is a part of that budget, and is released when it is dropped.

use kelson_shared::rpc::errors::ClientError;
use kelson_storage::store::RangeQuery;
use prost::Message;

use super::layout::Outline;
use super::streamed::{LongReply, Plan};
use crate::api::services::Call;
use crate::rpc::grpc::encode::{ReplyBody, encode, long_reply, reply};
use crate::rpc::response_budget::Reservation;

/// Responses whose records take up to this many bytes of memory are read in one step, which is faster than
/// streaming.
pub(super) const WHOLE_BYTES_MAX: usize = 1024 * 1024;

/// A response and the reservation that must live until the client has read it.
pub(crate) enum Reply<M> {
    /// In memory.
    Whole(M, Reservation),
    /// Read while it is sent.
    Streamed(LongReply, Reservation),
}

impl<M: Message + 'static> Reply<M> {
    /// Returns `message` as a response if the budget has room for it immediately. Otherwise the message is
    /// dropped, so that its request holds no records while it waits.
    pub(super) fn try_whole(call: &Call, message: M) -> Option<Self> {
        let reservation = call.budget.try_reserve(call.flow(), message.encoded_len())?;
        Some(Self::Whole(message, reservation))
    }

    /// Returns the HTTP response.
    pub(crate) async fn into_response(self) -> Result<http::Response<ReplyBody>, ClientError> {
        let (response, reservation) = match self {
            Self::Whole(message, reservation) => (reply(encode(message).await?), reservation),
            Self::Streamed(long, reservation) => (long_reply(long.length, long.pieces)?, reservation),
        };
        Ok(response.map(|body| body.holding(reservation)))
    }
}

/// Streams the response to a request that has changed nothing. It waits for the budget and may be refused.
pub(super) async fn stream_read<M: Outline>(
    call: &Call,
    outline: M,
    reads: Vec<(usize, RangeQuery)>,
) -> Result<Reply<M>, ClientError> {
    let plan = Plan::new(call, outline, reads).await?;
    let mut reservation = call.reserve_memory(plan.memory_bytes()).await?;
    Ok(Reply::Streamed(plan.start(call, &mut reservation), reservation))
}
