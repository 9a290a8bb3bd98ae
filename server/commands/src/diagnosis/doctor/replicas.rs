//! The advice about read replicas. No I/O.

use kelson_shared::status::report::{Member, Report};

use super::check::Check;
use super::finding::Finding;
use super::finding::Severity::Advice;

/// Returns the advice about the members that `report` lists.
pub(super) fn advice(report: &Report) -> impl Iterator<Item = Finding> {
    report.members.iter().filter_map(voting_replica).chain(learner_limit(report))
}

fn voting_replica(member: &Member) -> Option<Finding> {
    (member.has_replica_flag && member.is_voter()).then(|| {
        let text = format!("Member {} runs with --replica, but it is a voter.", member.name);
        let remedy = "If it is meant to vote, remove the flag. Otherwise remove the member, empty its data directory, and add it again with --learner.";
        Finding::new(Advice, Check::VOTING_REPLICA, Some(&member.id), text, remedy)
    })
}

/// One replica reaches the default limit, which is harmless unless a tool adds its members as learners. So
/// only Kubernetes gets this advice.
fn learner_limit(report: &Report) -> Option<Finding> {
    let (limit, quotas) = (report.max_learners, &report.quotas);
    let replicas = report.members.iter().filter(|member| member.role == "replica").count();
    (quotas.is_used_by_kubernetes && replicas > 0 && replicas as u64 >= limit).then(|| {
        let text = format!(
            "Replicas use up --max-learners={limit}, so `kubeadm join` cannot add a control plane node."
        );
        Finding::new(Advice, Check::MAX_LEARNERS, None, text, "Raise --max-learners on all members.")
    })
}
