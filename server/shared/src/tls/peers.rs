//! [`PeerTransport`]: connections between members, over TCP or Unix sockets, plaintext or TLS according
//! to each URL's scheme.

use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use kelson_raft::network::transport::{Halves, Listener, Reader, RevokedHandler, Transport, Writer};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls_pki_types::ServerName;
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::server::TlsStream;

use super::expiry::{InUse, Validity};
use super::inquiry::Inquiries;
use super::key_pair::ReloadedPair;
use super::recheck::{PeerTrust, Presented};
use super::reload::Reloaded;
use super::revoked_peers::RevocationCheck;
use super::verifiers::ServerVerifier;
use super::wording::in_plain_words;
use super::{Acceptor, Endpoint, LoadErrors, Rejections, Trusting};
use crate::base::descriptors::{PeerConnection, PeerListener, Slot};
use crate::base::socket::{self, Socket};
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;
use crate::config::urls::Url;

/// One value for the peer connections that a member accepts, and one for those that it dials.
pub(super) struct ByDirection<T> {
    pub accepting: T,
    pub dialing: T,
}

/// The Raft node's transport: dials and accepts peer connections, with TLS for `https` and `unixs` URLs.
pub struct PeerTransport {
    dialing: Reloaded<Trusting<ClientConfig>>,
    /// What `dialing` presents.
    dialing_pair: Option<Arc<ReloadedPair>>,
    site: Option<Arc<PeerSite>>,
    trust: PeerTrust,
    /// Addresses to listen on under TLS.
    secure: HashSet<String>,
    reuse_port: bool,
    /// The local address of outgoing TCP connections; `None`: the kernel chooses.
    source: Option<IpAddr>,
    inquiries: Inquiries,
}

/// How this member answers under TLS.
struct PeerSite {
    /// Ignores the revocation list, which `revocations` applies after the handshake.
    acceptor: Acceptor,
    revocations: Option<RevocationCheck>,
    /// Whether `acceptor` requires a certificate. Without a CA bundle it only encrypts.
    has_trusted_ca: bool,
    checks_address: bool,
    rejections: Arc<Rejections>,
}

impl PeerTransport {
    /// Reads the certificates. `secure`: the addresses (`host:port` or `unix://path`) to listen on under TLS.
    pub fn new(
        settings: &TlsSettings,
        policy: &Policy,
        rejections: Arc<Rejections>,
        secure: HashSet<String>,
    ) -> Result<Self, String> {
        Self::offering(None, settings, policy, rejections, secure)
    }

    /// Returns a transport that only dials, and offers `protocol` in its handshakes.
    pub(crate) fn dialing(
        protocol: Option<&'static [u8]>,
        settings: &TlsSettings,
        policy: &Policy,
    ) -> Result<Self, String> {
        Self::offering(protocol, settings, policy, Arc::default(), HashSet::new())
    }

    fn offering(
        protocol: Option<&'static [u8]>,
        settings: &TlsSettings,
        policy: &Policy,
        rejections: Arc<Rejections>,
        secure: HashSet<String>,
    ) -> Result<Self, String> {
        let site = if secure.is_empty() {
            None
        } else {
            Some(Arc::new(PeerSite {
                acceptor: Acceptor::for_peers(
                    &TlsSettings { revoked_file: None, ..settings.clone() },
                    policy,
                )?,
                revocations: RevocationCheck::open(settings, policy)?,
                has_trusted_ca: settings.trusted_ca_file.is_some(),
                checks_address: !settings.skip_client_san_verification,
                rejections,
            }))
        };
        let pair = settings.client_key_pair.as_ref().or(settings.key_pair.as_ref());
        let pair = pair.map(|pair| ReloadedPair::open(pair, policy.provider()).map(Arc::new));
        let (pair, settings, policy) = (pair.transpose()?, settings.clone(), policy.clone());
        let bundle = settings.trusted_ca_file.iter().cloned().collect();
        let dialing_pair = pair.clone();
        let trust = PeerTrust::open(&settings, &policy)?;
        let load = move || client_config(&settings, &policy, pair.clone(), protocol);
        Ok(Self {
            dialing: Reloaded::open("CA bundle", bundle, load)?,
            dialing_pair,
            site,
            trust,
            secure,
            reuse_port: false,
            source: None,
            inquiries: Inquiries::default(),
        })
    }

    /// Sets `SO_REUSEPORT` on listeners if `reuse_port` is true, and dials from `source` if there is one.
    pub(crate) fn with_socket_options(self, reuse_port: bool, source: Option<IpAddr>) -> Self {
        Self { reuse_port, source, ..self }
    }

    /// Returns where the inquiries of joining members arrive.
    pub fn inquiries(&self) -> &Inquiries {
        &self.inquiries
    }

    /// Returns the certificates that the next handshake would use.
    pub(super) fn in_use(&self) -> ByDirection<InUse> {
        let accepting = self.site.as_ref().map(|site| site.acceptor.in_use());
        let dialing = InUse {
            chain: self.dialing_pair.iter().flat_map(|pair| pair.chain()).collect(),
            bundle: self.dialing.current().bundle.clone(),
        };
        ByDirection { accepting: accepting.unwrap_or_default(), dialing }
    }

    /// Returns why the present files of the key pair and of the CA bundle cannot be loaded.
    pub(super) fn load_errors(&self) -> ByDirection<LoadErrors> {
        let accepting = self.site.as_ref().map(|site| site.acceptor.load_errors());
        let dialing = LoadErrors {
            key_pair: self.dialing_pair.as_ref().and_then(|pair| pair.load_error()),
            bundle: self.dialing.load_error(),
        };
        ByDirection { accepting: accepting.unwrap_or_default(), dialing }
    }

    /// Verifies this member's certificate as a peer with the same settings would that dials `urls`, of which
    /// one must pass. Returns `None` if such a peer needs no certificate, or if there is no verdict.
    pub(super) fn verify_as_server(&self, urls: &[Url]) -> Option<Result<(), String>> {
        let site = self.site.as_ref().filter(|_| urls.iter().all(Url::is_tls))?;
        let chain = site.acceptor.pair.certificates();
        let names = urls.iter().filter_map(|url| server_name(url).ok());
        let verdicts = names.filter_map(|name| self.trust.verify(&Presented::new(Some(&chain), Some(name))));
        verdicts.min_by_key(Result::is_err)
    }

    /// Verifies the certificate with which this member dials, as a peer with the same settings would. The
    /// source address is not checked, because only that peer knows it.
    pub(super) fn verify_as_client(&self) -> Option<Result<(), String>> {
        let chain = self.dialing_pair.as_ref()?.certificates();
        self.trust.verify(&Presented::new(Some(&chain), None))
    }
}

fn client_config(
    settings: &TlsSettings,
    policy: &Policy,
    pair: Option<Arc<ReloadedPair>>,
    protocol: Option<&[u8]>,
) -> Result<Trusting<ClientConfig>, String> {
    let builder = ClientConfig::builder_with_provider(policy.provider())
        .with_protocol_versions(policy.versions())
        .map_err(|error| error.to_string())?;
    let verifier = ServerVerifier::new(settings, policy)?;
    let bundle = Validity::of_all(verifier.trusted());
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match pair {
        Some(pair) => builder.with_client_cert_resolver(pair),
        None => builder.with_no_client_auth(),
    };
    // A resumed session skips verification, so it would outlive the expiry or revocation of the peer's chain.
    config.resumption = Resumption::disabled();
    config.alpn_protocols.extend(protocol.map(Vec::from));
    let config = Arc::new(config);
    Ok(Trusting { config, bundle })
}

impl PeerTransport {
    /// Connects to the socket of `destination`, and verifies the peer's certificate against the name in
    /// `url`.
    pub(crate) async fn connect_to(&self, url: &Url, destination: &Url) -> io::Result<Halves> {
        let socket = if url.is_tcp() {
            Socket::Tcp(socket::dial(destination.authority(), self.source).await?)
        } else {
            Socket::Unix(UnixStream::connect(destination.authority()).await?)
        };
        if !url.is_tls() {
            return Ok(halves(socket));
        }
        let connector = TlsConnector::from(self.dialing.current().config.clone());
        let name = server_name(url)?;
        let stream = connector.connect(name.clone(), socket).await.map_err(in_plain_words)?;
        let peer = Presented::new(stream.get_ref().1.peer_certificates(), Some(name));
        let (reader, writer) = tokio::io::split(stream);
        Ok((self.trust.guard(Box::new(reader), peer), Box::new(writer)))
    }
}

fn parse_url(url: &str) -> io::Result<Url> {
    Url::parse(url).map_err(|cause| io::Error::new(io::ErrorKind::InvalidInput, cause))
}

impl Transport for PeerTransport {
    fn connect<'a>(&'a self, url: &'a str) -> BoxFuture<'a, io::Result<Halves>> {
        Box::pin(async move {
            let url = parse_url(url)?;
            self.connect_to(&url, &url).await
        })
    }

    fn connect_at<'a>(&'a self, url: &'a str, address: IpAddr) -> BoxFuture<'a, io::Result<Halves>> {
        Box::pin(async move {
            let url = parse_url(url)?;
            // An IP address in a URL cannot be outdated by a DNS cache.
            if !url.is_tcp() || url.host_without_zone().parse::<IpAddr>().is_ok() {
                return Err(io::ErrorKind::Unsupported.into());
            }
            self.connect_to(&url, &url.with_host(address.to_canonical())).await
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let site = if self.secure.contains(address) { self.site.clone() } else { None };
        Box::pin(async move {
            let socket = PeerListener::bind(address, self.reuse_port).await?;
            Ok(match site {
                None => {
                    Box::new(ClearListener { socket, inquiries: self.inquiries.clone() }) as Box<dyn Listener>
                }
                Some(site) => Box::new(SecureListener {
                    socket,
                    site,
                    trust: self.trust.clone(),
                    handshakes: JoinSet::new(),
                    on_revoked: None,
                    inquiries: self.inquiries.clone(),
                }),
            })
        })
    }
}

/// Accepts connections without TLS.
struct ClearListener {
    socket: PeerListener,
    inquiries: Inquiries,
}

impl Listener for ClearListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Halves, Option<IpAddr>)>> {
        Box::pin(async move {
            let connection = self.socket.accept().await;
            let (reader, writer) = halves(connection.stream);
            Ok((self.inquiries.intercept(connection.slot.attach(reader, writer), None), connection.remote))
        })
    }
}

/// Shakes hands beside accepting, so that one silent client delays nobody.
struct SecureListener {
    socket: PeerListener,
    site: Arc<PeerSite>,
    trust: PeerTrust,
    /// Each holds a slot of the peer pool, which bounds their number.
    handshakes: JoinSet<Option<Secured>>,
    on_revoked: Option<RevokedHandler>,
    inquiries: Inquiries,
}

/// An accepted connection whose TLS handshake has completed.
struct Secured {
    stream: TlsStream<Socket>,
    remote: Option<IpAddr>,
    slot: Arc<Slot>,
}

impl Listener for SecureListener {
    fn verifies_certificates(&self) -> bool {
        self.site.has_trusted_ca
    }

    fn on_revoked(&mut self, handler: RevokedHandler) {
        self.on_revoked = Some(handler);
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Halves, Option<IpAddr>)>> {
        Box::pin(async move {
            loop {
                tokio::select! {
                    biased;
                    Some(shaken) = self.handshakes.join_next() => {
                        if let Ok(Some(Secured { stream, remote, slot })) = shaken {
                            // The listener asks for a certificate only if it has a CA to verify it.
                            let chain = stream.get_ref().1.peer_certificates();
                            let certificate = chain.and_then(<[_]>::first).cloned();
                            let peer = Presented::new(chain, None);
                            let (reader, writer) = tokio::io::split(stream);
                            let reader = self.trust.guard(Box::new(reader), peer);
                            return Ok((self.inquiries.intercept(slot.attach(reader, writer), certificate), remote));
                        }
                    }
                    connection = self.socket.accept() => {
                        self.handshakes.spawn(self.site.clone().handshake_unless_evicted(connection, self.on_revoked.clone()));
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
        on_revoked: Option<RevokedHandler>,
    ) -> Option<Secured> {
        let stream = tokio::select! {
            biased;
            () = slot.evicted() => None,
            stream = self.handshake(stream, remote, on_revoked) => stream,
        };
        Some(Secured { stream: stream?, remote, slot })
    }

    async fn handshake(
        &self,
        stream: Socket,
        remote: Option<IpAddr>,
        on_revoked: Option<RevokedHandler>,
    ) -> Option<TlsStream<Socket>> {
        let must_name = if self.checks_address { remote } else { None };
        let note = |rejected| self.rejections.note(Endpoint::Peer, remote, &rejected);
        let stream = self.acceptor.accept_from(stream, must_name).await.map_err(note).ok()?;
        if let Some(revocations) = &self.revocations
            && let Err(rejected) = revocations.verify(stream.get_ref().1).await
        {
            note(rejected);
            let (reader, writer) = tokio::io::split(stream);
            // The rejection is logged already.
            let _ = on_revoked?((Box::new(reader), Box::new(writer))).await;
            return None;
        }
        Some(stream)
    }
}

/// The name that the certificate of the peer at `url` must have. For a Unix socket whose path is not of the
/// form `host:port`, that is `localhost`.
fn server_name(url: &Url) -> io::Result<ServerName<'static>> {
    match ServerName::try_from(url.host_without_zone().to_owned()) {
        Err(_) if !url.is_tcp() => ServerName::try_from("localhost"),
        name => name,
    }
    .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("{url}: {error}")))
}

/// Splits a socket into halves that share no lock.
fn halves(socket: Socket) -> (Reader, Writer) {
    match socket {
        Socket::Tcp(stream) => {
            let (reader, writer) = stream.into_split();
            (Box::new(reader), Box::new(writer))
        }
        Socket::Unix(stream) => {
            let (reader, writer) = stream.into_split();
            (Box::new(reader), Box::new(writer))
        }
    }
}
