//! The one place where the vote in a peer's response is read, whatever the request was.
//!
//! A leader steps down by voting for another member, who has not asked for that vote. openraft assumes that a
//! vote for this member stems from its own campaign. If it adopted such a vote, it would wait for the result
//! of that campaign for ever.

use std::io;

use kelson_proto::peer;

use crate::codec::vote_of;
use crate::type_config::Vote;

/// A request from this member to a peer, as far as the vote in its response is concerned.
#[derive(Clone, Copy)]
pub(crate) struct Exchange {
    /// This member.
    pub(crate) own: u64,
    /// The term that this member was in when it sent the request.
    pub(crate) term: u64,
    pub(crate) peer: u64,
}

impl Exchange {
    /// Returns the exchange in which the leader or candidate of `vote` sends it to `peer`.
    pub(super) fn of(vote: &Vote, peer: u64) -> Self {
        Self { own: vote.leader_id.voted_for, term: vote.leader_id.term, peer }
    }

    /// Decodes the vote in the response. A vote for this member in a later term becomes one for the peer, so
    /// that this member learns the term as a follower. That elects nobody: the peer has voted in that term,
    /// and cannot campaign in it.
    pub(super) fn reported_vote(self, message: Option<&peer::Vote>) -> io::Result<Vote> {
        let vote = vote_of(message)?;
        if vote.leader_id.voted_for == self.own && vote.leader_id.term > self.term {
            return Ok(Vote::new(vote.leader_id.term, self.peer));
        }
        Ok(vote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::vote_message;

    #[test]
    fn only_a_vote_for_this_member_in_a_later_term_is_replaced() {
        let exchange = Exchange::of(&Vote::new_committed(5, 1), 2);
        for (reported, expected) in [
            (Vote::new(7, 1), Vote::new(7, 2)),
            (Vote::new_committed(6, 1), Vote::new(6, 2)),
            (Vote::new(5, 1), Vote::new(5, 1)),
            (Vote::new_committed(5, 1), Vote::new_committed(5, 1)),
            (Vote::new_committed(7, 3), Vote::new_committed(7, 3)),
        ] {
            let read = exchange.reported_vote(Some(&vote_message(&reported)));
            assert_eq!(read.unwrap(), expected);
        }
    }
}
