//! A fault that delays the followers' responses to a leader across an election.
//!
//! The deposed leader then receives proof of a leadership that has ended, while a linearizable read is
//! waiting. The fault makes its own calls, because the regular clients are soon all blocked on that leader.
//! The checkers judge them like any others.

use std::time::Duration;

use kelson_storage::testing::Random;
use tokio::time::{sleep, timeout};

use super::clients::ask;
use super::cluster::Cluster;
use crate::history::{Put, Range, Request};

const KEY: &str = "held";
const POLL_EVERY: Duration = Duration::from_millis(10);

/// Runs the fault against the present leader, if there is one.
pub async fn hold(cluster: &Cluster, random: &mut Random) {
    let Some(leader) = cluster.leader() else { return };
    // The replicas keep their links to the leader, and go on responding to it.
    let followers: Vec<u64> = cluster.voters().filter(|member| *member != leader).collect();
    let (network, plan) = (&cluster.inner.network, &cluster.inner.plan);
    for follower in &followers {
        network.cut(*follower, leader);
    }
    let in_flight = timeout(plan.election_timeout, put(cluster, leader));
    let isolate = async {
        // The followers receive the entry first, so that their responses are held.
        sleep(plan.links.delay + plan.links.jitter + Duration::from_millis(5 + random.below(50))).await;
        for follower in &followers {
            network.cut(leader, *follower);
        }
        let overwrite = async { put(cluster, successor(cluster, &followers).await).await };
        if timeout(3 * plan.election_timeout, overwrite).await.is_ok() {
            read_and_release(cluster, leader, &followers, random).await;
        }
    };
    // The first put times out: its outcome is unknown.
    let (_timed_out, ()) = tokio::join!(biased; in_flight, isolate);
    for follower in followers {
        network.mend(follower, leader);
        network.mend(leader, follower);
    }
}

async fn successor(cluster: &Cluster, followers: &[u64]) -> u64 {
    loop {
        let leads = |member: &&u64| cluster.node(**member).is_some_and(|node| node.status().is_leader());
        if let Some(leader) = followers.iter().find(leads) {
            return *leader;
        }
        sleep(POLL_EVERY).await;
    }
}

async fn read_and_release(cluster: &Cluster, leader: u64, followers: &[u64], random: &mut Random) {
    let range = Request::Range(Range { key: KEY.into(), ..Range::default() });
    let read = ask(cluster, new_client(cluster), leader, range);
    let release = async {
        sleep(Duration::from_millis(random.below(300))).await;
        for follower in followers {
            cluster.inner.network.release_responses(*follower, leader);
            sleep(Duration::from_millis(random.below(60))).await;
        }
    };
    // A correct leader lets the read time out.
    let (_timed_out, ()) = tokio::join!(biased; timeout(Duration::from_secs(1), read), release);
}

async fn put(cluster: &Cluster, member: u64) {
    let client = new_client(cluster);
    let put = Put { key: KEY.into(), value: format!("c{client}").into(), ..Put::default() };
    ask(cluster, client, member, Request::Put(put)).await;
}

/// Returns a client id that no other call uses.
fn new_client(cluster: &Cluster) -> u32 {
    cluster.inner.recorder.number() as u32
}
