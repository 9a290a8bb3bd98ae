//! The words for a certificate that is refused: the cause with its dates, and whose certificate it is.

use std::cell::Cell;
use std::io;
use std::path::Path;

use rustls::{CertificateError, OtherError};
use rustls_pki_types::UnixTime;

use super::certificate::{parse, utc};
use super::name::common_name_in;
use crate::base::clock::wall_time;
use crate::base::key_text::bounded;
use crate::base::pem::{self, Kind};

tokio::task_local! {
    /// The common name of the certificate that the present handshake has refused. The verifier cannot put it
    /// into its error, because rustls chooses the TLS alert by that error's variant.
    static REFUSED_NAME: Cell<Option<String>>;
}

/// The error of a handshake that has refused a certificate. Its text is that of the cause alone, which etcd's
/// operators search for.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
struct RefusedCertificate {
    /// Cut and escaped, because it is not verified.
    common_name: String,
    cause: io::Error,
}

/// Records that the present handshake refuses the certificate `leaf`. Outside of [`explained`] it does
/// nothing.
pub(super) fn note_refused(leaf: &[u8]) {
    let _ = REFUSED_NAME.try_with(|name| name.set(Some(bounded(common_name_in(leaf)))));
}

/// Runs `handshake`. Its error is [`in_plain_words`], and has the name for [`refused_name`].
pub(super) async fn explained<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let explaining = async {
        let cause = match handshake.await {
            Ok(stream) => return Ok(stream),
            Err(error) => in_plain_words(error),
        };
        Err(match REFUSED_NAME.with(Cell::take) {
            Some(common_name) => io::Error::new(cause.kind(), RefusedCertificate { common_name, cause }),
            None => cause,
        })
    };
    REFUSED_NAME.scope(Cell::new(None), explaining).await
}

/// Returns the common name of the certificate for which a handshake has failed with `error`.
pub(super) fn refused_name(error: &io::Error) -> Option<&str> {
    let refused = error.get_ref()?.downcast_ref::<RefusedCertificate>()?;
    Some(&refused.common_name)
}

/// Returns the error of a handshake without the wrappings of Kelson's own reasons, and with dates in place of
/// Unix times.
pub(super) fn in_plain_words(error: io::Error) -> io::Error {
    let Some(rustls::Error::InvalidCertificate(cause)) =
        error.get_ref().and_then(|inner| inner.downcast_ref())
    else {
        return error;
    };
    let date = |time: &UnixTime| utc(time.as_secs().cast_signed());
    let words = match cause {
        CertificateError::Other(OtherError(reason)) => reason.to_string(),
        CertificateError::ExpiredContext { time, not_after } => format!(
            "invalid peer certificate: certificate expired: it was valid until {}, and the time is {}",
            date(not_after),
            date(time)
        ),
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "invalid peer certificate: certificate not valid yet: it is valid from {}, and the time is {}",
            date(not_before),
            date(time)
        ),
        _ => return error,
    };
    io::Error::new(error.kind(), words)
}

/// Returns a predicate such as "expired on DATE" if the first certificate in `file` is not valid at this
/// machine's time.
///
/// A server that refuses a client's certificate often closes the connection before the client has read why. A
/// file that cannot be read gives `None`, because its loader reports that.
pub fn wrong_dates_in(file: &Path) -> Option<String> {
    // A pipe can be read only once, and the loader needs it.
    if !file.is_file() {
        return None;
    }
    let blocks = pem::read(&std::fs::read(file).ok()?).ok()?;
    let block = blocks.iter().find(|block| block.kind() == Kind::Certificate)?;
    let (certificate, now) = (parse(&block.der).ok()?, wall_time().as_secs().cast_signed());
    let validity = certificate.validity();
    match (validity.not_before.timestamp(), validity.not_after.timestamp()) {
        (_, end) if end < now => Some(format!("expired on {}", utc(end))),
        (start, _) if now < start => Some(format!("is not valid before {}", utc(start))),
        _ => None,
    }
}
