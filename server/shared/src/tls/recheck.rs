//! Verifies the chain of an open peer connection again when the CA bundle or the revocation list changes.
//!
//! Peer connections last for as long as both members run, so a revocation would otherwise never reach them.
//! Expiry closes nothing: no new connection could replace one that it closed, and the cluster would stop.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kelson_raft::network::transport::Reader;
use rustls::client::danger::ServerCertVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;

use super::reload::Reloaded;
use super::revocation::CrlFile;
use super::verifiers::{ClientVerifier, ServerVerifier};
use super::wording::in_plain_words;
use crate::base::clock::wall_time;
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;

/// Shortest time between two checks of the files by one connection.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// The verifiers of both directions, as the files were at one time.
struct Verifiers {
    /// `None` if dialers need no certificate.
    client: Option<ClientVerifier>,
    server: ServerVerifier,
}

impl Verifiers {
    /// Returns `None` if a file is unusable, as in the middle of a rotation. That closes no connection.
    fn load(settings: &TlsSettings, policy: &Policy) -> Option<Self> {
        if let Some(file) = &settings.revoked_file {
            CrlFile::new(file.clone()).current().ok()?;
        }
        let bundle = settings.trusted_ca_file.as_deref();
        let client = bundle.map(|bundle| ClientVerifier::new(bundle, settings, policy));
        // A CA that has been renewed since a handshake was not valid then.
        Some(Self {
            client: client.transpose().ok()?.map(ClientVerifier::ignoring_ca_dates),
            server: ServerVerifier::new(settings, policy).ok()?.ignoring_ca_dates(),
        })
    }

    /// Verifies the chain of `peer` as of its handshake.
    fn verify(&self, peer: &Presented) -> Result<(), rustls::Error> {
        let Some((leaf, intermediates)) = peer.chain.split_first() else {
            return Ok(());
        };
        match (&peer.dialed, &self.client) {
            (Some(name), _) => {
                self.server.verify_server_cert(leaf, intermediates, name, &[], peer.at).map(drop)
            }
            (None, Some(client)) => client.verify_client_cert(leaf, intermediates, peer.at).map(drop),
            (None, None) => Ok(()),
        }
    }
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
            at: UnixTime::since_unix_epoch(wall_time()),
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

    /// Verifies `chain` against the present files. Returns `None` while one of them is unusable.
    pub(super) fn verify(&self, chain: &Presented) -> Option<Result<(), String>> {
        let verdict = (*self.0.current()).as_ref()?.verify(chain);
        Some(verdict.map_err(|error| in_plain_words(io::Error::other(error)).to_string()))
    }

    /// Returns `reader`, which fails once `peer` is no longer trusted.
    pub(super) fn guard(&self, reader: Reader, peer: Presented) -> Reader {
        Box::new(Guarded { reader, peer, trust: self.clone(), passed: None, checked_at: Instant::now() })
    }
}

/// The reading half of a peer connection. It needs no timer, since an untrusted peer matters only when it
/// sends.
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
        let has_passed = self.passed.as_ref().is_some_and(|passed| Arc::ptr_eq(passed, &current));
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
