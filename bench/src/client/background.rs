//! [`Background`]: runs a client on a thread of its own, so that it and the timed client do not delay each
//! other.

use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Resolves when the [`Background`] is stopped or dropped.
pub(crate) type Stop = oneshot::Receiver<()>;

/// A future on its own thread and runtime.
pub(crate) struct Background<T> {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<anyhow::Result<T>>,
}

impl<T: Send + 'static> Background<T> {
    /// Starts `work`, which must return soon after its [`Stop`] resolves.
    pub(crate) fn start(work: impl AsyncFnOnce(Stop) -> anyhow::Result<T> + Send + 'static) -> Self {
        let (stop, stopped) = oneshot::channel();
        let thread = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(work(stopped))
        });
        Self { stop, thread }
    }

    /// Stops the work, and returns its result.
    pub(crate) async fn stop(self) -> anyhow::Result<T> {
        drop(self.stop);
        self.thread.await?
    }

    /// Waits until the work ends by itself, and returns its result.
    pub(crate) async fn join(self) -> anyhow::Result<T> {
        self.thread.await?
    }
}
