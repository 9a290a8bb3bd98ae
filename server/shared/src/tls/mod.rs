//! TLS for client listeners ([`Acceptor`]) and for connections between members ([`peers`]).
//!
//! Key pairs, CA bundles and revocation lists are reloaded when their files change (`reload.rs`), so they can
//! be rotated under load. `recheck.rs` applies such a change to open peer connections, and
//! `open_clients.rs` to those of clients.
//!
//! Every handshake verifies the whole chain at the current time. `trust.rs` decides: it gives webpki the
//! copies that `normalize.rs` makes, and adds the checks of `issuer.rs`, `constraints.rs` and
//! `revocation.rs`. `san.rs` matches a certificate to a host name or to the remote address, and `name.rs`
//! decodes its subject. `expiry.rs` reports when the member's own certificates and CAs expire, and `flaws.rs`
//! whether a restart would work with them. `clients.rs` remembers the certificates of clients, and
//! `wording.rs` explains a refusal. `inquiry.rs` carries the requests of a member that is about to join.

mod bundle;
pub mod certificate;
pub mod clients;
mod constraints;
pub mod expiry;
mod flaws;
pub mod inquiry;
mod issuer;
mod key_pair;
mod name;
mod normalize;
pub mod open_clients;
pub mod outside;
pub mod peers;
mod recheck;
mod refusal;
mod rejections;
mod reload;
mod revocation;
mod revoked_peers;
mod san;
mod self_signed;
pub mod setup;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod trust;
mod verifiers;
mod wording;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

pub use self::expiry::{Certificates, Expiry};
use self::expiry::{InUse, Validity};
pub use self::flaws::{Flaw, FlawKind};
use self::key_pair::ReloadedPair;
pub use self::name::common_name_in;
use self::open_clients::ClientTrust;
pub use self::rejections::{Endpoint, Rejections};
use self::reload::Reloaded;
pub use self::san::belongs_to;
pub use self::self_signed::self_signed;
use self::verifiers::ClientVerifier;
pub use self::wording::wrong_dates_in;
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;

/// Time for a client to finish its handshake. Source: etcd's `handshakeTimeout`.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// What a client may ask for, best first.
const CLIENT_PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Why the present files of one side of a connection cannot be loaded. A field is `None` if its files can.
#[derive(Default)]
struct LoadErrors {
    key_pair: Option<String>,
    bundle: Option<String>,
}

/// Makes TLS connections of accepted ones.
#[derive(Clone)]
pub struct Acceptor {
    /// Built again for each new CA bundle, because a verifier lends out the bundle's subjects.
    config: Arc<Reloaded<Trusting<ServerConfig>>>,
    pair: Arc<ReloadedPair>,
    /// `None` for peers, and if clients need no certificate.
    client_trust: Option<Arc<ClientTrust>>,
}

/// A configuration of rustls, with the CAs that it was built from.
struct Trusting<T> {
    config: Arc<T>,
    bundle: Vec<Validity>,
}

/// A handshake that did not succeed.
#[derive(Debug)]
pub struct Rejected {
    /// The name the client wanted to reach; empty if it did not say.
    pub server_name: String,
    /// Why.
    pub error: io::Error,
}

impl Acceptor {
    /// An acceptor for a listener of clients.
    pub fn for_clients(settings: &TlsSettings, policy: &Policy) -> Result<Self, String> {
        let mut acceptor = Self::new(settings, policy, &CLIENT_PROTOCOLS)?;
        if let Some(bundle) = &settings.trusted_ca_file {
            acceptor.client_trust = Some(Arc::new(ClientTrust::open(bundle, settings, policy)?));
        }
        Ok(acceptor)
    }

    /// An acceptor for a listener of members.
    pub fn for_peers(settings: &TlsSettings, policy: &Policy) -> Result<Self, String> {
        Self::new(settings, policy, &[])
    }

    fn new(settings: &TlsSettings, policy: &Policy, protocols: &'static [&[u8]]) -> Result<Self, String> {
        let pair = settings.key_pair.as_ref().ok_or("TLS needs a certificate and a key")?;
        let pair = Arc::new(ReloadedPair::open(pair, policy.provider())?);
        let bundle = settings.trusted_ca_file.iter().cloned().collect();
        let (settings, policy, resolver) = (settings.clone(), policy.clone(), pair.clone());
        let load = move || server_config(&settings, &policy, resolver.clone(), protocols);
        Ok(Self { config: Arc::new(Reloaded::open("CA bundle", bundle, load)?), pair, client_trust: None })
    }

    /// Returns what the open connections of clients are verified against.
    pub fn client_trust(&self) -> Option<&Arc<ClientTrust>> {
        self.client_trust.as_ref()
    }

    /// Returns the certificates that the next handshake would use.
    fn in_use(&self) -> InUse {
        InUse { chain: self.pair.chain(), bundle: self.config.current().bundle.clone() }
    }

    /// Returns why the present files of the key pair, and of the CA bundle, cannot be loaded.
    fn load_errors(&self) -> LoadErrors {
        LoadErrors { key_pair: self.pair.load_error(), bundle: self.config.load_error() }
    }

    /// As [`Self::accept`]. If the client presents a certificate, it must also name `address`.
    pub async fn accept_from<S>(&self, stream: S, address: Option<IpAddr>) -> Result<TlsStream<S>, Rejected>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let stream = self.accept(stream).await?;
        let (_, session) = stream.get_ref();
        if let (Some([leaf, ..]), Some(address)) = (session.peer_certificates(), address) {
            belongs_to(leaf, address).await.map_err(|cause| Rejected {
                server_name: session.server_name().unwrap_or_default().to_owned(),
                error: io::Error::other(cause),
            })?;
        }
        Ok(stream)
    }

    /// Shakes hands with the client of `stream`.
    pub async fn accept<S>(&self, stream: S) -> Result<TlsStream<S>, Rejected>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut server_name = String::new();
        let handshake = async {
            let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
            if let Some(name) = start.client_hello().server_name() {
                name.clone_into(&mut server_name);
            }
            start.into_stream(self.config.current().config.clone()).await
        };
        let outcome = tokio::time::timeout(HANDSHAKE_TIMEOUT, wording::explained(handshake))
            .await
            .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timeout")));
        outcome.map_err(|error| Rejected { server_name, error })
    }
}

fn server_config(
    settings: &TlsSettings,
    policy: &Policy,
    pair: Arc<ReloadedPair>,
    protocols: &[&[u8]],
) -> Result<Trusting<ServerConfig>, String> {
    let builder = ServerConfig::builder_with_provider(policy.provider())
        .with_protocol_versions(policy.versions())
        .map_err(|error| error.to_string())?;
    let (bundle, verifier): (_, Arc<dyn ClientCertVerifier>) = match &settings.trusted_ca_file {
        Some(file) => {
            let verifier = ClientVerifier::new(file, settings, policy)?;
            (Validity::of_all(verifier.trusted()), Arc::new(verifier))
        }
        None => (Vec::new(), Arc::new(NoClientAuth)),
    };
    let mut config = builder.with_client_cert_verifier(verifier).with_cert_resolver(pair);
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    if settings.trusted_ca_file.is_some() {
        // A resumed session presents no certificate, so it would outlive the expiry or revocation of its
        // chain.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    let config = Arc::new(config);
    Ok(Trusting { config, bundle })
}
