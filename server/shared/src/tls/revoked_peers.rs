//! [`RevocationCheck`]: applies `--peer-crl-file` to a peer after its handshake, as etcd does. A handshake
//! that failed could not tell a revoked member of its removal.

use std::io;

use rustls::ServerConnection;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::UnixTime;

use super::Rejected;
use super::reload::Reloaded;
use super::verifiers::ClientVerifier;
use super::wording::explained;
use crate::base::clock::wall_time;
use crate::config::tls::TlsSettings;
use crate::config::tls_policy::Policy;

pub(super) struct RevocationCheck(Reloaded<ClientVerifier>);

impl RevocationCheck {
    /// Returns `None` if there is no list, or if peers need no certificate.
    pub(super) fn open(settings: &TlsSettings, policy: &Policy) -> Result<Option<Self>, String> {
        let (Some(bundle), Some(_)) = (settings.trusted_ca_file.clone(), &settings.revoked_file) else {
            return Ok(None);
        };
        let (files, settings, policy) = (vec![bundle.clone()], settings.clone(), policy.clone());
        let load = move || ClientVerifier::new(&bundle, &settings, &policy);
        Reloaded::open("CA bundle", files, load).map(|verifier| Some(Self(verifier)))
    }

    /// Verifies the whole chain of `session` again, now with the list, because that can also revoke a CA.
    pub(super) async fn verify(&self, session: &ServerConnection) -> Result<(), Rejected> {
        let verifying = async {
            let chain = session.peer_certificates().and_then(<[_]>::split_first);
            let (leaf, intermediates) =
                chain.ok_or_else(|| io::Error::other("the peer has no certificate"))?;
            let now = UnixTime::since_unix_epoch(wall_time());
            self.0.current().verify_client_cert(leaf, intermediates, now).map(drop).map_err(io::Error::other)
        };
        let server_name = session.server_name().unwrap_or_default().to_owned();
        explained(verifying).await.map_err(|error| Rejected { server_name, error })
    }
}
