//! Turns the problems that the members report themselves into findings of `kelson doctor`. No I/O.
//!
//! Each member's status report has a list of problems, such as a slow disk, a lagging member, an alarm, an
//! expiring certificate or a failing backup. Several members often report the same problem. This file removes
//! the duplicates and the mere consequences. A finding keeps the severity, the remedy and the link that the
//! status page shows.

use std::collections::BTreeSet;

use kelson_shared::status::problem::frequent_elections;
use kelson_shared::status::problem_kind::ProblemKind;
use kelson_shared::status::report::{Problem, Report};

use super::finding::Finding;

/// The kinds of problem that [`merge`] ignores. A single report cannot tell who is at fault: if A cannot
/// reach B, either of them may be cut off. The doctor's other checks derive these by comparing all reports.
const DIAGNOSED_BY_COMPARISON: [ProblemKind; 6] = [
    ProblemKind::Elections,
    ProblemKind::NoQuorum,
    ProblemKind::NoLeader,
    ProblemKind::Unreachable,
    ProblemKind::QuorumAtRisk,
    ProblemKind::OneWayLink,
];

/// The kinds of problem that explain why their member is unable to serve.
const CAUSES_OF_INABILITY: [ProblemKind; 4] = [
    ProblemKind::StalledDisk,
    ProblemKind::MissingFile,
    ProblemKind::CannotSendEntries,
    ProblemKind::CannotForward,
];

/// Returns one finding for each distinct problem in `reports`. If several members report the same problem,
/// the report of the affected member is used, because it is the most precise.
///
/// `cut_off` has the ids of the members that are already diagnosed as disconnected. Their lag and
/// their inability to serve are only consequences of that, and are left out.
pub(super) fn merge(reports: &[&Report], cut_off: &BTreeSet<String>) -> Vec<Finding> {
    let mut all: Vec<_> = (reports.iter())
        .flat_map(|report| report.problems.iter().map(move |problem| (*report, problem)))
        .filter(|(_, problem)| !problem.kind().is_some_and(|kind| DIAGNOSED_BY_COMPARISON.contains(&kind)))
        .collect();
    let is_own = |report: &Report, problem: &Problem| problem.member_id.as_ref() == Some(&report.member_id);
    // The first report of a problem wins below. So sort a member's reports about itself first, and critical
    // ones before the others.
    all.sort_by_key(|(report, problem)| (!is_own(report, problem), !problem.is_critical));
    let mut seen = BTreeSet::new();
    let mut findings = Vec::new();
    for (report, problem) in all {
        let member_id = problem.member_id.as_ref();
        let is_cut_off = member_id.is_some_and(|id| cut_off.contains(id));
        let is_cause = |other: &Problem| {
            is_own(report, other) && other.kind().is_some_and(|kind| CAUSES_OF_INABILITY.contains(&kind))
        };
        let is_explained = match problem.kind() {
            Some(ProblemKind::Lag) => is_cut_off,
            Some(ProblemKind::UnableToServe) => is_cut_off || report.problems.iter().any(is_cause),
            _ => false,
        };
        // A member's own problems are always kept, even if several have the same kind.
        let is_new = seen.insert((&problem.kind, member_id, &problem.subject)) || is_own(report, problem);
        if is_new && !is_explained {
            findings.push(finding_for(report, problem));
        }
    }
    findings
}

/// Returns the finding that the leader keeps changing. Any of `reports` can show that, because a member that
/// has restarted has forgotten the earlier elections.
pub(super) fn elections(reports: &[&Report]) -> Option<Finding> {
    (reports.iter()).find_map(|report| Some(finding_for(report, &frequent_elections(report)?)))
}

/// Returns the finding that one more failure would lose the quorum, if `head` reports that. The view of a
/// follower does not count, because the leader may reach voters that the follower does not.
pub(super) fn quorum_at_risk(head: &Report) -> Option<Finding> {
    let is_risk = |problem: &&Problem| problem.kind() == Some(ProblemKind::QuorumAtRisk);
    let mut finding = finding_for(head, head.problems.iter().find(is_risk)?);
    finding.text = format!("Member {}: {}", head.name_of(&head.member_id), finding.text);
    Some(finding)
}

/// Converts a `problem` from `report` into a finding that names the member at fault.
fn finding_for(report: &Report, problem: &Problem) -> Finding {
    let (member_id, parts) = (problem.member_id.as_deref(), &problem.parts);
    let text = match member_id {
        Some(id) if !parts.names_member => format!("Member {}: {}", report.name_of(id), parts.symptom),
        _ => parts.symptom.clone(),
    };
    Finding {
        severity: problem.severity,
        check: problem.kind.clone(),
        member_id: problem.member_id.clone(),
        text,
        remedy: problem.remedy().to_owned(),
        link: problem.link.clone(),
    }
}
