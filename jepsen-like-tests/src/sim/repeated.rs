//! The incident [`FaultKind::Repeated`](super::plan::FaultKind::Repeated): a fault of a few seconds, several
//! times in a row.
//!
//! A member that remembers one fault may mistake the next for something else. So writes must resume after
//! each repetition, and the cluster must be [stable](super::stability) after the last. Consecutive seeds take
//! the faults and the targets in turn.

use std::time::Duration;

use kelson_storage::testing::Random;
use tokio::time::{sleep, timeout};

use super::blocking::{HUNG, Stalls};
use super::cluster::{Cluster, Death};
use super::incidents::first_write;
use super::lasting::{pairs, record_condition, sleep_within};
use super::network::DialBlock;
use super::stability::{self, RECOVERY};

/// Time for which the cluster must be stable after the last repetition.
const STABLE_FOR: Duration = Duration::from_secs(15);

/// Round trips that the first write may take on top of [`RECOVERY`]: four for a new connection, and eight for
/// a failover.
const RECOVERY_ROUND_TRIPS: u32 = 12;

/// A fault that strikes one member, the victim.
#[derive(Clone, Copy, Debug)]
enum Fault {
    AllLinksCut,
    Isolated,
    ReceivesNothing,
    SendsNothing,
    OneLinkCut,
    Undialable,
    /// A firewall forgets the victim's open connections, and lets new ones pass.
    ConnectionsForgotten,
    Paused,
    Killed,
    HungDisk,
    SlowDisk,
}

const FAULTS: [Fault; 11] = [
    Fault::AllLinksCut,
    Fault::Isolated,
    Fault::ReceivesNothing,
    Fault::SendsNothing,
    Fault::OneLinkCut,
    Fault::Undialable,
    Fault::ConnectionsForgotten,
    Fault::Paused,
    Fault::Killed,
    Fault::HungDisk,
    Fault::SlowDisk,
];

/// Number of seeds after which the faults repeat. The seeds beyond [`FAULTS`] mix all faults. The number is
/// no multiple of 3, so each fault meets each of the three choices of victims.
const SEEDS_PER_CYCLE: u64 = 14;

/// Repeats the fault of the plan's seed, beginning on a settled cluster that `first_leader` leads.
pub(super) async fn run(cluster: &Cluster, first_leader: u64, random: &mut Random) {
    let (plan, invariants) = (&cluster.inner.plan, &cluster.inner.invariants);
    let only = FAULTS.get((plan.seed % SEEDS_PER_CYCLE) as usize).copied();
    let bound = RECOVERY + RECOVERY_ROUND_TRIPS * plan.round_trip();
    cluster.inner.network.back_off_retransmissions();
    for round in 0..3 + random.below(3) {
        let fault = only.unwrap_or_else(|| FAULTS[random.place(FAULTS.len())]);
        let victim = match plan.seed % 3 {
            0 => first_leader,
            1 => cluster.leader().unwrap_or(first_leader),
            _ => (first_leader - 1 + round) % (plan.members + plan.replicas) + 1,
        };
        cluster.inner.trace.note(|| format!("{fault:?} strikes member {victim}"));
        begin(cluster, fault, victim);
        sleep_within(random, 2000..8000).await;
        end(cluster, victim);
        if timeout(bound, first_write(cluster)).await.is_err() {
            return invariants.violated(format!(
                "no write succeeded for {bound:?} after fault {} of a series, which was {fault:?} of member {victim}",
                round + 1
            ));
        }
        sleep_within(random, 0..6000).await;
    }
    sleep(bound).await;
    if let Err(violation) = stability::check(cluster, STABLE_FOR).await {
        invariants.violated(violation);
    }
}

fn begin(cluster: &Cluster, fault: Fault, victim: u64) {
    let network = &cluster.inner.network;
    let cut = |is_cut: &dyn Fn(u64, u64) -> bool| {
        let links = pairs(cluster).filter(|(from, to)| is_cut(*from, *to));
        links.for_each(|(from, to)| network.cut(from, to));
    };
    let delay_fsyncs = |fsync| {
        let stalls = Stalls { wal_fsync: fsync, database_fsync: fsync, call: Duration::ZERO };
        cluster.set_stalls(victim, stalls);
    };
    let others = cluster.members().filter(|other| *other != victim);
    let ends = [victim, victim % cluster.inner.plan.members + 1];
    match fault {
        Fault::AllLinksCut => cut(&|_, _| true),
        Fault::Isolated => cut(&|from, to| from == victim || to == victim),
        Fault::ReceivesNothing => cut(&|_, to| to == victim),
        Fault::SendsNothing => cut(&|from, _| from == victim),
        Fault::OneLinkCut => cut(&|from, to| ends.contains(&from) && ends.contains(&to)),
        Fault::Undialable => others.for_each(|other| network.block_dialing(other, victim, DialBlock::Drop)),
        Fault::ConnectionsForgotten => others.for_each(|other| network.silence(other, victim)),
        Fault::Paused => cluster.stop(victim),
        Fault::Killed => cluster.end(victim, Death::Kill),
        Fault::HungDisk => delay_fsyncs(HUNG),
        Fault::SlowDisk => delay_fsyncs(Duration::from_millis(600)),
    }
    record_condition(cluster);
}

fn end(cluster: &Cluster, victim: u64) {
    cluster.inner.network.mend_all();
    cluster.set_stalls(victim, Stalls::default());
    cluster.go_on(victim);
    cluster.start(victim);
    record_condition(cluster);
}
