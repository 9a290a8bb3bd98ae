//! Merges the members' own lists of problems: disks, lag, alarms, the quota, certificates and failing backups. No I/O.

use std::collections::BTreeSet;

use super::finding::Finding;
use super::finding::Severity::{Advice, Fault};
use crate::frontend::status_page::report::{Problem, Report};

/// The kinds that only a comparison of the reports puts on the right member.
const COMPARED: [&str; 3] = ["no_leader", "unreachable", "one_way_link"];

/// Returns each problem once. A member's own account wins, because it is the most exact. The members in `cut_off` lag for
/// that reason.
pub(super) fn merge(reports: &[&Report], cut_off: &BTreeSet<String>) -> Vec<Finding> {
    let mut all: Vec<_> = (reports.iter())
        .flat_map(|report| report.problems.iter().map(move |problem| (*report, problem)))
        .filter(|(_, problem)| !COMPARED.contains(&problem.kind.as_str()))
        .collect();
    let is_own = |report: &Report, problem: &Problem| problem.member_id.as_ref() == Some(&report.member_id);
    all.sort_by_key(|(report, problem)| (!is_own(report, problem), !problem.is_critical));
    let (mut seen, mut findings) = (BTreeSet::new(), Vec::new());
    for (report, problem) in all {
        // Release 0.2.0 names neither a kind nor a member.
        let member_id = (problem.member_id.as_ref()).or(problem.kind.is_empty().then_some(&report.member_id));
        let is_explained = problem.kind == "lag" && member_id.is_some_and(|id| cut_off.contains(id));
        let is_new = seen.insert((&problem.kind, member_id, &problem.subject))
            || is_own(report, problem)
            || problem.kind.is_empty();
        if is_new && !is_explained {
            findings.push(judge(report, problem, member_id.map(String::as_str)));
        }
    }
    findings
}

fn judge(report: &Report, problem: &Problem, member_id: Option<&str>) -> Finding {
    let (is_fault, remedy) = match problem.kind.as_str() {
        "alarm" if problem.text.starts_with("NOSPACE") => (
            true,
            Some(
                "Delete keys and compact; see docs/recovery.md#the-quota-is-used-up. With --compact-near-quota, the leader discards history by itself.",
            ),
        ),
        "prefix_quota" => (
            false,
            Some(
                "Stop the client that fills it and delete its keys, or raise the limit in --quota-prefix-bytes.",
            ),
        ),
        "alarm" => (
            true,
            Some(
                "Remove the cause, and then run `etcdctl alarm disarm`. Replace a member whose data is corrupt.",
            ),
        ),
        "lag" => (true, Some("Check its disk, its CPU and its link to the leader.")),
        "quota" => (
            false,
            Some("Compact, delete keys, or raise --quota-backend-bytes. Puts are refused at 100%."),
        ),
        "backup" => (
            true,
            Some("Search its log for \"scheduled backup failed\", and check the space in --auto-backup-dir."),
        ),
        "archive" => (
            true,
            Some("Check --archive-url, its credentials, their permissions and the space there."),
        ),
        "slow_watcher" => (
            false,
            Some("Find the client with `kelson status`, and make it read faster or watch fewer keys."),
        ),
        "slow_disk" | "narrow_link" => (true, None),
        _ => (false, None),
    };
    // The other texts end with their remedy, in sentences of its own.
    let (text, remedy) = match (remedy, problem.text.rfind(". ")) {
        (Some(remedy), _) => (problem.text.as_str(), remedy),
        (None, Some(at)) => (&problem.text[..=at], &problem.text[at + 2..]),
        (None, None) => (problem.text.as_str(), "Run `kelson status` against that member."),
    };
    let text = match member_id.map(|id| report.name_of(id)) {
        Some(name) if !text.contains(&format!("ember {name}")) => format!("Member {name}: {text}"),
        _ => text.to_owned(),
    };
    let severity = if is_fault || problem.is_critical {
        Fault
    } else {
        Advice
    };
    Finding::new(severity, &problem.kind, member_id, text, remedy)
}
