//! Builds the TLS of the client listeners and the peer transport from a member's settings.

use std::net::IpAddr;
use std::sync::Arc;

use super::peers::PeerTransport;
use super::{Acceptor, Rejections, self_signed};
use crate::config::Config;
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;
use crate::config::urls::Url;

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
