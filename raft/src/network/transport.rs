//! [`Transport`]: the byte streams between members. The server implements it with TLS, and a simulation with
//! its own network.

use std::io;
use std::net::IpAddr;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// The reading half of a connection.
pub type Reader = Box<dyn AsyncRead + Send + Sync + Unpin>;
/// The writing half of a connection.
pub type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;
/// Both halves of a connection.
pub type Halves = (Reader, Writer);

/// Opens and accepts peer connections.
pub trait Transport: Send + Sync + 'static {
    /// Connects to the host and port of a peer URL such as `http://10.0.0.1:2380`.
    fn connect<'a>(&'a self, url: &'a str) -> BoxFuture<'a, io::Result<(Reader, Writer)>>;
    /// Like [`Self::connect`], but connects to `address` instead of resolving the URL's host name. The peer
    /// must still have a certificate for that name.
    ///
    /// # Errors
    /// [`io::ErrorKind::Unsupported`] if the URL has no host name, or if this transport cannot do that, which
    /// is the default. [`io::ErrorKind::InvalidData`] if the TLS handshake fails.
    fn connect_at<'a>(
        &'a self,
        url: &'a str,
        address: IpAddr,
    ) -> BoxFuture<'a, io::Result<(Reader, Writer)>> {
        let _ = (url, address);
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
    /// Listens on `host:port`.
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
}

/// Serves one connection of a revoked peer; see [`Listener::on_revoked`].
pub type RevokedHandler = std::sync::Arc<dyn Fn(Halves) -> BoxFuture<'static, io::Result<()>> + Send + Sync>;

/// A bound listener.
pub trait Listener: Send + 'static {
    /// Waits for the next connection. Returns it with the address from which it comes, if that is known.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Halves, Option<IpAddr>)>>;
    /// Whether every accepted connection has presented a certificate that this member's peer CA has issued.
    fn verifies_certificates(&self) -> bool {
        false
    }
    /// Sets what happens to a connection whose certificate is valid but revoked. [`Self::accept`] never
    /// returns such a connection.
    fn on_revoked(&mut self, _handler: RevokedHandler) {}
}
