//! gRPC over HTTP/2 bodies, as thin as it can be: one decode, one encode, no task and no timer per call.
//!
//! Messages come in as slices of the frames that carried them ([`decode`]) and leave as one buffer
//! ([`encode`]). Compression is not offered.

pub mod decode;
pub mod encode;
pub mod metrics;
pub(crate) mod repeated;

// Paths of release 6d19d9b.
#[doc(hidden)]
pub use self::{decode as inbound, encode as outbound, metrics as meter};

/// Bytes before each message: one flag, four of length.
const PREFIX_BYTES: usize = 5;
