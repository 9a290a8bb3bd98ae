//! [`LeaderService`]: the server's handler for calls that only the leader can serve.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// Serves calls to the leader: lease keepalives and time-to-live queries. It is called on the runtime, and
/// the bytes are opaque to this crate.
pub trait LeaderService: Send + Sync + 'static {
    /// Returns the response to one request, or a refusal whose text is meant for the client.
    fn answer(&self, request: Bytes) -> futures::future::BoxFuture<'static, Result<Bytes, String>>;
}

/// The registered service. It is `None` until the server has registered one.
pub(crate) type LeaderServiceSlot = Arc<Mutex<Option<Arc<dyn LeaderService>>>>;
