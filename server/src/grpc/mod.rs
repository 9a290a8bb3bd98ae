//! gRPC framing over HTTP/2 bodies: one decode and one encode per message, and no task or timer per call.
//!
//! [`decode`] reads requests as slices of the frames that carried them. [`encode`] writes a response as one
//! buffer, or in chunks if it is large. [`metrics`] counts calls and messages. Compression is not supported.
//! Dispatch to handlers is in [`crate::router`].

pub mod decode;
pub mod encode;
pub mod metrics;
pub(crate) mod repeated;

// Paths of release 6d19d9b.
#[doc(hidden)]
pub use self::{decode as inbound, encode as outbound, metrics as meter};

/// Bytes before each message: one flag, four of length.
const PREFIX_BYTES: usize = 5;
