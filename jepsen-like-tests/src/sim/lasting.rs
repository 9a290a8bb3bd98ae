//! The nemesis of a plan with lasting faults: one fault at a time, each far longer than an outage may be.
//!
//! Most faults aim at the leader, and members are killed and restarted during most. Every change is recorded
//! as a [`Condition`], from which the availability checker derives who had to be served.

use std::collections::BTreeSet;
use std::time::Duration;

use kelson_raft::membership::MemberChange;
use kelson_raft::node::Node;
use kelson_storage::testing::Random;
use tokio::time::sleep;

use super::blocking::{HUNG, Stalls};
use super::cluster::{Cluster, Death};
use super::incidents;
use super::nemesis::{self, Counts, millis};
use super::network::DialBlock;
use super::operator::{change_appended, on_member};
use super::plan::{FaultKind, chance};
use super::stream::url_of;
use crate::check::availability::Condition;

/// How long a fault lasts after the last restart within it, in milliseconds: the bound on an outage, a
/// lease's TTL and a margin.
pub(super) const HOLD_MILLIS: std::ops::Range<u64> = 15_000..30_000;
/// Pause before each fault, in milliseconds.
const PAUSE_MILLIS: std::ops::Range<u64> = 2_000..5_000;

/// Runs the plan's lasting faults until it is dropped.
pub async fn run(cluster: Cluster, counts: Counts) {
    let (plan, recorder) = (&cluster.inner.plan, &cluster.inner.recorder);
    let kinds: Vec<FaultKind> = plan.faults.iter().copied().filter(|kind| kind.is_lasting()).collect();
    let random = &mut chance(plan.seed, "lasting nemesis");
    // The last member starts in a task of its own.
    sleep(plan.late_start + Duration::from_millis(1)).await;
    loop {
        record_condition(&cluster);
        sleep_within(random, PAUSE_MILLIS).await;
        let kind = kinds[random.place(kinds.len())];
        *counts.lock().entry(kind).or_default() += 1;
        cluster.inner.trace.event("fault", &[kind as u64]);
        cluster.inner.trace.note(|| kind.to_string());
        let number = recorder.fault_begins(&kind.to_string());
        if kind.is_incident() {
            incidents::run(&cluster, kind, random).await;
        } else {
            begin(&cluster, kind, random).await;
            record_condition(&cluster);
            while kind != FaultKind::LostMemberChange && random.chance(1, 2) {
                restart(&cluster, random).await;
            }
            sleep_within(random, HOLD_MILLIS).await;
        }
        cluster.inner.network.mend_all();
        for member in cluster.members() {
            cluster.set_stalls(member, Stalls::default());
            cluster.start(member);
        }
        recorder.fault_ends(number);
    }
}

pub(super) async fn sleep_within(random: &mut Random, millis: std::ops::Range<u64>) {
    sleep(Duration::from_millis(millis.start + random.below(millis.end - millis.start))).await;
}

async fn begin(cluster: &Cluster, kind: FaultKind, random: &mut Random) {
    let leader = cluster.leader().filter(|_| random.chance(3, 4));
    let victim = leader.unwrap_or_else(|| cluster.any_member(random));
    let any_millis = |random: &mut Random, choices: [u64; 3]| Duration::from_millis(choices[random.place(3)]);
    match kind {
        FaultKind::HungDisk => stall_disk(cluster, victim, HUNG, random),
        FaultKind::SlowFsync => stall_disk(cluster, victim, any_millis(random, [200, 600, 2000]), random),
        FaultKind::PartialPartition => {
            for (from, to) in partition(cluster, victim, random) {
                cluster.inner.network.cut(from, to);
            }
        }
        FaultKind::BlockedDialing => {
            let block = if random.chance(1, 2) { DialBlock::Reject } else { DialBlock::Drop };
            let blocks_all = random.chance(2, 3);
            for dialer in cluster.members().filter(|member| *member != victim) {
                if blocks_all || random.chance(2, 3) {
                    cluster.inner.network.block_dialing(dialer, victim, block);
                }
            }
        }
        FaultKind::SlowBlocking => {
            let stalls = Stalls { call: any_millis(random, [300, 3000, 30_000]), ..Stalls::default() };
            let slows_all = random.chance(1, 2);
            for member in cluster.members().filter(|member| slows_all || *member == victim) {
                cluster.set_stalls(member, stalls);
            }
        }
        FaultKind::LostMemberChange => lose_member_change(cluster, random).await,
        _ => unreachable!("{kind} is not a lasting fault"),
    }
}

fn stall_disk(cluster: &Cluster, member: u64, fsync: Duration, random: &mut Random) {
    let none = Duration::ZERO;
    let (wal_fsync, database_fsync) = [(fsync, none), (none, fsync), (fsync, fsync)][random.place(3)];
    let stalls = Stalls { wal_fsync, database_fsync, call: none };
    cluster.set_stalls(member, stalls);
}

/// Draws the directed links to cut. Most draws leave a connected quorum that `victim` is not part of.
fn partition(cluster: &Cluster, victim: u64, random: &mut Random) -> BTreeSet<(u64, u64)> {
    let mut quorum: Vec<u64> = cluster.voters().filter(|member| *member != victim).collect();
    while quorum.len() > cluster.voters().len() / 2 + 1 {
        quorum.remove(random.place(quorum.len()));
    }
    let bridge = quorum[random.place(quorum.len())];
    let shape = random.below(4);
    let mut cuts = BTreeSet::new();
    for (one, other) in pairs(cluster).filter(|(one, other)| one < other) {
        let is_inside = quorum.contains(&one) && quorum.contains(&other);
        let (there, back) = match shape {
            // Any links at all.
            0 => (random.chance(1, 5), random.chance(1, 5)),
            _ if is_inside => (false, false),
            // Any links outside the quorum, each direction on its own or both together.
            1 => (random.chance(1, 2), random.chance(1, 2)),
            2 => [random.chance(2, 3); 2].into(),
            // The victim reaches one member of the quorum, and the others outside it reach no one.
            _ => [(one, other) != (victim.min(bridge), victim.max(bridge)); 2].into(),
        };
        cuts.extend(there.then_some((one, other)));
        cuts.extend(back.then_some((other, one)));
    }
    cuts
}

/// Returns every ordered pair of two members.
pub(super) fn pairs(cluster: &Cluster) -> impl Iterator<Item = (u64, u64)> {
    let all = cluster.members().flat_map(|from| cluster.members().map(move |to| (from, to)));
    all.filter(|(from, to)| from != to)
}

async fn restart(cluster: &Cluster, random: &mut Random) {
    sleep(millis(random, 8000)).await;
    let member = cluster.any_member(random);
    cluster.end(member, if random.chance(1, 2) { Death::Kill } else { Death::PowerCut });
    // A member serves only once it has replayed its log, so a slow apply would be a member that is down.
    let call = Duration::ZERO;
    cluster.set_stalls(member, Stalls { call, ..cluster.stalls(member) });
    record_condition(cluster);
    sleep(millis(random, 3000)).await;
    cluster.start(member);
    record_condition(cluster);
}

/// Cuts the leader off as it appends a membership entry. Once a truncation or a snapshot has removed that
/// entry, the member is made the leader again.
async fn lose_member_change(cluster: &Cluster, random: &mut Random) {
    let Some((leader, node)) = cluster.leader().and_then(|id| Some((id, cluster.node(id)?))) else {
        return;
    };
    // A learner, so that the quorum stays the same if the entry survives.
    let id = *cluster.joiner_ids().start();
    let peer_urls = vec![url_of(id)];
    let add = async |node: Node| node.change_members(MemberChange::AddLearner { id, peer_urls }).await;
    tokio::select! {
        biased;
        () = change_appended(&node) => {}
        _ = on_member(cluster, leader, add) => return,
    }
    let network = &cluster.inner.network;
    for (from, to) in pairs(cluster).filter(|(from, to)| *from == leader || *to == leader) {
        network.cut(from, to);
        network.reset(from, to);
    }
    record_condition(cluster);
    sleep_within(random, 3000..12_000).await;
    network.mend_all();
    record_condition(cluster);
    for _ in 0..3 {
        sleep(Duration::from_secs(2)).await;
        if cluster.leader() == Some(leader) {
            break;
        }
        nemesis::transfer(cluster, leader).await;
    }
}

/// Records what is wrong with the cluster from now on.
pub(super) fn record_condition(cluster: &Cluster) {
    let network = &cluster.inner.network;
    let members =
        |has: &dyn Fn(u64) -> bool| cluster.members().filter(|id| has(*id)).map(|id| id as u32).collect();
    let links = |has: &dyn Fn(u64, u64) -> bool| {
        let pairs = pairs(cluster).filter(|(from, to)| has(*from, *to));
        pairs.map(|(from, to)| (from as u32, to as u32)).collect()
    };
    let fsync = |member| {
        let stalls = cluster.stalls(member);
        stalls.wal_fsync.max(stalls.database_fsync)
    };
    let is_slow =
        |member| cluster.inner.plan.has_usual_log() && !fsync(member).is_zero() && fsync(member) < HUNG;
    let slow_disks = cluster.members().filter(|member| is_slow(*member));
    cluster.inner.recorder.condition(Condition {
        down: members(&|member| !cluster.is_alive(member) || cluster.is_stopped(member)),
        bad_disks: members(&|member| !fsync(member).is_zero() && !is_slow(member)),
        slow_disks: slow_disks.map(|member| (member as u32, fsync(member).as_nanos() as u64)).collect(),
        busy: members(&|member| !cluster.stalls(member).call.is_zero()),
        cut: links(&|from, to| network.is_cut(from, to)),
        undialable: links(&|from, to| !network.can_be_connected(from, to)),
    });
}
