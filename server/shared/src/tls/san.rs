//! Matches a certificate's subject alternative names with a host name, as Go does, and with the remote
//! address, as etcd's peer listeners do.
//!
//! Metrics listeners check the remote address too, as in etcd. `--peer-skip-client-san-verification` turns
//! that check off for peers.

use std::net::IpAddr;

use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{GeneralName, X509Certificate};

use super::certificate::parse;
use super::refusal::Refusal;
use crate::base::socket;

/// Whether `certificate` names `address`: by an IP address, by a name that resolves to it, or by a name or
/// wildcard that matches one of its reverse names. A certificate without such names belongs to everyone. The
/// error says what was compared.
pub async fn belongs_to(certificate: &CertificateDer<'_>, address: IpAddr) -> Result<(), String> {
    let address = address.to_canonical();
    let names = parse(certificate).and_then(|certificate| Names::of(&certificate));
    let names = names.map_err(|refusal| refusal.to_string())?;
    let is_named = match names.dns[..] {
        _ if names.addresses.contains(&address) => true,
        [] => names.addresses.is_empty(),
        _ => names.resolve_to(address).await,
    };
    if is_named {
        return Ok(());
    }
    Err(format!(
        "tls: {address:?} does not match any of IPAddresses {:?}, DNSNames {:?}",
        names.addresses, names.dns
    ))
}

/// The IP addresses and DNS names of a certificate.
pub(super) struct Names {
    /// Never IPv4-mapped.
    addresses: Vec<IpAddr>,
    /// In lower case.
    dns: Vec<String>,
}

impl Names {
    pub(super) fn of(certificate: &X509Certificate<'_>) -> Result<Self, Refusal> {
        let extension = certificate.subject_alternative_name().map_err(Refusal::unreadable)?;
        let (mut addresses, mut dns) = (Vec::new(), Vec::new());
        for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
            match name {
                GeneralName::DNSName(name) => dns.push(name.to_ascii_lowercase()),
                GeneralName::IPAddress(bytes) => {
                    if let Ok(bytes) = <[u8; 4]>::try_from(*bytes) {
                        addresses.push(bytes.into());
                    } else if let Ok(bytes) = <[u8; 16]>::try_from(*bytes) {
                        addresses.push(IpAddr::from(bytes).to_canonical());
                    }
                }
                _ => {}
            }
        }
        Ok(Self { addresses, dns })
    }

    /// Whether the certificate is valid for `host`, a name or an IP address. A leading `*.` stands for one
    /// label. Source: `Certificate.VerifyHostname` in Go's `crypto/x509`.
    pub(super) fn cover(&self, host: &str) -> bool {
        let unbracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        if let Ok(address) = unbracketed.unwrap_or(host).parse::<IpAddr>() {
            return self.addresses.contains(&address.to_canonical());
        }
        let written = host.to_ascii_lowercase();
        let host = written.strip_suffix('.').unwrap_or(&written);
        let parent = host.split_once('.').filter(|(label, _)| !label.is_empty());
        let matches = |name: &String| {
            name == host
                || *name == written
                || parent.is_some_and(|(_, parent)| name.strip_prefix("*.") == Some(parent))
        };
        !host.is_empty() && self.dns.iter().any(matches)
    }

    /// As [`Self::cover`], with Go's error.
    pub(super) fn check_host(&self, host: &str) -> Result<(), Refusal> {
        if self.cover(host) {
            return Ok(());
        }
        let addresses = self.addresses.iter().map(IpAddr::to_string);
        let names: Vec<_> = self.dns.iter().cloned().chain(addresses).collect();
        Err(Refusal::WrongHost {
            names: if names.is_empty() {
                "no names (the common name does not count)".to_owned()
            } else {
                names.join(", ")
            },
            host: host.to_owned(),
        })
    }

    /// Whether `reverse` is one of the DNS names, or lies at any depth below a wildcard. Source:
    /// `isHostInDNS` in etcd's `transport/listener_tls.go`.
    fn cover_reverse(&self, reverse: &str) -> bool {
        let reverse = reverse.to_ascii_lowercase();
        self.dns.iter().any(|name| match name.strip_prefix('*') {
            Some(suffix) if suffix.starts_with('.') => reverse.ends_with(suffix),
            _ => *name == reverse,
        })
    }

    /// Runs the forward and the reverse lookups concurrently, so that a slow failure of one does not delay
    /// the other.
    async fn resolve_to(&self, address: IpAddr) -> bool {
        let forward = async {
            for name in self.dns.iter().filter(|name| !name.starts_with("*.")) {
                if let Ok(mut found) = tokio::net::lookup_host((name.as_str(), 0)).await
                    && found.any(|found| found.ip().to_canonical() == address)
                {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            biased;
            true = forward => true,
            true = socket::has_name(address, |name| self.cover_reverse(name)) => true,
            else => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Names {
        let names = ["*.etcd", "Plain.example", "::ffff:10.0.0.1"].map(str::to_owned);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        Names::of(&parse(certificate.der()).unwrap()).unwrap()
    }

    #[test]
    fn a_wildcard_stands_for_one_label_of_a_host_name() {
        let names = names();
        for host in ["a.etcd", "A.ETCD.", "*.etcd", "plain.example", "10.0.0.1", "[::ffff:10.0.0.1]"] {
            assert!(names.cover(host), "{host}");
        }
        for host in ["a.b.etcd", "etcd", ".etcd", "a.plain.example", "10.0.0.2", ""] {
            assert!(!names.cover(host), "{host}");
        }
    }

    #[test]
    fn a_wildcard_stands_for_any_depth_of_a_reverse_name() {
        let names = names();
        for name in ["a.etcd", "a.b.ETCD", "plain.example"] {
            assert!(names.cover_reverse(name), "{name}");
        }
        for name in ["etcd", "notetcd", "a.etcd.evil", "a.plain.example"] {
            assert!(!names.cover_reverse(name), "{name}");
        }
    }
}
