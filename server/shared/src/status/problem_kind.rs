//! [`ProblemKind`]: the one table of problems, with the name, severity, link, thresholds, meaning and remedy
//! of each.
//!
//! The status page, `kelson status`, `kelson doctor` and the log's warnings about volumes share this table,
//! and `docs/reference/problems.md` is generated from it. The alert rules cannot import a threshold, so
//! `server/tests/reference/alerts.rs` compares theirs with these. The names are part of the JSON reports, so
//! they must not change.

use kelson_storage::disk::DiskSpace;
use serde::{Deserialize, Serialize};

use super::wait;

/// How urgent a problem is. The more urgent one sorts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something is failing, or is about to.
    Fault,
    /// The cluster works, but could be safer. An unknown severity of a later release counts as this one.
    #[default]
    #[serde(other)]
    Advice,
}

impl Severity {
    /// Returns the word that begins a problem in a terminal.
    pub fn label(self) -> &'static str {
        match self {
            Self::Fault => "FAULT",
            Self::Advice => "advice",
        }
    }
}

/// The severity of the problems of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Advice,
    /// Advice, or a fault in the case that the kind's meaning names, such as a certificate that has expired.
    Varies,
    Fault,
    /// A fault because of which clients are refused, or a member is failing. It is listed first.
    Critical,
}

/// Who finds a kind of problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finder {
    /// A member lists it in its report, and the doctor repeats it.
    Member,
    /// Only the doctor does, from the reports of all members.
    Doctor,
}

/// The constant columns of one row.
struct Row {
    name: &'static str,
    finder: Finder,
    level: Level,
    link: &'static str,
    remedy: &'static str,
}

/// Declares [`ProblemKind`] from one row per kind. Each threshold becomes a constant of this module, which
/// the check uses and the meaning quotes.
macro_rules! problem_kinds {
    ($(
        $kind:ident: $name:literal, $finder:ident, $level:ident, $link:expr,
        $($(#[$doc:meta])* $threshold:ident = $value:expr,)*
        $meaning:literal, $remedy:expr;
    )*) => {
        $($($(#[$doc])* pub const $threshold: u64 = $value;)*)*

        /// A kind of problem that this release knows.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemKind {
            $($kind,)*
        }

        impl ProblemKind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// Returns when it is reported, as Markdown.
            pub fn meaning(self) -> String {
                match self {
                    $(Self::$kind => std::fmt::format(format_args!($meaning)),)*
                }
            }

            fn row(self) -> Row {
                match self {
                    $(Self::$kind => Row {
                        name: $name,
                        finder: Finder::$finder,
                        level: Level::$level,
                        link: $link,
                        remedy: $remedy,
                    },)*
                }
            }
        }
    };
}

// Kind: name, finder, level, link, any thresholds, meaning, remedy;
problem_kinds! {
    NoQuorum: "no_quorum", Member, Critical, "docs/recovery.md#find-your-problem",
        "The member is unable to serve, and reaches no quorum of the voters. The others may still be \
         serving behind a firewall, so check them before any recovery.",
        "Either the others are down, or they are cut off from this member and may be serving. Check them on \
         their own machines, or run `kelson doctor` with all endpoints. Start any that are down, and keep \
         this member's data.";
    NoLeader: "no_leader", Member, Critical, "docs/recovery.md#find-your-problem",
        "A member, or the whole cluster, has no leader.",
        "Start the members that are down, and check the peer ports between them.";
    UnableToServe: "unable_to_serve", Member, Varies, "docs/applications.md#when-one-member-is-unhealthy",
        /// With the default timers, a leader that cannot serve has been replaced by then.
        UNABLE_FAULT_SECONDS = 10,
        "The member has no contact with a leader, or a stalled disk or a stuck link keeps it from applying \
         writes. It sends Go clients elsewhere. A fault after {UNABLE_FAULT_SECONDS} s.",
        "Repair its links or its disk, and check the MTU between it and the leader. Meanwhile, point other \
         kinds of client at another member.";
    Alarm: "alarm", Member, Critical, "docs/recovery/member-down.md#members-disagree",
        "NOSPACE or CORRUPT is raised. For NOSPACE, the problem names the largest prefix or the full disk.",
        "Remove the cause, and then run `kelson alarm disarm`. Replace a member whose data is corrupt.";
    StalledDisk: "stalled_disk", Member, Critical, "docs/recovery/member-down.md#replace-the-member",
        "A member's WAL has made no progress for 2 s, or its database for 5 s, with the default timers.",
        "Check the device and the kernel log, and replace the member if the disk does not recover.";
    MissingFile: "missing_file", Member, Critical, "docs/recovery/member-down.md#files-were-deleted",
        "The member's database or a file of its WAL was deleted, moved or replaced. Its peers report \
         `stalled_disk`. Save a snapshot before you stop it.",
        "Do not stop the member before you have a snapshot.";
    Superseded: "superseded", Member, Critical, "docs/sites.md#after-a-restore-of-the-voters",
        "Another cluster has replaced the voters of this read replica.",
        "If you need its data, run `kelson snapshot save --allow-stale` against it. Then stop it, delete its \
         data, and add it to the new cluster.";
    SlowDisk: "slow_disk", Member, Fault, "docs/sizing.md#cpu-disk-and-network",
        /// The default heartbeat interval, and several times what a rotating disk takes.
        SLOW_FSYNC_MS = 100,
        "A member's median fsync takes {SLOW_FSYNC_MS} ms or more.",
        "Stop other I/O on it, or move the member to a faster disk.";
    FullDisk: "full_disk", Member, Varies, "docs/recovery/quota.md#a-disk-is-full",
        /// With less, the next WAL segment may not fit.
        FULL_DISK_MIB = DiskSpace::CRITICAL_BYTES >> 20,
        "A member's disk is nearly full. A fault if less than {FULL_DISK_MIB} MiB is free.",
        "Delete other files, compact, or enlarge the disk.";
    OneWayLink: "one_way_link", Member, Fault, "docs/recovery.md#members-cannot-open-new-connections",
        "One member can dial another, but not the reverse.",
        "Check the peer URL and the certificate of the member that is dialed, and the firewall and DNS \
         between the two. The logs of both ends have the errors.";
    CannotSendEntries: "cannot_send_entries", Member, Critical, "docs/recovery.md#slow-requests-and-frequent-elections",
        "A leader stepped down, because its heartbeats reached a quorum but its writes did not. It fails \
         the probe `linearizable_read` for 30 s, or until large packets pass or it is elected again.",
        "Check the MTU between it and its followers, and any firewall or proxy that limits the size of \
         packets.";
    CannotForward: "cannot_forward", Member, Critical, "docs/sizing.md#cpu-disk-and-network",
        "A member receives the leader's heartbeats, but its forwarded writes get no response.",
        "Check the MTU between the two, and any firewall or proxy that limits the size of packets.";
    NarrowLink: "narrow_link", Member, Fault, "docs/sizing.md#cpu-disk-and-network",
        "Entries take 3 s or more to reach a member whose disk is fast.",
        "Check its bandwidth and its packet loss.";
    Certificate: "certificate", Member, Varies, "docs/changes.md#renew-the-certificates",
        /// Tools usually renew a 90-day certificate with 30 days left, so a longer time would report a
        /// rotation that works.
        EXPIRY_DAYS = 28,
        "A member's certificate or CA expires within {EXPIRY_DAYS} days. A fault once it has expired.",
        "Renew it; that member's status names the file.";
    RefusedCertificate: "refused_certificate", Member, Fault, "docs/security.md#certificates-from-your-own-ca",
        "Peers will refuse the member's renewed certificate at their next connection. Correct it before any \
         member restarts.",
        "Before any member restarts, install a certificate from the peers' CA, with this member's \
         addresses and for both server and client authentication. It is loaded without a restart.";
    UnloadableCertificate: "unloadable_certificate", Member, Fault, "docs/by-hand.md#rotate-certificates",
        "A certificate, key or CA bundle has changed and cannot be loaded, so a restart would fail.",
        "Correct the files or their permissions before the member restarts. It uses the previous ones \
         meanwhile.";
    Unreachable: "unreachable", Member, Fault, "docs/recovery/member-down.md",
        "A member is down or cut off.",
        "Start it, and check its log and its peer URL. If it is lost for good, replace it.";
    QuorumAtRisk: "quorum_at_risk", Member, Advice, "docs/recovery/member-down.md",
        "A voter is unreachable, and one more failure would lose the quorum.",
        "Bring the unreachable voters back before you restart or upgrade any other voter.";
    Elections: "elections", Member, Fault, "docs/recovery.md#slow-requests-and-frequent-elections",
        /// The number of unplanned elections within the window.
        UNPLANNED_ELECTIONS = 4,
        /// The time for which an election counts.
        ELECTION_WINDOW_MINUTES = 15,
        "The leader has changed {UNPLANNED_ELECTIONS} times in {ELECTION_WINDOW_MINUTES} minutes. \
         Shutdowns, removals, priorities and `move-leader` do not count.",
        "Check the disks, CPU limits and links of the former leaders, which the status page and `kelson \
         status` list.";
    Lag: "lag", Member, Fault, "docs/sizing.md#cpu-disk-and-network",
        /// A healthy member is behind by the entries in flight.
        LAG_ENTRIES = 1000,
        "A member is {LAG_ENTRIES} entries behind.",
        "Check its disk, its CPU and its link to the leader.";
    Runaway: "runaway", Member, Varies, "docs/recovery/quota.md#a-kubernetes-resource-fills-the-quota",
        "A Kubernetes resource fills the quota. A fault if its new objects are refused, and advice if its \
         updates are only slowed.",
        "Stop the controller that writes it, for example with `kubectl scale --replicas 0`, and delete the \
         surplus objects with kubectl. Nothing else is needed. If you need them all, raise \
         --quota-backend-bytes.";
    Quota: "quota", Member, Varies, "docs/sizing.md#quota",
        /// The share that is reported, of the database's quota and of the limit of a prefix.
        QUOTA_PERCENT = 80,
        "The database uses {QUOTA_PERCENT}% of the quota. A fault once it is full.",
        "Delete the keys that you do not need and then compact, or raise --quota-backend-bytes. Puts are \
         refused at 100%.";
    SmallVolume: "small_volume", Member, Advice, "docs/sizing.md#disk-space",
        "The member's volume is too small for its quota.",
        "Enlarge the volume, or lower --quota-backend-bytes.";
    FewInodes: "few_inodes", Member, Advice, "docs/sizing.md#disk-space",
        /// A member creates a few files at a time, and its log has some dozens.
        INODES_MIN = 100,
        "A volume has fewer than {INODES_MIN} free inodes.",
        "Delete other files on that volume.";
    CompactionNearQuota: "compaction_near_quota", Member, Advice, "docs/sizing.md#quota",
        /// The time for which such a compaction is reported.
        NEAR_QUOTA_MINUTES = 60,
        "In the last {NEAR_QUOTA_MINUTES} minutes, the member discarded history because the database was \
         near its quota or short of disk space.",
        "Find the writer under \"Written most\" on the status page or with `kelson status`, or raise the \
         quota or enlarge the disk.";
    PrefixQuota: "prefix_quota", Member, Varies, "docs/recovery/quota.md#a-prefix-is-full",
        "A prefix uses {QUOTA_PERCENT}% of its limit. A fault while it is full.",
        "Stop the client that fills it and delete its keys, or raise the limit in --quota-prefix-bytes.";
    Backup: "backup", Member, Fault, "docs/backup.md#schedule-snapshots",
        /// A single late backup is not reported.
        BACKUP_INTERVALS = 2,
        "The member's scheduled backup is older than {BACKUP_INTERVALS} intervals.",
        "Search its log for \"scheduled backup failed\", and check the space in --auto-backup-dir.";
    Archive: "archive", Member, Fault, "docs/reference/buckets.md#failures-and-gaps",
        /// An idle cluster archives each minute.
        ARCHIVE_SECONDS = 300,
        "The archive is {ARCHIVE_SECONDS} s behind, or its requests fail.",
        "Check --archive-url, its credentials, their permissions and the space there.";
    PlaintextBackup: "plaintext_backup", Member, Fault, "docs/reference/buckets.md#encryption",
        "The member encrypts its data, but not its backups.",
        "Set --archive-recipient, and delete the older backups once the new ones suffice. If plaintext is \
         intended, give --allow-plaintext-backups.";
    Downgrade: "downgrade", Member, Advice, "docs/changes.md#downgrade",
        "A downgrade is enabled. It stays enabled across upgrades.",
        "Once all members run this release and are to stay on it, run `kelson downgrade cancel`.";
    PrefixRule: "prefix_rule", Member, Advice, "docs/reference/limits.md#prefix-limits",
        "A rule of `--quota-prefix-bytes` is ignored, can have no effect, or holds stray text.",
        "Correct or remove the rule.";
    UnsafeNoFsync: "unsafe_no_fsync", Member, Advice, "docs/reference/guarantees.md",
        "The member runs with `--unsafe-no-fsync`, and not under `kelson dev`.",
        "Remove the flag, unless the data is disposable.";
    SlowWatcher: "slow_watcher", Member, Advice, "docs/monitoring.md#the-status-page",
        "A watch client does not keep up.",
        "Find the client under \"Slow watchers\" on that member's status page or with `kelson status`, and \
         make it read faster or watch fewer keys.";

    Endpoint: "endpoint", Doctor, Fault, "docs/cli.md#connection-flags",
        "A given endpoint sends no report.",
        "Check that the member runs, and check --endpoints, --cacert, --cert and --user.";
    Unchecked: "unchecked", Doctor, Advice, "docs/monitoring.md",
        "A running member other than a witness cannot be queried. Its peers still report its disk and its \
         lag.",
        "Add a URL that reaches it to --endpoints, or correct its --advertise-client-urls.";
    Waiting: "waiting", Doctor, Fault, wait::LINK,
        "A member does not serve yet. The finding gives the reason, and how that member sees each peer.",
        "See its log.";
    ClusterId: "cluster_id", Doctor, Fault, "docs/by-hand.md#restore-a-snapshot",
        "The endpoints belong to different clusters, or a member that was left out of a restore still runs.",
        "Correct --endpoints. If clients use the same list, stop the members of the cluster that is not \
         wanted.";
    Split: "split", Doctor, Fault, "docs/by-hand.md#force-a-new-cluster",
        "Two parts of one cluster each have a leader, and differ in their members or their history. Or two \
         endpoints have the same member id under different names.",
        "Stop the part that is not wanted, and save a snapshot of it first: each has writes that the other \
         lacks. Then add its members to the other as new ones.";
    OtherHistory: "other_history", Doctor, Fault, "docs/recovery/member-down.md#replace-the-member",
        "A member without a leader is not listed by the others, or has another history.",
        "Stop the side that is not wanted, and add its members to the other as new ones.";
    PeerUrl: "peer_url", Doctor, Varies, "docs/by-hand.md#change-the-members",
        "A test dial fails, and the member advertises another URL than the member list has. A fault unless \
         another of its URLs works, or it is the only member.",
        "Make it reachable at the listed URL.";
    NewConnections: "new_connections", Doctor, Varies, "docs/recovery.md#members-cannot-open-new-connections",
        "A test dial fails for another reason. The severity is as for `peer_url`.",
        "Check the peer URL, the certificates, the firewall and DNS before any member restarts.";
    Leaders: "leaders", Doctor, Advice, "docs/recovery.md#find-your-problem",
        "Connected members disagree on the leader, which is normal during a change.",
        ASK_AGAIN_REMEDY;
    MemberLists: "member_lists", Doctor, Advice, "docs/by-hand.md#change-the-members",
        "Connected members disagree on the members, which is normal during a change.",
        ASK_AGAIN_REMEDY;
    FeatureLevels: "feature_levels", Doctor, Advice, "docs/changes.md#upgrade",
        "Connected members disagree on the feature level, which is normal during a change.",
        ASK_AGAIN_REMEDY;
    Quotas: "quotas", Doctor, Advice, "docs/sizing.md#quota",
        "The members differ in their quota, `--compact-near-quota` or `--quota-prefix-bytes`.",
        "Give all the same --quota-backend-bytes. The smallest among the voters stops the puts of the whole \
         cluster.";
    Encryption: "encryption", Doctor, Advice, "docs/by-hand.md#encrypt-the-data",
        "The members differ in the key that encrypts their data.",
        "Give all the same keys, unless that is intended. Each member has all the data.";
    ArchiveSettings: "archive_settings", Doctor, Advice, "docs/backup.md#turn-on-the-archive",
        "Only some of the members that can lead have `--archive-url`.",
        "Give all the same --archive-url, because a member without it cannot upload the changes when the \
         others fail. After `kubeadm join`, run `kelson cluster pull` and `kelson cluster apply`.";
    ClockSkew: "clock_skew", Doctor, Advice, "docs/reference/guarantees.md#fault-model",
        /// Source: etcd's `rafthttp/probing_status.go`.
        CLOCK_SKEW_MS_MAX = 1000,
        "Two wall clocks differ by more than {CLOCK_SKEW_MS_MAX} ms. A member is named if a majority agrees \
         on another time.",
        "Synchronize the clocks with NTP. JWTs, certificates and the archive depend on them.";
    DiskLatency: "disk_latency", Doctor, Advice, "docs/sizing.md#cpu-disk-and-network",
        /// Source: etcd's hardware guidance.
        FSYNC_MS = 10,
        "A member's median fsync takes {FSYNC_MS} ms or more.",
        "Give it an SSD of its own, or put --wal-dir on one.";
    SlowLink: "slow_link", Doctor, Advice, "docs/sizing.md#cpu-disk-and-network",
        /// Half of the default heartbeat interval.
        ROUND_TRIP_MS = 50,
        /// A witness or a learner may be far away. This is the longest that the default timers are tested
        /// with.
        DISTANT_ROUND_TRIP_MS = 350,
        "A round trip takes {ROUND_TRIP_MS} ms, or {DISTANT_ROUND_TRIP_MS} ms to a learner, a replica or a \
         witness. Lost packets can cause that too.",
        "Check the link for packet loss. If the members are far apart, move them closer, or set \
         --heartbeat-interval to about that time and --election-timeout to ten times it.";
    Compaction: "compaction", Doctor, Advice, "docs/sizing.md#compaction",
        /// The limit until the first compaction.
        NEVER_COMPACTED_REVISIONS = 100_000,
        /// The limit for a cluster in which something compacts.
        HISTORY_REVISIONS = 1_000_000,
        "{HISTORY_REVISIONS} revisions are not compacted, or {NEVER_COMPACTED_REVISIONS} in a cluster that \
         has never compacted.",
        "Set or shorten --auto-compaction-retention, unless a client such as kube-apiserver compacts.";
    CompactNearQuota: "compact_near_quota", Doctor, Advice, "docs/sizing.md#quota",
        "Kubernetes uses the cluster, and a member has `--compact-near-quota=false`, or is older than 0.12.0 \
         and lacks the flag.",
        "Start all members with --compact-near-quota.";
    Versions: "versions", Doctor, Advice, "docs/changes.md#upgrade",
        "The members run different releases, or one that is too old for this one.",
        "Finish the upgrade, one member at a time. New features wait for the last one.";
    BackupAge: "backup_age", Doctor, Advice, "docs/backup.md#schedule-snapshots",
        /// A daily backup may be an hour late.
        BACKUP_HOURS = 25,
        "No scheduled backup, archived change or sent snapshot is younger than {BACKUP_HOURS} hours. A \
         snapshot counts only until its member restarts.",
        "Set --archive-url or --auto-backup-dir, or check the job that runs `kelson snapshot save`.";
    ClientCertificate: "client_certificate", Doctor, Advice, "docs/changes.md#renew-the-certificates",
        "A client's certificate expires within {EXPIRY_DAYS} days, or has expired.",
        "Renew it. If you have, reconnect the client, which still uses the old one.";
    OpenPort: "open_port", Doctor, Advice, "docs/security.md#hardening-checklist",
        "A port beyond loopback accepts peers without a certificate, clients with neither a certificate nor \
         auth, or passwords without TLS.",
        "Use https client URLs with --trusted-ca-file, or run `kelson auth enable`.";
    OnlyWitnesses: "only_witnesses", Doctor, Fault, "docs/sites.md#operating-a-witness",
        "Every voter is a witness.",
        "Restart the members that serve clients with --advertise-client-urls in place of --witness.";
    VotingReplica: "voting_replica", Doctor, Advice, "docs/sites.md#operating-a-replica",
        "A voter runs with `--replica`.",
        "If it is meant to vote, remove the flag. Otherwise remove the member, empty its data directory, \
         and add it again with --learner.";
    MaxLearners: "max_learners", Doctor, Advice, "docs/sites.md#read-replicas",
        "Kubernetes uses the cluster, and replicas use up `--max-learners`, which `kubeadm join` needs.",
        "Raise --max-learners on all members.";
    Voters: "voters", Doctor, Advice, "docs/changes.md#add-a-member",
        "The cluster has one voter, or an even number.",
        "Run 3 or 5 voters.";
}

/// The remedy for a difference between connected members, which rarely lasts.
const ASK_AGAIN_REMEDY: &str = "Run this again. If it lasts, see the logs of the members that differ.";

/// The remedy for a NOSPACE alarm that the quota has raised. It replaces that of [`ProblemKind::Alarm`].
pub const QUOTA_ALARM_REMEDY: &str = "Delete the keys that you do not need, and then run `kelson \
    compact latest`, because only a compaction frees their space. Or raise --quota-backend-bytes. The alarm \
    clears by itself below 90% of the quota, unless an operator has raised it.";

/// The remedy for a quota that history fills. It replaces those of [`ProblemKind::Quota`] and
/// [`ProblemKind::Alarm`].
pub const HISTORY_REMEDY: &str = "Run `kelson compact latest`. No key needs to be deleted. To keep it from \
    happening again, set --compact-near-quota, or set or shorten --auto-compaction-retention.";

/// The remedy for a quota that the current keys fill, without one resource that is to blame. It replaces that
/// of [`ProblemKind::Quota`].
pub const FULL_QUOTA_REMEDY: &str = "Raise --quota-backend-bytes, or delete the keys that you do not need \
    and then compact.";

/// The page about a NOSPACE alarm. It replaces the link of [`ProblemKind::Alarm`].
pub const NOSPACE_LINK: &str = "docs/recovery/quota.md";

/// The remedy for a NOSPACE alarm that a full disk has raised. It replaces that of [`ProblemKind::Alarm`].
pub const DISK_ALARM_REMEDY: &str = "Delete other files, enlarge the disk, or delete keys and \
    then compact. The alarm clears by itself once there is space.";

/// The remedy for a bucket that protects expired files of the archive. It replaces that of
/// [`ProblemKind::Archive`].
pub const IMMUTABLE_ARCHIVE_REMEDY: &str = "Raise --archive-retention to the bucket's period of \
    immutability, or wait until the hold ends. The members delete each file once the bucket allows it.";

impl ProblemKind {
    /// Returns the kind with the label `name`, or `None` if this release does not know it.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    /// Returns the label of this kind in the JSON reports.
    pub fn name(self) -> &'static str {
        self.row().name
    }

    pub fn finder(self) -> Finder {
        self.row().finder
    }

    pub fn level(self) -> Level {
        self.row().level
    }

    /// Returns the path of the page in the manual that covers it.
    pub fn link(self) -> &'static str {
        self.row().link
    }

    /// Returns what to do about it. A finder that knows the cause gives a more specific remedy.
    pub fn remedy(self) -> &'static str {
        self.row().remedy
    }

    /// Returns the least severity of a problem of this kind.
    pub fn severity(self) -> Severity {
        match self.level() {
            Level::Advice | Level::Varies => Severity::Advice,
            Level::Fault | Level::Critical => Severity::Fault,
        }
    }

    /// Whether every problem of this kind is critical.
    pub fn is_critical(self) -> bool {
        self.level() == Level::Critical
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_a_name_of_its_own() {
        for kind in ProblemKind::ALL {
            assert_eq!(ProblemKind::named(kind.name()), Some(*kind));
        }
    }
}
