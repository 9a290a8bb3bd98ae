//! [`Certificates`]: when the certificates and CAs that a member uses expire, and which flaws their files
//! have.
//!
//! It reads the values that handshakes use, and not the files. So a replacement that cannot be loaded does
//! not hide the expiry of the certificate that stays in use.

use std::sync::Arc;
use std::time::Duration;

use kelson_raft::node::Node;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;

use super::Acceptor;
use super::certificate::{fingerprint, parse};
use super::clients::ClientCertificates;
use super::flaws::{Flaw, FlawFilter, Inspection, Listed};
use super::peers::PeerTransport;
use crate::base::blocking::spawn_blocking;
use crate::base::clock::wall_time;
use crate::config::tls::Security;

/// Time between two checks of the files, each of which costs one `stat` per file.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Most fingerprints that are reported for one file. A bundle of all public CAs has fewer certificates.
pub const FINGERPRINTS_MAX: usize = 200;

/// The certificate of one file that expires first.
#[derive(Clone, Debug)]
pub struct Expiry {
    /// The flag that names the file or generates it, without its dashes.
    pub flag: &'static str,
    /// The certificate's subject, unescaped.
    pub subject: String,
    /// The end of its validity, in Unix seconds.
    pub not_after: i64,
    /// The SHA-256 of each certificate in that file, up to [`FINGERPRINTS_MAX`].
    pub fingerprints: Vec<String>,
}

/// What decides whether, and when, the expiry of one certificate matters.
#[derive(Clone, Debug)]
pub(super) struct Validity {
    subject: String,
    issuer: String,
    public_key: Vec<u8>,
    not_after: i64,
    fingerprint: String,
}

impl Validity {
    /// Returns the validity of each of `certificates` that can be parsed.
    pub(super) fn of_all(certificates: &[CertificateDer<'_>]) -> Vec<Self> {
        let parsed = certificates.iter().filter_map(|der| Some((der, parse(der).ok()?)));
        parsed
            .map(|(der, certificate)| Self {
                subject: certificate.subject().to_string(),
                issuer: certificate.issuer().to_string(),
                public_key: certificate.public_key().raw.to_vec(),
                not_after: certificate.validity().not_after.timestamp(),
                fingerprint: fingerprint(der),
            })
            .collect()
    }

    /// Whether `all` has a copy of this certificate that lasts longer.
    fn is_renewed_in(&self, all: &[Self]) -> bool {
        all.iter().any(|other| {
            other.not_after > self.not_after
                && other.subject == self.subject
                && other.public_key == self.public_key
        })
    }
}

/// The certificates that one side of a connection uses.
#[derive(Default)]
pub(super) struct InUse {
    /// The leaf and the intermediates that it presents.
    pub(super) chain: Vec<Validity>,
    /// The CAs that it trusts.
    pub(super) bundle: Vec<Validity>,
}

impl InUse {
    fn first_of_chain(&self, flag: &'static str) -> Option<Expiry> {
        first(flag, &self.chain, |_| true)
    }

    /// A CA that has expired next to a valid one counts only if it has issued the chain. Otherwise it is
    /// taken for a leftover of a rotation, which would be reported forever.
    fn first_of_bundle(&self, flag: &'static str, now: i64) -> Option<Expiry> {
        let has_valid = self.bundle.iter().any(|ca| ca.not_after >= now);
        first(flag, &self.bundle, |ca| {
            let is_only_issuer = self.chain.iter().any(|own| own.issuer == ca.subject)
                && !(self.bundle.iter()).any(|other| other.subject == ca.subject && other.not_after >= now);
            ca.not_after >= now || !has_valid || is_only_issuer
        })
    }
}

/// Returns the certificate of `all` that expires first, among those that count and have no renewed copy.
fn first(flag: &'static str, all: &[Validity], counts: impl Fn(&Validity) -> bool) -> Option<Expiry> {
    let counted = all.iter().filter(|one| counts(one) && !one.is_renewed_in(all));
    counted.min_by_key(|one| one.not_after).map(|one| Expiry {
        flag,
        subject: one.subject.clone(),
        not_after: one.not_after,
        fingerprints: (all.iter().take(FINGERPRINTS_MAX).map(|certificate| certificate.fingerprint.clone()))
            .collect(),
    })
}

/// What a member knows about its own certificates and those of its clients. Cheap to clone.
#[derive(Clone, Default)]
pub struct Certificates {
    /// The expiries and the flaws of its files, as of the last check.
    files: Arc<Mutex<(Vec<Expiry>, Vec<Flaw>)>>,
    pub clients: ClientCertificates,
}

impl Certificates {
    /// Returns one expiry for each file in use, at most 5, the earliest first.
    pub fn expiries(&self) -> Vec<Expiry> {
        self.files.lock().0.clone()
    }

    /// Returns what would break at the next restart, with at most two flaws for each flag.
    pub fn flaws(&self) -> Vec<Flaw> {
        self.files.lock().1.clone()
    }

    /// Returns the endless future that keeps the results current, and passes the earliest expiry to `node`. A
    /// check also reloads the files that have changed, so a rotation shows on a listener without new
    /// connections.
    ///
    /// `clients` serves the client and metrics listeners, if any of them has TLS.
    pub fn monitor(
        &self,
        security: &Security,
        clients: Option<Acceptor>,
        peers: Arc<PeerTransport>,
        node: Node,
    ) -> impl Future<Output = ()> + use<> {
        let (this, security) = (self.clone(), security.clone());
        let sources = Arc::new(Sources { security, clients, peers });
        async move {
            let mut filter = FlawFilter::default();
            loop {
                let (sources, listed) = (sources.clone(), Listed::of(&node));
                if let Ok((expiries, inspection)) = spawn_blocking(move || sources.inspect(&listed)).await {
                    node.report_certificate_expiry(expiries.first().map(|expiry| expiry.not_after));
                    *this.files.lock() = (expiries, filter.pass(inspection));
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    }
}

/// Returns the expiry of each file in use, as [`Certificates::expiries`] does. It blocks.
pub fn check(security: &Security, clients: Option<Acceptor>, peers: Arc<PeerTransport>) -> Vec<Expiry> {
    let security = security.clone();
    Sources { security, clients, peers }.check()
}

/// All that holds a certificate.
struct Sources {
    security: Security,
    clients: Option<Acceptor>,
    peers: Arc<PeerTransport>,
}

impl Sources {
    /// Returns the expiries, and what else is wrong with the files.
    fn inspect(&self, listed: &Listed) -> (Vec<Expiry>, Inspection) {
        let (expiries, now) = (self.check(), wall_time().as_secs().cast_signed());
        let has_expired =
            (expiries.iter()).any(|expiry| expiry.flag.starts_with("peer-") && expiry.not_after <= now);
        let inspection =
            Inspection::of(&self.security, self.clients.as_ref(), &self.peers, listed, has_expired);
        (expiries, inspection)
    }

    fn check(&self) -> Vec<Expiry> {
        let now = wall_time().as_secs().cast_signed();
        let Security { client, peer, .. } = &self.security;
        let clients = self.clients.as_ref().map(Acceptor::in_use).unwrap_or_default();
        let mut found = vec![
            clients.first_of_chain(if client.self_signed { "auto-tls" } else { "cert-file" }),
            clients.first_of_bundle("trusted-ca-file", now),
        ];
        // Peers that sign their own certificates accept expired ones.
        if !peer.self_signed || peer.trusted_ca_file.is_some() {
            let own = if peer.self_signed { "peer-auto-tls" } else { "peer-cert-file" };
            let dialing = if peer.client_key_pair.is_some() { "peer-client-cert-file" } else { own };
            let in_use = self.peers.in_use();
            for (flag, side) in [(own, in_use.accepting), (dialing, in_use.dialing)] {
                found.extend([side.first_of_chain(flag), side.first_of_bundle("peer-trusted-ca-file", now)]);
            }
        }
        let mut found: Vec<_> = found.into_iter().flatten().collect();
        found.sort_by_key(|expiry| (expiry.flag, expiry.not_after));
        found.dedup_by_key(|expiry| expiry.flag);
        found.sort_by_key(|expiry| expiry.not_after);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(subject: &str, key: u8, not_after: i64) -> Validity {
        Validity {
            subject: subject.to_owned(),
            issuer: "own".to_owned(),
            public_key: vec![key],
            not_after,
            fingerprint: String::new(),
        }
    }

    #[test]
    fn a_ca_counts_unless_it_is_renewed_or_left_over() {
        let first_at_100 = |bundle: &[(&str, u8, i64)]| {
            let in_use = InUse {
                chain: vec![certificate("leaf", 0, 500)],
                bundle: (bundle.iter().map(|&(name, key, end)| certificate(name, key, end))).collect(),
            };
            in_use.first_of_bundle("", 100).map(|expiry| expiry.not_after)
        };
        assert_eq!(first_at_100(&[]), None);
        assert_eq!(first_at_100(&[("own", 1, 900), ("other", 2, 200)]), Some(200));
        assert_eq!(first_at_100(&[("own", 1, 200), ("own", 1, 900)]), Some(900));
        assert_eq!(first_at_100(&[("own", 1, 200), ("own", 2, 900)]), Some(200));
        assert_eq!(first_at_100(&[("own", 1, 50), ("own", 2, 900)]), Some(900));
        assert_eq!(first_at_100(&[("own", 1, 900), ("other", 2, 50)]), Some(900));
        assert_eq!(first_at_100(&[("own", 1, 50), ("other", 2, 900)]), Some(50));
        assert_eq!(first_at_100(&[("other", 2, 50)]), Some(50));
    }
}
