//! gRPC framing over HTTP/2 bodies: one decode and one encode per message, and no task or timer per call.
//!
//! [`decode`] reads requests as slices of the frames that carried them. [`encode`] writes a response as one
//! buffer, or in chunks if it is large. [`metrics`] counts calls and messages. Requests may be compressed
//! with gzip; responses never are. Dispatch to handlers is in [`crate::api::router`].

pub(crate) mod decode;
pub(crate) mod encode;
mod ending;
mod gzip;
pub(crate) mod metrics;
pub(crate) mod repeated;
pub(crate) mod slices;
pub(crate) mod timeout;

pub(crate) use self::ending::end_with;

/// Bytes before each message: one flag, four of length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// Whether the call at `path` can last until its client ends it. A graceful shutdown does not wait for such a
/// call.
pub(crate) fn is_endless(path: &str) -> bool {
    matches!(
        path,
        "/etcdserverpb.Watch/Watch"
            | "/etcdserverpb.Lease/LeaseKeepAlive"
            | "/v3electionpb.Election/Observe"
            | "/v3electionpb.Election/Campaign"
            | "/v3lockpb.Lock/Lock"
            | "/grpc.health.v1.Health/Watch"
            | "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
            | "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
    )
}

/// The metadata in which etcd's Go client names its version. A lookup by a string would parse the name for
/// every call.
pub(crate) const CLIENT_API_VERSION: http::HeaderName = http::HeaderName::from_static("client-api-version");
