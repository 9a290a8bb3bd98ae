//! [`Check`]: the label and the page of the manual of each finding that only the doctor makes. The problems
//! that members report themselves have those in
//! [`ProblemKind`](kelson_shared::status::problem_kind::ProblemKind).
//!
//! These are faults:
//!
//! * `endpoint`: a given endpoint sends no report.
//! * `waiting`: a member does not serve yet.
//! * `cluster_id`: the endpoints belong to different clusters, or a member that was left out of a restore
//!   still runs.
//! * `split`: two parts of one cluster each have a leader, and differ in their members or their history. Or
//!   two endpoints have the same member id under different names.
//! * `other_history`: a member without a leader is not listed by the others, or has another history.
//! * `peer_url`, `new_connections`: a test dial fails, in the first case because the member advertises
//!   another URL than the member list has. Both are only advice if another of its URLs works, or if it is the
//!   only member.
//! * `only_witnesses`: every voter is a witness.
//!
//! These are advice:
//!
//! * `unchecked`: a running member other than a witness cannot be queried.
//! * `leaders`, `member_lists`, `feature_levels`: connected members disagree, which is normal during a
//!   change.
//! * `quotas`, `encryption`, `archive_settings`: the members differ in their quotas, in their key, or in
//!   whether they archive.
//! * `clock_skew`: two wall clocks differ by more than 1 s. A member is named if a majority agrees on another
//!   time.
//! * `disk_latency`, `slow_link`, `compaction`, `backup_age`: a threshold in `checks.rs` is exceeded. A
//!   snapshot counts as a backup only until its member restarts.
//! * `compact_near_quota`, `max_learners`: Kubernetes uses the cluster, and a member lacks that flag, or
//!   replicas use up the learners that `kubeadm join` needs.
//! * `versions`: the members run different releases, or one that is too old for this one.
//! * `client_certificate`: a client's certificate expires within 28 days, or has expired.
//! * `open_port`: a port beyond loopback accepts peers without a certificate, clients with neither a
//!   certificate nor auth, or passwords without TLS.
//! * `voting_replica`: a voter runs with `--replica`.
//! * `voters`: the cluster has one voter, or an even number.

use kelson_shared::status::wait;

/// A kind of finding.
#[derive(Clone, Copy)]
pub(super) struct Check {
    /// The label in the JSON output, which must not change.
    pub name: &'static str,
    /// The path of the page in the manual that covers it.
    pub link: &'static str,
}

const fn check(name: &'static str, link: &'static str) -> Check {
    Check { name, link }
}

#[rustfmt::skip]
impl Check {
    pub(super) const ENDPOINT: Self = check("endpoint", "docs/cli.md#connection-flags");
    pub(super) const UNCHECKED: Self = check("unchecked", "docs/monitoring.md");
    pub(super) const WAITING: Self = check("waiting", wait::LINK);
    pub(super) const CLUSTER_ID: Self = check("cluster_id", "docs/by-hand.md#restore-a-snapshot");
    pub(super) const SPLIT: Self = check("split", "docs/by-hand.md#force-a-new-cluster");
    pub(super) const OTHER_HISTORY: Self = check("other_history", "docs/recovery/member-down.md#replace-the-member");
    pub(super) const PEER_URL: Self = check("peer_url", "docs/by-hand.md#change-the-members");
    pub(super) const NEW_CONNECTIONS: Self = check("new_connections", "docs/recovery.md#members-cannot-open-new-connections");
    pub(super) const LEADERS: Self = check("leaders", "docs/recovery.md#find-your-problem");
    pub(super) const MEMBER_LISTS: Self = check("member_lists", "docs/by-hand.md#change-the-members");
    pub(super) const FEATURE_LEVELS: Self = check("feature_levels", "docs/changes.md#upgrade");
    pub(super) const QUOTAS: Self = check("quotas", "docs/sizing.md#quota");
    pub(super) const ENCRYPTION: Self = check("encryption", "docs/by-hand.md#encrypt-the-data");
    pub(super) const ARCHIVE_SETTINGS: Self = check("archive_settings", "docs/backup.md#turn-on-the-archive");
    pub(super) const CLOCK_SKEW: Self = check("clock_skew", "docs/reference/guarantees.md#fault-model");
    pub(super) const DISK_LATENCY: Self = check("disk_latency", "docs/sizing.md#cpu-disk-and-network");
    pub(super) const SLOW_LINK: Self = check("slow_link", "docs/sizing.md#cpu-disk-and-network");
    pub(super) const COMPACTION: Self = check("compaction", "docs/sizing.md#compaction");
    pub(super) const COMPACT_NEAR_QUOTA: Self = check("compact_near_quota", "docs/sizing.md#quota");
    pub(super) const VERSIONS: Self = check("versions", "docs/changes.md#upgrade");
    pub(super) const BACKUP_AGE: Self = check("backup_age", "docs/backup.md#schedule-snapshots");
    pub(super) const CLIENT_CERTIFICATE: Self = check("client_certificate", "docs/changes.md#renew-the-certificates");
    pub(super) const OPEN_PORT: Self = check("open_port", "docs/security.md#hardening-checklist");
    pub(super) const ONLY_WITNESSES: Self = check("only_witnesses", "docs/sites.md#operating-a-witness");
    pub(super) const VOTING_REPLICA: Self = check("voting_replica", "docs/sites.md#operating-a-replica");
    pub(super) const MAX_LEARNERS: Self = check("max_learners", "docs/sites.md#read-replicas");
    pub(super) const VOTERS: Self = check("voters", "docs/changes.md#add-a-member");
}
