//! The JSON documents of the status page, which `kelson status` reads too. `docs/internals/status-report.md`
//! describes each field.
//!
//! Every text that a client can choose is escaped by [`crate::base::key_text`]. Times are Unix milliseconds,
//! and ids are hexadecimal strings, because JavaScript's numbers cannot hold them.
//!
//! The commands of adjacent releases read each other's reports. So no field may be removed, and a new field
//! needs a default for one release.

use serde::{Deserialize, Serialize};

use crate::status::problem_kind::{ProblemKind, Severity};

/// Most members, most alarms, and most one-way links in a report.
pub const MEMBERS_MAX: usize = 64;
/// Most client URLs, and most peer URLs, of one member.
pub const URLS_MAX: usize = 4;

/// What one member knows about itself and its cluster.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Report {
    pub time_ms: u64,
    pub cluster_id: String,
    pub member_id: String,
    pub name: String,
    pub version: String,
    /// The kind of build, such as `tuned build`.
    pub build: String,
    pub etcd_version: String,
    pub uptime_seconds: u64,
    pub auth_enabled: bool,
    pub term: u64,
    pub revision: u64,
    pub compact_revision: u64,
    pub key_count: u64,
    /// `None` below feature level 4.
    pub history_id: Option<String>,
    pub feature_level: u32,
    /// The target version, while a downgrade is enabled.
    pub downgrade: Option<String>,
    pub unsafe_no_fsync: bool,
    /// `--max-learners`.
    pub max_learners: u64,
    pub problems: Vec<Problem>,
    pub members: Vec<Member>,
    pub one_way_links: Vec<Link>,
    /// The newest first.
    pub elections: Vec<Election>,
    /// The earliest expiry first.
    pub certificates: Vec<Certificate>,
    pub client_certificates: ClientCertificates,
    pub listeners: Vec<Listener>,
    /// `--initial-advertise-peer-urls`.
    pub advertised_peer_urls: Vec<String>,
    /// The test dials that have failed. `None` unless the request has asked for test dials.
    pub failed_dials: Option<Vec<FailedDial>>,
    pub alarms: Vec<Alarm>,
    pub database: Database,
    pub quotas: Quotas,
    pub backup: Backup,
    /// `None` if the member does not archive.
    pub archive: Option<Archive>,
    pub requests: Vec<Point>,
    /// Whether [`Report::hide_keys`] was applied.
    pub keys_hidden: bool,
    pub keys: Breakdown,
    pub writes: Breakdown,
    /// The Range and RangeStream calls of this member. Its bytes are those of the responses.
    #[serde(default)]
    pub reads: Breakdown,
    /// The time that `writes` and `reads` cover.
    pub writes_seconds: u64,
    pub watchers: Watchers,
    pub slow_requests: SlowRequests,
    /// `None` with `--fairness=false`.
    pub clients: Option<Clients>,
}

impl Report {
    /// Returns the name of the member `id`, or else `id`: a member may not have started, or may have been
    /// removed.
    pub fn name_of<'a>(&'a self, id: &'a str) -> &'a str {
        let named = (self.members.iter()).find(|member| member.id == id && !member.name.is_empty());
        named.map_or(id, |member| &member.name)
    }

    /// Returns the id of the leader that the member knows.
    pub fn leader_id(&self) -> Option<&str> {
        let leader = self.members.iter().find(|member| member.role == "leader");
        leader.map(|leader| leader.id.as_str())
    }

    /// Whether the reporting member is the leader.
    pub fn leads(&self) -> bool {
        self.leader_id() == Some(&self.member_id)
    }

    /// Whether `id` is among the members.
    pub fn lists(&self, id: &str) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    /// Removes all that names a key. The counts below the prefix go too, because they would let a client
    /// spell out a name.
    pub fn hide_keys(&mut self) {
        self.keys_hidden = true;
        (self.keys, self.writes, self.reads) = Default::default();
        self.database.largest_prefix = None;
        let quotas = &mut self.quotas;
        (quotas.prefix_rules, quotas.is_used_by_kubernetes) = (None, false);
        quotas.prefixes.iter_mut().for_each(|usage| usage.prefix = None);
        quotas.flawed_rules.iter_mut().for_each(|flaw| flaw.rule = None);
        for watcher in &mut self.watchers.slowest {
            watcher.range.clear();
        }
        for request in &mut self.slow_requests.recent {
            request.content.clear();
            request.error = None;
        }
    }
}

/// Something that needs an operator's attention.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Problem {
    #[serde(default)]
    pub severity: Severity,
    /// Whether it is a fault because of which clients are refused, or a member is failing.
    pub is_critical: bool,
    /// The whole message, with the remedy.
    pub text: String,
    /// The parts of `text`.
    pub parts: ProblemParts,
    /// A stable label, such as `slow_disk`.
    pub kind: String,
    /// The member at fault, if the problem is not the whole cluster's.
    pub member_id: Option<String>,
    /// What tells it from others of its kind and member, such as a prefix.
    pub subject: Option<String>,
    /// The path of the page in the manual that covers it.
    #[serde(default)]
    pub link: Option<String>,
}

impl Problem {
    /// Returns the kind, or `None` if another release has sent a label that this one does not know.
    pub fn kind(&self) -> Option<ProblemKind> {
        ProblemKind::named(&self.kind)
    }

    /// Takes the severity, the remedy and the link from the problem's kind, where it has none of its own.
    pub fn complete(mut self) -> Self {
        let kind = self.kind();
        if self.is_critical || kind.is_some_and(|kind| kind.severity() == Severity::Fault) {
            self.severity = Severity::Fault;
        }
        if let Some(kind) = kind {
            self.parts.remedy.get_or_insert_with(|| kind.remedy().to_owned());
            self.link.get_or_insert_with(|| kind.link().to_owned());
        }
        self.text = format!("{} {}", self.parts.symptom, self.remedy());
        self
    }

    /// Returns what to do about it.
    pub fn remedy(&self) -> &str {
        self.parts.remedy.as_deref().unwrap_or("See that member's log.")
    }
}

/// The message of a [`Problem`] in parts, so that a program need not parse its sentences.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ProblemParts {
    /// What is wrong.
    pub symptom: String,
    /// What to do about it.
    pub remedy: Option<String>,
    /// Whether `symptom` names the member at fault.
    pub names_member: bool,
}

/// A member, as the reporting one sees it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Member {
    pub id: String,
    pub name: String,
    /// `leader`, `follower`, `learner`, `replica` or `joining`. A replica without a recent health report
    /// counts as a learner.
    pub role: String,
    pub is_connected: bool,
    /// Why the reporting member is not connected to it.
    pub dial_error: Option<String>,
    pub version: Option<String>,
    pub applied_index: Option<u64>,
    pub lag_entries: Option<u64>,
    /// Age of the report that the three fields above come from.
    pub report_age_seconds: Option<u64>,
    pub client_urls: Vec<String>,
    pub peer_urls: Vec<String>,
    /// The median of its recent WAL fsyncs. This and the fields below are `None` without a recent health
    /// report.
    pub fsync_us: Option<u64>,
    pub stall: Option<Stall>,
    /// Of the fuller of its data and WAL file systems.
    pub disk_free_bytes: Option<u64>,
    pub disk_total_bytes: Option<u64>,
    /// From the reporting member.
    pub round_trip_us: Option<u64>,
    /// How far its wall clock is at least ahead of the reporting member's, or behind it if negative.
    pub clock_offset_ms: Option<i64>,
    /// The earliest expiry among its certificates and CAs.
    pub certificate_expiry_ms: Option<u64>,
    /// Whether it has just stepped down because large messages between it and a quorum were lost.
    pub cannot_send_entries: bool,
    /// The ids of the members whose links have just delayed its entries.
    pub narrow_links: Vec<String>,
    /// The ids of the members that its forwarded writes have just failed to reach.
    pub cannot_forward_to: Vec<String>,
    /// Its `--leader-priority`.
    pub leader_priority: u8,
    /// Whether it runs with `--witness`.
    pub is_witness: bool,
    /// Whether it runs with `--replica`, which a voter can too.
    pub has_replica_flag: bool,
}

impl Member {
    /// Whether the member gets no vote unless an operator promotes it. That includes a replica.
    pub fn is_learner(&self) -> bool {
        self.role == "learner" || self.role == "replica"
    }

    /// Whether the member counts towards the quorum.
    pub fn is_voter(&self) -> bool {
        !self.is_learner() && self.role != "joining"
    }

    /// Returns `witness` or `priority 10`, or `None` for a member with the default priority.
    pub fn preference(&self) -> Option<String> {
        match self.leader_priority {
            _ if self.is_witness => Some("witness".to_owned()),
            0 => None,
            priority => Some(format!("priority {priority}")),
        }
    }
}

/// A WAL or database that makes no progress.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Stall {
    /// `wal` or `database`.
    pub part: String,
    pub seconds: u64,
}

/// Two members of which the first can dial the second, but not the reverse.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Link {
    pub from_id: String,
    pub to_id: String,
}

/// A peer URL in the member list to which the reporting member could not open a new connection.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct FailedDial {
    /// The member that is listed with the URL.
    pub member_id: String,
    pub url: String,
    pub error: String,
}

/// An election that the reporting member has seen.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Election {
    pub time_ms: u64,
    pub term: u64,
    pub leader_id: String,
    pub former_leader_id: Option<String>,
    /// A stable label.
    pub reason: String,
    /// The reason as a phrase.
    pub text: String,
}

/// The certificate that expires first in one of the reporting member's files.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Certificate {
    /// The flag that names the file or generates it, without its dashes.
    pub flag: String,
    pub subject: String,
    pub expiry_ms: u64,
    /// The SHA-256 of each certificate that the member has loaded from that file.
    pub fingerprints: Vec<String>,
}

/// The certificates of the clients that are connected to the reporting member, or were within a day.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ClientCertificates {
    /// The earliest expiry first, and the short-lived ones last.
    pub entries: Vec<ClientCertificate>,
    /// Whether the table has had room for all of them.
    pub is_complete: bool,
}

/// One certificate of the clients at one address.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ClientCertificate {
    pub common_name: String,
    /// `None` on a Unix socket.
    pub address: Option<String>,
    pub expiry_ms: u64,
    /// Whether it was issued for 100 days or less.
    pub is_short_lived: bool,
    pub issuer: String,
    /// Its authority key identifier, in hexadecimal.
    pub issuer_key_id: Option<String>,
    pub open_connections: u64,
    /// The time since its newest connection began.
    pub connection_age_ms: u64,
}

/// A URL on which the reporting member accepts clients or peers.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Listener {
    pub url: String,
    pub is_for_peers: bool,
    /// Whether it is a loopback address or a Unix socket.
    pub is_local: bool,
    pub has_tls: bool,
    pub requires_certificate: bool,
}

/// An active alarm.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Alarm {
    pub member_id: String,
    pub alarm: String,
}

/// The size of the reporting member's database.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Database {
    pub in_use_bytes: u64,
    pub allocated_bytes: u64,
    pub quota_bytes: Option<u64>,
    pub disk_bytes: u64,
    /// The id of the key that encrypts new data.
    pub encryption_key: Option<String>,
    pub is_converting: bool,
    /// The prefix or key with the most bytes of live keys; `None` if keys are hidden.
    #[serde(default)]
    pub largest_prefix: Option<Row>,
}

/// What keeps the reporting member's database below its quota.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Quotas {
    pub compacts_near_quota: bool,
    /// The time since the member last compacted for that reason.
    pub compaction_age_seconds: Option<u64>,
    /// Whether the store has keys that only kube-apiserver writes.
    pub is_used_by_kubernetes: bool,
    /// `--quota-prefix-bytes`; `None` if keys are hidden.
    pub prefix_rules: Option<String>,
    /// The fullest first.
    pub prefixes: Vec<PrefixQuota>,
    pub flawed_rules: Vec<FlawedRule>,
}

/// A rule of `--quota-prefix-bytes` that cannot work.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct FlawedRule {
    /// The rule as it was written; `None` if keys are hidden.
    pub rule: Option<String>,
    /// The rest of a sentence whose subject is the rule.
    pub cause: String,
}

/// A prefix with a limit.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct PrefixQuota {
    /// The rule's position in the flag, from 1.
    pub rule: usize,
    /// `None` if keys are hidden.
    pub prefix: Option<String>,
    pub bytes: u64,
    pub limit_bytes: u64,
    /// Whether it refuses new keys.
    pub is_full: bool,
}

/// The reporting member's backups.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Backup {
    pub interval_seconds: Option<u64>,
    pub scheduled_time_ms: Option<u64>,
    pub scheduled_failures: u64,
    /// Whether the member encrypts its data, but not its archive or its scheduled backups.
    #[serde(default)]
    pub is_plaintext: bool,
    pub snapshot: Option<Snapshot>,
}

/// The continuous archive, as the reporting member knows it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Archive {
    pub timeline: Option<String>,
    pub newest_time_ms: Option<u64>,
    pub age_seconds: u64,
    pub queue_bytes: u64,
    pub gaps: u64,
    pub error: Option<String>,
    /// The errors of listings, bases and deletions that keep failing.
    pub upkeep_errors: Vec<String>,
}

/// A snapshot that was sent to a client.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Snapshot {
    pub time_ms: u64,
    pub revision: u64,
    pub bytes: u64,
}

/// The requests of one sampling interval. Rates are per second.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Point {
    pub time_ms: u64,
    pub reads: f64,
    pub writes: f64,
    pub others: f64,
    pub failures: f64,
    pub read_p50_us: Option<u64>,
    pub read_p99_us: Option<u64>,
    pub write_p50_us: Option<u64>,
    pub write_p99_us: Option<u64>,
}

/// The keys or the writes of a prefix, with its largest parts.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Breakdown {
    pub prefix: String,
    pub count: u64,
    pub bytes: u64,
    pub rows: Vec<Row>,
    /// The part of `count` that is in no row.
    pub other_count: u64,
    /// The part of `bytes` that is in no row.
    pub other_bytes: u64,
}

/// A longer prefix, or a single key.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Row {
    pub name: String,
    pub is_prefix: bool,
    pub count: u64,
    pub bytes: u64,
}

/// The reporting member's watchers.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Watchers {
    pub total: u64,
    pub slow: u64,
    pub slowest: Vec<Watcher>,
}

/// An unsynced watcher.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Watcher {
    pub remote: Option<String>,
    pub user: Option<String>,
    pub range: String,
    pub revisions_behind: u64,
    pub is_blocked: bool,
}

/// The reporting member's clients. The counts are those of all clients since it started.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Clients {
    pub waits: u64,
    pub refusals: u64,
    pub heaviest: Vec<Client>,
}

/// The JSON form of the member's `ClientLoad`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Client {
    pub number: u64,
    pub user: Option<String>,
    pub remote: Option<String>,
    pub load_bytes_per_second: u64,
    pub waits: u64,
    pub waited_us: u64,
    pub refusals: u64,
    pub closed_connections: u64,
}

/// The reporting member's slow requests.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct SlowRequests {
    pub threshold_us: u64,
    pub total: u64,
    pub recent: Vec<SlowRequest>,
}

/// The JSON form of the member's `SlowRequest`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct SlowRequest {
    pub time_ms: u64,
    pub took_us: u64,
    pub rpc: String,
    pub remote: Option<String>,
    pub user: Option<String>,
    pub common_name: Option<String>,
    pub content: String,
    pub request_bytes: Option<u64>,
    pub response_bytes: Option<u64>,
    pub error: Option<String>,
}

/// The body of a login. It has no `Debug`, so that the password cannot reach a log.
#[derive(Deserialize, Serialize)]
pub struct Login {
    pub name: String,
    pub password: String,
}

/// The response to a login. It has no `Debug`, so that the token cannot reach a log.
#[derive(Deserialize, Serialize)]
pub struct Session {
    /// `None` while auth is disabled.
    pub token: Option<String>,
}

/// The response to a request that failed.
#[derive(Deserialize, Serialize)]
pub struct Failure {
    pub error: String,
}

/// Returns `length` in milliseconds.
pub fn millis(length: std::time::Duration) -> u64 {
    u64::try_from(length.as_millis()).unwrap_or(u64::MAX)
}

/// Returns `length` in microseconds.
pub fn micros(length: std::time::Duration) -> u64 {
    u64::try_from(length.as_micros()).unwrap_or(u64::MAX)
}
