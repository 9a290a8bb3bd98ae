//! Classifies a failed connection by the types of its causes, and gives advice if a flag may be to blame.

use std::error::Error;
use std::io;
use std::time::Duration;

use kelson_shared::base::key_text::printable;
use kelson_shared::config::tls::KeyPairFiles;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Access, Dialer};
use rustls::{CertificateError, InvalidMessage};

/// Time limit of the handshake that finds out whether an endpoint speaks TLS.
const TLS_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns `error` and its causes.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| match (*error).downcast_ref::<io::Error>() {
        // The `source` of an I/O error skips the error that it wraps, which is where rustls's errors are.
        Some(error) => error.get_ref().map(|wrapped| wrapped as _),
        None => (*error).source(),
    })
}

/// Returns the first cause of `error` that has the type `T`.
fn cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

/// Whether an I/O error of one of these `kinds` has caused `error`.
fn has_io_cause(error: &(dyn Error + 'static), kinds: &[io::ErrorKind]) -> bool {
    causes(error)
        .any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|cause| kinds.contains(&cause.kind())))
}

/// Whether a call has failed with `error` because nothing listens at its endpoint.
pub(crate) fn is_refused(error: &(dyn Error + 'static)) -> bool {
    has_io_cause(error, &[io::ErrorKind::ConnectionRefused, io::ErrorKind::NotFound])
}

/// Whether `error` says that an established connection has failed.
fn is_broken(error: &(dyn Error + Send + Sync + 'static)) -> bool {
    causes(error).any(|cause| cause.is::<hyper::Error>() || cause.is::<h2::Error>())
}

/// Returns the advice to append to the message of `error`, if a missing or refused client certificate may be
/// its cause. Otherwise the text is empty.
///
/// In TLS 1.3, the member's refusal follows the handshake, and the end of the connection can hide it.
pub(crate) fn certificate_advice(
    access: &Access,
    url: &Url,
    error: &(dyn Error + Send + Sync + 'static),
) -> String {
    match &access.tls.key_pair {
        _ if !url.is_tls() || !is_broken(error) => String::new(),
        None => " (if the member requires a client certificate, give --cert and --key)".to_owned(),
        Some(KeyPairFiles { certificate, .. }) => format!(
            " (the member may have refused the certificate {}, for example as revoked or from another CA; its log says why)",
            printable(&certificate.display().to_string())
        ),
    }
}

/// Whether a call to `url` has failed with `error` because one side has refused the other in TLS. A
/// connection that breaks right after the handshake counts too, for the reason in [`certificate_advice`].
pub(crate) fn is_tls_failure(url: &Url, error: &(dyn Error + Send + Sync + 'static)) -> bool {
    url.is_tls() && (is_broken(error) || has_io_cause(error, &[io::ErrorKind::InvalidData]))
}

/// The remedy for an [`untrusted_issuer`], in the commands that have that flag.
pub(crate) const CA_REMEDY: &str = "give --cacert the CA that has signed the member's certificate";

/// Returns the cause of `error` if no trusted CA has signed the member's certificate.
pub(crate) fn untrusted_issuer(error: &(dyn Error + 'static)) -> Option<String> {
    match cause(error)? {
        // The signature is bad if a trusted CA has the same name as the right one.
        cause @ rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => Some(cause.to_string()),
        _ => None,
    }
}

/// Returns the [`untrusted_issuer`] of `error` with its remedy.
pub(crate) fn ca_mistake(error: &(dyn Error + 'static)) -> Option<String> {
    untrusted_issuer(error).map(|cause| format!("{cause} ({CA_REMEDY})"))
}

/// Returns the real cause of `error` if that is the CA, or the scheme of `url`. The libraries report only
/// that they could not parse the other protocol, so this tries a handshake with an endpoint that has broken
/// off a connection without TLS. It sends no request.
pub(crate) async fn setup_mistake(url: &Url, error: &(dyn Error + Send + Sync + 'static)) -> Option<String> {
    let with_scheme = |tcp, unix| format!("{}://{}", if url.is_tcp() { tcp } else { unix }, url.authority());
    if let Some(mistake) = ca_mistake(error) {
        return Some(mistake);
    }
    if url.is_tls() {
        let is_plain =
            matches!(cause(error), Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)));
        return is_plain.then(|| {
            format!("the endpoint does not speak TLS; write it as {}", with_scheme("http", "unix"))
        });
    }
    if !is_broken(error) {
        return None;
    }
    let secure = Url::parse(&with_scheme("https", "unixs")).ok()?;
    let mut access = Access::default();
    (access.tls.self_signed, access.dial_timeout) = (true, Some(TLS_PROBE_TIMEOUT));
    let handshake = Dialer::for_grpc(&access).ok()?.dial(secure.clone()).await;
    handshake.is_ok().then(|| {
        format!("the endpoint requires TLS; write it as {secure}, and give --cacert, --cert and --key as it needs them")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_of(cause: impl Into<Box<dyn Error + Send + Sync>>) -> tonic::Status {
        tonic::Status::from_error(io::Error::new(io::ErrorKind::InvalidData, cause).into())
    }

    #[test]
    fn only_the_type_of_a_cause_blames_the_ca() {
        for refusal in [CertificateError::UnknownIssuer, CertificateError::BadSignature] {
            assert!(ca_mistake(&status_of(rustls::Error::InvalidCertificate(refusal))).is_some());
        }
        assert_eq!(
            ca_mistake(&status_of(rustls::Error::InvalidCertificate(CertificateError::Expired))),
            None
        );
        assert_eq!(ca_mistake(&status_of("no member is named UnknownIssuer")), None);
    }
}
