//! [`Stream`]: an accepted connection over TCP or a Unix socket, with or without TLS.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

pub(crate) use kelson_shared::base::socket::Socket;
use kelson_shared::passed_on;
use kelson_shared::tls::clients::ClientCertificate;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

use crate::frontend::http::access::Arrival;
use crate::security::auth::Peer;

/// A connection, ready for HTTP.
#[derive(Debug)]
pub(crate) enum Stream {
    /// In the clear.
    Clear(Socket),
    /// Under TLS.
    Tls(Box<TlsStream<Socket>>),
}

impl Stream {
    /// Returns the socket, below any TLS.
    pub(super) fn socket(&self) -> &Socket {
        match self {
            Self::Clear(socket) => socket,
            Self::Tls(stream) => stream.get_ref().0,
        }
    }

    /// Describes how the client has reached this member.
    pub(super) fn arrival(&self) -> Arrival {
        let server_name = match self {
            Self::Clear(_) => None,
            Self::Tls(stream) => stream.get_ref().1.server_name(),
        };
        let local = match self.socket() {
            Socket::Tcp(socket) => socket.local_addr().ok(),
            Socket::Unix(_) => None,
        };
        let authority = local.map(|local| match server_name {
            Some(name) => format!("{name}:{}", local.port()),
            None => SocketAddr::new(local.ip().to_canonical(), local.port()).to_string(),
        });
        Arrival { is_secure: matches!(self, Self::Tls(_)), authority: authority.unwrap_or_default() }
    }

    /// Describes the client: its address, and the name in its certificate. Also returns that certificate.
    pub(super) fn peer(&self) -> (Peer, Option<ClientCertificate>) {
        let leaf = match self {
            Self::Clear(_) => None,
            // A client is asked for a certificate only if it can be verified.
            Self::Tls(stream) => stream.get_ref().1.peer_certificates().and_then(<[_]>::first),
        };
        let address = match self.socket() {
            Socket::Tcp(socket) => socket.peer_addr().ok(),
            Socket::Unix(_) => None,
        };
        let certificate = leaf.map(|leaf| ClientCertificate::of(leaf).unwrap_or_default());
        let common_name = certificate.as_ref().map(|certificate| certificate.common_name.as_str());
        (Peer::new(address, common_name), certificate)
    }
}

passed_on!(Stream { Clear, Tls });
