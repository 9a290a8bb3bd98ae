//! [`Side`]: the members that agree on which cluster they are in, and the comparison of their reports. No
//! I/O.

use std::collections::BTreeMap;

use kelson_shared::status::problem_kind::ProblemKind;
use kelson_shared::status::report::{Member, Report};
use kelson_shared::status::units::bytes;

use super::finding::Finding;

/// The reports of members that belong together. A healthy cluster is one side.
pub(super) struct Side<'r> {
    /// Never empty. The first is the leader's report, or else the newest.
    pub reports: Vec<&'r Report>,
}

impl<'r> Side<'r> {
    /// Returns the report whose list of members counts.
    pub(super) fn head(&self) -> &'r Report {
        self.reports[0]
    }

    pub(super) fn report_of(&self, id: &str) -> Option<&'r Report> {
        self.reports.iter().copied().find(|report| report.member_id == id)
    }

    /// Whether this side has a leader, and its head is connected to a quorum. A survivor names its old leader
    /// for a while.
    pub(super) fn serves(&self) -> bool {
        let head = self.head();
        let is_voter = |member: &&Member| member.is_voter();
        let voters = || head.members.iter().filter(is_voter);
        head.leader_id().is_some()
            && 2 * voters().filter(|voter| voter.is_connected).count() > voters().count()
    }

    /// Returns the member of this side whose peer URL the member of `report`, which is of another cluster,
    /// occupies.
    pub(super) fn displaced_by(&self, report: &Report) -> Option<&'r Member> {
        if report.cluster_id == self.head().cluster_id {
            return None;
        }
        let own = report.members.iter().find(|member| member.id == report.member_id)?;
        let shares_url = |member: &&Member| member.peer_urls.iter().any(|url| own.peer_urls.contains(url));
        let is_missing = |member: &&Member| self.report_of(&member.id).is_none();
        self.head().members.iter().filter(shares_url).find(is_missing)
    }

    /// Whether the member of `report` belongs to this side.
    fn includes(&self, report: &Report) -> bool {
        let head = self.head();
        let leader = report.leader_id();
        // One of the two may lag behind a change of the members or of the history id.
        let has_same_leader = leader.is_some() && (leader, report.term) == (head.leader_id(), head.term);
        let histories = head.history_id.as_ref().zip(report.history_id.as_ref());
        let is_of_same_history = histories.is_none_or(|(one, other)| one == other);
        let is_listed = head.lists(&report.member_id) && (report.lists(&head.member_id) || !report.leads());
        head.cluster_id == report.cluster_id && (has_same_leader || (is_of_same_history && is_listed))
    }

    fn names(&self) -> String {
        names(self.reports.iter().copied())
    }
}

fn names<'r>(reports: impl Iterator<Item = &'r Report>) -> String {
    let mut names: Vec<_> = reports.map(|report| report.name_of(&report.member_id)).collect();
    names.sort_unstable();
    names.join(", ")
}

/// Divides `reports` into sides. Those that serve come first, and then those that name a leader.
pub(super) fn divide(reports: &[Report]) -> Vec<Side<'_>> {
    let mut reports: Vec<_> = reports.iter().collect();
    reports.sort_by_key(|report| {
        std::cmp::Reverse((report.leader_id().is_some(), report.term, report.leads(), report.revision))
    });
    let mut sides: Vec<Side<'_>> = Vec::new();
    for report in reports {
        match sides.iter_mut().find(|side| side.includes(report)) {
            Some(side) => side.reports.push(report),
            None => sides.push(Side { reports: vec![report] }),
        }
    }
    sides.sort_by_key(|side| !side.serves());
    sides
}

/// Returns what separates `side` from the `first`.
pub(super) fn separation(first: &Side<'_>, side: &Side<'_>) -> Vec<Finding> {
    let head = first.head();
    let other = side.head();
    let displaces = |report: &&Report| first.displaced_by(report).is_some();
    let is_left_out_of_restore = first.serves() && !side.serves() && side.reports.iter().all(displaces);
    if is_left_out_of_restore {
        return side.reports.iter().map(|report| left_out_of_restore(first, report)).collect();
    }
    if head.cluster_id != other.cluster_id {
        let text = format!(
            "The endpoints belong to different clusters: {} to {}, and {} to {}.",
            first.names(),
            head.cluster_id,
            side.names(),
            other.cluster_id
        );
        return vec![Finding::new(ProblemKind::ClusterId, None, text)];
    }
    let is_split_brain = other.leader_id().is_some() && (side.serves() || !first.serves());
    if is_split_brain {
        let text = format!(
            "The cluster is split, and both parts take writes: {} at revision {}, and {} at revision {}. One was forced or \
             restored while the other ran.",
            first.names(),
            head.revision,
            side.names(),
            other.revision
        );
        return vec![Finding::new(ProblemKind::Split, None, text)];
    }
    // Without a leader on either side, nothing shows which one is left over.
    let has_leader = head.leader_id().is_some();
    let left_over = side.reports.iter().map(|report| {
        let text = format!(
            "Member {} does not belong with {}: it was removed, or one of the two sides was forced or restored.",
            report.name_of(&report.member_id),
            first.names()
        );
        let remedy = match first.serves() {
            true => REPLACE_ODD_MEMBER,
            false => ProblemKind::OtherHistory.remedy(),
        };
        let member_id = has_leader.then_some(report.member_id.as_str());
        Finding::new(ProblemKind::OtherHistory, member_id, text).with_remedy(remedy)
    });
    left_over.collect()
}

/// The remedy for a member that does not belong to the quorum that serves.
const REPLACE_ODD_MEMBER: &str = "Leave the members that serve as they are. Stop this one, set its data aside, and replace it: see \
                                  docs/recovery/member-down.md#replace-the-member.";

/// Returns the finding that the member of `report` runs on the data of another cluster than the `serving`
/// one, which expects a member at its peer URL.
fn left_out_of_restore(serving: &Side<'_>, report: &Report) -> Finding {
    let text = format!(
        "Member {} runs on the data of cluster {}, while {} serve cluster {} and expect a member at its peer URL. They were \
         probably restored without it.",
        report.name_of(&report.member_id),
        report.cluster_id,
        serving.names(),
        serving.head().cluster_id
    );
    Finding::new(ProblemKind::ClusterId, Some(&report.member_id), text).with_remedy(REPLACE_ODD_MEMBER)
}

/// Returns the settings in which the members of `side` differ.
pub(super) fn settings(side: &Side<'_>) -> impl Iterator<Item = Finding> {
    let quota = |report: &Report| Some(report.database.quota_bytes.map_or("none".to_owned(), bytes));
    let key = |report: &Report| {
        let key = report.database.encryption_key.as_ref();
        Some(key.map_or("no encryption".to_owned(), |key| format!("key {key}")))
    };
    let near_quota = |report: &Report| Some(report.quotas.compacts_near_quota.to_string());
    let prefix_rules = |report: &Report| {
        let rules = report.quotas.prefix_rules.clone()?;
        Some(if rules.is_empty() { "none".to_owned() } else { rules })
    };
    // Only a member that can lead writes the archive.
    let archive = |report: &Report| {
        let own = report.members.iter().find(|member| member.id == report.member_id)?;
        let state = if report.archive.is_some() { "on" } else { "off" };
        (own.is_voter() && !own.is_witness).then(|| state.to_owned())
    };
    let reports = &side.reports;
    let findings = [
        difference(reports, ProblemKind::ArchiveSettings, "continuous backup", archive),
        difference(reports, ProblemKind::Quotas, "--compact-near-quota", near_quota)
            .map(|finding| finding.with_remedy("Give all the same value. The leader's decides.")),
        difference(reports, ProblemKind::Quotas, "--quota-prefix-bytes", prefix_rules).map(|finding| {
            finding.with_remedy(
                "Give all the same rules. Each member enforces its own, on the writes of its own clients.",
            )
        }),
        difference(reports, ProblemKind::Quotas, "quotas", quota),
        difference(reports, ProblemKind::Encryption, "encryption at rest", key),
    ];
    findings.into_iter().flatten()
}

/// Returns the replicated state in which `reports` differ. Their members are connected, so a difference
/// rarely lasts.
pub(super) fn views(reports: &[&Report]) -> impl Iterator<Item = Finding> {
    let leader = |report: &Report| Some(report.name_of(report.leader_id()?).to_owned());
    let members = |report: &Report| {
        let mut ids: Vec<_> = report.members.iter().map(|member| member.id.as_str()).collect();
        ids.sort_unstable();
        Some(ids.join(" "))
    };
    let level = |report: &Report| Some(format!("level {}", report.feature_level));
    let findings = [
        difference(reports, ProblemKind::Leaders, "leaders", leader),
        difference(reports, ProblemKind::MemberLists, "lists of members", members),
        difference(reports, ProblemKind::FeatureLevels, "feature levels", level),
    ];
    findings.into_iter().flatten()
}

/// Returns the advice that `reports` differ in `value`, which is `None` where it is unknown.
fn difference(
    reports: &[&Report],
    kind: ProblemKind,
    what: &str,
    value: impl Fn(&Report) -> Option<String>,
) -> Option<Finding> {
    let mut groups = BTreeMap::<String, Vec<&Report>>::new();
    for report in reports {
        if let Some(value) = value(report) {
            groups.entry(value).or_default().push(report);
        }
    }
    (groups.len() > 1).then(|| {
        let group = |(value, reports): (String, Vec<_>)| format!("{value} on {}", names(reports.into_iter()));
        let groups: Vec<_> = groups.into_iter().map(group).collect();
        let text = format!("The members differ in their {what}: {}.", groups.join("; "));
        Finding::new(kind, None, text)
    })
}
