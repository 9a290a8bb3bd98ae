//! TCP and Unix sockets that behave as those of Go's `net` package, for clients and peers alike.
//!
//! `listen.rs` binds and accepts, `dial.rs` connects, `reverse.rs` finds the names of an address, and
//! `dns.rs` queries name servers.

mod dial;
pub(crate) mod dns;
mod listen;
mod lookup;
mod reverse;

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

pub use self::dial::dial;
pub use self::listen::{Address, Listening};
pub use self::lookup::resolve;
pub(crate) use self::reverse::has_name;

/// A connection's socket.
#[derive(Debug)]
pub enum Socket {
    /// TCP.
    Tcp(TcpStream),
    /// Unix.
    Unix(UnixStream),
}

impl Socket {
    /// Moves the socket to the I/O driver of the current runtime.
    pub fn reregister(self) -> io::Result<Self> {
        Ok(match self {
            Self::Tcp(stream) => Self::Tcp(TcpStream::from_std(stream.into_std()?)?),
            Self::Unix(stream) => Self::Unix(UnixStream::from_std(stream.into_std()?)?),
        })
    }

    /// Waits for the next byte and returns it without consuming it. Fails at the end of the stream.
    pub async fn peek(&self) -> io::Result<u8> {
        let peek = |socket: BorrowedFd<'_>| {
            let mut byte = [0];
            match recv(socket, &mut byte, RecvFlags::PEEK)? {
                (0, _) => Err(io::ErrorKind::UnexpectedEof.into()),
                _ => Ok(byte[0]),
            }
        };
        match self {
            Self::Tcp(stream) => stream.async_io(Interest::READABLE, || peek(stream.as_fd())).await,
            Self::Unix(stream) => stream.async_io(Interest::READABLE, || peek(stream.as_fd())).await,
        }
    }
}

/// Implements `AsyncRead` and `AsyncWrite` for an enum by delegating to its variants.
#[macro_export]
macro_rules! passed_on {
    ($name:ident { $($variant:ident),+ }) => {
        impl AsyncRead for $name {
            fn poll_read(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $(Self::$variant(stream) => Pin::new(stream).poll_read(cx, buffer),)+
                }
            }
        }

        impl AsyncWrite for $name {
            fn poll_write(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $(Self::$variant(stream) => Pin::new(stream).poll_write(cx, bytes),)+
                }
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                slices: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $(Self::$variant(stream) => Pin::new(stream).poll_write_vectored(cx, slices),)+
                }
            }

            fn is_write_vectored(&self) -> bool {
                match self {
                    $(Self::$variant(stream) => stream.is_write_vectored(),)+
                }
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $(Self::$variant(stream) => Pin::new(stream).poll_flush(cx),)+
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $(Self::$variant(stream) => Pin::new(stream).poll_shutdown(cx),)+
                }
            }
        }
    };
}

passed_on!(Socket { Tcp, Unix });
