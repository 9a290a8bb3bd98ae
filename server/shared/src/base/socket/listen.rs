//! [`Listening`]: a bound TCP or Unix socket. An unspecified address accepts both IPv4 and IPv6.
//!
//! If the port is already taken for IPv6, a listener on `0.0.0.0` logs a warning and accepts only IPv4.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io};

use kelson_storage::disk::owner;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, UnixListener};

use super::Socket;

/// Connections the kernel may hold before they are accepted. Source: Linux `net.core.somaxconn`, as Go uses
/// it.
const BACKLOG: u32 = 4096;

/// Idle time before the first TCP keepalive probe, and the time between probes. With them, a connection
/// whose remote host has vanished returns its file descriptor.
const KEEPALIVE_PERIOD: Duration = Duration::from_secs(30);

/// What precedes the path of a Unix socket in the text of an [`Address`].
const UNIX_PREFIX: &str = "unix://";

/// Where to listen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl Address {
    /// Parses `host:port` or `unix://path`, which is what `Display` writes.
    pub async fn resolve(text: &str) -> io::Result<Self> {
        if let Some(path) = text.strip_prefix(UNIX_PREFIX) {
            return Ok(Self::Unix(path.into()));
        }
        let first = tokio::net::lookup_host(text).await?.next();
        first.map(Self::Tcp).ok_or(io::ErrorKind::AddrNotAvailable.into())
    }

    /// Whether this is `0.0.0.0` or `[::]`. Bind these last: `0.0.0.0` leaves IPv6 to a listener that has the
    /// port.
    pub fn is_wildcard(&self) -> bool {
        matches!(self, Self::Tcp(address) if address.ip().is_unspecified())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "{UNIX_PREFIX}{}", path.display()),
        }
    }
}

/// A socket that listens.
pub enum Listening {
    Tcp(TcpListener),
    Unix {
        // Declared first: its inode number cannot be reused while the listener is open.
        file: SocketFile,
        listener: UnixListener,
    },
}

/// The file of a Unix socket. It is removed on drop, unless another listener has replaced it.
pub struct SocketFile {
    path: PathBuf,
    inode: u64,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
            // The next bind removes a file that is left behind.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Listening {
    /// Binds `address`. `reuse_port` sets `SO_REUSEPORT` on a TCP socket.
    pub fn bind(address: &Address, reuse_port: bool) -> io::Result<Self> {
        match address {
            Address::Tcp(address) => bind_tcp(*address, reuse_port).map(Self::Tcp),
            Address::Unix(path) => bind_unix(path),
        }
    }

    /// The bound `host:port`, or the path of a Unix socket.
    pub fn local_address(&self) -> io::Result<String> {
        Ok(match self {
            Self::Tcp(listener) => listener.local_addr()?.to_string(),
            Self::Unix { file, .. } => file.path.display().to_string(),
        })
    }

    /// Returns the next connection and, for TCP, its remote address, which is never IPv4-mapped. Cancel safe.
    pub async fn accept(&self) -> io::Result<(Socket, Option<IpAddr>)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                let keepalive =
                    TcpKeepalive::new().with_time(KEEPALIVE_PERIOD).with_interval(KEEPALIVE_PERIOD);
                // These fail only on a connection that is already broken, which its first read reports.
                let _ = stream.set_nodelay(true);
                let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
                Ok((Socket::Tcp(stream), Some(remote.ip().to_canonical())))
            }
            Self::Unix { listener, .. } => Ok((Socket::Unix(listener.accept().await?.0), None)),
        }
    }
}

fn bind_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let listen = |socket: TcpSocket, address: SocketAddr| {
        // As in Go: a restart must not wait for the connections of the former process to time out.
        socket.set_reuseaddr(true)?;
        if reuse_port {
            socket.set_reuseport(true)?;
        }
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    let (ip, port) = (address.ip().to_canonical(), address.port());
    if !ip.is_unspecified() {
        return match ip {
            IpAddr::V4(ip) => listen(TcpSocket::new_v4()?, (ip, port).into()),
            IpAddr::V6(_) => listen(TcpSocket::new_v6()?, address),
        };
    }
    let ipv4_only = || listen(TcpSocket::new_v4()?, (Ipv4Addr::UNSPECIFIED, port).into());
    let socket = match TcpSocket::new_v6() {
        Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => return ipv4_only(),
        socket => socket?,
    };
    SockRef::from(&socket).set_only_v6(false)?;
    match listen(socket, (Ipv6Addr::UNSPECIFIED, port).into()) {
        Err(error) if ip.is_ipv4() => {
            let listener = ipv4_only()?;
            tracing::warn!(%address, %error, "cannot listen on IPv6; listening on IPv4 only");
            Ok(listener)
        }
        listener => listener,
    }
}

/// Replaces a socket that a former process left at `path`, but no file with data.
fn bind_unix(path: &Path) -> io::Result<Listening> {
    if fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && file.len() > 0) {
        return Err(io::Error::other("a file that is not a socket has that path"));
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    owner::give_created(path);
    let file = SocketFile { path: path.to_owned(), inode: fs::symlink_metadata(path)?.ino() };
    Ok(Listening::Unix { file, listener })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_socket_replaces_a_socket_but_no_data() {
        let scratch = tempfile::tempdir().unwrap();
        let (socket, file) = (scratch.path().join("socket"), scratch.path().join("file"));
        drop(UnixListener::bind(&socket).unwrap());
        assert!(bind_unix(&socket).is_ok());
        fs::write(&file, "data").unwrap();
        assert!(bind_unix(&file).is_err());
        assert_eq!(fs::read(&file).unwrap(), b"data");
    }
}
