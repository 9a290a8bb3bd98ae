//! [`diagnose`]: the findings in [`ClusterReports`], as a pure function of the members' reports.

use std::collections::BTreeSet;

use kelson_shared::status::problem_kind::ProblemKind;

use super::finding::Finding;
use super::network::Network;
use super::sides::{self, Side};
use super::survey::ClusterReports;
use super::{checks, client_certificates, clocks, problems, replicas, restart};

/// Returns all findings. Each fault is reported once, for the member that has it.
pub(super) fn diagnose(survey: &ClusterReports) -> Vec<Finding> {
    // The other checks tell members apart by their ids, so their remedies would mislead.
    if !survey.twins.is_empty() {
        return [checks::twins(survey), checks::silence(survey)].concat();
    }
    let sides = sides::divide(&survey.reports);
    let side_findings = diagnose_sides(&sides, survey);
    let mut findings = checks::silence(survey);
    let has_quorum = sides.first().is_some_and(Side::serves);
    for waiting in &survey.waiting {
        // The remedy of a member that misses its peers is for a lost quorum, and would harm a cluster that
        // has a quorum.
        let is_about_member =
            |finding: &Finding| finding.member_id.is_some() && finding.member_id == waiting.member_id;
        let is_cut_off = waiting.wait.is_for_peers() && side_findings.iter().any(is_about_member);
        if !is_cut_off {
            findings.push(checks::waiting(waiting, has_quorum));
        }
    }
    findings.extend(side_findings);
    // A cluster without a leader comes first, because the remedies for single members need a quorum.
    let is_cluster_leaderless =
        |finding: &Finding| finding.is(ProblemKind::NoLeader) && finding.member_id.is_none();
    findings.sort_by_key(|finding| !is_cluster_leaderless(finding));
    findings
}

fn diagnose_sides<'r>(sides: &[Side<'r>], survey: &'r ClusterReports) -> Vec<Finding> {
    let mut findings = Vec::new();
    let Some(first) = sides.first() else {
        return findings;
    };
    for side in &sides[1..] {
        findings.extend(sides::separation(first, side));
    }
    // A left-over side is not examined further, because its separation from the first side is already
    // reported.
    let is_left_over = |side: &Side<'_>| {
        let head = first.head();
        let own = side.head();
        let has_lost_leader =
            head.cluster_id == own.cluster_id && head.leader_id().is_some() && own.leader_id().is_none();
        has_lost_leader || (first.serves() && !side.serves())
    };
    for side in sides.iter().filter(|side| !is_left_over(side)) {
        findings.extend(diagnose_side(side, survey));
    }
    findings
}

fn diagnose_side<'r>(side: &Side<'r>, survey: &'r ClusterReports) -> Vec<Finding> {
    let head = side.head();
    let waiting = |is_for_peers| -> Vec<_> {
        let waiting = survey.waiting.iter().filter(|member| member.wait.is_for_peers() == is_for_peers);
        waiting.filter_map(|member| member.member_id.as_deref()).collect()
    };
    let ids_waiting_for_peers = waiting(true);
    let ids_waiting_otherwise = waiting(false);
    // Whether the member `id` is absent from this side for a known reason other than the network.
    let is_explained = |id: &str| {
        let mut reports = survey.reports.iter();
        let has_report = reports.any(|report| report.cluster_id == head.cluster_id && report.member_id == id);
        let mut displaced_members = survey.reports.iter().filter_map(|report| side.displaced_by(report));
        let is_displaced = side.serves() && displaced_members.any(|member| member.id == id);
        side.report_of(id).is_none() && (has_report || is_displaced || ids_waiting_otherwise.contains(&id))
    };
    let network = Network::of(side, &ids_waiting_for_peers, is_explained);
    let mut findings = network.findings();
    let cut_off_ids: BTreeSet<_> = findings.iter().filter_map(|finding| finding.member_id.clone()).collect();
    let mut leaderless_reports = side.reports.iter().filter(|report| report.leader_id().is_none());
    // A survivor names its old leader until an election timeout has passed.
    let has_leader = head.leader_id().is_some() && !network.is_quorum_down();
    let is_losing_quorum = !network.has_quorum() && leaderless_reports.clone().next().is_some();
    let mut problems = problems::merge(&side.reports, &cut_off_ids);
    if !has_leader || is_losing_quorum {
        // Every member is then unable to serve, so clients cannot be sent to another member.
        problems.retain(|finding| !finding.is(ProblemKind::UnableToServe));
        findings.insert(0, no_leader(side));
    } else {
        let unexplained_reports =
            leaderless_reports.by_ref().filter(|report| !cut_off_ids.contains(&report.member_id));
        findings.extend(unexplained_reports.map(|report| {
            let text = format!("Member {} knows no leader.", report.name_of(&report.member_id));
            let remedy = format!(
                "Run this again, since an election may have just ended. {}",
                ProblemKind::NoLeader.remedy()
            );
            Finding::new(ProblemKind::NoLeader, Some(&report.member_id), text).with_remedy(&remedy)
        }));
        findings.extend(problems::quorum_at_risk(head));
    }
    findings.extend(problems);
    findings.extend(problems::elections(&side.reports));
    findings.extend(restart::findings(side, &cut_off_ids));
    findings.extend(sides::views(&network.linked_reports()));
    findings.extend(sides::settings(side));
    findings.extend(clocks::skew(&side.reports));
    findings.extend(checks::advice(side, survey));
    findings.extend(client_certificates::advice(side));
    findings.extend(replicas::advice(head));
    findings
}

/// Returns the finding that `side` has no leader. Voters that gave no report may have one among themselves.
fn no_leader(side: &Side) -> Finding {
    // A single member cannot know that the whole cluster has no leader, so it does not advise a recovery.
    let remedy = format!(
        "{} No member can be replaced meanwhile: if half or more are lost for good, see docs/recovery/lost-quorum.md.",
        ProblemKind::NoLeader.remedy()
    );
    let voters = || side.head().members.iter().filter(|member| member.is_voter());
    let unheard = voters().filter(|voter| side.report_of(&voter.id).is_none());
    let (text, remedy) = if 2 * unheard.count() > voters().count() {
        (
            "The cluster has no leader that can be reached from here, and a majority of its voters gave no report.",
            format!(
                "Check those on their own machines first, since they may be serving behind a firewall. {remedy}"
            ),
        )
    } else {
        ("The cluster has no leader, and serves no writes or linearizable reads.", remedy)
    };
    Finding::new(ProblemKind::NoLeader, None, text).with_remedy(&remedy)
}
