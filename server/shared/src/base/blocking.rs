//! [`spawn_blocking`]: work on the blocking pool, at little cost in compile time.

use std::any::Any;

use tokio::task::{JoinError, JoinHandle};

type Output = Box<dyn Any + Send>;

/// Starts `work` on the blocking pool, or in a simulation as blocking work of the calling process. It
/// continues if the future is dropped.
///
/// tokio's task is instantiated several times for each type of work and of output, so both are boxed.
pub fn spawn_blocking<T, F>(work: F) -> impl Future<Output = Result<T, JoinError>> + Unpin + use<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    futures::TryFutureExt::map_ok(spawn(Box::new(|| Box::new(work()))), |output| {
        *output.downcast().expect("it is the output of `work`")
    })
}

fn spawn(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    kelson_raft::runtime::executor::spawn_blocking(work)
}
