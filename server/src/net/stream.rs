//! [`Stream`]: an accepted connection over TCP or a Unix socket, with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

pub use crate::socket::Socket;
use crate::socket::passed_on;

/// A connection, ready for HTTP.
#[derive(Debug)]
pub enum Stream {
    /// In the clear.
    Clear(Socket),
    /// Under TLS.
    Tls(Box<TlsStream<Socket>>),
}

passed_on!(Stream { Clear, Tls });
