//! Checks of `kelson doctor` for members that gave no report or do not serve yet, and for risks that members
//! do not report as problems themselves, such as slow links, unprotected ports, mixed versions and old
//! backups. No I/O.

use std::collections::BTreeSet;

use kelson_shared::base::version::{KELSON_VERSION, is_too_old};
use kelson_shared::config::urls::Url;
use kelson_shared::status::dial_cause::TOO_OLD_REMEDY;
use kelson_shared::status::problem_kind::{
    BACKUP_HOURS, DISTANT_ROUND_TRIP_MS, FSYNC_MS, HISTORY_REVISIONS, NEVER_COMPACTED_REVISIONS, ProblemKind,
    ROUND_TRIP_MS,
};
use kelson_shared::status::report::{Listener, Member, Problem, Report};
use kelson_shared::status::units::{micros, seconds};
use kelson_shared::status::wait::Reason;

use super::endpoint::endpoint_remedy;
use super::finding::Finding;
use super::sides::Side;
use super::survey::{ClusterReports, Waiting};

/// Returns the findings that are mostly advice. `side` has the reports of the members that belong together,
/// which in a healthy cluster is all of them.
pub(super) fn advice(side: &Side<'_>, survey: &ClusterReports) -> Vec<Finding> {
    let mut findings = Vec::new();
    let head = side.head();
    for report in &side.reports {
        findings.extend(latencies(report));
        let listeners = report.listeners.iter();
        findings.extend(listeners.filter_map(|listener| exposure(report, listener)));
    }
    findings.extend(compaction(head));
    findings.extend(kubernetes_compaction(&side.reports));
    findings.extend(versions(side, survey));
    findings.extend(backups(&side.reports));
    findings.extend(voters(head));
    findings.extend(only_witnesses(head));
    findings
}

fn silent_endpoint((url, cause): &(Url, String)) -> Finding {
    Finding::new(ProblemKind::Endpoint, None, format!("{url} gave no report: {cause}."))
        .with_remedy(endpoint_remedy(cause))
}

/// Returns the findings about the endpoints of the members that are unreachable according to `findings`.
pub(super) fn explained_endpoints(survey: &ClusterReports, findings: &[Finding]) -> Vec<Finding> {
    let is_unreachable = |member: &&Member| {
        let mut unreachable = findings.iter().filter(|finding| finding.is(ProblemKind::Unreachable));
        !member.is_connected && unreachable.any(|finding| finding.member_id.as_ref() == Some(&member.id))
    };
    let members = survey.unchecked.iter().map(|(member, _)| member).filter(is_unreachable);
    let urls = members.flat_map(|member| &member.client_urls).filter_map(|url| Url::parse(url).ok());
    let explained: BTreeSet<_> = urls.map(|url| url.authority().to_owned()).collect();
    let endpoints = survey.failed_endpoints.iter().filter(|(url, _)| explained.contains(url.authority()));
    endpoints.map(silent_endpoint).collect()
}

/// Returns the findings about the endpoints and members that gave no report.
pub(super) fn silence(survey: &ClusterReports) -> Vec<Finding> {
    let endpoints = survey.failed_endpoints.iter().map(silent_endpoint);
    // Skip members that are down, which their peers report, and witnesses, which advertise no client URL. The
    // rest is only advice, because peers still report their disk latency and lag.
    let hidden = survey
        .unchecked
        .iter()
        .filter(|(member, _)| member.is_connected && member.role != "joining" && !member.is_witness);
    let members = hidden.map(|(member, cause)| {
        let text = format!("Member {} was checked only through its peers: {cause}.", member.name);
        Finding::new(ProblemKind::Unchecked, Some(&member.id), text)
    });
    endpoints.chain(members).collect()
}

/// Returns a fault for each pair of processes that take themselves for the same member.
pub(super) fn twins(survey: &ClusterReports) -> Vec<Finding> {
    let remedy = "Choose the one whose data is wanted. Save a snapshot of the other, stop it, delete its data, and add it as a new \
                  member. If no data is wanted, see docs/by-hand.md#start-over.";
    let findings = survey.twins.iter().map(|(one, other)| {
        let text = format!(
            "{one} and {other} have the same member id, but separate data. Each was first started alone with the same settings, \
             or one runs on a copy of the other's data."
        );
        Finding::new(ProblemKind::Split, None, text).with_remedy(remedy)
    });
    findings.collect()
}

/// Returns the finding that a member does not serve yet. `has_quorum` says that other members do.
pub(super) fn waiting(Waiting { url, member_id, wait }: &Waiting, has_quorum: bool) -> Finding {
    let (cause, mut remedy) = wait.explain();
    if has_quorum && wait.assumes_lost_quorum() {
        remedy = "A quorum serves without this member, so leave the others as they are. Check its --initial-cluster, its data \
                  directory and its links. If it is of an earlier cluster, see docs/recovery/member-down.md#replace-the-member.";
    } else if has_quorum && wait.is(Reason::Adopting) {
        // In a healthy migration from etcd, the last member to convert its files is in this state too, but
        // needs only time.
        remedy = "A quorum serves without this member, so leave the others as they are. If its log keeps repeating \"waiting for a \
                  member\", as after `kelson leave` on this member alone, replace it: see docs/recovery/member-down.md#replace-the-member. \
                  Otherwise let it finish its conversion.";
    } else if wait.is(Reason::NoQuorum) {
        // A member of release 0.11.0 advises a forced start, even if its cluster has never formed.
        [_, _, remedy] = Reason::NoQuorum.texts();
    }
    let peers = wait.peers.iter().map(|peer| format!(" Peer {}: {}.", peer.peer, peer.state));
    let text = format!("{url} does not serve yet ({}): {cause}.{}", wait.reason, peers.collect::<String>());
    Finding::new(ProblemKind::Waiting, member_id.as_deref(), text).with_remedy(remedy)
}

fn latencies(report: &Report) -> Vec<Finding> {
    let id = Some(report.member_id.as_str());
    let name = &report.name;
    let is_reported = |problem: &Problem| {
        matches!(problem.kind(), Some(ProblemKind::SlowDisk | ProblemKind::StalledDisk))
            && problem.member_id.as_deref() == id
    };
    let own = report.members.iter().find(|member| member.id == report.member_id);
    let is_witness = own.is_some_and(|own| own.is_witness);
    let mut findings = Vec::new();
    for member in &report.members {
        if member.id == report.member_id {
            let slow = member
                .fsync_us
                .filter(|fsync| *fsync >= FSYNC_MS * 1000 && !report.problems.iter().any(is_reported));
            findings.extend(slow.map(|fsync| {
                let text = format!(
                    "An fsync of member {name} takes {}, and every write waits for one.",
                    micros(fsync)
                );
                Finding::new(ProblemKind::DiskLatency, id, text)
            }));
        } else if !is_witness && (member.id > report.member_id || member.is_witness) {
            // Each link is judged by one of its ends. A witness usually gives no report, so its links are
            // judged by its peers.
            let slow_ms = if member.is_witness || member.is_learner() || own.is_some_and(Member::is_learner) {
                DISTANT_ROUND_TRIP_MS
            } else {
                ROUND_TRIP_MS
            };
            findings.extend(member.round_trip_us.filter(|time| *time >= slow_ms * 1000).map(|time| {
                let text = format!(
                    "A round trip between members {name} and {} takes {}.",
                    member.name,
                    micros(time)
                );
                Finding::new(ProblemKind::SlowLink, None, text).with_remedy(&slow_link_remedy(report, member))
            }));
        }
    }
    findings
}

/// Returns the remedy for a slow link between the reporting member and `other`. Lost packets lengthen a round
/// trip as distance does. If one end leads, every write can wait for the link, and another leader helps
/// immediately.
fn slow_link_remedy(report: &Report, other: &Member) -> String {
    let general = ProblemKind::SlowLink.remedy();
    let link_touches_leader = report.leads() || report.leader_id() == Some(&other.id);
    let can_lead = |member: &&Member| member.role == "follower" && member.is_connected && !member.is_witness;
    let own = report.members.iter().find(|member| member.id == report.member_id);
    let is_between_voters = other.is_voter() && own.is_some_and(Member::is_voter);
    // `false` sorts first, so the successor is not on the slow link if any follower is off it.
    let is_on_link = |member: &&Member| member.id == other.id || member.id == report.member_id;
    let successor = report.members.iter().filter(can_lead).min_by_key(is_on_link);
    match (report.leader_id(), successor) {
        (Some(leader), Some(successor)) if link_touches_leader && is_between_voters => format!(
            "If all links of the leader {} are slow, run `kelson move-leader {}` to make {} the leader. {general}",
            report.name_of(leader),
            successor.id,
            report.name_of(&successor.id)
        ),
        _ => general.to_owned(),
    }
}

fn exposure(report: &Report, listener: &Listener) -> Option<Finding> {
    let (what, remedy) = match listener {
        Listener { is_local: true, .. } | Listener { requires_certificate: true, .. } => return None,
        Listener { is_for_peers: true, .. } => (
            "accepts any host as a peer, which can read and change all data",
            "Use https peer URLs with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file.",
        ),
        _ if !report.auth_enabled => {
            ("lets any client read and change all data", ProblemKind::OpenPort.remedy())
        }
        Listener { has_tls: false, .. } => (
            "takes passwords and tokens in the clear",
            "Use https client URLs with --cert-file and --key-file.",
        ),
        _ => return None,
    };
    let text = format!("Member {} at {} {what}.", report.name, listener.url);
    Some(Finding::new(ProblemKind::OpenPort, Some(&report.member_id), text).with_remedy(remedy))
}

fn compaction(report: &Report) -> Option<Finding> {
    let history = report.revision.saturating_sub(report.compact_revision);
    let limit = if report.compact_revision == 0 { NEVER_COMPACTED_REVISIONS } else { HISTORY_REVISIONS };
    (history >= limit).then(|| {
        let text = format!("{history} revisions of history are not compacted, and take memory and quota.");
        Finding::new(ProblemKind::Compaction, None, text)
    })
}

/// kube-apiserver cannot compact under the NOSPACE alarm, so its cluster needs a leader that can.
fn kubernetes_compaction(reports: &[&Report]) -> Option<Finding> {
    let is_at_risk = |report: &&Report| {
        let quotas = &report.quotas;
        report.database.quota_bytes.is_some() && quotas.is_used_by_kubernetes && !quotas.compacts_near_quota
    };
    let text = "Kubernetes uses this cluster. If history fills the quota, kube-apiserver can no longer compact, and stays read-only.";
    reports.iter().any(is_at_risk).then(|| Finding::new(ProblemKind::CompactNearQuota, None, text))
}

fn versions(side: &Side<'_>, survey: &ClusterReports) -> Option<Finding> {
    let own = side.reports.iter().map(|report| report.version.as_str());
    let unchecked = survey
        .unchecked
        .iter()
        .filter(|(member, _)| side.head().lists(&member.id))
        .filter_map(|(member, _)| member.version.as_deref());
    let versions: BTreeSet<_> = own.chain(unchecked).collect();
    if let Some(version) = versions.iter().find(|version| is_too_old(version)) {
        let text = format!(
            "Members of cluster {} run Kelson {version}, which cannot share a cluster with {KELSON_VERSION}.",
            side.head().cluster_id
        );
        return Some(Finding::new(ProblemKind::Versions, None, text).with_remedy(TOO_OLD_REMEDY));
    }
    (versions.len() > 1).then(|| {
        let text = format!(
            "The members of cluster {} run different releases: {}.",
            side.head().cluster_id,
            versions.into_iter().collect::<Vec<_>>().join(", ")
        );
        Finding::new(ProblemKind::Versions, None, text)
    })
}

fn backups(reports: &[&Report]) -> Option<Finding> {
    let ages = reports.iter().flat_map(|report| {
        let archived = report.archive.as_ref().and_then(|archive| archive.newest_time_ms);
        let sent = report.backup.snapshot.as_ref().map(|snapshot| snapshot.time_ms);
        let times = [archived, sent, report.backup.scheduled_time_ms].into_iter().flatten();
        times.map(|time| report.time_ms.saturating_sub(time) / 1000)
    });
    // The members themselves report an archive or a schedule that fails.
    let is_set_up = |report: &&Report| report.archive.is_some() || report.backup.interval_seconds.is_some();
    let is_set_up = reports.iter().any(is_set_up);
    let text = match ages.min() {
        None if is_set_up => return None,
        Some(age) if age < BACKUP_HOURS * 3600 => return None,
        Some(age) => format!("The newest backup is {} old.", seconds(age)),
        None => "No member has made a backup, or sent a snapshot since it started.".to_owned(),
    };
    let remedy = match is_set_up {
        true => "Check the members' logs for a failing backup, or shorten --auto-backup-interval.",
        false => ProblemKind::BackupAge.remedy(),
    };
    Some(Finding::new(ProblemKind::BackupAge, None, text).with_remedy(remedy))
}

fn only_witnesses(report: &Report) -> Option<Finding> {
    let mut voters = report.members.iter().filter(|member| !member.is_learner()).peekable();
    let has_only_witnesses = voters.peek().is_some() && voters.all(|member| member.is_witness);
    let text = "Every voter is a witness, so clients that discover endpoints find none.";
    has_only_witnesses.then(|| Finding::new(ProblemKind::OnlyWitnesses, None, text))
}

fn voters(report: &Report) -> Option<Finding> {
    let voters = report.members.iter().filter(|member| !member.is_learner()).count();
    let text = match voters {
        1 | 2 => "The cluster stops if any one member fails.".to_owned(),
        _ if voters % 2 == 0 => {
            format!("{voters} voters survive no more failures than {}.", voters.saturating_sub(1))
        }
        _ => return None,
    };
    Some(Finding::new(ProblemKind::Voters, None, text))
}
