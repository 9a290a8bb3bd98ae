//! The advice about read replicas. No I/O.

use kelson_shared::status::problem_kind::ProblemKind;
use kelson_shared::status::report::{Member, Report};

use super::finding::Finding;

/// Returns the advice about the members that `report` lists.
pub(super) fn advice(report: &Report) -> impl Iterator<Item = Finding> {
    report.members.iter().filter_map(voting_replica).chain(learner_limit(report))
}

fn voting_replica(member: &Member) -> Option<Finding> {
    (member.has_replica_flag && member.is_voter()).then(|| {
        let text = format!("Member {} runs with --replica, but it is a voter.", member.name);
        Finding::new(ProblemKind::VotingReplica, Some(&member.id), text)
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
        Finding::new(ProblemKind::MaxLearners, None, text)
    })
}
