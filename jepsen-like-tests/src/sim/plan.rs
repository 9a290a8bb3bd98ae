//! [`Plan`]: what one seed simulates. Each seed draws which faults and features there are at all, and how
//! much of each, so that rare mixes occur and no run has everything at once.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use kelson_raft::config::LeaderPriority;
use kelson_shared::config::limits::RESPONSE_MEMORY_BYTES_DEFAULT;
use kelson_storage::background::IndexFilePolicy;
use kelson_storage::testing::Random;

use super::network::LinkQuality;

/// Duration of every fsync in a plan with slow disks. etcd elects a leader on such disks with its default
/// timers.
pub const SLOW_FSYNC: Duration = Duration::from_millis(400);

/// One-way delay of every link in a plan with long links. etcd serves writes over such links with its default
/// timers.
pub const LONG_LINK_DELAY: Duration = Duration::from_millis(175);

/// One-way delay of the links between regions, which a third of the plans with incidents have.
pub const REGION_LINK_DELAY: Duration = Duration::from_millis(100);

/// Size of a WAL segment that a run with little load fills at most a few times.
const USUAL_SEGMENT_BYTES: u64 = 1024 * 1024;

/// Entries between two purges, and entries kept for slow followers. Source: etcd
/// `DefaultSnapshotCatchUpEntries`.
const USUAL_LOG_ENTRIES: u64 = 5000;

/// What can be done to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A machine loses power between two calls: unsynced sectors and names may be lost.
    PowerCut,
    /// The same in the midst of a write, a sync, a rename.
    PowerCutInCall,
    /// All machines lose power at once.
    PowerCutAll,
    /// A process is killed: nothing written is lost.
    Kill,
    /// A process does not run for a while, as with SIGSTOP.
    Stop,
    /// Two groups of members do not hear each other.
    Partition,
    /// Nothing goes one way between two members.
    OneWayCut,
    /// A link delays and reorders between connections.
    SlowLink,
    /// Connections break.
    Reset,
    /// Packets are lost everywhere.
    Loss,
    /// A disk takes long.
    SlowDisk,
    /// A call to the disk fails with EIO or ENOSPC.
    DiskError,
    /// Leadership is handed over.
    Transfer,
    /// A process is stopped in order and started again.
    Restart,
    /// A member starts on an empty disk, until its own is put back.
    WipeDisk,
    /// A member starts on an old copy of its disk, until its own is put back.
    RevertDisk,
    /// Responses to a leader are delayed until its successor has acknowledged a write.
    HeldResponses,
    /// The open connections between two members drop every packet without a reset, while new ones work.
    SilentConnections,
    /// An operator adds, promotes, moves, replaces and removes members throughout the run.
    MemberChange,
    /// An administrator enables auth, and grants and revokes permissions throughout the run.
    PermissionChange,
    /// Lasting: the fsyncs of a member's WAL, database or both do not return.
    HungDisk,
    /// Lasting: each fsync of a member's WAL, database or both takes up to seconds.
    SlowFsync,
    /// Lasting: any set of directed links is cut.
    PartialPartition,
    /// Lasting: a member cannot be dialed, while the connections that it opens work.
    BlockedDialing,
    /// Lasting: the blocking calls of one member or of all, such as long applies, take up to seconds.
    SlowBlocking,
    /// Lasting: a leader is cut off with a membership entry that only it has, catches up and leads again.
    LostMemberChange,
    /// Incident: the fsyncs of any subset of the members take up to 2 s, and a member may restart.
    SlowFsyncOnSome,
    /// Incident: slow fsyncs, while other members are down and the quorum needs every slow member.
    SlowFsyncOnQuorum,
    /// Incident: all disks are equally slow, and nothing else is wrong. There must be no election.
    SlowFsyncOnAll,
    /// Incident: no one has a quorum for longer than a lease's TTL.
    QuorumLoss,
    /// Incident: no member can open a connection, as without DNS. Then the leader dies or hands over.
    DialsFail,
    /// Incident: one member accepts no new connection. Then it is made the leader, or the leader dies.
    ListenerStuck,
    /// Incident: the leader of a healthy cluster is killed. The failover must take one term, and a few round
    /// trips.
    LeaderKill,
    /// Incident: a member is paused during a leader change, and restarted before the next.
    PauseThenRestart,
    /// Incident: members freeze or die at the moments of an election, such as just after a vote. A bare
    /// quorum is left.
    DuringElection,
    /// The links to one member have little bandwidth.
    NarrowLink,
    /// Segments above a size vanish on the links from or to one member, as after a wrong MTU.
    WrongMtu,
    /// Incident: a fault of a few seconds comes several times in a row, and the cluster must then keep its
    /// leader.
    Repeated,
}

impl FaultKind {
    /// All of them.
    pub const ALL: [Self; 38] = [
        Self::PowerCut,
        Self::PowerCutInCall,
        Self::PowerCutAll,
        Self::Kill,
        Self::Stop,
        Self::Partition,
        Self::OneWayCut,
        Self::SlowLink,
        Self::Reset,
        Self::Loss,
        Self::SlowDisk,
        Self::DiskError,
        Self::Transfer,
        Self::Restart,
        Self::WipeDisk,
        Self::RevertDisk,
        Self::HeldResponses,
        Self::SilentConnections,
        Self::MemberChange,
        Self::PermissionChange,
        Self::HungDisk,
        Self::SlowFsync,
        Self::PartialPartition,
        Self::BlockedDialing,
        Self::SlowBlocking,
        Self::LostMemberChange,
        Self::SlowFsyncOnSome,
        Self::SlowFsyncOnQuorum,
        Self::SlowFsyncOnAll,
        Self::QuorumLoss,
        Self::DialsFail,
        Self::ListenerStuck,
        Self::LeaderKill,
        Self::PauseThenRestart,
        Self::DuringElection,
        Self::NarrowLink,
        Self::WrongMtu,
        Self::Repeated,
    ];

    /// Whether this lasts so long that availability is checked during it.
    pub fn is_lasting(self) -> bool {
        matches!(
            self,
            Self::HungDisk
                | Self::SlowFsync
                | Self::PartialPartition
                | Self::BlockedDialing
                | Self::SlowBlocking
                | Self::LostMemberChange
        ) || self.is_incident()
    }

    /// Whether this is a lasting fault whose bounds assume the default settings, as in
    /// [`Plan::with_incidents`].
    pub fn is_incident(self) -> bool {
        matches!(
            self,
            Self::SlowFsyncOnSome
                | Self::SlowFsyncOnQuorum
                | Self::SlowFsyncOnAll
                | Self::QuorumLoss
                | Self::DialsFail
                | Self::ListenerStuck
                | Self::LeaderKill
                | Self::PauseThenRestart
                | Self::DuringElection
                | Self::Repeated
        )
    }

    /// Whether a task of its own causes this throughout the run, rather than the nemesis now and then.
    pub fn is_continuous(self) -> bool {
        matches!(self, Self::MemberChange | Self::PermissionChange)
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl FromStr for FaultKind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.to_string() == name)
            .ok_or_else(|| format!("{name} is no kind of fault"))
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Everything follows from it.
    pub seed: u64,
    /// How long clients run and faults happen, in virtual time.
    pub duration: Duration,
    /// Number of founding members.
    pub members: u64,
    /// Number of replicas. They join before the clients and the faults begin.
    pub replicas: u64,
    /// What can happen.
    pub faults: BTreeSet<FaultKind>,
    /// Mean time between two faults.
    pub fault_every: Duration,
    /// Links when nothing is wrong.
    pub links: LinkQuality,
    /// Longest time a disk takes when nothing is wrong.
    pub disk_latency: Duration,
    /// Time that every disk operation takes on top of `disk_latency`, also after the faults have ended.
    pub disk_latency_min: Duration,
    /// Longest duration of a blocking call when nothing is wrong.
    pub blocking_latency: Duration,
    /// Whether the disks can tell that a read would miss the page cache, as on Linux. Short reads then bypass
    /// redb.
    pub has_page_cache: bool,
    /// Each member's memory budget for responses, in bytes. A tiny one makes it stream responses of a few
    /// KiB.
    pub response_memory_bytes: u64,
    /// Longest time for which a client leaves a response unread.
    pub read_delay: Duration,
    /// How long after the others the last member starts for the first time.
    pub late_start: Duration,
    /// Shortest election timeout; the heartbeat is a tenth.
    pub election_timeout: Duration,
    /// Entries between two purges of the log.
    pub snapshot_count: u64,
    /// Entries kept for slow followers.
    pub catchup_entries: u64,
    /// Bytes of a segment of the log.
    pub wal_segment_bytes: u64,
    /// When the index is written to a file.
    pub index_files: IndexFilePolicy,
    /// Files of the log before it is purged by size; 0: it is not.
    pub max_wals: u64,
    /// Clients at once.
    pub clients: u64,
    /// Mean pause of a client between two operations.
    pub client_pause: Duration,
    /// Keys that clients use.
    pub keys: u64,
    /// Longest value, in bytes.
    pub value_bytes: u64,
    /// Whether clients compact history.
    pub compaction: bool,
    /// Whether clients use leases.
    pub leases: bool,
    /// Clients that watch.
    pub watchers: u64,
    /// Speed of each founding member's timers in percent of the others'. Later members repeat the list.
    pub clock_rates: Vec<u64>,
    /// Each founding member's priority as the leader. Later members repeat the list. If it is empty, all have
    /// the default.
    pub priorities: Vec<LeaderPriority>,
}

/// A stream of chance of its own for each use, so that leaving one out changes no other.
pub fn chance(seed: u64, use_: &str) -> Random {
    let mut number = Random::new(seed);
    let mut mixed = number.number();
    for byte in use_.bytes() {
        mixed = Random::new(mixed ^ u64::from(byte)).number();
    }
    Random::new(mixed)
}

impl Plan {
    /// Whether each start of a member changes its compression or its encryption key, so that faults meet
    /// conversions.
    pub fn changes_encoding(&self) -> bool {
        self.seed % 4 == 3
    }

    /// What `seed` draws for a run of `duration`.
    pub fn of(seed: u64, duration: Duration) -> Self {
        let plan = match chance(seed, "slow-hardware").below(16) {
            0 => Self::with_short_faults(seed, duration).with_slow_disks(),
            1 => Self::with_short_faults(seed, duration).with_long_links(),
            2..7 => Self::lasting(seed, duration),
            12 => Self::with_only(FaultKind::Repeated, seed, duration),
            13.. => Self::with_incidents(seed, duration),
            _ => Self::with_short_faults(seed, duration),
        };
        plan.with_drawn_priorities()
    }

    /// Gives the members of every other plan random priorities, with witnesses and ties among them.
    #[must_use]
    pub fn with_drawn_priorities(mut self) -> Self {
        let mut random = chance(self.seed, "priorities");
        if random.chance(1, 2) {
            // A number above the maximum stands for a witness.
            let draw = |_| {
                LeaderPriority::new([0, 1, 1, 100, u8::MAX][random.place(5)])
                    .unwrap_or(LeaderPriority::WITNESS)
            };
            self.priorities = (0..self.members).map(draw).collect();
        }
        self
    }

    /// Gives half of the plans one or two replicas. A plan with a late member gets none, because a replica
    /// can only join a complete cluster.
    #[must_use]
    pub fn with_drawn_replicas(mut self) -> Self {
        if self.late_start.is_zero() {
            self.replicas = [0, 0, 1, 2][chance(self.seed, "replicas").place(4)];
        }
        self
    }

    /// Gives half of the plans a page cache. It is a separate draw, so that recorded seeds keep their runs.
    #[must_use]
    pub fn with_drawn_page_cache(mut self) -> Self {
        self.has_page_cache = chance(self.seed, "page-cache").chance(1, 2);
        self
    }

    /// Gives each member of some plans an election timeout of 1, 2 or 5 s, as when an operator raises the
    /// timers one member at a time. Plans whose bounds assume the default timers stay as they are.
    #[must_use]
    pub fn with_drawn_timers(mut self) -> Self {
        let mut random = chance(self.seed, "timers");
        if !self.has_lasting_faults()
            && self.election_timeout == Duration::from_secs(1)
            && random.chance(1, 2)
        {
            self.clock_rates.fill_with(|| [100, 100, 50, 20][random.place(4)]);
        }
        self
    }

    /// Returns the election timeout of `member`.
    pub(super) fn election_timeout_of(&self, member: u64) -> Duration {
        let rate = self.clock_rates[(member as usize - 1) % self.clock_rates.len()];
        self.election_timeout * 100 / u32::try_from(rate).expect("a rate is small")
    }

    /// Returns the factor by which the bounds on recovery grow. They hold as they are for election timeouts
    /// of up to 4 s.
    pub(super) fn patience(&self) -> u32 {
        let longest = (1..=self.members).map(|member| self.election_timeout_of(member)).max();
        (longest.unwrap_or_default().as_secs_f64() / 4.0).ceil().max(1.0) as u32
    }

    /// Returns the members' `--lease-checkpoint-interval`. A short one lets checkpoints meet renewals, and
    /// the default lets a renewed lease go without them.
    pub fn lease_checkpoint_interval(&self) -> Duration {
        Duration::from_secs([2, 2, 300][chance(self.seed, "lease-checkpoints").place(3)])
    }

    /// Returns the ids of the replicas, which follow those of the founding members.
    pub fn replica_ids(&self) -> std::ops::RangeInclusive<u64> {
        self.members + 1..=self.members + self.replicas
    }

    /// Returns the priority of `member` as the leader.
    pub fn priority_of(&self, member: u64) -> LeaderPriority {
        let repeated = self.priorities.iter().cycle();
        repeated.copied().nth(member as usize - 1).unwrap_or_default()
    }

    /// What `seed` draws for a run with lasting faults in place of short ones, on hardware that is otherwise
    /// healthy.
    pub fn lasting(seed: u64, duration: Duration) -> Self {
        Self::with_short_faults(seed, duration).with_lasting_faults()
    }

    /// What `seed` draws for a run with incidents: lasting faults under the default timers, with a log of the
    /// usual size.
    pub fn with_incidents(seed: u64, duration: Duration) -> Self {
        let mut plan = Self::lasting(seed, duration).with_default_timers();
        let mut random = chance(seed, "incidents");
        let kinds: Vec<_> = FaultKind::ALL
            .into_iter()
            // Repeated faults fill a whole run, so they have seeds of their own.
            .filter(|kind| kind.is_incident() && *kind != FaultKind::Repeated)
            .collect();
        plan.faults.retain(|kind| !kind.is_lasting());
        plan.faults.extend((0..2).map(|_| kinds[random.place(kinds.len())]));
        if random.chance(1, 3) {
            plan.links.delay = REGION_LINK_DELAY;
        }
        (plan.snapshot_count, plan.catchup_entries) = (USUAL_LOG_ENTRIES, USUAL_LOG_ENTRIES);
        (plan.wal_segment_bytes, plan.max_wals) = (USUAL_SEGMENT_BYTES, 0);
        plan.value_bytes = plan.value_bytes.min(200);
        plan
    }

    /// What `seed` draws for a run whose only fault is `kind`, which is a lasting one.
    pub fn with_only(kind: FaultKind, seed: u64, duration: Duration) -> Self {
        let mut plan = if kind.is_incident() {
            Self::with_incidents(seed, duration)
        } else {
            Self::lasting(seed, duration)
        };
        plan.faults = BTreeSet::from([kind]);
        plan
    }

    pub(super) fn with_short_faults(seed: u64, duration: Duration) -> Self {
        let mut random = chance(seed, "plan");
        let millis = |random: &mut Random, choices: &[u64]| {
            Duration::from_millis(choices[random.place(choices.len())])
        };
        let number = |random: &mut Random, choices: &[u64]| choices[random.place(choices.len())];
        let members = number(&mut random, &[1, 3, 3, 3, 3, 3, 5, 5]);
        let share = number(&mut random, &[2, 3, 5, 8]);
        let kinds = FaultKind::ALL.into_iter().filter(|kind| !kind.is_continuous() && !kind.is_lasting());
        // The faults that depend on sizes draw from a stream of their own, which leaves the plans of recorded
        // seeds as they are.
        let mut sizes = chance(seed, "size-faults");
        let is_drawn = |kind: &FaultKind| match kind {
            FaultKind::NarrowLink | FaultKind::WrongMtu => sizes.chance(1, 5),
            _ => random.chance(share, 10),
        };
        let mut faults: BTreeSet<_> = kinds.filter(is_drawn).collect();
        if chance(seed, "member-change").chance(1, 2) {
            faults.insert(FaultKind::MemberChange);
            // These require that every member can detect the loss, and a new member may not.
            faults.retain(|kind| ![FaultKind::WipeDisk, FaultKind::RevertDisk].contains(kind));
        }
        if chance(seed, "permission-change").chance(1, 3) {
            faults.insert(FaultKind::PermissionChange);
        }
        let election_timeout = millis(&mut random, &[300, 1000, 1000, 2000]);
        // etcd's rule: an election timeout is ten round trips. A vote is saved before it counts, and without
        // a connection it takes three of them.
        let longest = |wanted: Duration| wanted.min(election_timeout / 40);
        // Removing this draw would change the plan of every seed, and so of the seeds that tests name.
        random.chance(3, 4);
        let is_memory_short = chance(seed, "response-memory").chance(1, 4);
        Self {
            seed,
            duration,
            members,
            replicas: 0,
            faults,
            fault_every: millis(&mut random, &[300, 1000, 3000, 8000]),
            links: LinkQuality {
                delay: longest(millis(&mut random, &[0, 1, 1, 5, 20])),
                jitter: longest(millis(&mut random, &[1, 2, 10, 50])),
                loss: number(&mut random, &[0, 0, 1, 10, 50]),
            },
            disk_latency: longest(millis(&mut random, &[1, 1, 5, 20, 50])),
            disk_latency_min: Duration::ZERO,
            has_page_cache: false,
            blocking_latency: longest(millis(&mut chance(seed, "blocking"), &[0, 0, 5, 50])),
            response_memory_bytes: if is_memory_short { 16 * 1024 } else { RESPONSE_MEMORY_BYTES_DEFAULT },
            read_delay: Duration::from_millis(if is_memory_short { 20 } else { 0 }),
            late_start: millis(&mut chance(seed, "late-start"), &[0, 0, 0, 0, 500, 5000]),
            election_timeout,
            snapshot_count: number(&mut random, &[10, 50, 200, 5000]),
            catchup_entries: number(&mut random, &[1, 10, 100, 5000]),
            wal_segment_bytes: number(&mut random, &[4, 16, 64, 256]) * 1024,
            index_files: IndexFilePolicy {
                from_rows: number(&mut chance(seed, "index-file-rows"), &[0, 20, 100, 20_000]),
                every: millis(&mut chance(seed, "index-file-every"), &[0, 300, 1000, 10_000]),
            },
            max_wals: number(&mut chance(seed, "max-wals"), &[0, 1, 2, 5]),
            clients: number(&mut random, &[1, 3, 5, 8]),
            client_pause: millis(&mut random, &[5, 20, 50, 200]),
            keys: number(&mut random, &[1, 3, 6, 20]),
            value_bytes: number(&mut random, &[8, 8, 200, 5000]),
            compaction: random.chance(1, 2),
            leases: random.chance(1, 2),
            watchers: number(&mut random, &[0, 1, 2, 4]),
            priorities: Vec::new(),
            clock_rates: {
                let apart = random.chance(1, 4);
                let rates = (0..members).map(|_| if apart { 50 + random.below(151) } else { 100 });
                rates.collect()
            },
        }
    }

    fn with_lasting_faults(mut self) -> Self {
        let mut random = chance(self.seed, "lasting-faults");
        let kinds: Vec<_> =
            FaultKind::ALL.into_iter().filter(|kind| kind.is_lasting() && !kind.is_incident()).collect();
        self.faults.retain(|kind| *kind == FaultKind::PermissionChange);
        self.faults.extend((0..2).map(|_| kinds[random.place(kinds.len())]));
        if self.faults.contains(&FaultKind::LostMemberChange) && random.chance(3, 4) {
            // The deposed leader then needs a snapshot.
            (self.snapshot_count, self.catchup_entries) = (10, 1);
        }
        self.members = if random.chance(1, 2) { 3 } else { 5 };
        self.clock_rates = vec![100; self.members as usize];
        // The bound on an outage is for timers that are no longer than the default.
        self.election_timeout = self.election_timeout.min(Duration::from_secs(1));
        let longest = self.election_timeout / 40;
        self.links.jitter = self.links.jitter.min(longest);
        self.disk_latency = self.disk_latency.min(longest);
        self.links.loss = 0;
        self.late_start = Duration::ZERO;
        self
    }

    /// Whether the run has lasting faults. It then has no short ones, and its availability is checked.
    pub fn has_lasting_faults(&self) -> bool {
        self.faults.iter().any(|kind| kind.is_lasting())
    }

    /// Returns the plan with default timers and fsyncs of [`SLOW_FSYNC`].
    #[must_use]
    pub fn with_slow_disks(mut self) -> Self {
        self.disk_latency_min = SLOW_FSYNC;
        self.with_default_timers()
    }

    /// Returns the plan with default timers and links of [`LONG_LINK_DELAY`].
    #[must_use]
    pub fn with_long_links(mut self) -> Self {
        self.links.delay = LONG_LINK_DELAY;
        self.with_default_timers()
    }

    fn with_default_timers(mut self) -> Self {
        self.election_timeout = Duration::from_secs(1);
        self.clock_rates.fill(100);
        self
    }

    /// Returns the longest round trip between two members when nothing is wrong and no packet is lost.
    pub fn round_trip(&self) -> Duration {
        2 * (self.links.delay + self.links.jitter)
    }

    /// Whether the log is rolled and purged as rarely as on a real member. A tiny one takes several fsyncs
    /// for each write, and snapshots in place of entries, so no bound in fsyncs holds for it.
    pub fn has_usual_log(&self) -> bool {
        self.wal_segment_bytes >= USUAL_SEGMENT_BYTES
            && self.snapshot_count.min(self.catchup_entries) >= USUAL_LOG_ENTRIES
    }

    /// Whether the membership changes during the run.
    pub fn changes_members(&self) -> bool {
        self.faults.contains(&FaultKind::MemberChange)
    }

    /// The plan without some of its faults.
    #[must_use]
    pub fn without(mut self, kinds: &BTreeSet<FaultKind>) -> Self {
        self.faults.retain(|kind| !kinds.contains(kind));
        if kinds.contains(&FaultKind::Loss) {
            self.links.loss = 0;
        }
        if kinds.contains(&FaultKind::SlowDisk) {
            self.disk_latency_min = Duration::ZERO;
        }
        if kinds.contains(&FaultKind::Restart) {
            self.late_start = Duration::ZERO;
        }
        self
    }
}
