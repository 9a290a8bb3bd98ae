//! Time limits, and polling for a condition. A wait that reaches its limit fails the test.

use std::time::Duration;

/// Longest wait for something that takes well under a second on an idle machine, such as one call.
pub const PROMPTLY: Duration = Duration::from_secs(30);

/// Awaits `future`, for at most [`PROMPTLY`].
pub async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    let outcome = tokio::time::timeout(PROMPTLY, future).await;
    outcome.unwrap_or_else(|_| panic!("gave up waiting: {what}"))
}
