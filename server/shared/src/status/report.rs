//! The JSON documents of the status page, which `kelson status` reads too.
//!
//! `docs/reference/report.md` is generated from the comments of these structs, so they are written for users.
//! That page also has the requests.
//!
//! Every text that a client can choose is escaped by [`crate::base::key_text`]. Ids are hexadecimal strings,
//! because JavaScript's numbers cannot hold them.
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
    /// When the report was made.
    pub time_ms: u64,
    /// The cluster's id.
    pub cluster_id: String,
    /// The reporting member's id.
    pub member_id: String,
    /// The reporting member's name.
    pub name: String,
    /// Its release of Kelson.
    pub version: String,
    /// The kind of build, such as `tuned build`.
    pub build: String,
    /// The version of etcd's API that it serves.
    pub etcd_version: String,
    /// The time since it began to serve clients.
    pub uptime_seconds: u64,
    /// Whether auth is enabled.
    pub auth_enabled: bool,
    /// Its Raft term.
    pub term: u64,
    /// The newest revision that it has applied.
    pub revision: u64,
    /// The revision of the last compaction, or 0.
    pub compact_revision: u64,
    /// The number of live keys.
    pub key_count: u64,
    /// The random id that a restore replaces; `None` below feature level 4.
    pub history_id: Option<String>,
    /// The cluster's feature level.
    pub feature_level: u32,
    /// The target version, while a downgrade is enabled.
    pub downgrade: Option<String>,
    /// `--unsafe-no-fsync`.
    pub unsafe_no_fsync: bool,
    /// `--max-learners`.
    pub max_learners: u64,
    /// What needs attention, the most urgent first.
    pub problems: Vec<Problem>,
    /// Up to 64 members.
    pub members: Vec<Member>,
    /// Up to 64 links that work in only one direction.
    pub one_way_links: Vec<Link>,
    /// Up to 16 elections, the newest first.
    pub elections: Vec<Election>,
    /// The member's own certificates and CAs, the earliest expiry first.
    pub certificates: Vec<Certificate>,
    /// The certificates that clients have presented to it.
    pub client_certificates: ClientCertificates,
    /// Its URLs for clients and peers.
    pub listeners: Vec<Listener>,
    /// Up to 4 of its `--initial-advertise-peer-urls`.
    pub advertised_peer_urls: Vec<String>,
    /// The test dials that have failed; `None` without `dial=true`.
    pub failed_dials: Option<Vec<FailedDial>>,
    /// Up to 64 active alarms.
    pub alarms: Vec<Alarm>,
    /// The size of its database.
    pub database: Database,
    /// Its quotas.
    pub quotas: Quotas,
    /// Its scheduled backups and snapshots.
    pub backup: Backup,
    /// The continuous archive; `None` if the member does not archive.
    pub archive: Option<Archive>,
    /// Its calls of the last 10 minutes, the oldest first.
    pub requests: Vec<Point>,
    /// Whether everything that names a key is left out: the tables by prefix, the prefixes and rules of
    /// `quotas`, the ranges of watchers, and the content and error of slow requests.
    pub keys_hidden: bool,
    /// The live keys below the prefix, and the size of their newest records. Among more than 128 groups, one
    /// with less than 1% of the bytes can be missed.
    pub keys: Breakdown,
    /// An estimate of the last minute's puts and deletes, through any member.
    pub writes: Breakdown,
    /// An estimate of this member's successful reads of the last minute, by their share of the calls or of
    /// the bytes. A range counts for the prefix that all of its keys share, and a transaction for one of its
    /// ranges, chosen at random.
    #[serde(default)]
    pub reads: Breakdown,
    /// The time that `writes` and `reads` cover.
    pub writes_seconds: u64,
    /// Its watchers.
    pub watchers: Watchers,
    /// Its slow requests.
    pub slow_requests: SlowRequests,
    /// Its heaviest clients; `None` with `--fairness=false`.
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
        for runaway in &mut quotas.runaways {
            (runaway.resource, runaway.namespace) = (None, None);
        }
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
    /// `fault` or `advice`.
    #[serde(default)]
    pub severity: Severity,
    /// Whether it is a fault because of which clients are refused, or a member is failing.
    pub is_critical: bool,
    /// The whole message, with the remedy.
    pub text: String,
    /// The parts of `text`.
    pub parts: ProblemParts,
    /// The name of the problem, such as `slow_disk`.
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
    /// Its id.
    pub id: String,
    /// Its name; empty if it has never started.
    pub name: String,
    /// `leader`, `follower`, `learner`, `replica` or `joining`. A replica without a recent health report
    /// counts as a learner.
    pub role: String,
    /// Whether the reporting member is connected to it.
    pub is_connected: bool,
    /// Why the reporting member is not connected to it.
    pub dial_error: Option<String>,
    /// Its release of Kelson.
    pub version: Option<String>,
    /// The index of the newest log entry that it has applied.
    pub applied_index: Option<u64>,
    /// The number of log entries that it is behind.
    pub lag_entries: Option<u64>,
    /// The age of the report that `version`, `applied_index` and `lag_entries` come from.
    pub report_age_seconds: Option<u64>,
    /// Up to 4 of its client URLs.
    pub client_urls: Vec<String>,
    /// Where it serves the status page, if it has `--listen-client-http-urls`.
    #[serde(default)]
    pub http_url: Option<String>,
    /// Up to 4 of its peer URLs.
    pub peer_urls: Vec<String>,
    /// The median of its last 9 WAL fsyncs, which does not change without writes. Like the other figures of
    /// its disk, it is `None` without a recent health report.
    pub fsync_us: Option<u64>,
    /// Its WAL or database, if that makes no progress.
    pub stall: Option<Stall>,
    /// The free space on the fuller of its data and WAL file systems.
    pub disk_free_bytes: Option<u64>,
    /// The size of that file system.
    pub disk_total_bytes: Option<u64>,
    /// The round-trip time from the reporting member.
    pub round_trip_us: Option<u64>,
    /// How far its wall clock is at least ahead of the reporting member's, or behind it if negative.
    pub clock_offset_ms: Option<i64>,
    /// The earliest expiry among its certificates and CAs.
    pub certificate_expiry_ms: Option<u64>,
    /// Whether it has stepped down because large messages between it and a quorum were lost. That lasts for
    /// 30 s, or until large packets pass.
    pub cannot_send_entries: bool,
    /// The ids of the members whose links have just delayed its entries.
    pub narrow_links: Vec<String>,
    /// The ids of the members that its forwarded writes have failed to reach on two connections in a row. An
    /// id stays until a connection has worked for 3 s.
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
    /// The time since its last progress.
    pub seconds: u64,
}

/// Two members of which the first can dial the second, but not the reverse.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Link {
    /// The member whose dials work.
    pub from_id: String,
    /// The member whose dials fail.
    pub to_id: String,
}

/// A peer URL in the member list to which the reporting member could not open a new connection.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct FailedDial {
    /// The member that is listed with the URL.
    pub member_id: String,
    /// The peer URL.
    pub url: String,
    /// Why the dial failed.
    pub error: String,
}

/// An election that the reporting member has seen, or the last one before it started.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Election {
    /// When it happened.
    pub time_ms: u64,
    /// The new leader's term.
    pub term: u64,
    /// The new leader.
    pub leader_id: String,
    /// The last leader that the reporting member had seen.
    pub former_leader_id: Option<String>,
    /// Why the winner campaigned: `startup` (it had seen no leader), `connection_lost` (as when the leader's
    /// process dies), `leader_silent` (for an election timeout), `requested` (by an operator), `shutdown` or
    /// `removal` (of the leader), `disk_stalled` or `disk_slow` (the leader's), `partial_partition` (the
    /// winner had more links), `priority` (the winner's was higher), or `unknown` (the winner failed before
    /// it reported one).
    pub reason: String,
    /// The reason as a phrase.
    pub text: String,
}

/// The certificate that expires first in one of the reporting member's files.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Certificate {
    /// The flag that names the file or generates it, without its dashes.
    pub flag: String,
    /// The certificate's subject.
    pub subject: String,
    /// When it expires.
    pub expiry_ms: u64,
    /// The SHA-256 of up to 200 certificates that the member has loaded from that file.
    pub fingerprints: Vec<String>,
}

/// The certificates of the clients that are connected to the reporting member, or were within a day.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ClientCertificates {
    /// Up to 256, the earliest expiry first, and the short-lived ones last.
    pub entries: Vec<ClientCertificate>,
    /// Whether the table has had room for all of them.
    pub is_complete: bool,
}

/// One certificate of the clients at one address.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ClientCertificate {
    /// The certificate's common name.
    pub common_name: String,
    /// The client's IP address; `None` on a Unix socket.
    pub address: Option<String>,
    /// When the certificate expires.
    pub expiry_ms: u64,
    /// Whether it was issued for 100 days or less.
    pub is_short_lived: bool,
    /// The name of its issuer.
    pub issuer: String,
    /// Its authority key identifier, in hexadecimal.
    pub issuer_key_id: Option<String>,
    /// The number of open connections with it.
    pub open_connections: u64,
    /// The time since its newest connection began.
    pub connection_age_ms: u64,
}

/// A URL on which the reporting member accepts clients or peers.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Listener {
    /// The URL.
    pub url: String,
    /// Whether it accepts peers, and not clients.
    pub is_for_peers: bool,
    /// Whether it is a loopback address or a Unix socket.
    pub is_local: bool,
    /// Whether it uses TLS.
    pub has_tls: bool,
    /// Whether the other side must present a certificate.
    pub requires_certificate: bool,
}

/// An active alarm.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Alarm {
    /// The member for which it was raised.
    pub member_id: String,
    /// `NOSPACE` or `CORRUPT`.
    pub alarm: String,
}

/// The size of the reporting member's database.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Database {
    /// The size of the data before compression, which counts towards the quota.
    pub in_use_bytes: u64,
    /// About what `in_use_bytes` would be without any history; `None` in a report of a release before 0.12.0.
    #[serde(default)]
    pub live_bytes: Option<u64>,
    /// The larger of `in_use_bytes` and the space that the file takes.
    pub allocated_bytes: u64,
    /// The quota; `None` if it is disabled.
    pub quota_bytes: Option<u64>,
    /// The space that the database takes on the disk.
    pub disk_bytes: u64,
    /// The id of the key that encrypts new data.
    pub encryption_key: Option<String>,
    /// Whether the data is being converted to another compression or key.
    pub is_converting: bool,
    /// The prefix or key with the most bytes of live keys; `None` if keys are hidden.
    #[serde(default)]
    pub largest_prefix: Option<Row>,
}

/// What keeps the reporting member's database below its quota.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Quotas {
    /// Whether `--compact-near-quota` is on, explicitly or because of Kubernetes' data.
    pub compacts_near_quota: bool,
    /// The time since the member last compacted because space was short.
    pub compaction_age_seconds: Option<u64>,
    /// Whether the store has keys that only kube-apiserver writes.
    pub is_used_by_kubernetes: bool,
    /// `--quota-prefix-bytes`; `None` if keys are hidden.
    pub prefix_rules: Option<String>,
    /// The 20 fullest prefixes with a limit, the fullest first.
    pub prefixes: Vec<PrefixQuota>,
    /// The rules that cannot work.
    pub flawed_rules: Vec<FlawedRule>,
    /// The Kubernetes resources whose writes are refused or slowed, because they fill the quota.
    #[serde(default)]
    pub runaways: Vec<Runaway>,
}

/// A Kubernetes resource that fills the quota.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Runaway {
    /// The prefix of its keys; `None` if keys are hidden.
    pub resource: Option<String>,
    /// The namespace that has most of its growth; `None` if there is none, or keys are hidden.
    pub namespace: Option<String>,
    /// The size of its live keys.
    pub bytes: u64,
    /// Whether its new objects are refused. Otherwise its updates wait for compactions.
    pub is_refused: bool,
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
    /// The prefix; `None` if keys are hidden.
    pub prefix: Option<String>,
    /// The size of its live keys.
    pub bytes: u64,
    /// Its limit.
    pub limit_bytes: u64,
    /// Whether it has reached its limit, or lacks room for a write that it refused in the last 5 minutes.
    pub is_full: bool,
}

/// The reporting member's backups.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Backup {
    /// The time between scheduled backups; `None` without a schedule.
    pub interval_seconds: Option<u64>,
    /// When the newest scheduled backup was saved.
    pub scheduled_time_ms: Option<u64>,
    /// The number of scheduled backups that have failed.
    pub scheduled_failures: u64,
    /// Whether the member encrypts its data, but not its archive or its scheduled backups.
    #[serde(default)]
    pub is_plaintext: bool,
    /// The newest snapshot that a client has fetched since the member started.
    pub snapshot: Option<Snapshot>,
}

/// The continuous archive, as the reporting member knows it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Archive {
    /// The id of the current timeline.
    pub timeline: Option<String>,
    /// The newest time that can be restored.
    pub newest_time_ms: Option<u64>,
    /// The age of that time, or else the time since archiving began.
    pub age_seconds: u64,
    /// The size of the segments that wait for their upload.
    pub queue_bytes: u64,
    /// The number of gaps that this member has closed with a base.
    pub gaps: u64,
    /// The last failure since `newest_time_ms` advanced.
    pub error: Option<String>,
    /// The errors of listings, bases and deletions that keep failing.
    pub upkeep_errors: Vec<String>,
}

/// A snapshot that was sent to a client.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Snapshot {
    /// When it was complete.
    pub time_ms: u64,
    /// Its revision.
    pub revision: u64,
    /// Its size.
    pub bytes: u64,
}

/// The requests of one sampling interval. Rates are per second.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Point {
    /// When the interval ended.
    pub time_ms: u64,
    /// The rate of Range and RangeStream calls, and of read-only transactions.
    pub reads: f64,
    /// The rate of Put and DeleteRange calls, and of other transactions.
    pub writes: f64,
    /// The rate of all other calls.
    pub others: f64,
    /// The rate of calls that failed or were cancelled.
    pub failures: f64,
    /// The median latency of reads. A latency ends when the response begins, and is accurate to 13%.
    pub read_p50_us: Option<u64>,
    /// The 99th percentile of the latency of reads.
    pub read_p99_us: Option<u64>,
    /// The median latency of writes.
    pub write_p50_us: Option<u64>,
    /// The 99th percentile of the latency of writes.
    pub write_p99_us: Option<u64>,
}

/// The keys, the writes or the reads of a prefix, with its largest parts.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Breakdown {
    /// The prefix.
    pub prefix: String,
    /// The number of its keys, writes or reads.
    pub count: u64,
    /// Their size.
    pub bytes: u64,
    /// Its largest parts. A part with 90% of the total may be replaced by its own parts.
    pub rows: Vec<Row>,
    /// The part of `count` that is in no row.
    pub other_count: u64,
    /// The part of `bytes` that is in no row.
    pub other_bytes: u64,
}

/// A longer prefix, or a single key.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Row {
    /// The prefix or the key.
    pub name: String,
    /// Whether `name` is a prefix.
    pub is_prefix: bool,
    /// The number of its keys, writes or reads.
    pub count: u64,
    /// Their size.
    pub bytes: u64,
}

/// The reporting member's watchers.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Watchers {
    /// The number of watchers.
    pub total: u64,
    /// The number of those that are catching up on history.
    pub slow: u64,
    /// The 10 that are furthest behind.
    pub slowest: Vec<Watcher>,
}

/// An unsynced watcher.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Watcher {
    /// The client's address; `None` on a Unix socket.
    pub remote: Option<String>,
    /// The user whose permissions it has.
    pub user: Option<String>,
    /// The keys that it watches.
    pub range: String,
    /// The number of revisions that it has yet to catch up on.
    pub revisions_behind: u64,
    /// Whether its client does not read fast enough.
    pub is_blocked: bool,
}

/// The reporting member's clients. The counts are those of all clients since it started.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Clients {
    /// How often a request has waited in a queue.
    pub waits: u64,
    /// The number of requests that were refused because of overload.
    pub refusals: u64,
    /// The 10 clients with the highest load.
    pub heaviest: Vec<Client>,
}

/// One of the heaviest clients.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Client {
    /// A number that identifies the client within this process.
    pub number: u64,
    /// Its user, or the common name of its certificate. A stream counts for the user that opened it.
    pub user: Option<String>,
    /// The address of its newest connection.
    pub remote: Option<String>,
    /// The bytes of its writes and responses per second, over the last 30 to 60 s.
    pub load_bytes_per_second: u64,
    /// How often its requests have waited in a queue.
    pub waits: u64,
    /// For how long they have waited in total.
    pub waited_us: u64,
    /// The number of its requests that were refused because of overload.
    pub refusals: u64,
    /// The number of its connections that were closed for not reading their responses.
    pub closed_connections: u64,
}

/// The reporting member's slow requests.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct SlowRequests {
    /// `--warning-unary-request-duration`.
    pub threshold_us: u64,
    /// The number of slower requests since the member started.
    pub total: u64,
    /// The last 20, the newest first. Lock and Campaign are left out, because they wait by design.
    pub recent: Vec<SlowRequest>,
}

/// A request that took longer than the threshold.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct SlowRequest {
    /// When it ended.
    pub time_ms: u64,
    /// The time until its response began.
    pub took_us: u64,
    /// Its gRPC path.
    pub rpc: String,
    /// The client's address; `None` on a Unix socket.
    pub remote: Option<String>,
    /// The verified user.
    pub user: Option<String>,
    /// The common name of the client's certificate.
    pub common_name: Option<String>,
    /// The keys and ranges that it names, with their options. Keys are cut after 256 bytes.
    pub content: String,
    /// The size of the request; `None` if it may hold a password.
    pub request_bytes: Option<u64>,
    /// The size of the response; `None` for a stream or a failure.
    pub response_bytes: Option<u64>,
    /// Why it failed.
    pub error: Option<String>,
}

/// The body of a login.
// It has no `Debug`, so that the password cannot reach a log.
#[derive(Deserialize, Serialize)]
pub struct Login {
    /// The user.
    pub name: String,
    /// The user's password.
    pub password: String,
}

/// The response to a login.
// It has no `Debug`, so that the token cannot reach a log.
#[derive(Deserialize, Serialize)]
pub struct Session {
    /// The value for the header `token` or `Authorization`; `None` while auth is disabled.
    pub token: Option<String>,
}

/// The response to a request that failed. The status 503 of a member that does not serve yet also has
/// `reason`, `remedy` and `link`.
#[derive(Deserialize, Serialize)]
pub struct Failure {
    /// What went wrong.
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
