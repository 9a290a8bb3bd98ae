//! [`Intake`]: limits the entries that a follower accepts to what its disk has space for.
//!
//! The pace of writes does not protect a follower that catches up. The leader sends old entries at the speed
//! of the network, and may have more of them than the follower's disk holds. Their space returns only after a
//! checkpoint covers them.
//!
//! So the entries that are not yet in the database may take only about half of the free space. That
//! underestimates the space of values below about 100 bytes. A follower still needs space for all the history
//! that the cluster keeps, so all voters should have volumes of the same size.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The budget for appends, which each measurement of the disk renews.
#[derive(Default)]
pub(crate) struct Intake {
    totals: Mutex<Totals>,
    renewed: Notify,
    /// The callers that wait for space, at most one for each connection. Dropping a sender ends its wait.
    waiting: Mutex<VecDeque<oneshot::Sender<()>>>,
    has_waiting: Notify,
}

/// Bytes of entries since the member started.
#[derive(Default)]
struct Totals {
    admitted: u64,
    /// The admitted bytes that have reached the log, or were rejected.
    logged: u64,
    /// The value up to which `admitted` may rise without a wait; `None` if there is no limit.
    limit: Option<u64>,
}

impl Totals {
    fn allow(&self, bytes: u64) -> bool {
        self.limit.is_none_or(|limit| bytes <= limit.saturating_sub(self.admitted))
    }
}

/// Entries on their way to the log, which a measurement of the disk may miss. It is dropped when their append
/// has ended.
pub(crate) struct Admitted<'a> {
    intake: &'a Intake,
    bytes: u64,
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.intake.totals.lock().logged += self.bytes;
    }
}

impl Intake {
    /// Returns the bytes of all appends that have ended. A measurement that begins after this call includes
    /// them.
    pub(crate) fn logged_bytes(&self) -> u64 {
        self.totals.lock().logged
    }

    /// Allows `budget_bytes` beyond the `logged_bytes` that a measurement includes. `None` means no limit.
    pub(crate) fn renew(&self, logged_bytes: u64, budget_bytes: Option<u64>) {
        self.totals.lock().limit = budget_bytes.map(|bytes| bytes.saturating_add(logged_bytes));
        self.renewed.notify_waiters();
    }

    /// Whether the budget has `bytes`.
    fn allows(&self, bytes: u64) -> bool {
        self.totals.lock().allow(bytes)
    }

    /// Takes `bytes` from the budget, or returns `None` if the budget is too small.
    pub(crate) fn try_take(&self, bytes: u64) -> Option<Admitted<'_>> {
        let mut totals = self.totals.lock();
        totals.allow(bytes).then(|| self.admit(&mut totals, bytes))
    }

    fn admit(&self, totals: &mut Totals, bytes: u64) -> Admitted<'_> {
        totals.admitted += bytes;
        Admitted { intake: self, bytes }
    }

    /// Takes `bytes` from the budget after [`Intake::wait_for_space`], even if the budget is still too small.
    /// An append is never refused, because it may hold the compaction that frees the space.
    pub(crate) async fn take(&self, bytes: u64) -> Admitted<'_> {
        self.wait_for_space(bytes).await;
        self.admit(&mut self.totals.lock(), bytes)
    }

    /// Waits until the budget has `bytes`, or until the member has released all the space that it can.
    async fn wait_for_space(&self, bytes: u64) {
        let (request, mut released) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            waiting.retain(|earlier| !earlier.is_closed());
            waiting.push_back(request);
        }
        self.has_waiting.notify_one();
        loop {
            let renewed = self.renewed.notified();
            if self.allows(bytes) {
                return;
            }
            tokio::select! {
                biased;
                () = renewed => {}
                _ = &mut released => return,
            }
        }
    }

    /// Runs `release_space` for each waiting caller, and then ends its wait. The run is cancelled if the
    /// caller stops waiting. This function never returns.
    pub(crate) async fn serve<F: Future>(&self, release_space: impl Fn() -> F) {
        loop {
            let next = self.waiting.lock().pop_front();
            let Some(mut request) = next else {
                self.has_waiting.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = request.closed() => {}
                _ = release_space() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn an_append_waits_until_the_budget_has_its_bytes() {
        let intake = Intake::default();
        intake.renew(0, Some(10));
        assert_eq!([6, 6, 4, 0].map(|bytes| intake.try_take(bytes).is_some()), [true, false, true, true]);
        let mut append = pin!(intake.take(6));
        for (budget, is_admitted) in [(0, false), (5, false), (6, true)] {
            intake.renew(intake.logged_bytes(), Some(budget));
            assert_eq!(poll!(&mut append).is_ready(), is_admitted);
        }
    }

    #[test]
    fn entries_that_a_measurement_may_have_missed_count_against_its_budget() {
        let intake = Intake::default();
        let on_its_way = intake.try_take(3);
        let measured = intake.logged_bytes();
        drop((on_its_way, intake.try_take(4)));
        intake.renew(measured, Some(10));
        assert_eq!([4, 3].map(|bytes| intake.try_take(bytes).is_some()), [false, true]);
    }

    #[tokio::test]
    async fn an_append_that_never_fits_passes_once_the_space_is_released() {
        let (intake, released) = (Intake::default(), Notify::new());
        intake.renew(0, Some(5));
        let (mut append, mut keeper) = (pin!(intake.take(6)), pin!(intake.serve(|| released.notified())));
        assert!(poll!(&mut append).is_pending() && poll!(&mut keeper).is_pending());
        assert!(poll!(&mut append).is_pending());
        released.notify_one();
        assert!(poll!(&mut keeper).is_pending() && poll!(&mut append).is_ready());
        assert!(intake.try_take(1).is_none(), "the append has used up the budget");
    }
}
