//! [`Transport`]: the byte streams between members. The server implements it with TLS, and a simulation with
//! its own network.

use std::io;
use std::net::IpAddr;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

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

/// A bound listener.
pub trait Listener: Send + 'static {
    /// Waits for the next connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Reader, Writer)>>;
    /// Like [`Self::accept`], and also returns the address from which the connection comes. By default that
    /// is unknown.
    fn accept_with_source(&mut self) -> BoxFuture<'_, io::Result<(Halves, Option<IpAddr>)>> {
        Box::pin(async { Ok((self.accept().await?, None)) })
    }
}

/// Unencrypted TCP with `TCP_NODELAY`.
pub struct TcpTransport;

impl Transport for TcpTransport {
    fn connect<'a>(&'a self, url: &'a str) -> BoxFuture<'a, io::Result<(Reader, Writer)>> {
        Box::pin(async move { halves(TcpStream::connect(host_and_port(url)?).await?) })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            Ok(Box::new(Tcp { listener }) as Box<dyn Listener>)
        })
    }
}

struct Tcp {
    listener: TcpListener,
}

impl Listener for Tcp {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Reader, Writer)>> {
        Box::pin(async move { halves(self.listener.accept().await?.0) })
    }
}

fn halves(stream: TcpStream) -> io::Result<(Reader, Writer)> {
    stream.set_nodelay(true)?;
    let (reader, writer) = stream.into_split();
    Ok((Box::new(reader), Box::new(writer)))
}

/// The part of a peer URL that can be connected to.
fn host_and_port(url: &str) -> io::Result<&str> {
    url.strip_prefix("http://")
        .map(|rest| rest.trim_end_matches('/'))
        .filter(|rest| rest.contains(':'))
        .ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{url} is not an http://host:port URL"),
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_urls_with_a_port_can_be_dialled() {
        assert_eq!(host_and_port("http://127.0.0.1:2380").unwrap(), "127.0.0.1:2380");
        assert_eq!(host_and_port("http://[::1]:2380/").unwrap(), "[::1]:2380");
        assert!(host_and_port("https://127.0.0.1:2380").is_err());
        assert!(host_and_port("http://nowhere").is_err());
    }
}
