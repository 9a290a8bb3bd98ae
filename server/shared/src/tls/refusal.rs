//! [`Refusal`]: the reasons for which Kelson's own checks reject a certificate.

use std::sync::Arc;

use rustls::{CertificateError, OtherError};

/// Why a certificate was rejected. The texts of `NotAllowed` and `Revoked` are etcd's.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("client certificate authentication failed")]
    NotAllowed,
    #[error("transport: certificate serial {0} revoked")]
    Revoked(String),
    #[error("cannot read the certificate revocation list: {0}")]
    NoList(String),
    #[error("cannot read the certificate: {0}")]
    Unreadable(String),
    #[error("x509: CA certificate {subject:?} {defect}")]
    Issuer { subject: String, defect: Defect },
    #[error(
        "x509: certificate {subject:?} has {key}; supported are RSA of 2048 to 8192 bits, ECDSA on P-256, P-384 or \
         P-521, Ed25519 and ML-DSA"
    )]
    Key { subject: String, key: String },
    #[error(
        "x509: certificate {subject:?} is signed with {algorithm}, which is insecure or not supported; sign it \
         with SHA-256, SHA-384, SHA-512, Ed25519 or ML-DSA"
    )]
    Signature { subject: String, algorithm: String },
    #[error("x509: certificate {subject:?} has the unhandled critical extension {extension}")]
    CriticalExtension { subject: String, extension: String },
    #[error("x509: certificate is valid for {names}, not {host}")]
    WrongHost { names: String, host: String },
}

/// Why a certificate cannot act as a CA of a chain.
#[derive(Debug, thiserror::Error)]
pub(super) enum Defect {
    #[error("has expired or is not yet valid: it is valid from {from} to {to}")]
    OutsideValidity { from: String, to: String },
    #[error("lacks the basic constraint CA:TRUE")]
    NotCa,
    #[error("has a key usage that does not allow signing certificates")]
    NoCertSign,
    #[error("allows at most {0} intermediate CAs")]
    PathTooLong(u32),
    #[error("has an extended key usage that does not allow {0}")]
    WrongPurpose(&'static str),
    #[error("has the unhandled critical extension {0}")]
    CriticalExtension(String),
    #[error("has name constraints that do not permit {0:?}")]
    NameNotPermitted(String),
    #[error("has a malformed extension: {0}")]
    Malformed(#[from] x509_parser::error::X509Error),
}

impl Refusal {
    /// The refusal of a certificate that cannot be parsed.
    pub(super) fn unreadable(error: impl ToString) -> Self {
        Self::Unreadable(error.to_string())
    }
}

impl From<Refusal> for rustls::Error {
    fn from(reason: Refusal) -> Self {
        CertificateError::Other(OtherError(Arc::new(reason))).into()
    }
}
