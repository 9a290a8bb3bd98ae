//! Batches the wake-ups between threads that each run a current-thread runtime.
//!
//! Waking a task on another thread takes a lock and a system call, and often a context switch. That costs
//! more than a put does. So each thread runs a [`Relay`] task, and its tasks are wrapped in [`batched`]. When
//! such a task is woken from another thread with a relay, the waker is set aside. Once that thread has run
//! the tasks that were ready, its relay passes all wakers on, with one wake-up per destination.
//!
//! No timer is involved, so a single request is not delayed. Without a relay, wake-ups are direct. The queues
//! are bounded by the wake-ups of one pass over a thread's ready tasks.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

thread_local! {
    /// Set while this thread's relay runs.
    static LOCAL: RefCell<Option<Local>> = const { RefCell::new(None) };
}

/// The wakers for the tasks of one thread.
struct Mailbox {
    /// `None` once the relay has ended.
    wakers: Mutex<Option<Vec<Waker>>>,
    relay: AtomicWaker,
}

impl Mailbox {
    fn deliver(&self, mut wakers: Vec<Waker>) {
        if let Some(queued) = &mut *self.wakers.lock() {
            queued.append(&mut wakers);
        }
        wakers.into_iter().for_each(Waker::wake);
        self.relay.wake();
    }
}

/// The state of a thread with a relay.
struct Local {
    mailbox: Arc<Mailbox>,
    /// The wakers that were set aside, by destination.
    outgoing: Vec<(Arc<Mailbox>, Vec<Waker>)>,
}

impl Local {
    fn set_aside(&mut self, to: &Arc<Mailbox>, waker: Waker) {
        match self.outgoing.iter_mut().find(|(known, _)| Arc::ptr_eq(known, to)) {
            Some((_, wakers)) => wakers.push(waker),
            None => {
                self.outgoing.push((to.clone(), vec![waker]));
                self.mailbox.relay.wake();
            }
        }
    }
}

/// The task that sends and receives the batches of its thread. It never completes. It must be spawned on a
/// current-thread runtime, at most one per thread, and be dropped on that thread.
#[derive(Default)]
pub struct Relay {
    /// Set by the first poll.
    mailbox: Option<Arc<Mailbox>>,
}

impl Future for Relay {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mailbox = self.mailbox.get_or_insert_with(|| {
            let mailbox =
                Arc::new(Mailbox { wakers: Mutex::new(Some(Vec::new())), relay: AtomicWaker::new() });
            let local = Local { mailbox: mailbox.clone(), outgoing: Vec::new() };
            if let Some(replaced) = LOCAL.replace(Some(local)) {
                send(replaced.outgoing);
            }
            mailbox
        });
        mailbox.relay.register(context.waker());
        let outgoing = LOCAL.with_borrow_mut(|local| Some(std::mem::take(&mut local.as_mut()?.outgoing)));
        send(outgoing.unwrap_or_default());
        let received = mailbox.wakers.lock().replace(Vec::new());
        received.into_iter().flatten().for_each(Waker::wake);
        Poll::Pending
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let Some(mailbox) = &self.mailbox else { return };
        let is_ours = |local: &mut Local| Arc::ptr_eq(&local.mailbox, mailbox);
        if let Ok(Some(local)) = LOCAL.try_with(|local| local.borrow_mut().take_if(is_ours)) {
            send(local.outgoing);
        }
        let received = mailbox.wakers.lock().take();
        received.into_iter().flatten().for_each(Waker::wake);
    }
}

fn send(outgoing: Vec<(Arc<Mailbox>, Vec<Waker>)>) {
    for (to, wakers) in outgoing {
        to.deliver(wakers);
    }
}

/// The waker that a batched future sees.
struct Proxy {
    task: Waker,
    /// The mailbox of the task's thread.
    home: Arc<Mailbox>,
}

impl Wake for Proxy {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let is_set_aside = LOCAL.try_with(|local| match &mut *local.borrow_mut() {
            Some(local) if !Arc::ptr_eq(&local.mailbox, &self.home) => {
                local.set_aside(&self.home, self.task.clone());
                true
            }
            _ => false,
        });
        if is_set_aside != Ok(true) {
            self.task.wake_by_ref();
        }
    }
}

pin_project_lite::pin_project! {
    /// The future of [`batched`].
    pub struct Batched<F> {
        #[pin]
        future: F,
        proxy: Option<(Arc<Proxy>, Waker)>,
    }
}

/// Wraps the future of a task, so that other threads wake it in batches.
pub fn batched<F: Future>(future: F) -> Batched<F> {
    Batched { future, proxy: None }
}

impl<F: Future> Future for Batched<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let task = context.waker();
        if !this.proxy.as_ref().is_some_and(|(proxy, _)| proxy.task.will_wake(task)) {
            *this.proxy = LOCAL.with_borrow(|local| {
                let proxy = Arc::new(Proxy { home: local.as_ref()?.mailbox.clone(), task: task.clone() });
                Some((proxy.clone(), proxy.into()))
            });
        }
        match this.proxy {
            Some((_, waker)) => this.future.poll(&mut Context::from_waker(waker)),
            None => this.future.poll(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    const TASKS: usize = 100;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Count {
        fn poll(self: &Arc<Self>, future: &mut (impl Future + Unpin)) {
            assert!(future.poll_unpin(&mut Context::from_waker(&self.clone().into())).is_pending());
        }

        fn get(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    /// A thread's relay, and tasks that wait for `senders`.
    #[derive(Default)]
    struct Waiting {
        relay: Relay,
        relay_wakes: Arc<Count>,
        task_wakes: Arc<Count>,
        tasks: Vec<Batched<oneshot::Receiver<()>>>,
    }

    impl Waiting {
        fn new() -> (Self, Vec<oneshot::Sender<()>>) {
            let mut waiting = Self::default();
            waiting.relay_wakes.poll(&mut waiting.relay);
            let senders = (0..TASKS).map(|_| {
                let (sender, receiver) = oneshot::channel();
                let mut task = batched(receiver);
                waiting.task_wakes.poll(&mut task);
                waiting.tasks.push(task);
                sender
            });
            let senders = senders.collect();
            (waiting, senders)
        }
    }

    fn on_another_thread(work: impl FnOnce() + Send) {
        std::thread::scope(|scope| drop(scope.spawn(work)));
    }

    #[test]
    fn many_wakeups_cross_threads_as_one() {
        let (mut waiting, senders) = Waiting::new();
        let relay_wakes = waiting.relay_wakes.clone();
        on_another_thread(move || {
            let (mut relay, wakes) = (Relay::default(), Arc::<Count>::default());
            wakes.poll(&mut relay);
            drop(senders);
            assert_eq!((wakes.get(), relay_wakes.get()), (1, 0));
            wakes.poll(&mut relay);
            assert_eq!(relay_wakes.get(), 1);
        });
        assert_eq!(waiting.task_wakes.get(), 0);
        waiting.relay_wakes.poll(&mut waiting.relay);
        assert_eq!(waiting.task_wakes.get(), TASKS);
    }

    #[test]
    fn wakeups_from_the_same_thread_or_one_without_a_relay_are_direct() {
        let (waiting, mut senders) = Waiting::new();
        senders.pop();
        assert_eq!(waiting.task_wakes.get(), 1);
        on_another_thread(move || drop(senders));
        assert_eq!((waiting.task_wakes.get(), waiting.relay_wakes.get()), (TASKS, 0));
    }

    #[test]
    fn no_wakeup_is_lost_when_relays_end() {
        let (waiting, mut senders) = Waiting::new();
        let wake_and_end = |senders| {
            on_another_thread(move || {
                let mut relay = Relay::default();
                Arc::<Count>::default().poll(&mut relay);
                drop::<Vec<_>>(senders);
            });
        };
        wake_and_end(senders.split_off(TASKS / 2));
        drop(waiting.relay);
        assert_eq!(waiting.task_wakes.get(), TASKS / 2);
        wake_and_end(senders);
        assert_eq!(waiting.task_wakes.get(), TASKS);
    }
}
