//! [`when_woken`]: spares a future the polls that are meant for the rest of its task.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;

/// Runs `future`, and polls it again only after it was woken itself.
///
/// A stream is polled four times for each response. The futures that wait beside it for a rare event, such as
/// the next request or the loss of the leader, would otherwise take their locks each time.
pub(crate) fn when_woken<T: 'static>(future: BoxFuture<'_, T>) -> BoxFuture<'_, T> {
    let mut set = FuturesUnordered::from_iter([future]);
    Box::pin(async move { set.next().await.expect("the set has one future") })
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_future_is_polled_once_at_first_and_once_for_each_wakeup() {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        let mut polls = 0;
        let mut future = when_woken(Box::pin(poll_fn(|context| {
            polls += 1;
            receiver.poll_unpin(context)
        })));
        assert!((0..10).all(|_| future.as_mut().now_or_never().is_none()));
        sender.send(7).unwrap();
        assert_eq!(future.now_or_never(), Some(Ok(7)));
        assert_eq!(polls, 2);
    }
}
