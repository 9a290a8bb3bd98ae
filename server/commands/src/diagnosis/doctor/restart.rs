//! The findings from the members' test dials: faults that standing connections hide until a member restarts.
//! No I/O.

use std::collections::{BTreeMap, BTreeSet};

use kelson_shared::base::dial_cause::Cause;
use kelson_shared::base::escape::shell_word;
use kelson_shared::status::problem_kind::{ProblemKind, Severity};
use kelson_shared::status::report::{FailedDial, Report};

use super::finding::Finding;
use super::sides::Side;

/// A failed test dial, with the report of the member that has made it.
type Failure<'r> = (&'r Report, &'r FailedDial);

/// Returns one finding for each member at fault. The members in `cut_off` already have a finding about their
/// links.
pub(super) fn findings(side: &Side<'_>, cut_off: &BTreeSet<String>) -> Vec<Finding> {
    let mut failures: Vec<Failure<'_>> = (side.reports.iter())
        .flat_map(|report| report.failed_dials.iter().flatten().map(move |dial| (*report, dial)))
        .filter(|failure| !is_explained(side, cut_off, *failure))
        .collect();
    let mut findings = Vec::new();
    // A member that alone fails to dial several others is at fault itself.
    for report in &side.reports {
        let (own, others): (Vec<Failure<'_>>, Vec<Failure<'_>>) =
            failures.iter().partition(|(from, _)| from.member_id == report.member_id);
        let targets: BTreeSet<_> = own.iter().map(|(_, dial)| &dial.member_id).collect();
        let is_alone = others.iter().all(|(_, dial)| !targets.contains(&dial.member_id));
        if targets.len() > 1 && is_alone && side.reports.len() > 1 {
            findings.push(finding_for_dialer(own[0]));
            failures = others;
            // A bad certificate fails in both directions, and is still one fault.
            failures.retain(|(_, dial)| dial.member_id != report.member_id);
        }
    }
    let mut by_target = BTreeMap::<&str, Vec<Failure<'_>>>::new();
    for failure in failures {
        by_target.entry(&failure.1.member_id).or_default().push(failure);
    }
    findings.extend(by_target.values().map(|failures| finding_for_target(side, failures)));
    findings
}

/// Whether another finding covers the failure: one about the link, or about the certificate of either end.
fn is_explained(side: &Side<'_>, cut_off: &BTreeSet<String>, (from, dial): Failure<'_>) -> bool {
    let ends = [&from.member_id, &dial.member_id];
    let reports = || ends.iter().filter_map(|id| side.report_of(id));
    let is_down = reports()
        .flat_map(|report| &report.members)
        .any(|member| ends.contains(&&member.id) && !member.is_connected);
    let has_bad_certificate = reports().flat_map(|report| &report.problems).any(|problem| {
        let concerns_either_end = problem.member_id.as_ref().is_some_and(|id| ends.contains(&id));
        concerns_either_end
            && (problem.kind() == Some(ProblemKind::RefusedCertificate)
                || problem.kind() == Some(ProblemKind::Certificate) && problem.is_critical)
    });
    let is_tls_error = matches!(Cause::of(&dial.error), Cause::Certificate | Cause::Tls | Cause::Closed);
    is_down || ends.iter().any(|id| cut_off.contains(*id)) || has_bad_certificate && is_tls_error
}

/// Returns the cause of `failure` as a clause with its error, and the remedy.
fn explain((from, dial): Failure<'_>) -> (String, &'static str) {
    let (why, remedy) = Cause::of(&dial.error).explain(true);
    let dialer = from.name_of(&from.member_id);
    let dialed = from.name_of(&dial.member_id);
    (format!("{why} ({dialer} dials {dialed}: {})", dial.error), remedy)
}

/// Returns the finding about a member that cannot dial its peers.
fn finding_for_dialer(failure: Failure<'_>) -> Finding {
    let (dialer, _) = failure;
    let id = &dialer.member_id;
    let (why, remedy) = explain(failure);
    let text = format!(
        "Member {} cannot open new connections to its peers, and would not return after a restart: {why}.",
        dialer.name_of(id)
    );
    Finding {
        severity: Severity::Fault,
        ..Finding::new(ProblemKind::NewConnections, Some(id), text).with_remedy(remedy)
    }
}

/// Returns the finding about the member that all `failures` have dialed.
fn finding_for_target(side: &Side<'_>, failures: &[Failure<'_>]) -> Finding {
    let (from, first_dial) = failures[0];
    let id = &first_dial.member_id;
    let url = &first_dial.url;
    let name = from.name_of(id);
    let (why, remedy) = explain(failures[0]);
    let listed_member = from.members.iter().find(|member| member.id == *id);
    let url_count = listed_member.map_or(1, |member| member.peer_urls.len());
    // Another of its URLs may work, and a single member needs none until the cluster grows.
    let fails_at_every_url = |dialer: &Report| {
        let own = failures.iter().filter(|(from, _)| from.member_id == dialer.member_id);
        dialer.member_id != *id && own.count() >= url_count
    };
    let severity = match failures.iter().any(|(dialer, _)| fails_at_every_url(dialer)) {
        true => Severity::Fault,
        false => Severity::Advice,
    };

    let advertised_urls = side.report_of(id).map_or(&[][..], |own| &own.advertised_peer_urls);
    // A TLS error shows that something still listens at the URL.
    let is_tls_error = matches!(Cause::of(&first_dial.error), Cause::Certificate | Cause::Tls);
    if advertised_urls.is_empty() || advertised_urls.contains(url) || is_tls_error {
        let text = format!(
            "Member {name} takes no new connection at its peer URL {url}, which the open ones hide until a restart: {why}."
        );
        return Finding {
            severity,
            ..Finding::new(ProblemKind::NewConnections, Some(id), text).with_remedy(remedy)
        };
    }
    let advertised_urls = advertised_urls.join(",");
    let text =
        format!("Member {name} advertises {advertised_urls}, but the member list has {url}, where {why}.");
    let remedy = format!(
        "If it has moved, run `kelson member update {id} --peer-urls={}` before another member restarts. Otherwise make it \
         reachable at the listed URL.",
        shell_word(&advertised_urls)
    );
    Finding { severity, ..Finding::new(ProblemKind::PeerUrl, Some(id), text).with_remedy(&remedy) }
}
