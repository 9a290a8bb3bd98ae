//! Verifies the chain of an open peer connection again when the CA bundle or the revocation list changes.
//!
//! Peer connections last for as long as both members run, so a revocation would otherwise never reach them. Expiry closes
//! nothing: no new connection could replace one that it closed, and the cluster would stop.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kelson_raft::network::transport::Reader;
use rustls::client::danger::ServerCertVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, OtherError};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;

use super::certificate::parse;
use super::in_plain_words;
use super::refusal::{Defect, Refusal};
use super::reload::Reloaded;
use super::revocation::{CrlFile, Lists};
use super::verifiers::{ClientVerifier, ServerVerifier};
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;

/// Shortest time between two checks of the files by one connection.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// The verifiers of both directions, as the files were at one time.
struct Verifiers {
    /// `None` if dialers need no certificate.
    client: Option<ClientVerifier>,
    server: ServerVerifier,
    revoked: Option<Arc<Lists>>,
}

impl Verifiers {
    /// Returns `None` if a file is unusable, as in the middle of a rotation. That closes no connection.
    fn load(settings: &TlsSettings, policy: &Policy) -> Option<Self> {
        let revoked = settings
            .revoked_file
            .clone()
            .map(|file| CrlFile::new(file).current());
        let bundle = settings.trusted_ca_file.as_deref();
        let client = bundle.map(|bundle| ClientVerifier::new(bundle, settings, policy));
        Some(Self {
            client: client.transpose().ok()?,
            server: ServerVerifier::new(settings, policy).ok()?,
            revoked: revoked.transpose().ok()?,
        })
    }

    /// Verifies the chain of `peer` as of its handshake. A CA that has been renewed since was not valid then, which is no
    /// reason to distrust what its key has signed.
    fn verify(&self, peer: &Presented) -> Result<(), rustls::Error> {
        let Some((leaf, intermediates)) = peer.chain.split_first() else {
            return Ok(());
        };
        // First, because the verifiers stop at such a CA.
        if let Some(revoked) = &self.revoked {
            for certificate in &peer.chain {
                revoked.check_presented(&parse(certificate)?)?;
            }
        }
        let verified = match (&peer.dialed, &self.client) {
            (Some(name), _) => self
                .server
                .verify_server_cert(leaf, intermediates, name, &[], peer.at)
                .map(drop),
            (None, Some(client)) => client.verify_client_cert(leaf, intermediates, peer.at).map(drop),
            (None, None) => Ok(()),
        };
        verified.or_else(|error| {
            if is_about_a_cas_dates(&error) {
                Ok(())
            } else {
                Err(error)
            }
        })
    }
}

fn is_about_a_cas_dates(error: &rustls::Error) -> bool {
    let rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(reason))) = error else {
        return false;
    };
    matches!(
        reason.downcast_ref(),
        Some(Refusal::Issuer {
            defect: Defect::OutsideValidity { .. },
            ..
        })
    )
}

/// What a peer presented in its handshake.
pub(super) struct Presented {
    chain: Vec<CertificateDer<'static>>,
    /// The name that this member dialed; `None` if the peer dialed.
    dialed: Option<ServerName<'static>>,
    at: UnixTime,
}

impl Presented {
    /// Records the `chain` of a handshake that has just completed.
    pub(super) fn new(
        chain: Option<&[CertificateDer<'static>]>,
        dialed: Option<ServerName<'static>>,
    ) -> Self {
        Self {
            chain: chain.unwrap_or_default().to_vec(),
            dialed,
            at: UnixTime::now(),
        }
    }
}

/// The CA bundle and the revocation list of the peers, which all connections share.
#[derive(Clone)]
pub(super) struct PeerTrust(Arc<Reloaded<Option<Verifiers>>>);

impl PeerTrust {
    pub(super) fn open(settings: &TlsSettings, policy: &Policy) -> Result<Self, String> {
        let files = settings.trusted_ca_file.iter().chain(&settings.revoked_file);
        let (files, settings, policy) = (files.cloned().collect(), settings.clone(), policy.clone());
        let load = move || Ok(Verifiers::load(&settings, &policy));
        Reloaded::open("trust of open peer connections", files, load).map(|trust| Self(Arc::new(trust)))
    }

    /// Returns `reader`, which fails once `peer` is no longer trusted.
    pub(super) fn guard(&self, reader: Reader, peer: Presented) -> Reader {
        Box::new(Guarded {
            reader,
            peer,
            trust: self.clone(),
            passed: None,
            checked_at: Instant::now(),
        })
    }
}

/// The reading half of a peer connection. It needs no timer, since an untrusted peer matters only when it sends.
struct Guarded {
    reader: Reader,
    peer: Presented,
    trust: PeerTrust,
    /// The verifiers that have accepted the peer last.
    passed: Option<Arc<Option<Verifiers>>>,
    checked_at: Instant,
}

impl Guarded {
    fn check(&mut self) -> io::Result<()> {
        let current = self.trust.0.current();
        let has_passed = self
            .passed
            .as_ref()
            .is_some_and(|passed| Arc::ptr_eq(passed, &current));
        if !has_passed
            && let Some(verifiers) = &*current
            && let Err(error) = verifiers.verify(&self.peer)
        {
            let error = in_plain_words(io::Error::new(io::ErrorKind::PermissionDenied, error));
            tracing::warn!(%error, "closing a peer connection whose certificate is no longer trusted");
            return Err(error);
        }
        self.passed = Some(current);
        self.checked_at = Instant::now();
        Ok(())
    }
}

impl AsyncRead for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.checked_at.elapsed() >= CHECK_EVERY {
            self.check()?;
        }
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}
