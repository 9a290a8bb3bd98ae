//! [`PeerTransport`]: connections between members, plaintext or TLS according to each URL's scheme.

use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use kelson_raft::network::transport::{Listener, Reader, TcpTransport, Transport, Writer};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::{TlsConnector, TlsStream};

use super::key_pair::ReloadedPair;
use super::verifiers::ServerVerifier;
use super::{Acceptor, Endpoint, Rejected, Rejections, belongs_to, in_plain_words};
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;
use crate::descriptors::{PeerConnection, PeerListener, Slot};

/// The Raft node's transport: dials and accepts peer connections, with TLS for `https` URLs.
pub struct PeerTransport {
    connector: TlsConnector,
    site: Option<Arc<PeerSite>>,
    /// Addresses to listen on under TLS.
    secure: HashSet<String>,
}

/// How this member answers under TLS.
struct PeerSite {
    acceptor: Acceptor,
    checks_address: bool,
    rejections: Arc<Rejections>,
}

impl PeerTransport {
    /// Reads the certificates. `secure`: the addresses (`host:port`) to listen on under TLS.
    pub fn new(
        settings: &TlsSettings,
        policy: &Policy,
        rejections: Arc<Rejections>,
        secure: HashSet<String>,
    ) -> Result<Self, String> {
        let site = if secure.is_empty() {
            None
        } else {
            Some(Arc::new(PeerSite {
                acceptor: Acceptor::for_peers(settings, policy)?,
                checks_address: !settings.skip_client_san_verification,
                rejections,
            }))
        };
        Ok(Self {
            connector: TlsConnector::from(Arc::new(client_config(settings, policy)?)),
            site,
            secure,
        })
    }
}

fn client_config(settings: &TlsSettings, policy: &Policy) -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(policy.provider())
        .with_protocol_versions(policy.versions())
        .map_err(|error| error.to_string())?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier::new(settings, policy)?));
    let mut config = match settings.client_key_pair.as_ref().or(settings.key_pair.as_ref()) {
        Some(pair) => {
            builder.with_client_cert_resolver(Arc::new(ReloadedPair::open(pair, policy.provider())?))
        }
        None => builder.with_no_client_auth(),
    };
    // A resumed session skips verification, so it would outlive the expiry or revocation of the peer's chain.
    config.resumption = Resumption::disabled();
    Ok(config)
}

impl Transport for PeerTransport {
    fn connect<'a>(&'a self, url: &'a str) -> BoxFuture<'a, io::Result<(Reader, Writer)>> {
        let Some(authority) = url.strip_prefix("https://") else {
            return TcpTransport.connect(url);
        };
        Box::pin(async move {
            let authority = authority.trim_end_matches('/');
            let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let name = ServerName::try_from(host.to_owned())
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("{url}: {error}")))?;
            let stream = TcpStream::connect(authority).await?;
            stream.set_nodelay(true)?;
            let stream = self.connector.connect(name, stream).await;
            Ok(halves(stream.map_err(in_plain_words)?.into()))
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let site = self.site.clone().filter(|_| self.secure.contains(address));
        Box::pin(async move {
            let socket = PeerListener::bind(address).await?;
            Ok(match site {
                None => Box::new(ClearListener(socket)) as Box<dyn Listener>,
                Some(site) => Box::new(SecureListener {
                    socket,
                    site,
                    handshakes: JoinSet::new(),
                }),
            })
        })
    }
}

/// Accepts connections without TLS.
struct ClearListener(PeerListener);

impl Listener for ClearListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Reader, Writer)>> {
        Box::pin(async move {
            let connection = self.0.accept().await;
            let (reader, writer) = connection.stream.into_split();
            Ok(connection.slot.attach(reader, writer))
        })
    }
}

/// Shakes hands beside accepting, so that one silent client delays nobody.
struct SecureListener {
    socket: PeerListener,
    site: Arc<PeerSite>,
    /// Each holds a slot of the peer pool, which bounds their number.
    handshakes: JoinSet<Option<(TlsStream<TcpStream>, Arc<Slot>)>>,
}

impl Listener for SecureListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Reader, Writer)>> {
        Box::pin(async move {
            loop {
                tokio::select! {
                    biased;
                    Some(shaken) = self.handshakes.join_next() => {
                        if let Ok(Some((stream, slot))) = shaken {
                            let (reader, writer) = tokio::io::split(stream);
                            return Ok(slot.attach(reader, writer));
                        }
                    }
                    connection = self.socket.accept() => {
                        self.handshakes.spawn(self.site.clone().handshake_unless_evicted(connection));
                    }
                }
            }
        })
    }
}

impl PeerSite {
    async fn handshake_unless_evicted(
        self: Arc<Self>,
        PeerConnection { stream, remote, slot }: PeerConnection,
    ) -> Option<(TlsStream<TcpStream>, Arc<Slot>)> {
        let stream = tokio::select! {
            biased;
            () = slot.evicted() => None,
            stream = self.handshake(stream, remote) => stream,
        };
        Some((stream?, slot))
    }

    async fn handshake(&self, stream: TcpStream, remote: IpAddr) -> Option<TlsStream<TcpStream>> {
        let shaken = async {
            let stream = self.acceptor.accept(stream).await?;
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            if let (Some(certificate), true) = (certificate, self.checks_address) {
                belongs_to(certificate, remote).await.map_err(|cause| Rejected {
                    server_name: stream.get_ref().1.server_name().unwrap_or_default().to_owned(),
                    error: io::Error::other(cause),
                })?;
            }
            Ok(stream)
        };
        match shaken.await {
            Ok(stream) => Some(stream.into()),
            Err(rejected) => {
                self.rejections.note(Endpoint::Peer, Some(remote), &rejected);
                None
            }
        }
    }
}

fn halves(stream: TlsStream<TcpStream>) -> (Reader, Writer) {
    let (reader, writer) = tokio::io::split(stream);
    (Box::new(reader), Box::new(writer))
}
