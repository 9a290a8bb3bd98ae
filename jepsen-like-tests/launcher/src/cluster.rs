//! [`Cluster`]: members that run one binary in a scratch directory, addressed by their index.

use std::ops::{Index, IndexMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kelson_proto::etcdserverpb as pb;
use tempfile::TempDir;

use crate::client::single;
use crate::process::tail;
use crate::{Client, Member, PATIENCE, within};

/// Longest that one probe of a member may take before it is repeated.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Times that a cluster is started from scratch because another process took one of its ports.
const START_ATTEMPTS: usize = 5;

/// What a healthy member does in addition to knowing the leader.
#[derive(Clone, Copy, Debug)]
pub enum Health {
    /// It serves a linearizable read.
    Reads,
    /// It lists every member with a name, which each publishes at its first start.
    ListsNames,
}

/// A cluster that belongs to one test. Its processes end with it.
pub struct Cluster {
    /// The members `m0`, `m1` and so on, running or not. Their logs span restarts.
    pub members: Vec<Member>,
    /// What [`Cluster::is_healthy`] requires.
    pub health: Health,
    /// Longest wait for health or for a leader.
    pub patience: Duration,
    binary: PathBuf,
    directory: TempDir,
}

impl Cluster {
    /// Returns a new cluster of `size` members with `flags`, none of which runs.
    pub fn new(binary: &Path, directory: TempDir, size: usize, flags: &[&str]) -> Self {
        let mut cluster = Self {
            members: Vec::new(),
            health: Health::Reads,
            patience: PATIENCE,
            binary: binary.to_owned(),
            directory,
        };
        for _ in 0..size {
            cluster.push(flags);
        }
        Member::bootstrap(&mut cluster.members);
        cluster
    }

    /// Starts all members of the cluster that `prepare` returns, and waits until they are healthy. If one
    /// exits instead, it tries again with another cluster.
    pub async fn start(prepare: impl Fn() -> Self) -> Self {
        for _ in 0..START_ATTEMPTS {
            let mut cluster = prepare();
            cluster.spawn_all();
            if cluster.becomes_healthy().await {
                return cluster;
            }
        }
        panic!("no cluster after {START_ATTEMPTS} attempts");
    }

    /// Adds a member with `flags` that is not started and that the others do not know. Returns its index.
    pub fn push(&mut self, flags: &[&str]) -> usize {
        let index = self.size();
        let member = Member::new(self.directory.path(), &format!("m{index}"), flags);
        self.members.push(member);
        index
    }

    /// Starts a member that does not run, without waiting for it.
    pub fn spawn(&mut self, index: usize) {
        let mut command = self[index].command(&self.binary);
        self[index].spawn(&mut command);
    }

    /// Like [`Cluster::spawn`], with fail points that are armed from the start: `name=terms`, separated by
    /// `;`.
    pub fn spawn_armed(&mut self, index: usize, fail_points: &str) {
        let mut command = self[index].command(&self.binary);
        self[index].spawn(command.env("GOFAIL_FAILPOINTS", fail_points));
    }

    /// Starts every member that does not run, without waiting for them.
    pub fn spawn_all(&mut self) {
        for index in 0..self.size() {
            if self[index].process().is_none() {
                self.spawn(index);
            }
        }
    }

    /// Waits until every running member is healthy. None may exit meanwhile.
    pub async fn wait_until_healthy(&mut self) {
        assert!(self.becomes_healthy().await, "a member ended instead of serving");
    }

    /// Waits until every running member is healthy. Returns false if one exits meanwhile.
    async fn becomes_healthy(&mut self) -> bool {
        let mut index = 0;
        within(self.patience, "all members to serve", async || {
            while index < self.size() {
                if self[index].process().is_some() && !self.is_healthy(index).await {
                    let status = self[index].exit_status()?;
                    eprintln!("member {index} ended ({status}):\n{}", tail(&self.log(index)));
                    return Some(false);
                }
                index += 1;
            }
            Some(true)
        })
        .await
    }

    /// Whether a member knows the leader and does what [`Cluster::health`] requires.
    pub async fn is_healthy(&self, index: usize) -> bool {
        let client = self.client(index);
        let probe = async {
            if !client.status().await.is_ok_and(|status| status.leader != 0) {
                return false;
            }
            match self.health {
                Health::Reads => client.range(single("any")).await.is_ok(),
                Health::ListsNames => {
                    let request = pb::MemberListRequest { linearizable: true };
                    let list = client.cluster().member_list(request).await;
                    list.is_ok_and(|list| list.get_ref().members.iter().all(|it| !it.name.is_empty()))
                }
            }
        };
        tokio::time::timeout(PROBE_TIMEOUT, probe).await.unwrap_or(false)
    }

    /// Returns a member's status, or `None` if it does not respond within 3 s.
    pub async fn status(&self, index: usize) -> Option<pb::StatusResponse> {
        let client = self.client(index);
        tokio::time::timeout(PROBE_TIMEOUT, client.status()).await.ok()?.ok()
    }

    /// Returns the index of the leader, once member `of` knows one that responds.
    pub async fn leader(&self, of: usize) -> usize {
        within(self.patience, "a leader", async || self.known_leader(of).await).await
    }

    /// Like [`Cluster::leader`], but waits for a leader other than `former`.
    pub async fn leader_after(&self, of: usize, former: usize) -> usize {
        let other = async || self.known_leader(of).await.filter(|&leader| leader != former);
        within(self.patience, "another leader", other).await
    }

    async fn known_leader(&self, of: usize) -> Option<usize> {
        let id = self.status(of).await?.leader;
        for index in 0..self.size() {
            if let Some(status) = self.status(index).await
                && status.header?.member_id == id
            {
                return Some(index);
            }
        }
        None
    }

    /// Returns the number of members, running or not.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// Returns a member's [`Member::endpoint`].
    pub fn endpoint(&self, index: usize) -> &str {
        self[index].endpoint()
    }

    /// Returns a client that talks to one member only.
    pub fn client(&self, index: usize) -> Client {
        self[index].client()
    }

    /// Returns all that a member has logged.
    pub fn log(&self, index: usize) -> String {
        self[index].log()
    }

    /// Ends a member with SIGKILL, if it runs.
    pub fn kill(&mut self, index: usize) {
        self[index].kill();
    }
}

impl Index<usize> for Cluster {
    type Output = Member;

    fn index(&self, index: usize) -> &Member {
        &self.members[index]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, index: usize) -> &mut Member {
        &mut self.members[index]
    }
}
