//! TLS towards servers outside the cluster, such as an archive's, with the verification that peers get.

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;

use super::bundle::Bundle;
use super::verifiers::ServerVerifier;
use crate::config::tls_policy::Policy;

/// The CAs that a client trusts.
pub struct Roots<'a> {
    /// The system's, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
    pub has_system: bool,
    pub file: Option<&'a Path>,
    pub pem: Option<&'a str>,
    /// Whether any certificate is accepted from the holder of its key.
    pub trusts_any: bool,
}

/// Returns the settings of a client without a certificate. The error names a file that cannot be used.
pub fn client_config(roots: &Roots<'_>) -> Result<ClientConfig, String> {
    let mut bundle = roots.file.map_or_else(|| Ok(Bundle::empty()), Bundle::read)?;
    bundle.add_usable(&"AWS_PROXY_CA_CERTIFICATE", roots.pem.unwrap_or_default().as_bytes());
    let system = roots.has_system.then(|| rustls_native_certs::load_native_certs().certs);
    for certificate in system.into_iter().flatten() {
        // As in Go, one unusable root does not disable the others.
        let _ = bundle.add(certificate);
    }
    // The library skips a block that was joined to another, or that follows a byte order mark.
    if roots.has_system
        && let Some(path) = std::env::var_os("SSL_CERT_FILE")
        && let Ok(file) = std::fs::read(&path)
    {
        bundle.add_usable(&path.display(), &file);
    }
    let policy = Policy::of_go_client()?;
    let verifier = ServerVerifier::of((!roots.trusts_any).then_some(bundle), &policy);
    let builder = ClientConfig::builder_with_provider(policy.provider())
        .with_protocol_versions(policy.versions())
        .map_err(|error| error.to_string())?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(builder.with_no_client_auth())
}
