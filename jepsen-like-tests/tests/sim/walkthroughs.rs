//! Three short stories for a newcomer, each a real cluster on simulated time. To read one, with its messages
//! and states:
//!
//! ```sh
//! cargo test-all --test jepsen walkthroughs::an_election -- --nocapture
//! ```
//!
//! `3.12` is the log entry of term 3 at index 12. Heartbeats and health reports are not printed.

use kelson_jepsen::sim::script::Script;
use kelson_raft::error::ChangeError;

#[test]
fn an_election() {
    Script::run(async |cluster| {
        let old = cluster.leader().await;
        let term = cluster.status(old).term;
        cluster.say("a write is committed once a quorum has it on disk");
        cluster.put(old, "kept").await;

        cluster.kill(old);
        cluster.say("the leader is dead; a follower asks for pre-votes, and only then starts a term");
        let new = cluster.leader_other_than(old).await;
        assert!(cluster.status(new).term > term);

        cluster.say("the new leader commits an entry of its own term before it serves a read");
        assert_eq!(cluster.get(new).await.as_deref(), Ok("kept"));
    });
}

#[test]
fn a_read_on_a_deposed_leader() {
    Script::run(async |cluster| {
        let old = cluster.leader().await;
        cluster.put(old, "old").await;

        cluster.isolate(old);
        cluster.say("the leader is cut off; the others hear nothing for an election timeout");
        let new = cluster.leader_other_than(old).await;
        cluster.put(new, "new").await;

        cluster.say("two members think that they lead, and the old one has a stale value");
        assert!(cluster.status(old).is_leader());
        assert_eq!(cluster.get_serializable(old).await.as_deref(), Ok("old"));

        cluster.say("a linearizable read needs a quorum's confirmation, so there it fails");
        assert!(cluster.get(old).await.is_err());

        cluster.heal();
        cluster.say("the links are back; the old leader learns of the higher term");
        cluster.until(|| cluster.status(old).leader == new).await;
        assert_eq!(cluster.get(old).await.as_deref(), Ok("new"));
    });
}

#[test]
fn a_promotion() {
    Script::run(async |cluster| {
        let leader = cluster.leader().await;
        cluster.put(leader, "value").await;
        // As in etcd, the membership changes only after the members have been connected for 5 s.
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;

        cluster.say("member 4 is added as a learner, which does not count toward the quorum");
        cluster.add_learner(leader, 4).await.unwrap();

        cluster.say("it is not running, so as a voter it would only make the quorum harder to reach");
        let refused = cluster.promote(leader, 4).await;
        assert!(matches!(refused, Err(ChangeError::LearnerNotReady)), "{refused:?}");

        cluster.say("it starts, and receives the log");
        cluster.start_joiner(4).await;
        assert!(cluster.status(4).is_learner);

        cluster.say("it has caught up, and is promoted");
        cluster.promote(leader, 4).await.unwrap();
        assert_eq!(cluster.get(4).await.as_deref(), Ok("value"));
        assert!(!cluster.status(4).is_learner);
    });
}
