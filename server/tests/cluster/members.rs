//! [`Members`]: a cluster with fail points and coverage points, on loopback or in network namespaces.

use std::path::Path;

use kelson_launcher::membership::unused_url;
use kelson_launcher::{Cluster, Member, eventually};
use tempfile::TempDir;
use tokio::sync::{Mutex, MutexGuard};

#[cfg(target_os = "linux")]
use crate::cluster::netns::Networks;
use crate::cluster::settings::{MEMBERS, keeps_data, scratch};

/// Held by the one cluster that may be under heavy load. Two would compete for the cores and the disk, and
/// their timing would mean nothing.
static TURN: Mutex<()> = Mutex::const_new(());

/// A cluster that belongs to one test. Its processes end with it.
pub struct Members {
    cluster: Cluster,
    #[cfg(target_os = "linux")]
    networks: Option<Networks>,
    /// `None` for a cluster with a light load.
    _turn: Option<MutexGuard<'static, ()>>,
}

extends!(Members, cluster: Cluster);

fn prepare(binary: &Path, flags: &[&str]) -> Cluster {
    let mut directory = TempDir::with_prefix_in("cluster-", scratch()).expect("scratch space is writable");
    directory.disable_cleanup(keeps_data());
    let mut cluster = Cluster::new(binary, directory, MEMBERS, flags);
    (0..MEMBERS).for_each(|index| instrument(&mut cluster[index], index));
    cluster
}

/// Gives a member a listener for fail points, and a file for coverage points: the caller's, or one per
/// cluster.
fn instrument(member: &mut Member, index: usize) {
    let own_marks = |_| member.scratch.join("marks").display().to_string();
    member.environment = [
        // Each cluster has members with and without worker threads.
        ("ETCD_WORKER_THREADS", ["0", "2", "4"][index % 3].to_owned()),
        ("KELSON_REACHED", std::env::var("KELSON_REACHED").unwrap_or_else(own_marks)),
        ("GOFAIL_HTTP", unused_url().replace("http://", "")),
        ("GOFAIL_FAILPOINTS", String::new()),
    ]
    .into();
}

impl Members {
    fn on_loopback(cluster: Cluster, _turn: Option<MutexGuard<'static, ()>>) -> Members {
        Members {
            cluster,
            #[cfg(target_os = "linux")]
            networks: None,
            _turn,
        }
    }

    /// Starts a new cluster once no other is under heavy load, and waits until every member serves.
    pub async fn start(binary: &Path, flags: &[&str]) -> Members {
        let turn = TURN.lock().await;
        Members::on_loopback(Cluster::start(|| prepare(binary, flags)).await, Some(turn))
    }

    /// Like [`Members::start`], but runs concurrently with other clusters. For tests that send one small
    /// request at a time and assert no latency.
    pub async fn start_light(binary: &Path, flags: &[&str]) -> Members {
        Members::on_loopback(Cluster::start(|| prepare(binary, flags)).await, None)
    }

    /// Prepares a new cluster of which no member runs yet, for a light load as in [`Members::start_light`].
    pub fn prepared(binary: &Path, flags: &[&str]) -> Members {
        Members::on_loopback(prepare(binary, flags), None)
    }

    /// Starts a new cluster with each member in a network namespace of its own.
    #[cfg(target_os = "linux")]
    pub async fn start_apart(binary: &Path, networks: Networks) -> Members {
        let turn = TURN.lock().await;
        let mut cluster = Members::on_loopback(prepare(binary, &[]), Some(turn));
        for (index, member) in cluster.members.iter_mut().enumerate() {
            member.client_url = format!("http://{}", networks.client(index));
            member.peer_url = format!("http://{}", networks.peer(index));
            member.namespace = Some(networks.namespace(index));
            member.environment.insert("GOFAIL_HTTP", networks.fail_points(index));
        }
        Member::bootstrap(&mut cluster.members);
        cluster.networks = Some(networks);
        cluster.spawn_all();
        cluster.wait_until_healthy().await;
        cluster
    }

    /// Reserves loopback ports and a data directory for one more member, and returns its index. It is not
    /// started.
    pub fn reserve(&mut self, flags: &[&str]) -> usize {
        let index = self.push(flags);
        instrument(&mut self[index], index);
        index
    }

    /// Sets `--name=value` for the member's next start.
    pub fn set_flag(&mut self, index: usize, name: &str, value: &str) {
        let (member, prefix) = (&mut self[index], format!("--{name}="));
        member.flags.retain(|flag| !flag.starts_with(&prefix));
        member.flags.push(prefix + value);
    }

    /// Returns the namespaces of a cluster that was started apart.
    #[cfg(target_os = "linux")]
    pub fn networks(&self) -> &Networks {
        self.networks.as_ref().expect("the members are apart")
    }

    /// Whether a member has reached this mark of `kelson_storage::reached`.
    pub fn has_reached(&self, mark: &str) -> bool {
        let marks = std::fs::read_to_string(&self[0].environment["KELSON_REACHED"]).unwrap_or_default();
        marks.lines().any(|line| line == mark)
    }

    /// Fails unless all running members hash the history up to `revision` alike. Returns the hash.
    pub async fn assert_equal_hashes(&self, revision: i64) -> u32 {
        // HashKV is local. A member refuses a revision that it has not applied, and hashes more history until
        // it has applied the latest compaction.
        let hashes = eventually("hashes at one compact revision", || async {
            let mut hashes = Vec::new();
            for index in (0..self.size()).filter(|&index| self[index].process().is_some()) {
                let reply = self.client(index).hash_kv(revision).await.ok()?;
                hashes.push((index, reply.hash, reply.hash_revision, reply.compact_revision));
            }
            hashes.iter().all(|found| found.3 == hashes[0].3).then_some(hashes)
        })
        .await;
        let (_, hash, at, compacted) = hashes[0];
        assert!(
            hashes.iter().all(|found| (found.1, found.2, found.3) == (hash, at, compacted)),
            "members differ at revision {revision}: {hashes:?}"
        );
        hash
    }

    /// `host:port` of the member's fail points.
    pub fn fail_points(&self, index: usize) -> &str {
        &self[index].environment["GOFAIL_HTTP"]
    }

    /// `host:port` of each member.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|it| it.endpoint().to_owned()).collect()
    }

    /// The member's data directory.
    pub fn data(&self, index: usize) -> &Path {
        &self[index].data_dir
    }
}
