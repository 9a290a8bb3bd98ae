//! Turns the problems that the members report themselves into findings of `kelson doctor`. No I/O.
//!
//! Each member's status report has a list of problems, such as a slow disk, a lagging member, an alarm, an
//! expiring certificate or a failing backup. Several members often report the same problem. This file removes
//! the duplicates, and gives each finding a severity and a remedy.

use std::collections::BTreeSet;

use super::finding::Finding;
use super::finding::Severity::{Advice, Fault};
use kelson_member::base::problem_kind::{ProblemKind, QUOTA_ALARM_REMEDY, Severity};
use kelson_member::frontend::status_page::report::{Problem, Report};

/// The kinds of problem that are ignored here. A single report cannot tell who is at fault: if A cannot reach
/// B, either of them may be cut off. The doctor's other checks derive these by comparing all reports.
const DIAGNOSED_BY_COMPARISON: [ProblemKind; 4] = [
    ProblemKind::NoLeader,
    ProblemKind::Unreachable,
    ProblemKind::QuorumAtRisk,
    ProblemKind::OneWayLink,
];

/// Returns one finding for each distinct problem in `reports`. If several members report the same problem,
/// the report of the affected member is used, because it is the most precise.
///
/// `cut_off` has the ids of the members that are already diagnosed as disconnected. Their lag is only a
/// consequence of that, and is left out.
pub(super) fn merge(reports: &[&Report], cut_off: &BTreeSet<String>) -> Vec<Finding> {
    let mut all: Vec<_> = (reports.iter())
        .flat_map(|report| report.problems.iter().map(move |problem| (*report, problem)))
        .filter(|(_, problem)| {
            !problem
                .kind()
                .is_some_and(|kind| DIAGNOSED_BY_COMPARISON.contains(&kind))
        })
        .collect();
    let is_own = |report: &Report, problem: &Problem| problem.member_id.as_ref() == Some(&report.member_id);
    // The first report of a problem wins below. So sort a member's reports about itself first, and critical
    // ones before the others.
    all.sort_by_key(|(report, problem)| (!is_own(report, problem), !problem.is_critical));
    let mut seen = BTreeSet::new();
    let mut findings = Vec::new();
    for (report, problem) in all {
        let member_id = problem.member_id.as_ref();
        let is_explained =
            problem.kind() == Some(ProblemKind::Lag) && member_id.is_some_and(|id| cut_off.contains(id));
        // A member's own problems are always kept, even if several have the same kind.
        let is_new = seen.insert((&problem.kind, member_id, &problem.subject)) || is_own(report, problem);
        if is_new && !is_explained {
            findings.push(finding_for(report, problem, member_id.map(String::as_str)));
        }
    }
    findings
}

/// Converts a `problem` from `report` into a finding. `member_id` is the member at fault, if there is one.
fn finding_for(report: &Report, problem: &Problem, member_id: Option<&str>) -> Finding {
    let kind = problem.kind();
    // A kind that this release does not know counts as advice, unless the member reports it as critical.
    let is_fault = kind.is_some_and(|kind| kind.severity() != Severity::Advice);
    let has_remedy = problem.parts.remedy.is_some();
    // Choose the doctor's own remedy for this kind, if it has one; it replaces the member's. For alarms and
    // the archive, the member's remedy is more specific, and is kept.
    let advice = match kind {
        Some(ProblemKind::Alarm | ProblemKind::Archive) if has_remedy => None,
        Some(ProblemKind::Alarm) if problem.text.starts_with("NOSPACE") => Some(QUOTA_ALARM_REMEDY),
        _ => kind.and_then(ProblemKind::doctors_remedy),
    };
    let name = member_id.map(|id| report.name_of(id));
    let parts = &problem.parts;
    let remedy = advice
        .or(parts.remedy.as_deref())
        .unwrap_or("Run `kelson status` against that member.");
    let text = match name {
        Some(name) if !parts.names_member => format!("Member {name}: {}", parts.symptom),
        _ => parts.symptom.clone(),
    };
    let severity = if is_fault || problem.is_critical {
        Fault
    } else {
        Advice
    };
    Finding::new(severity, &problem.kind, member_id, text, remedy)
}
