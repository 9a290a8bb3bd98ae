//! [`Drill`]: a cluster of three under load, and the steps that an operator takes on it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use kelson_jepsen::history::{Phase, Range, Request, Response};
use kelson_jepsen::process::client::Client;
use kelson_jepsen::process::cluster::{Cluster, Settings};
use kelson_jepsen::process::recorder::Recorder;
use kelson_jepsen::process::{load, summary, watchers};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::procedures::clients::Clients;
use crate::procedures::doctor;
use crate::procedures::verdict::{Fork, Loss, assert_passes, without_loss};

/// The members of every drill.
pub const ALL: [usize; 3] = [0, 1, 2];

/// What a member logs when it learns of its removal.
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Longest wait for anything, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_EVERY: Duration = Duration::from_millis(50);

/// The server binary.
pub static KELSON: LazyLock<PathBuf> =
    LazyLock::new(|| kelson_jepsen::cargo::server_binary().expect("the server builds"));

/// Returns the seeds that each test runs.
pub fn seeds() -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).map_or(1, |text| text.parse().expect("a number"));
    number("KELSON_SEED")..number("KELSON_SEED") + number("KELSON_PROCEDURE_SEEDS")
}

/// One run of a procedure. A failed one keeps its directory.
pub struct Drill {
    pub cluster: Cluster,
    pub clients: Clients,
    pub rng: StdRng,
    operator: Client,
    recorder: Arc<Recorder>,
    loss: Option<Loss>,
    /// By member: the length of its log at its latest start.
    logged: [usize; 3],
    directory: TempDir,
}

impl Drill {
    /// Starts three members of Kelson with `flags`, and the clients.
    pub async fn start(seed: u64, flags: &[&str]) -> Self {
        Self::start_on(&KELSON, seed, flags).await
    }

    /// Starts three members of `binary` with `flags`, and the clients.
    pub async fn start_on(binary: &Path, seed: u64, flags: &[&str]) -> Self {
        let directory =
            TempDir::with_prefix_in("drill-", env!("CARGO_TARGET_TMPDIR")).expect("scratch space");
        println!("KELSON_SEED={seed} in {}", directory.path().display());
        let settings = Settings {
            binary: binary.to_owned(),
            members: ALL.len(),
            spares: 0,
            directory: directory.path().to_owned(),
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            proxied: false,
            small_disks: false,
            fake_clock: None,
        };
        let cluster = Cluster::start(settings, None).await.expect("the cluster starts");
        let recorder = Arc::new(Recorder::new(directory.path()).expect("scratch space"));
        let mut clients =
            Clients::new(recorder.clone(), ALL.map(|member| cluster.endpoint(member)).into(), seed);
        clients.start();
        let mut drill = Self {
            operator: clients.client(None),
            cluster,
            clients,
            rng: StdRng::seed_from_u64(seed),
            recorder,
            loss: None,
            logged: [0; 3],
            directory,
        };
        drill.write_through_all(&ALL).await;
        drill
    }

    /// Returns the members in an order that the seed chooses.
    pub fn shuffled(&mut self) -> [usize; 3] {
        let mut members = ALL;
        members.shuffle(&mut self.rng);
        members
    }

    /// Returns a path in the drill's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn peer_url(&self, member: usize) -> String {
        format!("http://{}", self.cluster.address(member))
    }

    /// Returns the value of `--initial-cluster`.
    pub fn initial_cluster(&self) -> String {
        ALL.map(|member| format!("m{member}={}", self.peer_url(member))).join(",")
    }

    /// Starts `member` and does not wait for it.
    pub fn spawn(&mut self, member: usize) {
        self.logged[member] = std::fs::read(self.cluster.log(member)).map_or(0, |log| log.len());
        self.cluster.spawn(member).expect("the binary starts");
    }

    /// Starts `members` with pauses between them, and sometimes kills one soon after its start and starts it
    /// again.
    pub async fn spawn_in_any_order(&mut self, members: &[usize]) {
        let mut members = members.to_vec();
        members.shuffle(&mut self.rng);
        for member in members {
            self.spawn_with_a_kill(member).await;
            let pause = *[0, 0, 300, 2500].choose(&mut self.rng).expect("not empty");
            sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Starts `member`, and sometimes kills it soon afterwards and starts it again.
    pub async fn spawn_with_a_kill(&mut self, member: usize) {
        self.spawn(member);
        if self.rng.random_bool(0.4) {
            sleep(Duration::from_millis(self.rng.random_range(0..400))).await;
            self.cluster.kill(member);
            self.spawn(member);
        }
    }

    /// Stops `member`, if it runs, with SIGTERM or SIGKILL.
    pub async fn stop(&mut self, member: usize) {
        // Without a quorum, a graceful shutdown waits for the timeouts of the calls in flight.
        let has_quorum = ALL.iter().all(|member| self.cluster.is_running(*member));
        if self.rng.random_bool(0.5) && has_quorum {
            // etcd ends with the signal, which is no success.
            drop(self.cluster.terminate(member, TIMEOUT).await);
        }
        self.cluster.kill(member);
    }

    /// Stops `members`, and allows the procedure that follows to lose the writes above revision `floor`.
    pub async fn stop_and_lose(&mut self, members: &[usize], floor: i64) {
        for member in members {
            self.stop(*member).await;
        }
        self.clients.stop(false).await;
        let resumed = self.recorder.now();
        let stopped = self.loss.map_or(resumed, |loss| loss.stopped);
        self.loss = Some(Loss { floor, stopped, resumed });
        self.clients.next_generation();
        self.operator = self.clients.client(None);
        self.clients.start();
    }

    /// Deletes the data directory of a stopped member.
    pub fn wipe(&self, member: usize) {
        std::fs::remove_dir_all(self.cluster.data(member)).expect("own data can be removed");
    }

    /// Copies the data directory of a stopped member to `name`.
    pub fn copy_out(&self, member: usize, name: &str) {
        copy(&self.cluster.data(member), &self.path(name));
    }

    /// Replaces the data directory of a stopped member by the copy `name`.
    pub fn copy_in(&self, member: usize, name: &str) {
        self.wipe(member);
        copy(&self.path(name), &self.cluster.data(member));
    }

    /// Returns what `member` has logged since its latest start.
    pub fn log(&self, member: usize) -> String {
        let log = std::fs::read(self.cluster.log(member)).expect("the member has a log");
        String::from_utf8_lossy(&log[self.logged[member]..]).into_owned()
    }

    /// Waits until `member` has logged `text` since its latest start, and then checks the doctor's advice.
    pub async fn wait_for_log(&self, member: usize, text: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.log(member).contains(text) {
            assert!(Instant::now() < deadline, "no {text:?} in {}", self.log(member));
            sleep(POLL_EVERY).await;
        }
        self.assert_doctor_spares_the_quorum().await;
    }

    /// Stops `member` if it runs, and starts it with `flags`.
    pub async fn restart_with(&mut self, member: usize, flags: &[&str]) {
        self.stop(member).await;
        self.cluster.set_flags(member, flags);
        self.spawn_with_a_kill(member).await;
    }

    /// Waits until `member` acknowledges a write, and returns its revision, or until it exits, and returns
    /// `None`.
    pub async fn try_write_through(&mut self, member: usize) -> Option<i64> {
        let deadline = Instant::now() + TIMEOUT;
        while self.cluster.is_running(member) {
            let put = kelson_jepsen::history::Put {
                key: format!("operator/{member}").into(),
                value: self.operator.value(),
                ..Default::default()
            };
            if let Some(response) = self.operator.call_at(member, Request::Put(put)).await {
                return Some(response.header().revision);
            }
            assert!(Instant::now() < deadline, "m{member} neither serves nor exits:\n{}", self.log(member));
        }
        None
    }

    /// Waits until `member` acknowledges a write, and returns its revision.
    pub async fn write_through(&mut self, member: usize) -> i64 {
        let revision = self.try_write_through(member).await;
        revision.unwrap_or_else(|| panic!("m{member} has exited:\n{}", self.log(member)))
    }

    /// Writes through each of `members`, and returns a revision that all of them have applied.
    pub async fn write_through_all(&mut self, members: &[usize]) -> i64 {
        let mut applied = i64::MAX;
        for member in members {
            applied = applied.min(self.write_through(*member).await);
        }
        applied
    }

    /// Waits for `member` to exit with `reason` in its log, without having served a client.
    pub async fn assert_refused(&mut self, member: usize, reason: &str) {
        assert!(!self.serves_or_is_refused(member, reason).await, "m{member} serves");
    }

    /// Returns whether `member` serves. If not, it must have exited with `reason` in its log, and not have
    /// served.
    pub async fn serves_or_is_refused(&mut self, member: usize, reason: &str) -> bool {
        if self.try_write_through(member).await.is_some() {
            return true;
        }
        let log = self.log(member);
        assert!(log.contains(reason) && !log.contains("ready to serve"), "{log}");
        let last = log
            .lines()
            .rfind(|line| line.contains(reason) && !line.contains("cannot reach remote peer"))
            .unwrap_or_default();
        let is_of_etcd = last.starts_with("panic: ") || last.contains(".go:");
        let directory = self.cluster.data(member).display().to_string();
        // As in etcd, a removed member reports its removal in two lines, and the second is about the
        // directory.
        let removal_names_directory = last.contains("permanently removed")
            && log
                .lines()
                .any(|line| line.contains("data-dir used by this member") && line.contains(&directory));
        assert!(
            last.contains(&directory) || removal_names_directory || is_of_etcd,
            "the refusal does not name {directory}: {last}"
        );
        self.assert_doctor_spares_the_quorum().await;
        false
    }

    /// Requires that no remedy of the doctor would harm the members that serve, if a quorum of them runs.
    pub async fn assert_doctor_spares_the_quorum(&self) {
        doctor::assert_spares_the_quorum(&self.cluster).await;
    }

    /// Removes the member with the peer URL of `member`, through `via`.
    pub async fn remove(&self, member: usize, via: usize) {
        let admin = self.cluster.admin(via);
        let removing = async || match self.listed(member, via).await? {
            Some(id) => admin.remove_member(id).await,
            None => Ok(()),
        };
        retry(removing).await;
    }

    /// Adds `member` through `via`, and sets the flags that `etcdctl member add` prints.
    pub async fn add(&self, member: usize, via: usize) {
        let admin = self.cluster.admin(via);
        let adding = async || match self.listed(member, via).await? {
            Some(_) => Ok(()),
            None => admin.add_member(vec![self.peer_url(member)], false).await.map(drop),
        };
        retry(adding).await;
        self.cluster.admit(member);
    }

    /// Returns the id of the member with the peer URL of `member`, as `via` lists it.
    pub async fn listed(&self, member: usize, via: usize) -> Result<Option<u64>, tonic::Status> {
        let (members, urls) = (self.cluster.admin(via).members().await?, [self.peer_url(member)]);
        Ok(members.iter().find(|listed| listed.peer_ur_ls == urls).map(|listed| listed.id))
    }

    /// Replaces a stopped member by a new one, through `via`, as in `docs/by-hand.md`.
    pub async fn replace(&mut self, member: usize, via: usize) {
        self.remove(member, via).await;
        self.add(member, via).await;
        self.wipe(member);
        self.spawn_with_a_kill(member).await;
        self.write_through(member).await;
    }

    /// Requires that all members serve, also after they are killed together, and that the history is correct.
    pub async fn finish(mut self) {
        self.write_through_all(&ALL).await;
        self.clients.stop(true).await;
        for member in ALL {
            self.cluster.kill(member);
        }
        for member in ALL {
            self.spawn(member);
        }
        self.write_through_all(&ALL).await;

        self.recorder.phase(Phase::Final);
        let compacted = self.cluster.admin(0).hash_kv(0).await.expect("HashKV").compact_revision;
        let first = compacted.max(0) + 1;
        for member in ALL {
            let all = load::read_all(&mut self.operator, member).await.expect("the final read");
            let (id, endpoint) = (self.operator.id, self.cluster.endpoint(member));
            let watching = watchers::watch_all(
                &self.recorder,
                id,
                member,
                endpoint,
                first,
                all.header.revision,
                TIMEOUT,
            );
            assert!(watching.await, "m{member} does not show all events");
        }
        let members = summary::agreed(&self.cluster, &self.recorder, &ALL).await;
        assert_eq!(members.len(), ALL.len());
        let mut history = self.recorder.finish().expect("scratch space");
        if let Some(loss) = self.loss {
            let fork = self.fork(&history).await;
            history = without_loss(&history, loss, fork);
        }
        assert_passes(&history, &members);
    }

    /// Finds the revision before the first write of the present clients, and the newest earlier write in it.
    async fn fork(&mut self, history: &kelson_jepsen::history::History) -> Fork {
        let responses = history.streams().filter_map(|record| match &record.event {
            kelson_jepsen::history::StreamEvent::Response(response) => Some(response),
            _ => None,
        });
        let mut events = responses.flat_map(|response| &response.events);
        let first = events.find(|event| self.clients.wrote(&event.kv.value));
        let base = first.expect("a write after the procedure").kv.mod_revision - 1;
        let range =
            Range { key: vec![0].into(), range_end: vec![0].into(), revision: base, ..Range::default() };
        let Some(Response::Range(keys)) = self.operator.call_at(0, Request::Range(range)).await else {
            panic!("revision {base} cannot be read");
        };
        let kept = keys.kvs.iter().map(|pair| pair.mod_revision).max().unwrap_or(1);
        Fork { kept, base }
    }
}

impl Drop for Drill {
    fn drop(&mut self) {
        self.directory.disable_cleanup(std::thread::panicking());
    }
}

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status();
    assert!(status.expect("cp runs").success());
}

/// Repeats a request until it succeeds. A change of members is refused for 5 s after a member has started.
async fn retry(request: impl AsyncFn() -> Result<(), tonic::Status>) {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(status) = request().await {
        assert!(Instant::now() < deadline, "{status}");
        sleep(5 * POLL_EVERY).await;
    }
}
