//! Merges the members' own lists of problems: disks, lag, alarms, the quota, certificates and failing
//! backups. No I/O.

use std::collections::BTreeSet;

use super::finding::Finding;
use super::finding::Severity::{Advice, Fault};
use crate::base::problem_kind::{ProblemKind, QUOTA_ALARM_REMEDY, Severity};
use crate::frontend::status_page::report::{Problem, ProblemParts, Report};

/// The kinds that only a comparison of the reports puts on the right member.
const COMPARED: [ProblemKind; 4] = [
    ProblemKind::NoLeader,
    ProblemKind::Unreachable,
    ProblemKind::QuorumAtRisk,
    ProblemKind::OneWayLink,
];

/// Returns each problem once. A member's own account wins, because it is the most exact. The members in
/// `cut_off` lag for that reason.
pub(super) fn merge(reports: &[&Report], cut_off: &BTreeSet<String>) -> Vec<Finding> {
    let mut all: Vec<_> = (reports.iter())
        .flat_map(|report| report.problems.iter().map(move |problem| (*report, problem)))
        .filter(|(_, problem)| !problem.kind().is_some_and(|kind| COMPARED.contains(&kind)))
        .collect();
    let is_own = |report: &Report, problem: &Problem| problem.member_id.as_ref() == Some(&report.member_id);
    all.sort_by_key(|(report, problem)| (!is_own(report, problem), !problem.is_critical));
    let mut seen = BTreeSet::new();
    let mut findings = Vec::new();
    for (report, problem) in all {
        // Release 0.2.0 names neither a kind nor a member.
        let member_id = (problem.member_id.as_ref()).or(problem.kind.is_empty().then_some(&report.member_id));
        let is_explained =
            problem.kind() == Some(ProblemKind::Lag) && member_id.is_some_and(|id| cut_off.contains(id));
        let is_new = seen.insert((&problem.kind, member_id, &problem.subject))
            || is_own(report, problem)
            || problem.kind.is_empty();
        if is_new && !is_explained {
            findings.push(judge(report, problem, member_id.map(String::as_str)));
        }
    }
    findings
}

/// Returns the doctor's finding for a `problem` in `report`. `member_id` is the member at fault.
fn judge(report: &Report, problem: &Problem, member_id: Option<&str>) -> Finding {
    let kind = problem.kind();
    // A kind that only another release knows is advice, unless its member reports it as critical.
    let is_fault = kind.is_some_and(|kind| kind.severity() != Severity::Advice);
    let has_remedy = problem.parts.as_ref().is_some_and(|parts| parts.remedy.is_some());
    let advice = match kind {
        Some(ProblemKind::Alarm | ProblemKind::Archive) if has_remedy => None,
        Some(ProblemKind::Alarm) if problem.text.starts_with("NOSPACE") => Some(QUOTA_ALARM_REMEDY),
        _ => kind.and_then(ProblemKind::doctors_remedy),
    };
    let name = member_id.map(|id| report.name_of(id));
    let parts = (problem.parts.clone()).unwrap_or_else(|| guess_parts(problem, name, advice.is_some()));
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

/// Splits the message of a release before 0.5.0, which sends only the whole text. `name` is that of the
/// member at fault.
///
/// If the doctor has advice of its own for the problem, the whole text is the symptom. Otherwise its last
/// sentence is the remedy.
fn guess_parts(problem: &Problem, name: Option<&str>, has_advice: bool) -> ProblemParts {
    let (symptom, remedy) = match problem.text.rsplit_once(". ") {
        Some((symptom, remedy)) if !has_advice => (format!("{symptom}."), Some(remedy.to_owned())),
        _ => (problem.text.clone(), None),
    };
    ProblemParts {
        // This matches both "Member" and "member".
        names_member: name.is_some_and(|name| symptom.contains(&format!("ember {name}"))),
        symptom,
        remedy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_problem_are_used_and_only_those_of_an_older_member_are_guessed() {
        let judged = |parts| {
            let problem = Problem {
                kind: "slow_disk".to_owned(),
                text: "The disk is slow. Stop other I/O. Or move.".to_owned(),
                parts,
                ..Problem::default()
            };
            let finding = judge(&Report::default(), &problem, Some("a1"));
            format!("{}|{}", finding.text, finding.remedy)
        };
        let parts = ProblemParts {
            symptom: "The disk is slow.".to_owned(),
            remedy: Some("Stop other I/O. Or move.".to_owned()),
            names_member: false,
        };
        assert_eq!(
            judged(Some(parts)),
            "Member a1: The disk is slow.|Stop other I/O. Or move."
        );
        assert_eq!(
            judged(None),
            "Member a1: The disk is slow. Stop other I/O.|Or move."
        );
    }
}
