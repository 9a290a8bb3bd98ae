//! gRPC framing over HTTP/2 bodies: one decode and one encode per message, and no task or timer per call.
//!
//! [`decode`] reads requests as slices of the frames that carried them. [`encode`] writes a response as one
//! buffer, or in chunks if it is large. [`metrics`] counts calls and messages. Requests may be compressed
//! with gzip; responses never are. Dispatch to handlers is in [`crate::api::router`].

pub(crate) mod decode;
pub(crate) mod encode;
mod ending;
mod gzip;
mod metadata;
pub(crate) mod metrics;
pub(crate) mod repeated;
pub(crate) mod slices;
pub(crate) mod timeout;

pub(crate) use self::ending::end_with;
pub(crate) use self::metadata::{check_client_version, needs_leader};

/// Bytes before each message: one flag, four of length.
pub(crate) const PREFIX_BYTES: usize = 5;
