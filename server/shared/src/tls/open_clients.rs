//! Verifies the chain of an open client connection again when the CA bundle or the revocation list changes.
//!
//! A client with a watch receives data without sending any, so its connection cannot check the files when it
//! reads, as that of a peer does in `recheck.rs`. One task follows the files and wakes all connections.
//!
//! A chain is verified as of its handshake, so expiry closes nothing. While a file is unusable, as in the
//! middle of a rotation, its previous content stays in use.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;

use super::bundle::Bundle;
use super::issuer::Role;
use super::reload::Reloaded;
use super::revocation::Lists;
use super::trust::{Presented, Trust};
use super::wording::in_plain_words;
use crate::base::blocking::spawn_blocking;
use crate::base::clock::wall_time;
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;

/// Time between two checks of the files, and so the time for which a revoked client stays connected. A check
/// costs one `stat` per file.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The CA bundle and the revocation list of the clients, which all connections share.
pub struct ClientTrust {
    trust: Arc<Trust>,
    bundle: Reloaded<Bundle>,
    loaded: watch::Sender<Loaded>,
}

/// The newest usable content of each file.
#[derive(Clone)]
struct Loaded {
    bundle: Arc<Bundle>,
    revoked: Option<Arc<Lists>>,
}

impl ClientTrust {
    pub(super) fn open(bundle: &Path, settings: &TlsSettings, policy: &Policy) -> Result<Self, String> {
        let mut trust = Trust::new(settings, policy.provider().signature_verification_algorithms);
        // A CA that has been renewed since a handshake was not valid then.
        trust.ignores_ca_dates = true;
        let file = bundle.to_owned();
        let bundle = Reloaded::open("trust of open client connections", vec![file.clone()], move || {
            Bundle::read(&file)
        })?;
        Ok(Self {
            trust: Arc::new(trust),
            loaded: watch::Sender::new(Loaded { bundle: bundle.current(), revoked: None }),
            bundle,
        })
    }

    /// Passes each change of the files on to the connections. It runs until the runtime shuts down.
    pub async fn follow_files(self: Arc<Self>) {
        loop {
            let shared = self.clone();
            if spawn_blocking(move || shared.load()).await.is_err() {
                return;
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    fn load(&self) {
        let (bundle, revoked) = (self.bundle.current(), self.trust.revoked().ok().flatten());
        self.loaded.send_if_modified(|loaded| {
            let revoked = revoked.or_else(|| loaded.revoked.clone());
            let is_same = Arc::ptr_eq(&bundle, &loaded.bundle)
                && revoked.as_ref().map(Arc::as_ptr) == loaded.revoked.as_ref().map(Arc::as_ptr);
            *loaded = Loaded { bundle, revoked };
            !is_same
        });
    }

    /// Returns the changes from now on, for a handshake that is about to begin.
    pub fn changes(&self) -> Changes {
        Changes { trust: self.trust.clone(), loaded: self.loaded.subscribe() }
    }
}

/// The changes of the files that one connection has not been verified against.
pub struct Changes {
    trust: Arc<Trust>,
    loaded: watch::Receiver<Loaded>,
}

impl Changes {
    /// Applies the changes to the `chain` of a handshake that has just completed; `None` if it is empty.
    pub fn recheck(self, chain: &[CertificateDer<'static>]) -> Option<Recheck> {
        let (leaf, intermediates) = chain.split_first()?;
        Some(Recheck {
            changes: self,
            leaf: leaf.clone(),
            intermediates: intermediates.to_vec(),
            at: UnixTime::since_unix_epoch(wall_time()),
        })
    }
}

/// The chain of one open connection.
pub struct Recheck {
    changes: Changes,
    leaf: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    /// When the handshake completed.
    at: UnixTime,
}

impl Recheck {
    /// Resolves with the reason once the files reject the chain.
    pub async fn rejected(mut self) -> io::Error {
        let Changes { trust, loaded } = &mut self.changes;
        while loaded.changed().await.is_ok() {
            let Loaded { bundle, revoked } = loaded.borrow_and_update().clone();
            let presented = Presented {
                leaf: &self.leaf,
                intermediates: &self.intermediates,
                role: Role::Client,
                now: self.at,
            };
            if let Err(error) = trust.verify_against(&bundle, revoked.as_deref(), presented) {
                return in_plain_words(io::Error::new(io::ErrorKind::PermissionDenied, error));
            }
        }
        // The member is shutting down, and drains its connections.
        std::future::pending().await
    }
}
