//! [`Turns`]: lets one task at a time write a file, without a queue.
//!
//! tokio's mutex hands its lock to the longest waiter, even to one that is no longer polled. A dial that is kept for the
//! next election is such a waiter, and would block all later handshakes.

use tokio::sync::watch;

/// Whether the turn is taken.
#[derive(Default)]
pub(super) struct Turns(watch::Sender<bool>);

/// The turn, until it is dropped.
pub(super) struct Turn(watch::Sender<bool>);

impl Turns {
    /// Waits until no one has the turn, and takes it.
    pub(super) async fn take(&self) -> Turn {
        let mut changes = self.0.subscribe();
        while !self
            .0
            .send_if_modified(|is_taken| !std::mem::replace(is_taken, true))
        {
            // It cannot fail while `self` holds a sender.
            drop(changes.wait_for(|is_taken| !is_taken).await);
        }
        Turn(self.0.clone())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn a_waiter_that_is_not_polled_blocks_no_other() {
        let turns = Turns::default();
        let first = turns.take().await;
        let (mut parked, mut polled) = (pin!(turns.take()), pin!(turns.take()));
        assert!(poll!(&mut parked).is_pending() && poll!(&mut polled).is_pending());
        drop(first);
        let second = poll!(&mut polled);
        assert!(second.is_ready() && poll!(&mut parked).is_pending());
        drop(second);
        assert!(poll!(&mut parked).is_ready());
    }
}
