//! What to do about an endpoint that gave the doctor no report.

use kelson_shared::base::dial_cause::{Cause, TOO_OLD_REMEDY};
use kelson_shared::status::problem_kind::ProblemKind;

use crate::diagnosis::status::client::TOO_OLD_WORDS;

/// Returns the remedy for `error`, with which an endpoint gave no report.
pub(super) fn endpoint_remedy(error: &str) -> &'static str {
    // The words are those of rustls. An alert is the member's verdict on the doctor's certificate.
    let has = |words| error.contains(words);
    if has(TOO_OLD_WORDS) {
        TOO_OLD_REMEDY
    } else if has("certificate expired") || has("certificate not valid yet") {
        "The member runs, but its --cert-file or that file's CA is not valid at this machine's time. Renew it, which needs no \
         restart, or correct the clock."
    } else if has("invalid peer certificate") {
        "The member runs. Check that --cacert is the CA of its --cert-file, and that this names the endpoint's host."
    } else if has("fatal alert") && Cause::of(error) == Cause::Certificate {
        "The member runs, but rejects this client. Check that --cert has not expired, and is from a CA in its --trusted-ca-file."
    } else {
        ProblemKind::Endpoint.remedy()
    }
}
