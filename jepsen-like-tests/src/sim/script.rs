//! [`Script`]: a simulated cluster that a test directs step by step, and that prints its messages and states.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kelson_raft::error::{ChangeError, TransferError};
use kelson_raft::health::MemberHealth;
use kelson_raft::membership::MemberChange;
use kelson_raft::node::{InabilityCause, Node, NodeStatus};
use kelson_storage::testing::{DiskError, FaultyDisk};
use tokio::time::{sleep, timeout};

use super::blocking::Stalls;
use super::clients::{ask, ask_like_go};
use super::cluster::{Cluster, Death};
use super::holders::Holders;
use super::invariants::Invariants;
use super::network::{LinkQuality, SimNetwork};
use super::operator::on_member;
use super::plan::{FaultKind, Plan};
use super::record::Recorder;
use super::trace::Trace;
use crate::history::{LeaseGrant, Outcome, Put, Range, Request, Response};

/// Simulated time after which a step has failed.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Three members on links of 5 ms, with the default timers and checks, and no fault but those that the test
/// injects.
pub struct Script {
    cluster: Cluster,
}

impl Script {
    /// Runs `steps` on a new cluster, once that has a leader.
    ///
    /// # Panics
    /// If a step fails, or an invariant of the simulation is violated.
    pub fn run(steps: impl AsyncFnOnce(&Self)) {
        Self::run_with(|plan| plan, steps);
    }

    /// As [`Script::run`], on a cluster whose settings `adjust` changes.
    pub fn run_with(adjust: impl FnOnce(Plan) -> Plan, steps: impl AsyncFnOnce(&Self)) {
        let plan = adjust(Plan {
            members: 3,
            faults: BTreeSet::from([FaultKind::MemberChange]),
            links: LinkQuality { delay: Duration::from_millis(5), jitter: Duration::ZERO, loss: 0 },
            disk_latency: Duration::from_millis(1),
            election_timeout: Duration::from_secs(1),
            clock_rates: vec![100],
            snapshot_count: 10_000,
            read_delay: Duration::ZERO,
            ..Plan::lasting(1, STEP_TIMEOUT)
        });
        super::runtime(plan.seed).block_on(async {
            let trace = Trace::new(false);
            let network = SimNetwork::new(plan.seed, plan.links, trace.clone());
            let (invariants, recorder) = (Invariants::new(trace.clone()), Recorder::new(trace.clone()));
            let script =
                Self { cluster: Cluster::new(plan, network, invariants.clone(), recorder, trace.clone()) };
            script.cluster.inner.is_strict.store(true, Ordering::Relaxed);
            script.cluster.members().for_each(|member| script.cluster.start(member));
            // The members publish their names and raise the feature level, which is not worth reading.
            sleep(Duration::from_secs(5)).await;
            super::replicas::join(&script.cluster).await;
            trace.narrate();
            script.say("the cluster has started");
            steps(&script).await;
            script.say("the end");
            assert_eq!(invariants.violation(), None);
        });
    }

    /// Prints `heading`, and the state of each running member.
    pub fn say(&self, heading: &str) {
        let trace = &self.cluster.inner.trace;
        trace.tell(|| format!("== {heading}"));
        for node in self.cluster.members().filter_map(|member| self.cluster.node(member)) {
            let NodeStatus { id, leader, term, committed, applied, is_learner, .. } = node.status();
            let role = match leader {
                _ if is_learner => "learner".to_owned(),
                0 => "knows no leader".to_owned(),
                _ if leader == id => "leader".to_owned(),
                _ => format!("follows {leader}"),
            };
            trace.tell(|| {
                format!("   member {id}: {role}, term {term}, committed {committed}, applied {applied}")
            });
        }
    }

    /// Returns the status of `member`, which must be running.
    pub fn status(&self, member: u64) -> NodeStatus {
        self.cluster.node(member).expect("the member runs").status()
    }

    /// Waits until a member other than `former` leads, and returns it.
    pub async fn leader_other_than(&self, former: u64) -> u64 {
        let leads = |member: &u64| self.cluster.node(*member).is_some_and(|node| node.status().is_leader());
        let leader = || self.cluster.members().filter(leads).find(|member| *member != former);
        self.until(|| leader().is_some()).await;
        leader().expect("it was just found")
    }

    /// Waits until a member leads, and returns it.
    pub async fn leader(&self) -> u64 {
        self.leader_other_than(0).await
    }

    /// Lets time pass until `condition` holds.
    pub async fn until(&self, condition: impl Fn() -> bool) {
        let polling = async {
            while !condition() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(STEP_TIMEOUT, polling).await.expect("the condition holds in time");
    }

    /// Kills the process of `member`, which resets its connections.
    pub fn kill(&self, member: u64) {
        self.cluster.end(member, Death::Kill);
    }

    /// Starts the process of `member`, which has ended, and waits until it serves.
    pub async fn start(&self, member: u64) {
        self.cluster.start(member);
        self.until(|| self.cluster.node(member).is_some()).await;
    }

    /// As [`Script::start`], with `--force-new-cluster`.
    pub async fn force(&self, member: u64) {
        self.begin_force(member);
        self.start(member).await;
    }

    /// As [`Script::force`], without the wait.
    pub fn begin_force(&self, member: u64) {
        self.cluster.inner.invariants.forget_applied();
        self.cluster.force_next_start(member);
        self.cluster.start(member);
    }

    /// Returns a copy of the disk of `member`, as a snapshot of its volume would.
    pub fn copy_disk(&self, member: u64) -> FaultyDisk {
        self.cluster.copy_disk(member)
    }

    /// Starts `member`, whose process has ended, on `copy` with `--restored` and `--new-revision`.
    pub fn begin_restore(&self, member: u64, copy: FaultyDisk, revision: u64) {
        self.cluster.inner.invariants.forget_applied();
        self.cluster.resume_from(member, copy, revision);
        self.cluster.start(member);
    }

    /// Cuts the power of `member` in its `nth` next call to its disk. The member then restarts.
    pub fn cut_power_in_call(&self, member: u64, nth: u64) {
        self.cluster.cut_power_in_call(member, nth);
    }

    /// Returns the node of `member`, if that serves.
    pub fn node(&self, member: u64) -> Option<Node> {
        self.cluster.node(member)
    }

    /// Starts the process of `member`, which was removed, and so may exit.
    pub fn start_removed(&self, member: u64) {
        self.cluster.set_tenure(member, super::cluster::Tenure::Leaving);
        self.cluster.start(member);
    }

    /// Whether `member` has a process.
    pub fn is_alive(&self, member: u64) -> bool {
        self.cluster.is_alive(member)
    }

    /// Begins the shutdown of `member` as the daemon does, and leaves it running, as if a slow client or
    /// upload held it up.
    pub async fn begin_shutdown(&self, member: u64) {
        let stop = async |node: Node| {
            node.announce_stop();
            node.hand_over().await;
        };
        on_member(&self.cluster, member, stop).await.expect("the member runs");
    }

    /// Makes each blocking call of `member`, such as the apply of a long entry, take up to `call`.
    pub fn slow_down_calls(&self, member: u64, call: Duration) {
        self.cluster.set_stalls(member, Stalls { call, ..Stalls::default() });
    }

    /// Deletes a range without keys through `member`. Every member applies that in a blocking call.
    pub async fn delete_range(&self, member: u64) {
        let delete =
            kelson_storage::command::DeleteRange { key: "x".into(), range_end: "y".into(), prev_kv: false };
        let propose =
            async |node: Node| node.propose(kelson_storage::command::Command::DeleteRange(delete)).await;
        on_member(&self.cluster, member, propose)
            .await
            .expect("the member runs")
            .expect("the deletion succeeds");
    }

    /// Silently drops all messages to and from `member`.
    pub fn isolate(&self, member: u64) {
        for other in self.cluster.members().filter(|other| *other != member) {
            self.cluster.inner.network.cut(member, other);
            self.cluster.inner.network.cut(other, member);
        }
    }

    /// Makes each fsync of the WAL of `member` take `fsync`.
    pub fn slow_down(&self, member: u64, fsync: Duration) {
        let stalls = Stalls { wal_fsync: fsync, database_fsync: Duration::ZERO, call: Duration::ZERO };
        self.cluster.set_stalls(member, stalls);
    }

    /// Makes the next call to the disk of `member` fail for lack of space.
    pub fn fill_disk(&self, member: u64) {
        self.cluster.fail_disk(member, 1, DiskError::Full);
    }

    /// Restarts `member` on an empty disk.
    pub fn wipe_disk(&self, member: u64) {
        self.cluster.replace_disk(member, FaultyDisk::new());
        self.cluster.start(member);
    }

    /// Returns the number of bytes that the running member `from` has sent to its peer `to`.
    pub fn sent_bytes(&self, from: u64, to: u64) -> u64 {
        let peers = self.cluster.node(from).expect("the member runs").peer_metrics();
        let (_, metrics) = peers.iter().find(|(id, _)| *id == to).expect("they are peers");
        metrics.sent_bytes.get()
    }

    /// Grants a lease of `ttl` seconds through `member`.
    pub async fn grant(&self, member: u64, ttl: i64) {
        let grant = Request::LeaseGrant(LeaseGrant { id: 0, ttl });
        self.call(member, grant).await.expect("the grant succeeds");
    }

    /// Grants `count` leases of `ttl` seconds through the first of `members`, and renews them through the
    /// second as etcd's Go client does while `action` runs. Returns the longest time for which any lease went
    /// without an acknowledged renewal. No lease may expire.
    pub async fn hold_leases(
        &self,
        members: [u64; 2],
        count: i64,
        ttl: i64,
        action: impl Future<Output = ()>,
    ) -> Duration {
        let mut holders = Holders::grant(&self.cluster, members, count, ttl).await;
        tokio::select! {
            biased;
            () = action => {}
            () = holders.renew() => {}
        }
        holders.longest_wait()
    }

    /// Whether the state of `member`, which must be running, holds a lease.
    pub fn has_leases(&self, member: u64) -> bool {
        !self.cluster.node(member).expect("the member runs").reader().leases().is_empty()
    }

    /// Stops the process of `member` until [`Script::thaw`].
    pub fn freeze(&self, member: u64) {
        self.cluster.stop(member);
    }

    /// Lets the frozen process of `member` continue.
    pub fn thaw(&self, member: u64) {
        self.cluster.go_on(member);
    }

    /// Returns the network, for faults of single links.
    pub fn network(&self) -> &SimNetwork {
        &self.cluster.inner.network
    }

    /// Limits each connection from the other members to `member` to that many bytes per second.
    pub fn narrow_links_to(&self, member: u64, bytes_per_second: u64) {
        for other in self.cluster.members() {
            self.network().limit_bandwidth(other, member, bytes_per_second);
        }
    }

    /// Drops the segments above `bytes` that `member` sends.
    pub fn drop_large_segments_of(&self, member: u64, bytes: usize) {
        for other in self.cluster.members() {
            self.network().limit_size(member, other, bytes);
        }
    }

    /// Drops the segments above `bytes` that `from` sends to `to`.
    pub fn drop_large_segments(&self, from: u64, to: u64, bytes: usize) {
        self.network().limit_size(from, to, bytes);
    }

    /// Returns what `member`, which must be running, knows of its own health.
    pub fn health(&self, member: u64) -> MemberHealth {
        let node = self.cluster.node(member).expect("the member runs");
        node.health(member).expect("a member knows its own health")
    }

    /// Returns the size of the WAL files on the disk of `member`.
    pub fn log_bytes(&self, member: u64) -> u64 {
        let segments = super::log_bound::segments(&self.cluster, member);
        segments.map(|(_, bytes)| bytes).sum()
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.cluster.inner.network.mend_all();
    }

    /// Returns why `member`, which must be running, is unable to serve; `None` if it is able to.
    pub fn inability(&self, member: u64) -> Option<InabilityCause> {
        let node = self.cluster.node(member).expect("the member runs");
        node.inability().map(|state| state.cause)
    }

    /// Returns the revision of the store of `member`, which must be running.
    pub fn revision(&self, member: u64) -> u64 {
        self.cluster.node(member).expect("the member runs").reader().revision()
    }

    /// As [`Script::try_put`], for etcd's Go client with all endpoints, whose turn falls on `member` first.
    pub async fn put_like_go(&self, member: u64, value: &str) -> Result<(), String> {
        let request = Request::Put(put_of(value));
        response_of(ask_like_go(&self.cluster, self.new_client(), member, request).await).map(drop)
    }

    /// As [`Script::get`], for that client.
    pub async fn get_like_go(&self, member: u64) -> Result<String, String> {
        response_of(ask_like_go(&self.cluster, self.new_client(), member, read_of(false)).await).map(value_of)
    }

    /// Writes the one key of the script through `member`. The write must succeed.
    pub async fn put(&self, member: u64, value: &str) {
        self.try_put(member, value).await.expect("the write succeeds");
    }

    /// Writes the one key of the script through `member`. The error is the text that a client gets.
    pub async fn try_put(&self, member: u64, value: &str) -> Result<(), String> {
        self.call(member, Request::Put(put_of(value))).await.map(drop)
    }

    /// Sends a put through `member` that enters the log and then fails, because its lease does not exist.
    pub async fn put_in_vain(&self, member: u64, value: &str) {
        let put = Put { key: "key".into(), value: value.into(), lease: 1, ..Put::default() };
        let error = self.call(member, Request::Put(put)).await.err();
        assert!(error.is_some_and(|text| text.contains("lease not found")));
    }

    /// Reads the key through `member`, linearizably. The error is the text that a client gets.
    pub async fn get(&self, member: u64) -> Result<String, String> {
        self.read(member, false).await
    }

    /// Reads the key from the local state of `member`.
    pub async fn get_serializable(&self, member: u64) -> Result<String, String> {
        self.read(member, true).await
    }

    async fn read(&self, member: u64, serializable: bool) -> Result<String, String> {
        self.call(member, read_of(serializable)).await.map(value_of)
    }

    async fn call(&self, member: u64, request: Request) -> Result<Response, String> {
        response_of(ask(&self.cluster, self.new_client(), member, request).await)
    }

    fn new_client(&self) -> u32 {
        self.cluster.inner.recorder.number() as u32
    }

    /// Adds `learner` through `member`, and does not start it.
    pub async fn add_learner(&self, member: u64, learner: u64) -> Result<(), ChangeError> {
        let peer_urls = vec![super::stream::url_of(learner)];
        self.change(member, MemberChange::AddLearner { id: learner, peer_urls }).await
    }

    /// Starts a member that was added, and waits until it has applied what the leader had committed.
    pub async fn start_joiner(&self, joiner: u64) {
        let committed = self.status(self.leader().await).committed;
        self.cluster.set_tenure(joiner, super::cluster::Tenure::Member);
        self.cluster.start(joiner);
        let applied = || self.cluster.node(joiner).map(|node| node.status().applied);
        self.until(|| applied() > Some(committed)).await;
    }

    /// Promotes `learner` through `member`.
    pub async fn promote(&self, member: u64, learner: u64) -> Result<(), ChangeError> {
        self.change(member, MemberChange::Promote { id: learner }).await
    }

    /// Removes `removed` through `member`.
    pub async fn remove(&self, member: u64, removed: u64) -> Result<(), ChangeError> {
        self.change(member, MemberChange::Remove { id: removed }).await
    }

    /// Transfers the leadership from `leader` to `target`.
    pub async fn move_leader(&self, leader: u64, target: u64) -> Result<(), TransferError> {
        let transfer = async move |node: Node| node.transfer_leader(target).await;
        on_member(&self.cluster, leader, transfer).await.expect("the member runs")
    }

    async fn change(&self, member: u64, change: MemberChange) -> Result<(), ChangeError> {
        let change = async |node: Node| node.change_members(change).await.map(drop);
        on_member(&self.cluster, member, change).await.expect("the member runs")
    }
}

fn put_of(value: &str) -> Put {
    Put { key: "key".into(), value: value.into(), ..Put::default() }
}

fn read_of(serializable: bool) -> Request {
    Request::Range(Range { key: "key".into(), serializable, ..Range::default() })
}

fn value_of(response: Response) -> String {
    match response {
        Response::Range(found) => found.kvs.iter().map(|pair| pair.value.text()).collect(),
        other => panic!("not a range's response: {other:?}"),
    }
}

/// Returns the response of a call to a member that must be running. The error is the text that a client gets.
fn response_of(outcome: Option<Outcome>) -> Result<Response, String> {
    match outcome.expect("the member runs") {
        Outcome::Ok(response) => Ok(response),
        Outcome::Failed { text, .. } | Outcome::Unknown { text, .. } => Err(text),
    }
}
