//! [`end_with`]: ends a stream of responses from outside.

use std::task::Poll;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use kelson_shared::rpc::errors::ClientError;

use crate::rpc::woken::when_woken;

/// Returns `responses` until `end` resolves, and then that error. Responses that are not sent by then are
/// dropped.
pub(crate) fn end_with<M: Send + 'static>(
    mut responses: BoxStream<'static, Result<M, ClientError>>,
    end: BoxFuture<'static, ClientError>,
) -> BoxStream<'static, Result<M, ClientError>> {
    let mut end = Some(when_woken(end));
    Box::pin(stream::poll_fn(move |context| {
        let Some(ending) = &mut end else {
            return Poll::Ready(None);
        };
        if let Poll::Ready(error) = ending.poll_unpin(context) {
            end = None;
            return Poll::Ready(Some(Err(error)));
        }
        responses.poll_next_unpin(context)
    }))
}
