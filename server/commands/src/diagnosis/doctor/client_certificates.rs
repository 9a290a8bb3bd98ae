//! The advice that a client's certificate is about to expire. No I/O.
//!
//! The finding stays advice after the expiry.
//! etcd's Go client reads its file again at each handshake, so that file may be renewed already.

use kelson_shared::status::problem::expiry;
use kelson_shared::status::problem_kind::ProblemKind;

use super::finding::Finding;
use super::sides::Side;
use crate::diagnosis::status::client_certificates::in_use;

/// Most certificates that get a finding of their own.
const FINDINGS_MAX: usize = 10;

/// Returns one finding for each certificate that expires soon, the earliest first.
pub(super) fn advice(side: &Side<'_>) -> Vec<Finding> {
    let all = in_use(&side.reports);
    let long_lived = all.iter().filter(|used| !used.certificate.is_short_lived);
    let mut findings: Vec<_> = long_lived
        .filter_map(|used| {
            let when = expiry(side.head(), used.certificate.expiry_ms)?.when;
            let text = format!("The certificate of {} {when} ({}).", used.client(), used.connections());
            Some(Finding::new(ProblemKind::ClientCertificate, None, text))
        })
        .collect();
    if findings.len() > FINDINGS_MAX {
        let text = format!("More certificates of clients expire soon: {}.", findings.len() - FINDINGS_MAX);
        let remedy = "`kelson status -w json` lists those of one member, under client_certificates.";
        findings.truncate(FINDINGS_MAX);
        findings.push(Finding::new(ProblemKind::ClientCertificate, None, text).with_remedy(remedy));
    }
    findings
}
