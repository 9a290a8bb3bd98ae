//! Checks the cluster's members: that every voter responds, what software each runs, and that etcd's members
//! have equal data.

use anyhow::bail;
use futures::future::join_all;
use kelson_migration::adoption;
use kelson_migration::adoption::Source;
use kelson_proto::peer::AdoptionReply;
use kelson_raft::import::exchange::has_considered;
use kelson_raft::network::transport::Transport;
use kelson_shared::config::flags::releases::Release;
use kelson_storage::member::MemberRecord;
use kelson_storage::revision::LogPosition;

use super::hashes;
use super::peer::{self, Software};

/// What the members have reported.
#[derive(Default)]
pub(super) struct MemberFindings {
    /// The voters that would keep the migration waiting.
    pub problems: Vec<String>,
    /// A difference between the members' hashes.
    pub difference: Option<String>,
    /// The oldest known release among the members that run etcd.
    pub oldest_release: Option<Release>,
    /// One line for each member.
    pub notes: Vec<String>,
}

/// Dials all members as Kelson would.
pub(super) async fn survey(
    source: &Source,
    transport: &dyn Transport,
    compares_hashes: bool,
) -> MemberFindings {
    let summary = source.summary();
    let members = source.members.list();
    let probes = join_all(members.iter().map(|member| find(member, summary.cluster_id, transport))).await;
    let etcds = members.iter().zip(&probes).filter_map(|(member, probe)| match probe {
        Ok((url, Some(Software::Etcd(_)))) => Some((member.id, *url)),
        _ => None,
    });
    let urls: std::collections::BTreeMap<_, _> = etcds.collect();
    let ids: Vec<_> = urls.keys().copied().collect();
    let mut outcome = hashes::Outcome::default();
    if compares_hashes && ids.len() > 1 {
        outcome =
            hashes::compare(&ids, async |id, revision| peer::hash(transport, urls[&id], revision).await)
                .await;
    }
    let is_voter = members.iter().any(|member| member.id == summary.member_id && !member.is_learner);
    let own_log_end = is_voter.then_some((summary.member_id, summary.end));
    let releases = probes.iter().filter_map(|probe| match probe {
        Ok((_, Some(Software::Etcd(version)))) => Release::parse(version),
        _ => None,
    });
    let mut survey = MemberFindings {
        oldest_release: releases.min(),
        difference: outcome.difference,
        ..MemberFindings::default()
    };
    for (member, probe) in members.iter().zip(&probes) {
        let id = member.id;
        let is_awaited = !member.is_learner && id != summary.member_id;
        let software_text = match probe {
            Err(causes) => {
                if is_awaited {
                    survey.problems.push(format!(
                        "voter {id:x} does not respond ({causes:#}); the move waits for every voter, so repair or remove it"
                    ));
                }
                "no response".to_owned()
            }
            Ok((_, None)) => "unknown software".to_owned(),
            Ok((_, Some(Software::Etcd(release)))) if outcome.uncompared.contains(&id) => {
                format!("etcd {release}, hash not compared")
            }
            Ok((_, Some(Software::Etcd(release)))) => format!("etcd {release}"),
            Ok((_, Some(Software::Kelson(reply)))) if reply.is_waiting => {
                "Kelson, waiting for the move".to_owned()
            }
            Ok((_, Some(Software::Kelson(reply)))) if is_left_over(reply, own_log_end) => {
                survey.problems.push(format!(
                    "member {id:x} runs Kelson on the data of an earlier move; stop it, and replace it in etcd's cluster"
                ));
                "Kelson, left over from an earlier move".to_owned()
            }
            Ok((_, Some(Software::Kelson(..)))) => "Kelson, running".to_owned(),
        };
        survey.notes.push(format!("member {id:x} ({}): {software_text}", member.peer_urls.join(",")));
    }
    survey
}

/// Returns the first URL of `member` at which a member of the cluster responds, with its software; or why
/// none does.
async fn find<'m>(
    member: &'m MemberRecord,
    cluster_id: u64,
    transport: &dyn Transport,
) -> anyhow::Result<(&'m str, Option<Software>)> {
    let mut causes = Vec::new();
    for url in &member.peer_urls {
        match adoption::responds_at(transport, url, cluster_id, peer::TIMEOUT).await {
            Ok(()) => return Ok((url, peer::identify(transport, url).await)),
            Err(cause) => causes.push(format!("{url}: {cause}")),
        }
    }
    bail!(causes.join("; "))
}

/// Whether a running Kelson has adopted other data than the checked member's. `voter` is that member's id and
/// the end of its log, unless it is a learner. An adoption without log ends can be verified only if it ended
/// where that log does.
fn is_left_over(reply: &AdoptionReply, voter: Option<(u64, LogPosition)>) -> bool {
    let Some(adopted_log_end) = reply.log_end else {
        return true;
    };
    voter.is_some_and(|(id, end)| {
        let is_same_end = (adopted_log_end.term, adopted_log_end.index) == (end.term, end.index);
        !has_considered(reply, id, end).unwrap_or(is_same_end)
    })
}
