//! Steps that the tests of membership changes share.

use kelson_launcher::http::get;
use kelson_launcher::membership::{added_id, initial_cluster};
use kelson_launcher::{Member, eventually};
use kelson_proto::etcdserverpb as pb;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::cluster::members::Members;
use crate::cluster::settings::kelson;

/// The flag with which a member accepts a change without first being connected for 5 s.
pub const LENIENT: &str = "--strict-reconfig-check=false";

/// Fail points with which a member takes 10 s to apply [`BACKLOG`] entries.
pub const SLOW_APPLY: &str = "beforeApplyOneEntryNormal=sleep(50)";

/// Number of entries that [`Members::write_backlog`] writes.
pub const BACKLOG: usize = 200;

impl Members {
    /// Starts member 0 as a cluster of one. Members 1 and 2 are reserved for [`Members::add`].
    pub async fn start_single(flags: &[&str]) -> Members {
        let mut cluster = Members::prepared(&kelson(), flags);
        Member::bootstrap(&mut cluster.members[..1]);
        cluster.spawn(0);
        cluster.wait_until_healthy().await;
        cluster
    }

    /// Adds `joiner` as a voter through member `via`, and sets the flags that `etcdctl member add` prints.
    /// Returns its id, and does not start it.
    pub async fn add(&mut self, via: usize, joiner: usize) -> u64 {
        let added = self.client(via).add_voter(&[&self[joiner].peer_url]).await;
        let added = added.expect("the addition");
        self[joiner].initial_cluster = initial_cluster(&added, &self[joiner].name);
        self.set_flag(joiner, "initial-cluster-state", "existing");
        added_id(&added)
    }

    /// Starts a member without data, and waits until it serves and votes. Returns its id.
    pub async fn start_voter(&mut self, member: usize) -> u64 {
        self.spawn(member);
        self.wait_until_voter(member).await
    }

    /// Waits until all running members serve and `member` has applied its promotion. Returns its id.
    pub async fn wait_until_voter(&mut self, member: usize) -> u64 {
        self.wait_until_healthy().await;
        self.wait_for_metric(member, "kelson_cluster_joining_voters", 0).await;
        self.client(member).member_id().await
    }

    /// Makes `member` the leader.
    pub async fn move_leader_to(&self, member: usize) {
        let target_id = self.client(member).member_id().await;
        eventually("the leadership transfer", || async {
            let leader = self.client(self.leader(member).await);
            leader.maintenance().move_leader(pb::MoveLeaderRequest { target_id }).await.ok()?;
            (self.status(member).await?.leader == target_id).then_some(())
        })
        .await;
    }

    /// Kills the member and deletes its data directory.
    pub fn wipe(&mut self, member: usize) {
        self.kill(member);
        self[member].wipe();
    }

    /// Writes [`BACKLOG`] keys through `member`, each in an entry of its own. Returns the last revision.
    pub async fn write_backlog(&self, member: usize) -> i64 {
        let (client, mut revision) = (self.client(member), 0);
        for n in 0..BACKLOG {
            revision = client.put(&format!("backlog/{n:03}"), "v").await;
        }
        revision
    }

    /// Waits for the member to exit by itself, and returns its exit code.
    pub async fn exit_code(&mut self, member: usize) -> Option<i32> {
        self[member].ended().await.code()
    }

    /// Requires that the member logs etcd's lines about its removal, once more than `before`, and exits
    /// with 0.
    pub async fn assert_exits_as_removed(&mut self, member: usize, before: usize) {
        let (code, log) = (self.exit_code(member).await, self.log(member));
        assert_eq!(code, Some(0), "{log}");
        for text in [
            r#""server error","error":"the member has been permanently removed from the cluster""#,
            "data-dir used by this member must be removed",
        ] {
            assert!(log.matches(text).count() > before, "no {text:?} in {log}");
        }
    }

    /// Returns the member's log lines with this message.
    pub fn logged(&self, member: usize, message: &str) -> Vec<Value> {
        let log = self.log(member);
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.filter(|line| line["msg"] == message).collect()
    }

    /// Waits until the member has logged `message`, and returns the latest such line.
    pub async fn wait_for_line(&self, member: usize, message: &str) -> Value {
        eventually(message, async || self.logged(member, message).pop()).await
    }

    /// Waits until the member's metric `name`, which has no labels, has this value.
    pub async fn wait_for_metric(&self, member: usize, name: &str, value: u64) {
        let sample = format!("{name} {value}");
        let endpoint = self.endpoint(member);
        // The member may not listen yet.
        eventually(&sample, async || {
            TcpStream::connect(endpoint).await.is_ok()
                && get(endpoint, "/metrics").await.1.lines().any(|line| line == sample)
        })
        .await;
    }
}
