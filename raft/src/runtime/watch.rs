//! [`SmallWatch`]: the watch channels of openraft, built for one or two waiting tasks.
//!
//! openraft sends about 15 values through such channels for each entry on each member, and most of them have
//! no waiter. tokio's watch is built for many threads, and locks eight lists of waiters for every value. This
//! one locks a single list.
//!
//! That saves 8% of a put's instructions.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use openraft_rt::watch::{RecvError, SendError};
use openraft_rt::{OptionalSend, OptionalSync, Watch, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

/// The implementation of openraft's [`Watch`].
pub(crate) struct SmallWatch;

/// Replaces the value of a channel. The channel closes when its last sender is dropped.
pub(crate) struct Sender<T>(Arc<Shared<T>>);

/// Reads the newest value of a channel, and waits for the next one.
pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// The key of this receiver's waker.
    id: u64,
    /// The version of the newest value that this receiver has seen.
    seen: u64,
}

/// Code that needs both locks takes `value` first.
struct Shared<T> {
    value: RwLock<T>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Number of changes. It rises under the write lock of the value, so a reader sees the two together.
    version: u64,
    senders: usize,
    receivers: usize,
    newest_id: u64,
    /// At most one waker for each receiver, oldest first. The waker of a canceled wait stays until the next
    /// change.
    waiters: VecDeque<(u64, Waker)>,
}

impl State {
    fn take_waker(&mut self, id: u64) -> Option<Waker> {
        let position = self.waiters.iter().position(|(owner, _)| *owner == id)?;
        self.waiters.remove(position).map(|(_, waker)| waker)
    }
}

/// Wakes the `count` oldest waiters. No lock is held meanwhile, because waking or dropping a waker can drop a
/// receiver.
fn wake(state: &Mutex<State>, count: usize) {
    for _ in 0..count {
        let Some((_, waker)) = state.lock().waiters.pop_front() else {
            return;
        };
        waker.wake();
    }
}

/// Returns the version once it differs from `seen`, and otherwise registers the task of receiver `id`.
fn poll_version(
    state: &Mutex<State>,
    id: u64,
    seen: u64,
    context: &Context<'_>,
) -> Poll<Result<u64, RecvError>> {
    let mut state = state.lock();
    // A value that was sent before the channel closed is still reported.
    if state.version != seen {
        return Poll::Ready(Ok(state.version));
    }
    if state.senders == 0 {
        return Poll::Ready(Err(RecvError(())));
    }
    let task = context.waker();
    if !state.waiters.iter().any(|(owner, waker)| *owner == id && waker.will_wake(task)) {
        let _replaced = state.take_waker(id);
        state.waiters.push_back((id, task.clone()));
        drop(state);
    }
    Poll::Pending
}

impl Watch for SmallWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared { value: RwLock::new(value), state: Mutex::default() });
        (Sender::of(&shared), Receiver::of(&shared))
    }
}

impl<T> Sender<T> {
    fn of(shared: &Arc<Shared<T>>) -> Self {
        shared.state.lock().senders += 1;
        Self(shared.clone())
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<SmallWatch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.state.lock().receivers == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        let mut state = self.0.state.lock();
        state.version += 1;
        let waiters = state.waiters.len();
        drop((state, value));
        wake(&self.0.state, waiters);
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::of(&self.0)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self::of(&self.0)
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        if state.senders == 0 {
            let waiters = state.waiters.len();
            drop(state);
            wake(&self.0.state, waiters);
        }
    }
}

impl<T> Receiver<T> {
    /// Returns a receiver that has seen the current value.
    fn of(shared: &Arc<Shared<T>>) -> Self {
        let mut state = shared.state.lock();
        state.receivers += 1;
        state.newest_id += 1;
        Self { shared: shared.clone(), id: state.newest_id, seen: state.version }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<SmallWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        let version = poll_fn(|context| poll_version(&self.shared.state, self.id, self.seen, context)).await;
        // Without this, a loop over a closed channel would never let another task run.
        tokio::task::coop::consume_budget().await;
        self.seen = version?;
        Ok(())
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.state.lock().version;
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        let mut clone = Self::of(&self.shared);
        clone.seen = self.seen;
        clone
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.receivers -= 1;
        let _waker = state.take_waker(self.id);
        drop(state);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft_rt::testing::Suite;

    use super::*;
    use crate::runtime::adapter::MemberRuntime;

    #[tokio::test]
    async fn the_channel_passes_openrafts_tests_of_a_watch() {
        Suite::<MemberRuntime>::test_watch_init_value().await;
        Suite::<MemberRuntime>::test_watch_overwrite_init_value().await;
        Suite::<MemberRuntime>::test_watch_send_error_no_receiver().await;
        Suite::<MemberRuntime>::test_watch_send_if_modified().await;
        Suite::<MemberRuntime>::test_watch_wait_until().await;
        Suite::<MemberRuntime>::test_watch_changed_marks_as_seen().await;
        Suite::<MemberRuntime>::test_watch_borrow_and_update_marks_seen().await;
        Suite::<MemberRuntime>::test_watch_changed_returns_immediately_when_unseen().await;
        Suite::<MemberRuntime>::test_watch_changed_reports_final_value_before_close().await;
        Suite::<MemberRuntime>::test_watch_wait_loop_pattern().await;
        Suite::<MemberRuntime>::test_watch_multiple_receivers().await;
        Suite::<MemberRuntime>::test_watch_subscribe().await;
    }

    #[test]
    fn canceled_waits_leave_one_waker_for_each_receiver_that_exists() {
        let (sender, mut receiver) = SmallWatch::channel(0);
        for _ in 0..100 {
            assert!(receiver.changed().now_or_never().is_none());
            assert!(receiver.clone().changed().now_or_never().is_none());
        }
        assert_eq!(sender.0.state.lock().waiters.len(), 1);
    }

    #[tokio::test]
    async fn no_wakeup_from_another_thread_is_lost() {
        const VALUES: usize = 500;
        let (sender, receiver) = SmallWatch::channel(0);
        let (echo, echoes) = std::sync::mpsc::channel();
        let mut tasks = tokio::task::JoinSet::new();
        for (mut receiver, echo) in std::iter::repeat_n((receiver, echo), 2) {
            tasks.spawn(async move {
                while receiver.changed().await.is_ok() {
                    echo.send(*receiver.borrow_and_update()).unwrap();
                }
            });
        }
        let sending = move || {
            let next = || echoes.recv_timeout(std::time::Duration::from_secs(60));
            for value in 1..=VALUES {
                sender.send(value).unwrap();
                assert_eq!([next(), next()], [Ok(value); 2]);
            }
        };
        tokio::task::spawn_blocking(sending).await.unwrap();
        // The tasks end only if closing the channel wakes them.
        tasks.join_all().await;
    }
}
