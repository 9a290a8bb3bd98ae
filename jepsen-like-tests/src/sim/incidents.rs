//! Incidents: lasting faults that etcd rides out with its default settings.
//!
//! Each begins on a settled cluster. The availability checker judges the service during it, and two have a
//! rule of their own: disks that are all slow cause no election, and a killed leader is replaced in one term
//! and within [`failover_bound`].

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_raft::health::ElectionReason;
use kelson_raft::node::Node;
use kelson_storage::command::Command;
use kelson_storage::testing::Random;
use tokio::time::{Instant, interval, sleep, timeout};

use super::blocking::Stalls;
use super::clients::ask;
use super::cluster::{Cluster, Death};
use super::lasting::{HOLD_MILLIS, pairs, record_condition, sleep_within};
use super::nemesis::{millis, transfer};
use super::network::{DialBlock, LinkQuality};
use super::operator::on_member;
use super::plan::{FaultKind, Plan};
use super::stability::term;
use super::{elections, repeated};
use crate::check::availability;
use crate::history::{Outcome, Put, Request};

/// Time without a fault before an incident, in which members reconnect and measure their links and disks
/// again.
const SETTLE: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(20);
/// Durations of a slow fsync, in milliseconds. A write waits for two, which must fit the request timeout of 7
/// s.
const SLOW_FSYNC_MILLIS: [u64; 3] = [600, 1200, 2000];
/// Fsyncs in a row that a member may need to start.
const STARTUP_FSYNCS: u32 = 30;
/// Fsyncs in a row after which a member that has started and its peers have recorded each other's
/// incarnations.
const HELLO_FSYNCS: u32 = 6;
/// Length of a long log. A bisection of it takes 11 round trips.
const LONG_LOG_ENTRIES: u64 = 2048;
/// Longest time for which the log is grown.
const GROW_MAX: Duration = Duration::from_secs(8);
/// Round trips that a failover may take: the pre-vote, the vote, finding a follower's position, the first
/// entry, the write, and the stagger between candidates.
const FAILOVER_ROUND_TRIPS: u32 = 8;
/// Fsyncs that a failover may take: five until the first commit, one for the write, and the stagger.
const FAILOVER_FSYNCS: u32 = 8;
/// Time between two puts that measure a failover, if round trips are short.
const PUT_EVERY: Duration = Duration::from_millis(50);

/// Runs an incident to its end. The caller restores links and disks, and starts the members that are down.
pub(super) async fn run(cluster: &Cluster, kind: FaultKind, random: &mut Random) {
    if kind == FaultKind::LeaderKill && random.chance(3, 4) {
        grow_log(cluster).await;
    }
    sleep(SETTLE).await;
    // The availability checker reports a healthy cluster without a leader.
    let Some(leader) = cluster.leader() else { return };
    match kind {
        FaultKind::SlowFsyncOnSome => slow_some(cluster, random).await,
        FaultKind::SlowFsyncOnQuorum => slow_quorum(cluster, leader, random).await,
        FaultKind::SlowFsyncOnAll => slow_all(cluster, random).await,
        FaultKind::QuorumLoss => lose_quorum(cluster, leader, random).await,
        FaultKind::DialsFail => fail_dials(cluster, leader, random).await,
        FaultKind::ListenerStuck => block_listener(cluster, leader, random).await,
        FaultKind::LeaderKill => kill_leader(cluster, leader).await,
        FaultKind::PauseThenRestart => pause_then_restart(cluster, leader, random).await,
        FaultKind::DuringElection => elections::disturb(cluster, leader, random).await,
        FaultKind::Repeated => repeated::run(cluster, leader, random).await,
        _ => unreachable!("{kind} is not an incident"),
    }
}

/// Returns the voters other than `leader`, in a random order.
fn followers(cluster: &Cluster, leader: u64, random: &mut Random) -> Vec<u64> {
    let mut followers: Vec<u64> = cluster.voters().filter(|member| *member != leader).collect();
    followers.sort_by_cached_key(|_| random.number());
    followers
}

/// Returns the highest term once it is above `allowed`, or `None` after `duration`. A transfer to a preferred
/// member may add a term.
async fn term_above(cluster: &Cluster, allowed: u64, duration: Duration) -> Option<u64> {
    let (deadline, mut excused) = (Instant::now() + duration, 0);
    while Instant::now() < deadline {
        if term(cluster) > allowed + excused && !cluster.inner.plan.priorities.is_empty() {
            // The reason of an election is known once it has a winner.
            sleep(SETTLE).await;
            excused = transfers_for_priority(cluster, allowed);
        }
        if term(cluster) > allowed + excused {
            return Some(term(cluster));
        }
        sleep(POLL_EVERY).await;
    }
    None
}

/// Returns the number of terms after `term` that a transfer to a preferred member has begun.
fn transfers_for_priority(cluster: &Cluster, term: u64) -> u64 {
    let elections =
        cluster.members().filter_map(|member| cluster.node(member)).flat_map(|node| node.elections());
    let transfers =
        elections.filter(|election| election.term > term && election.reason == ElectionReason::Priority);
    transfers.map(|election| election.term).collect::<BTreeSet<_>>().len() as u64
}

fn end(cluster: &Cluster, member: u64, random: &mut Random) {
    cluster.end(member, [Death::Kill, Death::PowerCut][random.place(2)]);
    record_condition(cluster);
}

fn slow_fsync(random: &mut Random) -> Duration {
    Duration::from_millis(SLOW_FSYNC_MILLIS[random.place(SLOW_FSYNC_MILLIS.len())])
}

/// Returns a time that is longer than the bound on an outage with fsyncs of `fsync`.
fn slow_hold(cluster: &Cluster, fsync: Duration) -> Duration {
    let round_trip = cluster.inner.plan.round_trip();
    let allowance = availability::slow_allowance(fsync.as_nanos() as u64, round_trip.as_nanos() as u64);
    Duration::from_millis(HOLD_MILLIS.start) + Duration::from_nanos(allowance)
}

/// Slows the WAL, and often the database, of all `members` or of a subset that is not empty.
fn slow_subset(cluster: &Cluster, members: &[u64], fsync: Duration, random: &mut Random) {
    let all = (1 << members.len()) - 1;
    let subset = if random.chance(1, 3) { all } else { 1 + random.below(all) };
    for (place, member) in members.iter().enumerate() {
        if subset & (1 << place) != 0 {
            let stalls = Stalls {
                wal_fsync: fsync,
                database_fsync: [Duration::ZERO, fsync][random.place(2)],
                call: Duration::ZERO,
            };
            cluster.set_stalls(*member, stalls);
        }
    }
    record_condition(cluster);
}

async fn slow_some(cluster: &Cluster, random: &mut Random) {
    let fsync = slow_fsync(random);
    slow_subset(cluster, cluster.members().as_slice(), fsync, random);
    if random.chance(1, 3) {
        sleep(millis(random, 8000)).await;
        let member = cluster.any_member(random);
        end(cluster, member, random);
        sleep(millis(random, 3000)).await;
        cluster.start(member);
        // It counts as down until it can have met its peers.
        let deadline = Instant::now() + STARTUP_FSYNCS * fsync;
        while cluster.member(member).is_none() && Instant::now() < deadline {
            sleep(POLL_EVERY).await;
        }
        sleep(HELLO_FSYNCS * fsync).await;
        record_condition(cluster);
    }
    sleep(slow_hold(cluster, fsync)).await;
}

async fn slow_quorum(cluster: &Cluster, leader: u64, random: &mut Random) {
    let mut members = followers(cluster, leader, random);
    members.insert(if random.chance(1, 3) { 0 } else { members.len() }, leader);
    let (quorum, others) = members.split_at(members.len() / 2 + 1);
    let (fsync, is_slow_first) = (slow_fsync(random), random.chance(1, 2));
    if is_slow_first {
        slow_subset(cluster, quorum, fsync, random);
        sleep(millis(random, 8000)).await;
    }
    others.iter().for_each(|member| end(cluster, *member, random));
    if !is_slow_first {
        sleep(millis(random, 8000)).await;
        slow_subset(cluster, quorum, fsync, random);
    }
    sleep(slow_hold(cluster, fsync)).await;
}

async fn slow_all(cluster: &Cluster, random: &mut Random) {
    let (fsync, before, began) = (slow_fsync(random), term(cluster), Instant::now());
    let stalls = Stalls { wal_fsync: fsync, database_fsync: fsync, call: Duration::ZERO };
    cluster.members().for_each(|member| cluster.set_stalls(member, stalls));
    record_condition(cluster);
    if let Some(term) = term_above(cluster, before, slow_hold(cluster, fsync)).await {
        cluster.inner.invariants.violated(format!(
            "all fsyncs took {fsync:?} and nothing else was wrong, but the term went from {before} to {term} after {:?}",
            began.elapsed()
        ));
    }
}

/// Cuts every link, or ends a majority of the members, which mostly leaves the leader running.
async fn lose_quorum(cluster: &Cluster, leader: u64, random: &mut Random) {
    if random.chance(1, 3) {
        pairs(cluster).for_each(|(from, to)| cluster.inner.network.cut(from, to));
        record_condition(cluster);
    } else {
        let mut members = followers(cluster, leader, random);
        members.insert(if random.chance(1, 4) { 0 } else { members.len() }, leader);
        for member in &members[..=members.len() / 2] {
            end(cluster, *member, random);
        }
    }
    sleep_within(random, HOLD_MILLIS).await;
}

async fn fail_dials(cluster: &Cluster, leader: u64, random: &mut Random) {
    let block = [DialBlock::Reject, DialBlock::Drop][random.place(2)];
    pairs(cluster).for_each(|(from, to)| cluster.inner.network.block_new_dials(from, to, block));
    let successor = followers(cluster, leader, random)[0];
    change_leader(cluster, leader, successor, random).await;
}

async fn block_listener(cluster: &Cluster, leader: u64, random: &mut Random) {
    let stuck = followers(cluster, leader, random)[0];
    for dialer in cluster.members().filter(|member| *member != stuck) {
        cluster.inner.network.block_new_dials(dialer, stuck, DialBlock::Drop);
    }
    change_leader(cluster, leader, stuck, random).await;
}

/// Ends `leader` or has it hand over to `successor`, and then lets the fault last.
async fn change_leader(cluster: &Cluster, leader: u64, successor: u64, random: &mut Random) {
    record_condition(cluster);
    // Often longer than an idle connection may be silent.
    sleep(millis(random, 8000)).await;
    if random.chance(1, 2) {
        end(cluster, leader, random);
    } else {
        transfer(cluster, successor).await;
    }
    sleep_within(random, HOLD_MILLIS).await;
}

/// Makes the log long. The links are short meanwhile.
async fn grow_log(cluster: &Cluster) {
    let network = &cluster.inner.network;
    pairs(cluster).for_each(|(from, to)| network.set_quality(from, to, Some(LinkQuality::default())));
    let grow = async {
        loop {
            if let Some(leader) = cluster.leader() {
                return on_member(cluster, leader, append_entries).await;
            }
            sleep(POLL_EVERY).await;
        }
    };
    // On slower disks the log stays shorter.
    let _grown_or_elapsed = timeout(GROW_MAX, grow).await;
    pairs(cluster).for_each(|(from, to)| network.set_quality(from, to, None));
}

/// Proposes commands that change no key, until the log has [`LONG_LOG_ENTRIES`].
async fn append_entries(node: Node) {
    let mut proposals = FuturesUnordered::new();
    let mut due = interval(Duration::from_millis(2));
    while node.status().committed < LONG_LOG_ENTRIES {
        tokio::select! {
            biased;
            Some(_) = proposals.next() => {}
            _ = due.tick() => proposals.push(node.propose(Command::PublishMember {
                id: node.id(),
                name: format!("m{}", node.id()),
                client_urls: Vec::new(),
            })),
        }
    }
}

/// Returns the longest time from a kill of the leader to the next write. Among five, two candidates may lack
/// entries and have their turns in vain, which takes a round trip each.
fn failover_bound(plan: &Plan) -> Duration {
    let fsync = plan.disk_latency_min + plan.disk_latency + plan.blocking_latency;
    let round_trips = FAILOVER_ROUND_TRIPS + if plan.members > 3 { 2 } else { 0 };
    plan.election_timeout / 2 + round_trips * plan.round_trip() + FAILOVER_FSYNCS * fsync
}

async fn kill_leader(cluster: &Cluster, leader: u64) {
    let (plan, before, killed) = (&cluster.inner.plan, term(cluster), Instant::now());
    let entries = cluster.node(leader).map_or(0, |node| node.status().committed);
    cluster.end(leader, Death::Kill);
    record_condition(cluster);
    let patience = Duration::from_nanos(availability::BOUND);
    let has_written = timeout(patience, first_write(cluster)).await.is_ok();
    let (outage, bound) = (killed.elapsed(), failover_bound(plan));
    let mut wrong = Vec::new();
    if outage > bound || !has_written {
        wrong.push(format!("no write succeeded for {outage:?}, and the bound is {bound:?}"));
    }
    let mut extra_term = term_above(cluster, before + 1, SETTLE).await;
    if extra_term.is_none() && wrong.is_empty() {
        // Its return must not cause an election either.
        cluster.start(leader);
        record_condition(cluster);
        extra_term = term_above(cluster, before + 1, SETTLE).await;
    }
    wrong.extend(extra_term.map(|term| format!("the term went from {before} to {term}")));
    if !wrong.is_empty() {
        cluster.inner.invariants.violated(format!(
            "after one kill of the leader of {} members, with {entries} entries and round trips of up to {:?}, {}",
            plan.members,
            plan.round_trip(),
            wrong.join("; ")
        ));
    }
}

/// Sends puts to every running member, without waiting for the earlier ones, until one succeeds.
pub(super) async fn first_write(cluster: &Cluster) {
    let mut due = interval(PUT_EVERY.max(cluster.inner.plan.round_trip() / 2));
    let mut puts = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(outcome) = puts.next() => if matches!(outcome, Some(Outcome::Ok(_))) { return },
            _ = due.tick() => puts.extend(cluster.members().map(|member| put(cluster, member))),
        }
    }
}

async fn put(cluster: &Cluster, member: u64) -> Option<Outcome> {
    let number = cluster.inner.recorder.number();
    let key = format!("failover/{number}");
    let put = Put { key: key.clone().into(), value: key.into(), ..Put::default() };
    ask(cluster, number as u32, member, Request::Put(put)).await
}

/// A hello that the paused member sends late describes an incarnation that has ended when the next election
/// reads it.
async fn pause_then_restart(cluster: &Cluster, leader: u64, random: &mut Random) {
    let followers = followers(cluster, leader, random);
    let (paused, successor) = (followers[0], followers[1]);
    cluster.stop(paused);
    record_condition(cluster);
    transfer(cluster, successor).await;
    sleep_within(random, 500..4000).await;
    cluster.go_on(paused);
    record_condition(cluster);
    sleep_within(random, 1000..3000).await;
    end(cluster, paused, random);
    sleep(millis(random, 1000)).await;
    cluster.start(paused);
    record_condition(cluster);
    for next in [leader, successor] {
        sleep_within(random, 2000..4000).await;
        transfer(cluster, next).await;
    }
}
