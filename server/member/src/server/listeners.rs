//! Binds the client and metrics listeners, and builds the TLS configuration for them and for the peer
//! transport.

use std::net::IpAddr;
use std::sync::Arc;

use crate::config::Config;
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;
use crate::config::urls::Url;
use crate::frontend::net::listener::{Listener, TlsSite};
use crate::security::tls::peers::PeerTransport;
use crate::security::tls::{Acceptor, Endpoint, Rejections, self_signed};

/// The member's client and metrics listeners, bound but not yet accepting.
pub(super) struct Listeners {
    pub(super) client: Vec<Listener>,
    pub(super) client_http: Vec<Listener>,
    pub(super) metrics: Vec<Listener>,
    /// Shared by those of the listeners that have TLS.
    pub(super) acceptor: Option<Acceptor>,
}

impl Listeners {
    /// Binds what the flags name. Certificates are read now, so that one that is missing ends the start.
    pub(super) fn bind(
        config: &Config,
        policy: &Policy,
        rejections: &Arc<Rejections>,
    ) -> Result<Self, String> {
        let listen = &config.listen;
        let acceptor = client_acceptor(config, policy)?;
        let site = |checks_address| {
            acceptor.clone().map(|acceptor| {
                Arc::new(TlsSite {
                    acceptor,
                    checks_address,
                    rejections: rejections.clone(),
                    endpoint: Endpoint::Client,
                })
            })
        };
        let bind = |urls: &[Url], site: Option<Arc<TlsSite>>| {
            Listener::bind_all(urls, listen.reuse_port, site.as_ref())
        };
        Ok(Self {
            client: bind(&listen.client, site(false))?,
            client_http: bind(&listen.client_http, site(false))?,
            // As in etcd, where the metrics listener is made like one for members.
            metrics: bind(&listen.metrics, site(!config.security.client.skip_client_san_verification))?
                .into_iter()
                .map(Listener::for_metrics)
                .collect(),
            acceptor,
        })
    }
}

/// Reads the certificates of the client and metrics listeners, if any of them has TLS.
pub fn client_acceptor(config: &Config, policy: &Policy) -> Result<Option<Acceptor>, String> {
    let listen = &config.listen;
    let urls = listen.client.iter().chain(&listen.client_http).chain(&listen.metrics);
    if !urls.clone().any(Url::is_tls) {
        return Ok(None);
    }
    let settings = with_key_pair(&config.security.client, "client", config, &hosts(urls))?;
    Acceptor::for_clients(&settings, policy).map(Some)
}

/// The way to the other members.
pub fn peers(config: &Config, policy: &Policy, rejections: Arc<Rejections>) -> Result<PeerTransport, String> {
    let secure: Vec<&Url> = config.listen.peer.iter().filter(|url| url.is_tls()).collect();
    let addresses = secure.iter().map(|url| url.listen_address().map(|address| address.to_string()));
    let addresses = addresses.collect::<Result<_, _>>()?;
    let hosts = hosts(secure.iter().copied().chain(&config.cluster.advertise_peer_urls));
    let settings = with_key_pair(&config.security.peer, "peer", config, &hosts)?;
    let transport = PeerTransport::new(&settings, policy, rejections, addresses)?;
    Ok(transport.with_socket_options(config.listen.reuse_port, source_address(config)))
}

/// The address that connections to peers come from under the feature gate `SetMemberLocalAddr`: as in etcd,
/// the first advertised IP address that is neither loopback nor unspecified.
fn source_address(config: &Config) -> Option<IpAddr> {
    if !config.feature_gates.enabled("SetMemberLocalAddr") {
        return None;
    }
    let urls = config.cluster.advertise_peer_urls.iter().filter(|url| url.is_tcp());
    let source = urls
        .filter_map(|url| url.host().parse().ok())
        .map(|address: IpAddr| address.to_canonical())
        .find(|address| !address.is_loopback() && !address.is_unspecified());
    match source {
        Some(address) => tracing::info!(LocalAddr = %address, "setting member local address"),
        None => {
            tracing::warn!("unable to set a member local address due to lack of suitable local addresses")
        }
    }
    source
}

/// The settings with a certificate of our own making where that was asked for.
fn with_key_pair(
    settings: &TlsSettings,
    kind: &str,
    config: &Config,
    hosts: &[String],
) -> Result<TlsSettings, String> {
    let mut settings = settings.clone();
    if settings.self_signed {
        let directory = config.data_dir.join("fixtures").join(kind);
        settings.key_pair = Some(self_signed(&directory, hosts, config.security.self_signed_years)?);
    }
    Ok(settings)
}

/// Whom a certificate for these URLs must name.
fn hosts<'a>(urls: impl Iterator<Item = &'a Url>) -> Vec<String> {
    let mut hosts: Vec<String> = urls
        .filter(|url| url.is_tls())
        .map(|url| url.host_without_zone().to_owned())
        .filter(|host| !host.is_empty())
        .collect();
    hosts.sort();
    hosts.dedup();
    hosts
}
