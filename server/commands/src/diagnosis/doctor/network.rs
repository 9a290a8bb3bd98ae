//! [`Network`]: which members of one side can dial each other, and which member is at fault if not all can.
//! No I/O.
//!
//! A member that is cut off reports all others as unreachable, so no single report names the right one.
//!
//! The doctor names a member that none can dial, one that is outside the largest group of linked members, and
//! one that all failing links have in common. If one link fails both ways, or no group is the largest, it
//! lists the links and names no member. The cause is taken from the errors of the dials, in which a name
//! server that times out shows as no response.

use std::collections::{BTreeMap, BTreeSet};

use kelson_shared::base::dial_cause::Cause;
use kelson_shared::status::problem_kind::ProblemKind;
use kelson_shared::status::report::{Member, Report};

use super::finding::Finding;
use super::sides::Side;

/// Most failed dials that one finding lists.
const LISTED_MAX: usize = 6;

/// A dial that fails: the ids of the member that dials and of the one that is dialed.
type Dial<'r> = (&'r str, &'r str);

/// The links between the members of one side.
pub(super) struct Network<'s, 'r> {
    side: &'s Side<'r>,
    /// The error of each failed dial. The text is empty if the error is not known.
    failed: BTreeMap<Dial<'r>, &'r str>,
    /// The members that neither gave a report nor can be dialed by one that did.
    down: BTreeSet<&'r str>,
    /// The members that are known to have dialed another.
    dialing: BTreeSet<&'r str>,
    /// The members that are not down, in groups that are joined by links which work both ways. The largest
    /// comes first.
    groups: Vec<BTreeSet<&'r str>>,
}

impl<'s, 'r> Network<'s, 'r> {
    /// Collects the dials between the members of `side`, apart from those for which `is_explained` holds. The
    /// members in `waiting` run, although they gave no report.
    pub(super) fn of(side: &'s Side<'r>, waiting: &[&'r str], is_explained: impl Fn(&str) -> bool) -> Self {
        let listed = side.head().members.iter().map(|member| member.id.as_str());
        let ids: BTreeSet<_> = listed.filter(|id| !is_explained(id)).collect();
        let mut failed = BTreeMap::new();
        let mut dialing = BTreeSet::new();
        let mut running: BTreeSet<_> = waiting.iter().copied().collect();
        for report in &side.reports {
            dialing.insert(report.member_id.as_str());
            for member in &report.members {
                if member.is_connected {
                    running.insert(&member.id);
                } else {
                    let error = member.dial_error.as_deref().unwrap_or_default();
                    failed.insert((report.member_id.as_str(), member.id.as_str()), error);
                }
            }
            // One-way links also reveal the dials of a member that gave no report.
            for link in &report.one_way_links {
                dialing.insert(&link.from_id);
                running.insert(&link.to_id);
                if side.report_of(&link.to_id).is_none() {
                    failed.insert((&link.to_id, &link.from_id), "");
                }
            }
        }
        failed.retain(|(from, to), _| ids.contains(from) && ids.contains(to));
        let (running, down) = ids.iter().partition(|id| running.contains(*id) || dialing.contains(*id));
        let mut network = Self { side, failed, down, dialing, groups: Vec::new() };
        network.groups = network.group(running);
        network
    }

    /// Divides the members in `rest` into connected components, the largest first.
    fn group(&self, mut rest: BTreeSet<&'r str>) -> Vec<BTreeSet<&'r str>> {
        let is_linked = |one: &'r str, other: &'r str| {
            let is_known = [one, other].iter().any(|id| self.side.report_of(id).is_some());
            is_known && !self.failed.contains_key(&(one, other)) && !self.failed.contains_key(&(other, one))
        };
        let mut groups = Vec::new();
        while let Some(first) = rest.pop_first() {
            let mut group = BTreeSet::from([first]);
            while let Some(next) =
                (rest.iter().copied()).find(|id| group.iter().any(|known| is_linked(known, id)))
            {
                rest.remove(next);
                group.insert(next);
            }
            groups.push(group);
        }
        groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
        groups
    }

    /// Whether a quorum of the voters is linked.
    pub(super) fn has_quorum(&self) -> bool {
        let in_group = |group: &BTreeSet<_>| self.voters().filter(|id| group.contains(id)).count();
        self.groups.iter().any(|group| in_group(group) * 2 > self.voters().count())
    }

    /// Whether the voters that are not down are too few for a quorum.
    pub(super) fn is_quorum_down(&self) -> bool {
        let down = self.voters().filter(|id| self.down.contains(id)).count();
        down > 0 && down * 2 >= self.voters().count()
    }

    fn voters(&self) -> impl Iterator<Item = &'r str> {
        let is_voter = |member: &&Member| member.is_voter();
        let voters = self.side.head().members.iter().filter(is_voter);
        voters.map(|member| member.id.as_str())
    }

    /// Returns the reports of the largest group.
    pub(super) fn linked_reports(&self) -> Vec<&'r Report> {
        let ids = self.groups.iter().take(1).flatten();
        ids.filter_map(|id| self.side.report_of(id)).collect()
    }

    /// Returns one finding for each member at fault, and one for the failed dials that point to no member.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut at_fault: Vec<_> = self.down.iter().copied().collect();
        // If one group is the largest, the members outside it are cut off.
        if let [largest, second, ..] = &self.groups[..]
            && largest.len() > second.len()
        {
            at_fault.extend(self.groups[1..].iter().flatten());
        }
        let involves = |id: &str, (from, to): &Dial<'_>| [*from, *to].contains(&id);
        let dials = || self.failed.keys().copied();
        let mut rest: Vec<_> = dials().filter(|dial| !at_fault.iter().any(|id| involves(id, dial))).collect();
        // Blame the member that all remaining dials have in common. For a single dial, blame its target.
        let ends = rest.first().into_iter().flat_map(|(from, to)| [*to, *from]);
        let common: Vec<_> = ends.filter(|id| rest.iter().all(|dial| involves(id, dial))).collect();
        let has_single_cause = common.len() == 1 || rest.len() == 1;
        let shared = if has_single_cause { common.first() } else { None };

        let mut findings = Vec::new();
        for id in &at_fault {
            // A dial between two members at fault does not show which of them has caused its failure.
            let is_of_another =
                |dial: &Dial<'_>| at_fault.iter().any(|other| other != id && involves(other, dial));
            let (others, own): (Vec<_>, Vec<_>) =
                dials().filter(|dial| involves(id, dial)).partition(is_of_another);
            findings.push(self.finding_for_member(id, if own.is_empty() { &others } else { &own }));
        }
        if let Some(id) = shared {
            findings.push(self.finding_for_member(id, &std::mem::take(&mut rest)));
        }
        findings.extend((!rest.is_empty()).then(|| self.finding_for_links(&rest)));
        findings
    }

    /// Returns the most telling cause of `dials`, and its error in parentheses.
    fn cause_of(&self, dials: &[Dial<'r>]) -> (Cause, String) {
        let head = self.side.head();
        let causes = dials.iter().map(|dial| (Cause::of(self.failed[dial]), dial));
        let Some((cause, dial @ (from, to))) = causes.min() else {
            return (Cause::Unknown, String::new());
        };
        let from = head.name_of(from);
        let to = head.name_of(to);
        let error = self.failed[dial];
        let quoted = (!error.is_empty()).then(|| format!(" ({from} dials {to}: {error})"));
        (cause, quoted.unwrap_or_default())
    }

    fn finding_for_member(&self, id: &str, dials: &[Dial<'r>]) -> Finding {
        let head = self.side.head();
        let (cause, error) = self.cause_of(dials);
        let (why, remedy) = cause.explain(!self.down.contains(id));
        let peers = dials.iter().map(|(from, to)| head.name_of(if *from == id { to } else { from }));
        let peers: BTreeSet<_> = peers.collect();
        let peers = peers.into_iter().collect::<Vec<_>>().join(", ");
        let is_one_way = dials.iter().all(|(from, to)| !self.failed.contains_key(&(to, from)));
        let (kind, state) = if self.down.contains(id) {
            (ProblemKind::Unreachable, "is unreachable".to_owned())
        } else if is_one_way && self.dialing.contains(id) && dials.iter().all(|(_, to)| *to == id) {
            (ProblemKind::OneWayLink, format!("runs, but cannot be dialed by {peers}"))
        } else if is_one_way && dials.iter().all(|(from, _)| *from == id) {
            (ProblemKind::OneWayLink, format!("runs, but cannot dial {peers}"))
        } else {
            (ProblemKind::Unreachable, format!("runs, but is cut off from {peers}"))
        };
        let text = format!("Member {} {state}: {why}{error}.", head.name_of(id));
        Finding::new(kind, Some(id), text).with_remedy(remedy)
    }

    fn finding_for_links(&self, dials: &[Dial<'r>]) -> Finding {
        let head = self.side.head();
        let (cause, error) = self.cause_of(dials);
        let (why, remedy) = cause.explain(true);
        let describe =
            |(from, to): &Dial<'_>| format!("{} cannot dial {}", head.name_of(from), head.name_of(to));
        let mut listed: Vec<_> = dials.iter().take(LISTED_MAX).map(describe).collect();
        listed.extend((dials.len() > LISTED_MAX).then(|| format!("and {} more", dials.len() - LISTED_MAX)));
        let text = format!(
            "Links between running members fail, and the fault can be at either end: {}. The cause: {why}{error}.",
            listed.join(", ")
        );
        Finding::new(ProblemKind::Unreachable, None, text).with_remedy(remedy)
    }
}
