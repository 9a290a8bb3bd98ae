//! [`ProblemKind`]: the name, severity and remedy of each problem that a member reports.
//!
//! The status page, `kelson doctor` and the log's warnings about volumes share this table. The names are part
//! of the JSON report, so they must not change. `docs/status.md` lists them.

/// How serious every problem of a kind is at least. A single problem can be critical beyond that, such as a
/// certificate that has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// A warning in the report, and advice from the doctor.
    Advice,
    /// A warning in the report, and a fault for the doctor.
    Fault,
    /// Critical in the report, and a fault for the doctor.
    Critical,
}

/// What an operator should do about a kind of problem.
#[derive(Clone, Copy)]
enum Remedy {
    /// The member sends this text in its report.
    Reported(&'static str),
    /// The doctor adds this text to the symptom in the report.
    OfDoctor(&'static str),
    /// The text depends on the members or files involved, so the code that finds the problem writes it.
    ByCase,
}

/// Declares [`ProblemKind`] from one row per kind, so that no kind can be missing from the lookup by name.
macro_rules! problem_kinds {
    ($($kind:ident: $name:literal, $severity:ident, $remedy:ident $(($text:literal))?;)*) => {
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

            /// Returns the least severity of a problem of this kind.
            pub fn severity(self) -> Severity {
                match self {
                    $(Self::$kind => Severity::$severity,)*
                }
            }

            fn remedy(self) -> Remedy {
                match self {
                    $(Self::$kind => Remedy::$remedy $(($text))?,)*
                }
            }
        }
    };
}

problem_kinds! {
    UnableToServe: "unable_to_serve", Advice, ByCase;
    NoLeader: "no_leader", Critical, ByCase;
    Alarm: "alarm", Critical, OfDoctor(
        "Remove the cause, and then run `kelson alarm disarm`. Replace a member whose data is corrupt."
    );
    StalledDisk: "stalled_disk", Critical, Reported(
        "Check the device and the kernel log, and replace the member if the disk does not recover."
    );
    MissingFile: "missing_file", Critical, Reported(
        "Do not stop the member before you have a snapshot; see docs/recovery/deleted-files.md."
    );
    SlowDisk: "slow_disk", Fault, Reported(
        "Stop other I/O on it, or move the member to a faster disk."
    );
    FullDisk: "full_disk", Advice, Reported(
        "Delete other files, compact, or enlarge the disk."
    );
    OneWayLink: "one_way_link", Fault, ByCase;
    CannotSendEntries: "cannot_send_entries", Critical, Reported(
        "Check the MTU between it and its followers, and any firewall or proxy that limits the size of \
         packets."
    );
    CannotForward: "cannot_forward", Critical, Reported(
        "Check the MTU between the two, and any firewall or proxy that limits the size of packets."
    );
    NarrowLink: "narrow_link", Fault, Reported(
        "Check its bandwidth and its packet loss."
    );
    Certificate: "certificate", Advice, ByCase;
    RefusedCertificate: "refused_certificate", Fault, Reported(
        "Before any member restarts, install a certificate from the peers' CA, with this member's \
         addresses and for both server and client authentication. It is loaded without a restart."
    );
    UnloadableCertificate: "unloadable_certificate", Fault, Reported(
        "Correct the files or their permissions before the member restarts. It uses the previous ones \
         meanwhile."
    );
    Unreachable: "unreachable", Fault, ByCase;
    QuorumAtRisk: "quorum_at_risk", Advice, Reported(
        "Bring the unreachable voters back before you restart or upgrade any other voter."
    );
    Lag: "lag", Fault, OfDoctor(
        "Check its disk, its CPU and its link to the leader."
    );
    Quota: "quota", Advice, OfDoctor(
        "Compact, delete keys, or raise --quota-backend-bytes. Puts are refused at 100%."
    );
    SmallVolume: "small_volume", Advice, Reported(
        "Enlarge the volume, or lower --quota-backend-bytes."
    );
    FewInodes: "few_inodes", Advice, Reported(
        "Delete other files on that volume."
    );
    CompactionNearQuota: "compaction_near_quota", Advice, Reported(
        "Find the writer under \"Written most\" on the status page or with `kelson status`, or raise the \
         quota or enlarge the disk."
    );
    PrefixQuota: "prefix_quota", Advice, OfDoctor(
        "Stop the client that fills it and delete its keys, or raise the limit in --quota-prefix-bytes."
    );
    Backup: "backup", Fault, OfDoctor(
        "Search its log for \"scheduled backup failed\", and check the space in --auto-backup-dir."
    );
    Archive: "archive", Fault, OfDoctor(
        "Check --archive-url, its credentials, their permissions and the space there."
    );
    PlaintextBackup: "plaintext_backup", Fault, Reported(
        "Set --archive-recipient, and delete the older backups once the new ones suffice; see \
         docs/backup.md#encrypted-backups. If plaintext is intended, give --allow-plaintext-backups."
    );
    Downgrade: "downgrade", Advice, Reported(
        "Once all members run this release and are to stay on it, run `kelson downgrade cancel`."
    );
    PrefixRule: "prefix_rule", Advice, Reported(
        "Correct or remove the rule; see docs/operations.md#limit-a-prefix."
    );
    UnsafeNoFsync: "unsafe_no_fsync", Advice, Reported(
        "Remove the flag, unless the data is disposable."
    );
    SlowWatcher: "slow_watcher", Advice, OfDoctor(
        "Find the client with `kelson status`, and make it read faster or watch fewer keys."
    );
}

/// The doctor's remedy for a NOSPACE alarm that the quota has raised. It replaces that of
/// [`ProblemKind::Alarm`].
pub const QUOTA_ALARM_REMEDY: &str = "Delete keys and compact; see docs/recovery/quota.md. \
    With --compact-near-quota, the leader discards history by itself.";

/// The remedy for a bucket that protects expired files of the archive. It replaces that of
/// [`ProblemKind::Archive`].
pub(crate) const IMMUTABLE_ARCHIVE_REMEDY: &str = "Raise --archive-retention to the bucket's period of \
    immutability, or wait until the hold ends. The members delete each file once the bucket allows it.";

impl ProblemKind {
    /// Returns the kind with the label `name`, or `None` if this release does not know it.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    /// Returns the remedy that a member sends with every problem of this kind.
    pub(crate) fn reported_remedy(self) -> Option<&'static str> {
        match self.remedy() {
            Remedy::Reported(text) => Some(text),
            Remedy::OfDoctor(_) | Remedy::ByCase => None,
        }
    }

    /// Returns the remedy that the doctor adds to a problem of this kind.
    pub fn doctors_remedy(self) -> Option<&'static str> {
        match self.remedy() {
            Remedy::OfDoctor(text) => Some(text),
            Remedy::Reported(_) | Remedy::ByCase => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_exactly_the_kinds_of_problem() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/status.md")).unwrap();
        let tables = page.split("\n\n").filter(|block| block.starts_with("| `kind` |"));
        let rows = tables.flat_map(|table| table.lines().skip(2));
        let first_cells = rows.map(|row| row.split('|').nth(1).unwrap());
        let mut listed: Vec<_> = first_cells
            .flat_map(|cell| cell.split('`').skip(1).step_by(2))
            .collect();
        let mut known: Vec<_> = ProblemKind::ALL.iter().map(|kind| kind.name()).collect();
        listed.sort_unstable();
        known.sort_unstable();
        assert_eq!(listed, known, "the column `kind` in docs/status.md");
    }
}
