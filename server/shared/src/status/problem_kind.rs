//! [`ProblemKind`]: the name, severity, remedy and link of each problem that a member reports.
//!
//! The status page, `kelson status`, `kelson doctor` and the log's warnings about volumes share this table.
//! The names are part of the JSON report, so they must not change. `docs/reference/problems.md` lists them.

use serde::{Deserialize, Serialize};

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

/// The least level of every problem of a kind. A single problem can be critical beyond that, such as a
/// certificate that has expired.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Advice,
    Fault,
    /// A fault because of which clients are refused, or a member is failing. It is listed first.
    Critical,
}

/// Declares [`ProblemKind`] from one row per kind, so that no kind can be missing from the lookup by name.
macro_rules! problem_kinds {
    ($($kind:ident: $name:literal, $level:ident, $link:literal, $remedy:literal;)*) => {
        /// A kind of problem that this release knows.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemKind {
            $($kind,)*
        }

        impl ProblemKind {
            const ALL: &[Self] = &[$(Self::$kind,)*];

            /// Returns the label of this kind in the JSON report.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }

            /// Returns what to do about it. A member sends a more specific remedy if it knows the cause.
            pub fn remedy(self) -> &'static str {
                match self {
                    $(Self::$kind => $remedy,)*
                }
            }

            /// Returns the path of the page in the manual that covers it.
            pub fn link(self) -> &'static str {
                match self {
                    $(Self::$kind => $link,)*
                }
            }

            fn level(self) -> Level {
                match self {
                    $(Self::$kind => Level::$level,)*
                }
            }
        }
    };
}

problem_kinds! {
    NoQuorum: "no_quorum", Critical, "docs/recovery.md#find-your-problem",
        "Either the others are down, or they are cut off from this member and may be serving. Check them on \
         their own machines, or run `kelson doctor` with all endpoints. Start any that are down, and keep \
         this member's data.";
    NoLeader: "no_leader", Critical, "docs/recovery.md#find-your-problem",
        "Start the members that are down, and check the peer ports between them.";
    UnableToServe: "unable_to_serve", Advice, "docs/applications.md#when-one-member-is-unhealthy",
        "Repair its links or its disk, and check the MTU between it and the leader. Meanwhile, point other \
         kinds of client at another member.";
    Alarm: "alarm", Critical, "docs/recovery/member-down.md#members-disagree",
        "Remove the cause, and then run `kelson alarm disarm`. Replace a member whose data is corrupt.";
    StalledDisk: "stalled_disk", Critical, "docs/recovery/member-down.md#replace-the-member",
        "Check the device and the kernel log, and replace the member if the disk does not recover.";
    MissingFile: "missing_file", Critical, "docs/recovery/member-down.md#files-were-deleted",
        "Do not stop the member before you have a snapshot.";
    Superseded: "superseded", Critical, "docs/sites.md#after-a-restore-of-the-voters",
        "If you need its data, run `kelson snapshot save --allow-stale` against it. Then stop it, delete its \
         data, and add it to the new cluster.";
    SlowDisk: "slow_disk", Fault, "docs/sizing.md#cpu-disk-and-network",
        "Stop other I/O on it, or move the member to a faster disk.";
    FullDisk: "full_disk", Advice, "docs/recovery/quota.md#a-disk-is-full",
        "Delete other files, compact, or enlarge the disk.";
    OneWayLink: "one_way_link", Fault, "docs/recovery.md#members-cannot-open-new-connections",
        "Check the peer URL and the certificate of the member that is dialed, and the firewall and DNS \
         between the two. The logs of both ends have the errors.";
    CannotSendEntries: "cannot_send_entries", Critical, "docs/recovery.md#slow-requests-and-frequent-elections",
        "Check the MTU between it and its followers, and any firewall or proxy that limits the size of \
         packets.";
    CannotForward: "cannot_forward", Critical, "docs/sizing.md#cpu-disk-and-network",
        "Check the MTU between the two, and any firewall or proxy that limits the size of packets.";
    NarrowLink: "narrow_link", Fault, "docs/sizing.md#cpu-disk-and-network",
        "Check its bandwidth and its packet loss.";
    Certificate: "certificate", Advice, "docs/changes.md#renew-the-certificates",
        "Renew it; that member's status names the file.";
    RefusedCertificate: "refused_certificate", Fault, "docs/security.md#certificates-from-your-own-ca",
        "Before any member restarts, install a certificate from the peers' CA, with this member's \
         addresses and for both server and client authentication. It is loaded without a restart.";
    UnloadableCertificate: "unloadable_certificate", Fault, "docs/by-hand.md#rotate-certificates",
        "Correct the files or their permissions before the member restarts. It uses the previous ones \
         meanwhile.";
    Unreachable: "unreachable", Fault, "docs/recovery/member-down.md",
        "Start it, and check its log and its peer URL. If it is lost for good, replace it.";
    QuorumAtRisk: "quorum_at_risk", Advice, "docs/recovery/member-down.md",
        "Bring the unreachable voters back before you restart or upgrade any other voter.";
    Elections: "elections", Fault, "docs/recovery.md#slow-requests-and-frequent-elections",
        "Check the disks, CPU limits and links of the former leaders, which the status page and `kelson \
         status` list.";
    Lag: "lag", Fault, "docs/sizing.md#cpu-disk-and-network",
        "Check its disk, its CPU and its link to the leader.";
    Quota: "quota", Advice, "docs/sizing.md#quota",
        "Delete the keys that you do not need and then compact, or raise --quota-backend-bytes. Puts are \
         refused at 100%.";
    SmallVolume: "small_volume", Advice, "docs/sizing.md#disk-space",
        "Enlarge the volume, or lower --quota-backend-bytes.";
    FewInodes: "few_inodes", Advice, "docs/sizing.md#disk-space",
        "Delete other files on that volume.";
    CompactionNearQuota: "compaction_near_quota", Advice, "docs/sizing.md#quota",
        "Find the writer under \"Written most\" on the status page or with `kelson status`, or raise the \
         quota or enlarge the disk.";
    PrefixQuota: "prefix_quota", Advice, "docs/recovery/quota.md#a-prefix-is-full",
        "Stop the client that fills it and delete its keys, or raise the limit in --quota-prefix-bytes.";
    Backup: "backup", Fault, "docs/backup.md#schedule-snapshots",
        "Search its log for \"scheduled backup failed\", and check the space in --auto-backup-dir.";
    Archive: "archive", Fault, "docs/reference/buckets.md#failures-and-gaps",
        "Check --archive-url, its credentials, their permissions and the space there.";
    PlaintextBackup: "plaintext_backup", Fault, "docs/reference/buckets.md#encryption",
        "Set --archive-recipient, and delete the older backups once the new ones suffice. If plaintext is \
         intended, give --allow-plaintext-backups.";
    Downgrade: "downgrade", Advice, "docs/changes.md#downgrade",
        "Once all members run this release and are to stay on it, run `kelson downgrade cancel`.";
    PrefixRule: "prefix_rule", Advice, "docs/reference/limits.md#prefix-limits",
        "Correct or remove the rule.";
    UnsafeNoFsync: "unsafe_no_fsync", Advice, "docs/reference/guarantees.md",
        "Remove the flag, unless the data is disposable.";
    SlowWatcher: "slow_watcher", Advice, "docs/monitoring.md#the-status-page",
        "Find the client under \"Slow watchers\" on that member's status page or with `kelson status`, and \
         make it read faster or watch fewer keys.";
}

/// The remedy for a NOSPACE alarm that the quota has raised. It replaces that of [`ProblemKind::Alarm`].
pub const QUOTA_ALARM_REMEDY: &str = "Delete the keys that you do not need, and then run `kelson \
    compact latest`, because only a compaction frees their space. Or raise --quota-backend-bytes. The alarm \
    clears by itself below 90% of the quota, unless an operator has raised it.";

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

    /// Returns the least severity of a problem of this kind.
    pub fn severity(self) -> Severity {
        match self.level() {
            Level::Advice => Severity::Advice,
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
    fn the_manual_lists_exactly_the_kinds_of_problem() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/problems.md"))
                .unwrap();
        let tables = page.split("\n\n").filter(|block| block.starts_with("| `kind` |"));
        let rows = tables.flat_map(|table| table.lines().skip(2));
        let first_cells = rows.map(|row| row.split('|').nth(1).unwrap());
        let mut listed: Vec<_> = first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
        let mut known: Vec<_> = ProblemKind::ALL.iter().map(|kind| kind.name()).collect();
        listed.sort_unstable();
        known.sort_unstable();
        assert_eq!(listed, known, "the column `kind` in docs/reference/problems.md");
    }
}
