//! The Cluster service: the member list and its changes. `kelson_raft::membership` has the rules.
//!
//! These details differ from etcd:
//!
//! * The id of a new member is random.
//! * MemberUpdate validates URLs as MemberAdd does. etcd commits a malformed one, and crashes.
//! * MemberPromote of a voter that has not started fails with `can only promote a learner member`, without
//!   etcd's `which is in sync with leader`.
//! * Changes can follow each other without a pause, also through a follower. etcd's leader drops a change
//!   that arrives before it has applied the previous one, and the call times out.
//! * Voters that are still catching up do not count against `--max-learners`.
//!
//! A read replica is listed as a learner.

use kelson_proto::etcdserverpb as pb;
use kelson_raft::membership::MemberChange;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;

use super::Call;

/// Maximum size of one member's peer URLs together, in bytes. The membership is part of every peer handshake.
const PEER_URLS_BYTES_MAX: usize = 4096;

/// Lists the members, learners included, by id.
pub(crate) async fn member_list(
    call: &Call,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, ClientError> {
    if request.linearizable {
        call.read_barrier().await?;
    }
    Ok(pb::MemberListResponse {
        header: Some(call.header_without_revision()),
        members: convert::members(call.node.members()),
    })
}

/// Adds a member under a new id. A voter counts towards the quorum only once it has caught up.
pub(crate) async fn member_add(
    call: &Call,
    request: pb::MemberAddRequest,
) -> Result<pb::MemberAddResponse, ClientError> {
    let (id, peer_urls) = (call.new_member_id(), peer_urls(&request.peer_ur_ls)?);
    let member = pb::Member {
        id,
        peer_ur_ls: peer_urls.clone(),
        is_learner: request.is_learner,
        ..pb::Member::default()
    };
    let addition = if request.is_learner {
        MemberChange::AddLearner { id, peer_urls }
    } else {
        MemberChange::AddVoter { id, peer_urls }
    };
    let members = change(call, addition).await?;
    Ok(pb::MemberAddResponse { header: Some(call.header_without_revision()), member: Some(member), members })
}

/// Removes a member permanently. It may be the leader, or this member.
pub(crate) async fn member_remove(
    call: &Call,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, ClientError> {
    let members = change(call, MemberChange::Remove { id: request.id }).await?;
    Ok(pb::MemberRemoveResponse { header: Some(call.header_without_revision()), members })
}

/// Sets a member's peer URLs.
pub(crate) async fn member_update(
    call: &Call,
    request: pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, ClientError> {
    let (id, peer_urls) = (request.id, peer_urls(&request.peer_ur_ls)?);
    let members = change(call, MemberChange::Update { id, peer_urls }).await?;
    Ok(pb::MemberUpdateResponse { header: Some(call.header_without_revision()), members })
}

/// Makes a learner that has caught up a voter.
pub(crate) async fn member_promote(
    call: &Call,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, ClientError> {
    let members = change(call, MemberChange::Promote { id: request.id }).await?;
    Ok(pb::MemberPromoteResponse { header: Some(call.header_without_revision()), members })
}

async fn change(call: &Call, change: MemberChange) -> Result<Vec<pb::Member>, ClientError> {
    Ok(convert::members(call.node.change_members(change).await?))
}

/// Validates peer URLs, and returns them sorted and without repeats, as the flags yield them.
fn peer_urls(texts: &[String]) -> Result<Vec<String>, ClientError> {
    let is_plain = |url: &Url| {
        !url.authority().is_empty()
            && !url.as_str().contains(|c: char| c.is_control() || c.is_whitespace() || c == ',')
    };
    let parse = |text: &String| Url::parse(text).ok().filter(is_plain);
    if texts.is_empty() || texts.iter().map(String::len).sum::<usize>() > PEER_URLS_BYTES_MAX {
        return Err(ClientError::MemberBadUrls);
    }
    let urls = texts.iter().map(parse).collect::<Option<std::collections::BTreeSet<Url>>>();
    Ok(urls.ok_or(ClientError::MemberBadUrls)?.iter().map(Url::to_string).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_normalized_or_refused() {
        let check =
            |texts: &[&str]| peer_urls(&texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>());
        assert_eq!(
            check(&["https://b:1", " http://a:1", "unix://c:1", "https://b:1"]).unwrap(),
            ["http://a:1", "https://b:1", "unix://c:1"]
        );
        let long = format!("http://{}:1", "a".repeat(PEER_URLS_BYTES_MAX));
        assert_eq!(check(&[]), Err(ClientError::MemberBadUrls));
        for bad in ["", "a:1", "http://a", "http://a:1/", "http://a\nb:1", "http://a,b:1", "unix://", &long] {
            assert_eq!(check(&["http://a:1", bad]), Err(ClientError::MemberBadUrls), "{bad:?}");
        }
    }
}
