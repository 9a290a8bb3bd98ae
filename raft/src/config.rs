//! [`NodeConfig`]: the settings that a node starts with, and the paths and timeouts derived from them.

use std::path::PathBuf;
use std::time::Duration;

use kelson_storage::limits::{CACHE_BYTES_DEFAULT, CacheBudget, REQUEST_BYTES_DEFAULT};
use kelson_storage::revision::LogPosition;

/// Maximum number of members, learners included, that membership changes can reach.
pub const MEMBERS_MAX: usize = 64;

/// How strongly a member is preferred as the leader. The healthy voter with the highest priority leads.
///
/// No vote, commit or read depends on a priority, and every voter may lead when no other can.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderPriority(pub(crate) i32);

impl LeaderPriority {
    /// The highest number that [`Self::new`] takes.
    pub const MAX: u8 = 100;
    /// The priority of a witness, which is below that of every ordinary member.
    pub const WITNESS: Self = Self(-1);
    /// What a member reports from the start of its shutdown. It stays healthy while it drains, and must not
    /// be chosen meanwhile.
    pub(crate) const STOPPING: Self = Self(-2);

    /// Returns the priority with this number, or `None` if it is above [`Self::MAX`]. The default is 0.
    pub fn new(number: u8) -> Option<Self> {
        (number <= Self::MAX).then_some(Self(number.into()))
    }

    /// Returns the number that [`Self::new`] took. It is -1 for a witness, and -2 for a member that is
    /// stopping.
    pub fn number(self) -> i32 {
        self.0
    }
}

/// One founding member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapMember {
    /// The member id, derived as etcd derives it.
    pub id: u64,
    /// The URLs at which peers reach the member, such as `http://10.0.0.1:2380`.
    pub peer_urls: Vec<String>,
}

/// The revision at which a cluster continues after a recovery that may have lost writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecoveryRevision {
    /// Above all that clients can have seen, by the clock. Several restored voters refuse to start, because
    /// their clocks differ.
    #[default]
    ByClock,
    /// `--new-revision`.
    Given(u64),
    /// `--keep-revision`: the revision of the surviving data, with its history.
    Kept,
}

/// The settings of a node. They do not change while it runs.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This member's id.
    pub id: u64,
    /// The cluster id. Peers of another cluster are refused.
    pub cluster_id: u64,
    /// The data directory. The files are in `<data_dir>/member/`.
    pub data_dir: std::path::PathBuf,
    /// The WAL directory, if it is not `<data_dir>/member/wal`.
    pub wal_dir: Option<std::path::PathBuf>,
    /// The initial members. They are used only if the data directory is empty.
    pub bootstrap: Vec<BootstrapMember>,
    /// `host:port` addresses to listen on for peers.
    pub listen_peer: Vec<String>,
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// The minimum election timeout. Most other timeouts of the node are derived from it.
    pub election_timeout: Duration,
    /// Number of entries applied between two purges of the log.
    pub snapshot_count: u64,
    /// Number of entries that a purge keeps below the checkpoint, for slow followers.
    pub snapshot_catchup_entries: u64,
    /// Size of the WAL, in units of 64 MiB, above which checkpointed entries are purged regardless of the
    /// entry counts; 0 means no limit. A lower value makes a returning follower need a snapshot sooner. A
    /// higher one takes more disk space.
    pub max_wals: u64,
    /// Total size of the caches for pages, records, events and log entries, in bytes.
    pub cache_bytes: u64,
    /// Maximum size of a client's request, in bytes. Its command may be several times as large, because a
    /// command's encoding is wider than protobuf.
    pub max_request_bytes: usize,
    /// Time to apply one log entry above which a warning is logged.
    pub warning_apply_duration: Duration,
    /// Whether this member was added to a running cluster. It then never bootstraps: it starts with an empty
    /// log and waits for the leader. It must be set at every start of that member.
    pub joined: bool,
    /// Makes this member the only one of its cluster at startup, with all entries that its log holds.
    pub force_new_cluster: bool,
    /// The revision after a forced start, and after a restore from copies.
    pub recovery_revision: RecoveryRevision,
    /// Whether changes that would endanger the quorum are refused.
    pub strict_reconfig_check: bool,
    /// Maximum number of learners. Voters that are still catching up do not count.
    pub max_learners: u64,
    /// The URLs at which this process can be reached. Peers fall back to them if those in the membership
    /// fail.
    pub advertised_urls: Vec<String>,
    /// The end of the etcd log that this cluster was converted from, if it was. It is reported to members
    /// that still have etcd's data.
    pub adopted: Option<LogPosition>,
    /// The rolling hash of the state that was adopted. A member whose own copy has it needs no snapshot.
    pub adopted_state: Option<u64>,
    /// Where the etcd log of each voter ended at the adoption, by member id. A voter whose log ends elsewhere
    /// keeps its data.
    pub adopted_log_ends: std::collections::BTreeMap<u64, LogPosition>,
    /// Member names by peer URL, with which logs name the members that have not published their own yet.
    pub names_by_url: std::collections::BTreeMap<String, String>,
    /// Whether this member records its changes for the archive, beginning with those that startup replays.
    pub archives: bool,
    /// Whether a process without a verified certificate may have a stopped member replaced by itself.
    pub allows_self_heal: bool,
    /// Whether a process that can connect to the peer port may have itself added as a voter.
    pub allows_self_add: bool,
    /// The `--restored` token with which this directory was last resumed, which starting peers are told.
    pub resumed_with: Option<String>,
    /// How strongly this member is preferred as the leader.
    pub leader_priority: LeaderPriority,
    /// Whether this member runs with `--replica`, and so serves clients while it is a learner. Consensus does
    /// not depend on it.
    pub has_replica_flag: bool,
}

impl Default for NodeConfig {
    /// Returns etcd's defaults, for a founding member that has no identity or address yet.
    fn default() -> Self {
        Self {
            id: 0,
            cluster_id: 0,
            data_dir: PathBuf::new(),
            wal_dir: None,
            bootstrap: Vec::new(),
            listen_peer: Vec::new(),
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            snapshot_count: 10_000,
            snapshot_catchup_entries: 5_000,
            max_wals: 5,
            cache_bytes: CACHE_BYTES_DEFAULT,
            max_request_bytes: REQUEST_BYTES_DEFAULT,
            warning_apply_duration: Duration::from_millis(100),
            joined: false,
            force_new_cluster: false,
            recovery_revision: RecoveryRevision::default(),
            strict_reconfig_check: true,
            max_learners: 1,
            advertised_urls: Vec::new(),
            adopted: None,
            adopted_state: None,
            adopted_log_ends: Default::default(),
            names_by_url: Default::default(),
            archives: false,
            allows_self_heal: false,
            allows_self_add: false,
            resumed_with: None,
            leader_priority: LeaderPriority::default(),
            has_replica_flag: false,
        }
    }
}

impl NodeConfig {
    /// Returns the division of `cache_bytes` among the caches.
    pub fn cache(&self) -> CacheBudget {
        CacheBudget::of(self.cache_bytes)
    }

    /// Returns the path of the database file.
    pub fn database(&self) -> PathBuf {
        self.data_dir.join("member").join("snap").join("db")
    }

    /// Returns the directory of the WAL segments.
    pub fn log_directory(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("member").join("wal"))
    }

    /// Returns the timeout of proposals and reads: 5 s plus two election timeouts. Source: etcd's
    /// `ReqTimeout`.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }
}
