//! [`Client`]: what the member knows about the other end of a watch stream. etcd's Go client and its gRPC
//! proxy each need to be told of a denial in their own way.

use std::net::SocketAddr;

use http::{HeaderMap, header};

/// The other end of a watch stream.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Client {
    /// Its address, for display; `None` on a Unix socket and within this process.
    pub remote: Option<SocketAddr>,
    /// The client's software. It is not authenticated, but a client that pretends to be another only changes
    /// how it is refused.
    pub library: Library,
}

/// The software that has opened a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Library {
    /// etcd's Go client. It logs in for each new stream, and resumes its watchers on one if a stream ends
    /// with Unavailable. Source: `streamClientInterceptor` in etcd's `client/v3/retry_interceptor.go`.
    EtcdClient,
    /// grpc-go without that interceptor, which is how `etcd grpc-proxy` connects.
    BareGo,
    /// Any other.
    #[default]
    Other,
}

impl Library {
    /// Recognizes the library by the metadata of its call.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
        // An application can put its own products before the library's.
        let is_go =
            agent.is_some_and(|agent| agent.split(' ').any(|product| product.starts_with("grpc-go/")));
        match is_go {
            true if headers.contains_key("client-api-version") => Self::EtcdClient,
            true => Self::BareGo,
            false => Self::Other,
        }
    }
}

impl Client {
    /// Whether a watcher with these options is one of `etcd grpc-proxy`, which always sets both. Source:
    /// `newWatchBroadcast` in etcd's `server/proxy/grpcproxy/watch_broadcast.go`.
    pub(crate) fn is_proxy(self, prev_kv: bool, progress_notify: bool) -> bool {
        self.library == Library::BareGo && prev_kv && progress_notify
    }
}
