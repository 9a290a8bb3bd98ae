//! [`Operator`]: changes the membership throughout a run, while the nemesis and the clients go on.
//!
//! It grows the cluster to five members, shrinks it to one, and repeats. In between it moves a member to a
//! new URL, replaces a lost one, or lowers the feature level as the previous release can. Each change is sent
//! to random members until it is made, and is accompanied by a fault of its own that changes the leader. The
//! change in progress when the faults end must then complete.

use std::collections::BTreeSet;
use std::time::Duration;

use kelson_raft::error::ChangeError;
use kelson_raft::membership::MemberChange;
use kelson_raft::node::Node;
use kelson_storage::command::Command;
use kelson_storage::feature_level::FeatureLevel;
use kelson_storage::testing::Random;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Cluster, Death, Tenure};
use super::nemesis::{self, millis};
use super::plan::chance;
use super::stream::{moved_url_of, url_of};

/// The size to which the cluster grows.
const MEMBERS_MAX: usize = 5;
const POLL_EVERY: Duration = Duration::from_millis(50);
/// Time within which a removed member must stop once the faults have ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);

/// What an operator has done.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// Number of membership changes that were made.
    pub made: u64,
    /// The number of members at the start, and after each addition and removal.
    pub sizes: Vec<usize>,
}

/// See the module.
pub(super) struct Operator {
    cluster: Cluster,
    random: Random,
    /// The members other than replicas, after the changes that are known to be made.
    members: BTreeSet<u64>,
    moved: BTreeSet<u64>,
    unused_ids: std::ops::RangeInclusive<u64>,
    changes: Changes,
}

impl Operator {
    pub(super) fn new(cluster: Cluster) -> Self {
        let members: BTreeSet<u64> = cluster.voters().collect();
        Self {
            random: chance(cluster.inner.plan.seed, "operator"),
            changes: Changes { made: 0, sizes: vec![members.len()] },
            members,
            moved: BTreeSet::new(),
            unused_ids: cluster.joiner_ids(),
            cluster,
        }
    }

    /// Makes changes until the cluster is healed. Then waits until the removed members have stopped, and the
    /// others are voters.
    pub(super) async fn run(mut self) -> Changes {
        let mut grows = true;
        while !self.cluster.is_healed() && !self.unused_ids.is_empty() {
            sleep(millis(&mut self.random, 1500)).await;
            grows = self.members.len() == 1 || grows && self.members.len() < MEMBERS_MAX;
            match self.random.below(10) {
                0 => self.move_member().await,
                1 if self.members.len() >= 3 => self.replace().await,
                2 => self.lower_level().await,
                _ if grows => self.grow().await,
                _ => self.shrink().await,
            }
        }
        self.cluster.until_healed(std::future::pending()).await;
        self.settle().await;
        self.expect_exits().await;
        self.changes
    }

    async fn grow(&mut self) {
        let id = self.unused_ids.next().expect("checked by the caller");
        let peer_urls = vec![url_of(id)];
        if self.random.chance(1, 3) {
            self.make(MemberChange::AddLearner { id, peer_urls }).await;
            self.start_joiner(id).await;
            self.make(MemberChange::Promote { id }).await;
        } else {
            self.make(MemberChange::AddVoter { id, peer_urls }).await;
            self.start_joiner(id).await;
        }
        self.changes.sizes.push(self.members.len());
        if self.random.chance(2, 3) {
            self.settle().await;
        }
    }

    /// Starts a member that was added, late, and often kills it while it catches up.
    async fn start_joiner(&mut self, id: u64) {
        let (cluster, random) = (&self.cluster, &mut self.random);
        sleep(millis(random, 2000)).await;
        for node in cluster.members().filter_map(|member| cluster.node(member)) {
            if node.reader().members().iter().any(|member| member.id == id && !member.is_learner) {
                cluster.inner.invariants.violated(format!("member {id} is a voter before it has ever run"));
            }
        }
        self.members.insert(id);
        cluster.set_tenure(id, Tenure::Member);
        cluster.start(id);
        let interrupt = async {
            while random.chance(1, 2) {
                if random.chance(1, 3) {
                    cluster.cut_power_in_call(id, 1 + random.below(60));
                }
                sleep(millis(random, 600)).await;
                cluster.end(id, if random.chance(1, 2) { Death::Kill } else { Death::PowerCut });
                sleep(millis(random, 1000)).await;
                cluster.start(id);
            }
        };
        cluster.until_healed(interrupt).await;
    }

    async fn shrink(&mut self) {
        let leader = self.cluster.leader().filter(|leader| self.members.contains(leader));
        let id = match leader {
            Some(leader) if self.random.chance(1, 2) => leader,
            _ => self.any_member(),
        };
        self.cluster.set_tenure(id, Tenure::Leaving);
        self.make(MemberChange::Remove { id }).await;
        self.members.remove(&id);
        self.changes.sizes.push(self.members.len());
    }

    async fn move_member(&mut self) {
        let id = self.any_member();
        if self.moved.insert(id) {
            let peer_urls = vec![moved_url_of(id)];
            self.make(MemberChange::Update { id, peer_urls }).await;
            self.cluster.move_member(id);
        }
    }

    /// Loses a member for good and has it replaced, as `--self-heal` does.
    async fn replace(&mut self) {
        // With a joining voter among them, the others might be no quorum.
        self.settle().await;
        let (old, id) = (self.any_member(), self.unused_ids.next().expect("checked by the caller"));
        self.cluster.set_tenure(old, Tenure::Absent);
        self.members.remove(&old);
        let peer_urls = vec![url_of(id)];
        self.make(MemberChange::Replace { old, id, peer_urls }).await;
        self.start_joiner(id).await;
    }

    /// Logs what the previous release logs for a downgrade to level 1, 2 or 3. The members raise the level
    /// again by themselves.
    async fn lower_level(&mut self) {
        let (marker, level) =
            [("3.6.0", FeatureLevel::One), ("3.7.2", FeatureLevel::Two), ("3.7.3", FeatureLevel::Three)]
                [self.random.below(3) as usize];
        let (member, version) = (self.any_member(), marker.to_owned());
        let propose = async move |node: Node| {
            node.propose(Command::ClusterVersion { version }).await?;
            node.propose(Command::SetFeatureLevel { level }).await
        };
        on_member(&self.cluster, member, propose).await;
        sleep(millis(&mut self.random, 3000)).await;
    }

    /// Sends `change` to random members until it is made.
    async fn make(&mut self, change: MemberChange) {
        self.cluster.inner.trace.note(|| format!("{change:?}"));
        let mut is_first = true;
        loop {
            let (cluster, member) = (self.cluster.clone(), self.any_member());
            let asked = change.clone();
            let attempt = on_member(&cluster, member, async |node: Node| node.change_members(asked).await);
            let disturbance = async {
                if std::mem::take(&mut is_first) {
                    cluster.until_healed(depose(&cluster, &mut self.random)).await;
                }
            };
            let (outcome, ()) = tokio::join!(biased; attempt, disturbance);
            cluster.inner.trace.note(|| format!("member {member}: {outcome:?}"));
            match (outcome, &change) {
                (Some(Ok(_)), _) => break,
                // An earlier attempt, whose outcome was unknown, has made it.
                (Some(Err(ChangeError::IdExists)), _)
                | (Some(Err(ChangeError::NotFound)), MemberChange::Remove { .. })
                | (Some(Err(ChangeError::NotLearner)), MemberChange::Promote { .. }) => break,
                (
                    Some(Err(
                        ChangeError::Timeout
                        | ChangeError::Stopped
                        | ChangeError::Unhealthy
                        | ChangeError::NotEnoughStarted
                        | ChangeError::LearnerNotReady
                        | ChangeError::StillRunning,
                    ))
                    | None,
                    _,
                ) => {}
                (Some(Err(error)), _) => {
                    cluster.inner.invariants.violated(format!("{change:?} failed: {error}"))
                }
            }
            sleep(4 * POLL_EVERY).await;
        }
        self.changes.made += 1;
    }

    /// Waits until some member has applied the names of exactly the expected members, all of them voters, and
    /// lists only the replicas besides.
    async fn settle(&self) {
        let has_settled = |node: Node| {
            let members = node.reader().members();
            let serving = members.iter().filter(|member| !member.is_learner && !member.name.is_empty());
            members.len() == self.members.len() + self.cluster.inner.plan.replicas as usize
                && serving.map(|member| &member.id).eq(&self.members)
        };
        while !self.members.iter().filter_map(|id| self.cluster.node(*id)).any(has_settled) {
            sleep(POLL_EVERY).await;
        }
    }

    /// Requires each removed member to stop, unless it has no way to learn of its removal because all peers
    /// that it knows have left or moved.
    async fn expect_exits(&self) {
        let (cluster, deadline) = (&self.cluster, Instant::now() + EXIT_TIMEOUT);
        for id in cluster.voters().filter(|id| !self.members.contains(id)) {
            let can_learn = || {
                cluster.node(id).is_none_or(|node| {
                    let mut peers = node.peer_metrics().into_iter();
                    peers.any(|(peer, _)| self.members.contains(&peer) && !self.moved.contains(&peer))
                })
            };
            while cluster.tenure(id) == Tenure::Leaving && can_learn() {
                if Instant::now() >= deadline {
                    let what = format!(
                        "member {id} still runs {EXIT_TIMEOUT:?} after its removal and the last fault"
                    );
                    return cluster.inner.invariants.violated(what);
                }
                sleep(POLL_EVERY).await;
            }
            cluster.set_tenure(id, Tenure::Absent);
        }
    }

    fn any_member(&mut self) -> u64 {
        let position = self.random.place(self.members.len());
        *self.members.iter().nth(position).expect("the position is below the length")
    }
}

/// Runs `call` as a part of the present life of `member`. Returns `None` if it does not run, or ends first.
pub(super) async fn on_member<F>(
    cluster: &Cluster,
    member: u64,
    call: impl FnOnce(Node) -> F,
) -> Option<F::Output>
where
    F: Future<Output: Send> + Send,
{
    let (root, gone) = cluster.member(member)?;
    tokio::select! {
        biased;
        () = gone.wait() => None,
        output = cluster.within(member, call(root.node.clone())) => Some(output),
    }
}

/// Takes the leadership from the present leader while a change is on its way, in three of four cases.
async fn depose(cluster: &Cluster, random: &mut Random) {
    let Some((leader, node)) = cluster.leader().and_then(|id| Some((id, cluster.node(id)?))) else {
        return;
    };
    let plan = &cluster.inner.plan;
    let step = plan.links.delay + plan.links.jitter + plan.disk_latency + plan.disk_latency_min;
    let during_the_change = Duration::from_micros(random.below(8 * step.as_micros() as u64 + 1));
    match random.below(4) {
        0 => {}
        1 => {
            sleep(during_the_change).await;
            nemesis::transfer(cluster, cluster.any_member(random)).await;
        }
        2 => {
            sleep(during_the_change).await;
            cluster.end(leader, if random.chance(1, 2) { Death::Kill } else { Death::PowerCut });
            sleep(millis(random, 3000)).await;
            cluster.start(leader);
        }
        _ => strand_entry(cluster, leader, &node).await,
    }
}

/// Cuts `leader` off as soon as it has appended an addition or a removal, until it has a successor. The entry
/// is then truncated, unless it has already reached a follower.
async fn strand_entry(cluster: &Cluster, leader: u64, node: &Node) {
    let (network, election_timeout) = (&cluster.inner.network, cluster.inner.plan.election_timeout);
    if timeout(election_timeout, change_appended(node)).await.is_err() {
        return;
    }
    let others: Vec<u64> = cluster.members().filter(|other| *other != leader).collect();
    for &other in &others {
        network.cut(leader, other);
        network.cut(other, leader);
        network.reset(leader, other);
    }
    sleep(3 * election_timeout).await;
    for other in others {
        network.mend(leader, other);
        network.mend(other, leader);
    }
}

/// Waits until `node` has appended an addition or a removal.
pub(super) async fn change_appended(node: &Node) {
    let peers = node.peer_metrics().len();
    while node.peer_metrics().len() == peers {
        sleep(Duration::from_millis(1)).await;
    }
}
