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
