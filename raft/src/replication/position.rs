//! Finds where a follower's log matches a new leader's, in one or two round trips.
//!
//! openraft bisects the log with one probe per round trip, and cannot be given a position (`ProgressEntry::next_send` in
//! its `progress/entry/mod.rs`). So the position is found here first, and [`answer_probe`] then answers the probes
//! without the network.

use std::io;

use kelson_proto::peer;
use openraft::RaftState;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};

use super::PeerClient;
use super::append::{append_message, append_result};
use crate::codec::log_id_of;
use crate::network::frame::Kind;
use crate::network::session::Session;
use crate::type_config::{LogId, TypeConfig, Vote, position};

/// Optional fields of an `AppendReply` with a conflict, encoded behind it in the same frame. Releases before 0.4.0 neither
/// send nor read them.
#[derive(prost::Message)]
pub(crate) struct ConflictExtension {
    #[prost(message, optional, tag = "16")]
    pub(crate) log: Option<FollowerLog>,
}

/// The log of a follower that has refused an append. It is only a hint, since the entries may not be durable.
#[derive(Clone, Copy, prost::Message)]
pub(crate) struct FollowerLog {
    #[prost(message, optional, tag = "1")]
    pub(crate) last: Option<peer::LogId>,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) commit_index: Option<u64>,
}

/// How far the search for a follower's position has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Search {
    NotDone,
    /// Replication continues from what the follower has acknowledged, or else from the start of the log or a snapshot.
    Found,
    /// The follower gave no usable hint, so openraft's probes are sent to it.
    Bisect,
}

impl PeerClient {
    /// Searches for the follower's position. A follower with a higher vote leaves the search undone.
    pub(super) async fn search(&mut self, session: &Session, vote: Vote) -> io::Result<Search> {
        if self.network.acknowledged.matching(self.target, &vote).is_some() {
            return Ok(Search::Found);
        }
        let mut guess = self
            .read_log(move |state| last_before(state, vote.leader_id.term))
            .await?;
        for _ in 0..2 {
            if guess.is_none() {
                return Ok(Search::Found);
            }
            let request = AppendEntriesRequest {
                vote,
                prev_log_id: guess,
                entries: Vec::new(),
                leader_commit: None,
            };
            let message = append_message(&self.network.vote_state, &request);
            self.in_flight.push_back(session.request(Kind::Append, message)?);
            let (reply, hint): (_, ConflictExtension) = self.response().await?.extended(Kind::AppendReply)?;
            match (self.record(&vote, append_result(reply)?)?, hint.log) {
                (Ok(_), _) => return Ok(Search::Found),
                (Err(StreamAppendError::HigherVote(_)), _) => return Ok(Search::NotDone),
                (Err(StreamAppendError::Conflict(_)), None) => break,
                (Err(StreamAppendError::Conflict(_)), Some(log)) => {
                    kelson_storage::cover!("follower_position_hinted");
                    guess = self.read_log(move |state| common_entry(state, log)).await?;
                }
            }
        }
        Ok(Search::Bisect)
    }

    async fn read_log(
        &self,
        read: impl FnOnce(&RaftState<TypeConfig>) -> Option<LogId> + Send + 'static,
    ) -> io::Result<Option<LogId>> {
        let raft = self
            .network
            .raft
            .get()
            .ok_or_else(|| io::Error::other("consensus is starting"))?;
        raft.with_raft_state(read).await.map_err(io::Error::other)
    }
}

/// Returns the newest entry before `term`, or the last purged one if there is none.
fn last_before(state: &RaftState<TypeConfig>, term: u64) -> Option<LogId> {
    let log = &state.log_ids;
    let (mut low, mut high) = (log.purged().map_or(0, LogId::index), log.last()?.index());
    while low < high {
        let middle = high - (high - low) / 2;
        if position(&log.get(middle)?).term < term {
            low = middle;
        } else {
            high = middle - 1;
        }
    }
    log.get(low)
}

/// Returns an entry of this log that the follower should have: its last one, or else the one at its commit index. It is
/// `None` if those are purged. The id comes from this log, because a follower commits whatever precedes an accepted one.
fn common_entry(state: &RaftState<TypeConfig>, follower: FollowerLog) -> Option<LogId> {
    let last = follower.last.as_ref().map(log_id_of);
    let shared = last.filter(|last| state.log_ids.get(last.index()) == Some(*last));
    shared.or_else(|| state.log_ids.get(follower.commit_index?))
}

/// Returns the follower's response to `request` if its position `matching` decides it, and `None` if the request
/// continues from there and must be sent. The response lies within the request, as openraft asserts.
pub(super) fn answer_probe(
    request: &AppendEntriesRequest<TypeConfig>,
    matching: Option<LogId>,
) -> Option<StreamAppendResult<TypeConfig>> {
    let last = request.entries.last().map(RaftEntry::log_id);
    match request.prev_log_id {
        Some(previous) if Some(previous) > matching => Some(Err(StreamAppendError::Conflict(previous))),
        previous if previous < matching => Some(Ok(last.or(previous).min(matching))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::type_config::Entry;

    fn id(index: u64) -> LogId {
        LogId::new_term_index(1 + index / 10, index)
    }

    #[test]
    fn only_the_request_that_continues_from_the_position_is_sent() {
        let answer = |first: u64, matching: Option<u64>| {
            let entries = (first..first + 8).map(|index| Entry::new(id(index), EntryPayload::Blank));
            let request = AppendEntriesRequest {
                vote: Vote::new_committed(9, 1),
                prev_log_id: first.checked_sub(1).map(id),
                entries: entries.collect(),
                leader_commit: None,
            };
            answer_probe(&request, matching.map(id))
        };
        assert_eq!(answer(0, Some(20)), Some(Ok(Some(id(7)))));
        assert_eq!(answer(16, Some(20)), Some(Ok(Some(id(20)))));
        assert_eq!(answer(21, Some(20)), None);
        assert_eq!(
            answer(22, Some(20)),
            Some(Err(StreamAppendError::Conflict(id(21))))
        );
        assert_eq!(answer(0, None), None);
        assert_eq!(answer(1, None), Some(Err(StreamAppendError::Conflict(id(0)))));
    }
}
