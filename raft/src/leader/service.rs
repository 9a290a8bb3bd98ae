//! Calls that only the leader serves.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// Answers what other members ask of the leader (lease keepalives and times to live). Called on the runtime; the
/// bytes are the server's business.
pub trait LeaderService: Send + Sync + 'static {
    /// Answers one request, or refuses with a text for the client.
    fn answer(&self, request: Bytes) -> futures::future::BoxFuture<'static, Result<Bytes, String>>;
}

pub(crate) type LeaderServiceSlot = Arc<Mutex<Option<Arc<dyn LeaderService>>>>;
