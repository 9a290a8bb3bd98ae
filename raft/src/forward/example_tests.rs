//! Runs the worked examples in the documentation of `forward` and `forward::reads`. The tests take the place
//! of openraft and the network, and drive the queues, the vote state and the store directly.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kelson_storage::command::codec::append_proposal;
use kelson_storage::command::{Command, CommandId, Proposal, Put};
use kelson_storage::disk::Disk;
use kelson_storage::limits::CacheBudget;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::outcome::Outcome;
use kelson_storage::store::{ApplySink, ResponseReads, Store, StoreOptions};
use kelson_storage::testing::FaultyDisk;
use tokio::time::Instant;

use super::reads::ReadQueue;
use crate::pending::PendingProposals;
use crate::type_config::{Batch, LogId, Membership, StoredMembership, Vote};
use crate::vote_state::VoteState;

/// Delivers outcomes to the origin's queue, as the state machine does.
struct Origin(PendingProposals);

impl ApplySink for Origin {
    fn outcome(&mut self, id: CommandId, outcome: Outcome) {
        self.0.complete(id, outcome, Instant::now());
    }
    fn lease_granted(&mut self, _: i64, _: i64) {}
    fn lease_revoked(&mut self, _: i64) {}
}

impl Origin {
    /// Sends the unsent commands, and returns the entry that the leader makes of them.
    fn forward(&mut self) -> Bytes {
        let commands = self.0.take_unsent(usize::MAX, usize::MAX);
        assert_eq!(commands.len(), 1);
        Batch::of(commands.iter()).proposals()
    }
}

#[tokio::test(start_paused = true)]
async fn a_put_across_a_leader_change() {
    let disk = FaultyDisk::new();
    disk.create_directory(Path::new("snap")).unwrap();
    let options = StoreOptions { database: "snap/db".into(), cache: CacheBudget::default() };
    let mut store = Store::open(Arc::new(disk), options).unwrap();
    let at = |term, index| LogPosition { term, index };
    store.apply_blank(at(1, 0)).unwrap();

    let mut origin = Origin(PendingProposals::new(3, 1));
    let (id, low) = origin.0.next_id();
    let command = Command::Put(Put { key: "foo".into(), ..Put::default() });
    let mut bytes = bytes::BytesMut::new();
    append_proposal(&mut bytes, &Proposal { id, low, command });
    let mut client = origin.0.push(bytes.freeze(), ResponseReads::Inline, Instant::now(), None);
    let first_copy = origin.forward();

    // The leader changes.
    origin.0.resend_all();
    let second_copy = origin.forward();
    assert!(client.try_recv().is_err(), "only apply delivers an outcome");

    store.apply_batch(at(1, 1), &first_copy, &mut origin).unwrap();
    assert_eq!(client.try_recv().unwrap().unwrap().revision, 2);
    store.apply_blank(at(2, 2)).unwrap();
    store.apply_batch(at(2, 3), &second_copy, &mut origin).unwrap();
    assert_eq!(store.reader().revision(), 2, "the second copy is dropped");
}

#[tokio::test(start_paused = true)]
async fn a_read_on_a_follower() {
    let voters = Membership::new_with_defaults(vec![[1, 2, 3].into()], []);
    let members = StoredMembership::new(Some(LogId::new_term_index(1, 0)), voters);
    let vote = Vote::new_committed(7, 1);
    let leader = VoteState::new(None);
    leader.votes(vote);
    leader.commits(LogId::new_term_index(7, 40));
    let mut follower = ReadQueue::default();

    let mut read = follower.push(Instant::now());
    let round = follower.start_round(Instant::now()).unwrap();
    let index = leader.confirmed_read_index(1, &[2], vote, &members);
    assert_eq!(index, Some(LogId::new_term_index(7, 40)));
    follower.finish_round(round, index.map(Some), Some(38));
    follower.applied(Some(39));
    assert!(read.try_recv().is_err());
    follower.applied(Some(40));
    assert_eq!(read.try_recv().unwrap(), Ok(()));

    // Members 2 and 3 elect member 3, and member 1 does not notice.
    let mut read = follower.push(Instant::now());
    let round = follower.start_round(Instant::now()).unwrap();
    let index = leader.confirmed_read_index(1, &[2], Vote::new_committed(8, 3), &members);
    assert_eq!(index, None);
    follower.finish_round(round, index.map(Some), Some(40));
    assert!(read.try_recv().is_err());
    assert!(follower.start_round(Instant::now()).is_some(), "the read joins the next round");
}
