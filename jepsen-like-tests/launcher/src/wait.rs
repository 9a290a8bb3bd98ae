//! Time limits, and polling for a condition. A wait that reaches its limit fails the test.

use std::time::Duration;

/// Longest wait for something that takes well under a second on an idle machine, such as one call.
pub const PROMPTLY: Duration = Duration::from_secs(30);

/// Longest wait for anything else, on a busy machine with an unoptimized build.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Pause between two checks of a condition.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Awaits `future`, for at most [`PROMPTLY`].
pub async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    let outcome = tokio::time::timeout(PROMPTLY, future).await;
    outcome.unwrap_or_else(|_| panic!("gave up waiting: {what}"))
}

/// What a polled condition returns. It is met once that is `true` or `Some`.
pub trait Condition {
    /// What the wait returns.
    type Value;

    /// Returns the value if the condition is met.
    fn met(self) -> Option<Self::Value>;
}

impl Condition for bool {
    type Value = ();

    fn met(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Condition for Option<T> {
    type Value = T;

    fn met(self) -> Self {
        self
    }
}

/// Polls `condition` until it is met, for at most `limit`.
pub async fn within<C: Condition>(
    limit: Duration,
    what: &str,
    mut condition: impl AsyncFnMut() -> C,
) -> C::Value {
    let polling = async {
        loop {
            if let Some(value) = condition().await.met() {
                return value;
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    };
    let outcome = tokio::time::timeout(limit, polling).await;
    outcome.unwrap_or_else(|_| panic!("gave up waiting: {what}"))
}

/// Polls `condition` until it is met, for at most [`PATIENCE`].
pub async fn eventually<C: Condition>(what: &str, condition: impl AsyncFnMut() -> C) -> C::Value {
    within(PATIENCE, what, condition).await
}

/// Polls `condition` until it is met, for at most [`PROMPTLY`].
pub async fn soon<C: Condition>(what: &str, condition: impl AsyncFnMut() -> C) -> C::Value {
    within(PROMPTLY, what, condition).await
}
