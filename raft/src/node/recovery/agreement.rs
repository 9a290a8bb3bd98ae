//! Lets restored voters agree before any of them raises its revision.
//!
//! A raised copy wins every election against a log that is not raised, however new that log is. So a voter
//! raises only once a quorum has the same `--new-revision`, which shows that the whole cluster was restored.
//! The newest copy goes first, because a raise can take long, and the older copies would elect a leader
//! meanwhile.
//!
//! A voter asks the others, and the first of these rules that applies decides:
//!
//! 1. If a quorum runs, or a member has continued after the same token, it follows that cluster without a
//!    raise, as a learner always does.
//! 2. If a voter has another `--new-revision`, or fewer than a quorum have this one, it waits. The flags may
//!    be a mistake on this member alone.
//! 3. If a quorum needs an older copy whose volume has no room for a snapshot, it waits.
//! 4. If a voter with a newer copy has not raised yet, it waits.
//! 5. If a newer copy has a later term and no longer log, it follows without a raise, because its own last
//!    entries were never committed.
//! 6. Otherwise it raises.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use kelson_proto::peer::ClusterReply;
use kelson_storage::error::Fault;
use kelson_storage::revision::{LogPosition, WrongClock};
use tokio::time::{Instant, sleep, timeout};

use super::unusable;
use crate::amnesia::restore::{is_restored_between, raised_position};
use crate::config::{NodeConfig, RecoveryRevision};
use crate::membership::join::{Standby, describe};
use crate::network::transport::{Listener, Transport};

/// Pause between two rounds of requests.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Time after which an unchanged reason for waiting is logged again.
const REPEAT_LOG_AFTER: Duration = Duration::from_secs(10);

/// The raise that a restored voter intends.
#[derive(Clone)]
pub(super) struct Intent {
    /// Where the copy's log ends.
    pub(super) end: LogPosition,
    pub(super) revision: u64,
    /// Whether a snapshot would not fit beside the database. A raised log is empty, so an older copy can
    /// catch up in no other way.
    pub(super) lacks_room: bool,
    /// The peer URLs of the other voters, by member id.
    pub(super) other_voters: BTreeMap<u64, Vec<String>>,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Raise,
    /// The member keeps its revision, and takes the state of its cluster's leader.
    Follow,
    /// With the reason.
    Wait(String),
}

impl Intent {
    /// Waits until this member may raise, and returns `true`, or until it need not. It fails instead of
    /// waiting if the member lacks `--new-revision`.
    pub(super) async fn agree(&self, config: &NodeConfig, transport: &dyn Transport) -> Result<bool, Fault> {
        let ask = async |(id, urls): (&u64, &Vec<String>)| {
            let requests = urls.iter().map(|url| timeout(request_timeout(config), describe(transport, url)));
            let mut replies = join_all(requests).await.into_iter().flatten().flatten();
            Some((*id, replies.find(|reply| reply.cluster_id == config.cluster_id)?))
        };
        let mut logged: Option<(String, Instant)> = None;
        loop {
            let replies = join_all(self.other_voters.iter().map(ask)).await;
            let replies: Vec<_> = replies.into_iter().flatten().collect();
            let reason = match self.verdict(config.resumed_with.as_deref(), &replies) {
                Verdict::Raise => return Ok(true),
                Verdict::Follow => return Ok(false),
                Verdict::Wait(_) if config.recovery_revision == RecoveryRevision::ByClock => {
                    return Err(unusable(&config.data_dir, missing_revision(Ok(self.revision))));
                }
                Verdict::Wait(reason) => reason,
            };
            if (logged.as_ref()).is_none_or(|(last, at)| *last != reason || at.elapsed() >= REPEAT_LOG_AFTER)
            {
                tracing::warn!(reason, "waiting to resume from a copy");
                logged = Some((reason, Instant::now()));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Tells the other voters of this intent, until the future is dropped.
    pub(super) async fn announce<T>(&self, config: &NodeConfig, listeners: &mut [Box<dyn Listener>]) -> T {
        let standby =
            Standby { cluster_id: config.cluster_id, member_id: config.id, timeout: request_timeout(config) };
        let own = ClusterReply { cluster_id: config.cluster_id, ..self.reply() };
        if config.recovery_revision != RecoveryRevision::ByClock {
            join_all((listeners.iter_mut()).map(|listener| standby.describe(listener.as_mut(), &own))).await;
        }
        std::future::pending().await
    }

    /// Returns the revision and the position that the member will report once it runs. The reply lists no
    /// members, which shows that it does not run yet.
    fn reply(&self) -> ClusterReply {
        let raised = raised_position(self.end, self.revision);
        ClusterReply {
            applied: raised.index,
            applied_term: Some(raised.term),
            new_revision: self.revision,
            lacks_room: self.lacks_room,
            ..ClusterReply::default()
        }
    }

    /// Decides on the `replies` of the other voters. `token` is this member's `--restored`.
    fn verdict(&self, token: Option<&str>, replies: &[(u64, ClusterReply)]) -> Verdict {
        let has_continued = |reply: &ClusterReply| {
            reply.resumed_with.as_deref() == token
                && is_restored_between(self.end.term, position_of(reply).term)
        };
        if (replies.iter()).any(|(_, reply)| reply.is_current || has_continued(reply)) {
            return Verdict::Follow;
        }
        let revision = self.revision;
        let restored = || replies.iter().filter(|(_, reply)| reply.new_revision > 0);
        if let Some((id, reply)) = restored().find(|(_, reply)| reply.new_revision != revision) {
            return Verdict::Wait(format!(
                "member {id:x} has --new-revision={}, and this member has {revision}; give all members the same value",
                reply.new_revision
            ));
        }
        let (agreeing, voters) = (restored().count() + 1, self.other_voters.len() + 1);
        if agreeing * 2 <= voters {
            return Verdict::Wait(format!(
                "{agreeing} of {voters} voters have --restored with --new-revision={revision}; start the others with both \
                 flags. If the cluster was not restored, start them as usual, or replace --new-revision by --keep-revision"
            ));
        }
        let own = raised_position(self.end, revision);
        let newest = restored().map(|(_, reply)| position_of(reply)).fold(own, Ord::max);
        let is_stuck = |reply: &ClusterReply| reply.lacks_room && position_of(reply) < newest;
        let stuck =
            restored().filter(|(_, reply)| is_stuck(reply)).count() + usize::from(is_stuck(&self.reply()));
        if (agreeing - stuck) * 2 <= voters {
            return Verdict::Wait(format!(
                "{stuck} of {voters} voters have an older copy, and no room for a second database, which they need to catch \
                 up. Enlarge their volumes and restart them. Or replace --new-revision by --keep-revision on every member, and \
                 restart all clients"
            ));
        }
        let newer = || restored().filter(|(_, reply)| position_of(reply) > own);
        if let Some((id, _)) = newer().find(|(_, reply)| reply.members.is_empty()) {
            return Verdict::Wait(format!("member {id:x} has a newer copy, and resumes first"));
        }
        // A log of an older term that is at least as long ends in entries that were never committed. A raise
        // would apply them, and the leader could then no longer remove them.
        match newer().any(|(_, reply)| reply.applied <= own.index) {
            true => Verdict::Follow,
            false => Verdict::Raise,
        }
    }
}

/// Returns the refusal of a restored member that has peers and no `--new-revision`. `revision` is a safe
/// value, unless this member's clock cannot give one.
pub fn missing_revision(revision: Result<u64, WrongClock>) -> String {
    let advice = match revision {
        Ok(revision) => {
            format!(
                "Add --new-revision={revision}, with this same value on every member, whatever value the others print"
            )
        }
        Err(clock) => {
            format!("Give every member the same --new-revision. No value is proposed, because {clock}")
        }
    };
    format!(
        "cannot resume from a copy: the members must agree on a revision above all that clients have seen. The data is \
         unchanged. {advice}. In the Helm chart, set restoredRevision. If the copies lack no write, add --keep-revision on \
         every member instead"
    )
}

fn position_of(reply: &ClusterReply) -> LogPosition {
    LogPosition { term: reply.applied_term.unwrap_or_default(), index: reply.applied }
}

/// Covers a dial, a TLS handshake and the peer's read barrier.
fn request_timeout(config: &NodeConfig) -> Duration {
    4 * config.election_timeout + Duration::from_secs(1)
}

#[cfg(test)]
mod tests {
    use kelson_proto::peer::ClusterMember;

    use super::*;

    fn intent(term: u64, index: u64, revision: u64) -> Intent {
        Intent {
            end: LogPosition { term, index },
            revision,
            lacks_room: false,
            other_voters: [(2, Vec::new()), (3, Vec::new())].into(),
        }
    }

    #[test]
    fn a_voter_raises_with_a_quorum_and_after_every_newer_copy() {
        let waiting = |term, index, revision| intent(term, index, revision).reply();
        let running = |reply| ClusterReply { members: vec![ClusterMember::default()], ..reply };
        let full = |reply| ClusterReply { lacks_room: true, ..reply };
        let unrestored = || running(ClusterReply::default());
        let with_quorum = ClusterReply { is_current: true, ..unrestored() };
        let continued = |token: &str| ClusterReply {
            applied_term: Some(1 << 21),
            resumed_with: Some(token.to_owned()),
            ..unrestored()
        };
        for (replies, expected) in [
            (vec![], "1 of 3 voters"),
            (vec![unrestored(), unrestored()], "1 of 3 voters"),
            (vec![continued("earlier")], "1 of 3 voters"),
            (vec![continued("token")], "Follow"),
            (vec![with_quorum], "Follow"),
            (vec![waiting(3, 40, 900), waiting(3, 40, 901)], "has --new-revision=901"),
            (vec![waiting(3, 40, 900), unrestored()], "Raise"),
            (vec![waiting(2, 50, 900)], "Raise"),
            (vec![waiting(3, 40, 900), waiting(3, 41, 900)], "newer copy"),
            (vec![running(waiting(3, 41, 900))], "Raise"),
            (vec![running(waiting(4, 39, 900))], "Follow"),
            (vec![running(waiting(4, 40, 900))], "Follow"),
            (vec![full(waiting(3, 39, 900)), full(waiting(3, 38, 900))], "no room"),
            (vec![full(waiting(3, 39, 900)), waiting(3, 38, 900)], "Raise"),
            (vec![full(waiting(3, 40, 900)), full(waiting(3, 38, 900))], "Raise"),
        ] {
            let replies: Vec<_> = (2..).zip(replies).collect();
            let verdict = format!("{:?}", intent(3, 40, 900).verdict(Some("token"), &replies));
            assert!(verdict.contains(expected), "{verdict}: {replies:?}");
        }
    }
}
