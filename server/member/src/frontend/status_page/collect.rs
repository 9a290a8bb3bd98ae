//! Builds a [`Report`] from this member's own state. It sends no request to a peer, so it works without a
//! quorum, and its cost does not depend on the number of keys or watchers.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::Ordering;

use kelson_archive::member::Task;
use kelson_raft::health::{DiskPart, Election, MemberHealth};
use kelson_raft::node::{Node, NodeStatus, PeerView};
use kelson_shared::base::clock::wall_time;
use kelson_shared::base::key_text;
use kelson_shared::base::key_text::{bounded, readable};
use kelson_shared::base::version::{KELSON_BUILD, KELSON_VERSION, SERVER_VERSION};
use kelson_shared::config;
use kelson_shared::config::Config;
use kelson_shared::config::prefix_rules::Flaw;
use kelson_shared::config::urls::Url;
use kelson_shared::status::problem_kind::ProblemKind;
use kelson_shared::status::report;
use kelson_shared::status::report::{MEMBERS_MAX, Report, URLS_MAX, micros, millis};
use kelson_shared::tls::clients::{Client, Usage};
use kelson_shared::tls::{Certificates, Expiry};
use kelson_storage::command::AlarmKind;

use super::breakdown::{Weight, breakdown};
use super::history::History;
use super::{problems, quorum, restart, samples};
use crate::api::activity::SlowRequest;
use crate::api::services::{Member, downgrade, near_quota, reserve};
use crate::rpc::fairness::ClientLoad;
use crate::watch::SlowWatcher;

/// Most rows of keys by prefix.
const KEY_ROWS_MAX: usize = 30;
/// Most rows of writes, and of reads, by prefix. The samples are too small to rank more.
const SAMPLED_ROWS_MAX: usize = 10;
/// Most prefixes with a limit in a report.
const PREFIX_QUOTAS_MAX: usize = 20;

/// What a report tells of the member's configuration.
pub(super) struct Settings {
    listeners: Vec<report::Listener>,
    /// `--initial-advertise-peer-urls`.
    pub(super) advertised_peer_urls: Vec<String>,
    unsafe_no_fsync: bool,
    is_throwaway: bool,
    max_learners: u64,
    flawed_rules: Vec<report::FlawedRule>,
}

impl Settings {
    pub(super) fn of(config: &config::Config) -> Self {
        let flawed =
            |flaw: &Flaw| report::FlawedRule { rule: Some(flaw.rule.clone()), cause: flaw.cause.clone() };
        Self {
            listeners: listeners(config),
            advertised_peer_urls: (config.cluster.advertise_peer_urls.iter()).map(Url::to_string).collect(),
            unsafe_no_fsync: config.unsafe_no_fsync,
            is_throwaway: config.is_throwaway,
            max_learners: config.membership.max_learners,
            flawed_rules: config.quotas.flawed_rules.iter().map(flawed).collect(),
        }
    }
}

/// Returns the report, with the keys, the writes and the reads below `prefix`. Without `shows_keys`, it names
/// no key.
pub(super) async fn report(
    context: &Member,
    history: &History,
    certificates: &Certificates,
    settings: &Settings,
    prefix: &[u8],
    shows_keys: bool,
) -> Report {
    let slowest = context.watch_hub.slowest().await;
    let watchers = context.watch_hub.counts();
    let (reader, status) = (context.reader(), context.node.status());
    let (view, size) = (reader.view(), reader.size());
    let storage = context.node.storage_status();
    let sample = history.keys();
    let keys_below = |prefix| breakdown(prefix, KEY_ROWS_MAX, Weight::Bytes, |prefix| view.usage(prefix));
    let keys = keys_below(prefix);
    let largest_prefix = match prefix {
        [] => keys.rows.first().cloned(),
        _ => keys_below(&[]).rows.into_iter().next(),
    };
    let peers = context.node.peer_view();
    let slow = context.activity.slow_requests();
    let (members, member_id) = (members(context, &status, &peers), format!("{:x}", status.id));
    let own = members.iter().find(|member| member.id == member_id);
    let mut report = Report {
        time_ms: millis(wall_time()),
        cluster_id: format!("{:x}", context.node.cluster_id()),
        name: own.map(|own| own.name.clone()).unwrap_or_default(),
        member_id,
        version: KELSON_VERSION.to_owned(),
        build: KELSON_BUILD.to_owned(),
        etcd_version: SERVER_VERSION.to_owned(),
        uptime_seconds: history.began.elapsed().as_secs(),
        auth_enabled: reader.is_auth_enabled(),
        term: status.term,
        revision: view.revision(),
        compact_revision: reader.compacted().unwrap_or(0),
        key_count: view.key_count(),
        history_id: reader.history_id().map(|history| format!("{:x}", history.id())),
        feature_level: reader.feature_level().number(),
        downgrade: downgrade::target_version(reader).map(str::to_owned),
        unsafe_no_fsync: settings.unsafe_no_fsync,
        max_learners: settings.max_learners,
        problems: Vec::new(),
        members,
        one_way_links: one_way_links(&context.node),
        elections: context.node.elections().iter().rev().filter_map(election).collect(),
        certificates: certificates.expiries().iter().map(certificate).collect(),
        client_certificates: client_certificates(certificates),
        listeners: settings.listeners.clone(),
        advertised_peer_urls: settings.advertised_peer_urls.iter().take(URLS_MAX).map(bounded).collect(),
        failed_dials: None,
        alarms: reader.alarms().into_iter().take(MEMBERS_MAX).map(alarm).collect(),
        database: report::Database {
            in_use_bytes: size.in_use,
            live_bytes: Some(*reader.live_in_use().end()),
            allocated_bytes: size.allocated,
            quota_bytes: context.limits.quota_bytes(),
            disk_bytes: storage.disk_bytes,
            encryption_key: storage.key.map(|key| key.to_string()),
            is_converting: storage.is_converting,
            largest_prefix,
        },
        quotas: quotas(context, settings),
        backup: backup(context),
        archive: archive(context),
        requests: history.points(),
        keys_hidden: false,
        keys,
        writes: breakdown(prefix, SAMPLED_ROWS_MAX, Weight::Count, |prefix| {
            samples::usage(&sample.writes, prefix)
        }),
        reads: breakdown(prefix, SAMPLED_ROWS_MAX, Weight::Either, |prefix| {
            samples::usage(&sample.reads, prefix)
        }),
        writes_seconds: sample.length.as_secs(),
        watchers: report::Watchers {
            total: watchers.watchers,
            // The counts are from the hub's previous slice of work.
            slow: watchers.slow_watchers.max(slowest.len() as u64),
            slowest: slowest.into_iter().map(watcher).collect(),
        },
        slow_requests: report::SlowRequests {
            threshold_us: micros(context.limits.warning_unary_request_duration),
            total: slow.total,
            recent: slow.recent.into_iter().map(slow_request).collect(),
        },
        clients: clients(context),
    };
    // First, so that no problem quotes a key either.
    if !shows_keys {
        report.hide_keys();
    }
    report.problems = problems::find(&report, status.leader != 0);
    problems::add_local(context, &mut report);
    let of_quorum = quorum::problems(context, &report.member_id, peers.reach());
    report.problems.extend(of_quorum);
    for flaw in certificates.flaws() {
        report.problems.push(restart::problem(&flaw, &report.member_id));
    }
    if settings.is_throwaway {
        // The user has not set that flag, and the data is deleted anyway.
        report.problems.retain(|problem| problem.kind() != Some(ProblemKind::UnsafeNoFsync));
    }
    problems::sort(&mut report.problems);
    report
}

/// Returns where others find the page of a member with these `--listen-client-http-urls`, which etcd's API
/// has no way to advertise. A wildcard address stands for the host of the `advertised` client URL.
pub(super) fn http_url(listening: &[Url], advertised: &[Url]) -> Option<String> {
    let address = |url: &Url| url.host().parse::<IpAddr>().ok();
    let is_loopback =
        |url: &&Url| url.host() == "localhost" || address(url).is_some_and(|it| it.is_loopback());
    let url = listening.iter().filter(|url| url.is_tcp()).min_by_key(is_loopback)?;
    if !address(url).is_some_and(|it| it.is_unspecified()) {
        return Some(url.to_string());
    }
    let (host, _) = advertised.iter().find(|url| url.is_tcp())?.authority().rsplit_once(':')?;
    Some(format!("{}://{host}:{}", url.scheme().name(), url.port()))
}

/// Returns the listeners through which keys can be read or changed.
fn listeners(config: &Config) -> Vec<report::Listener> {
    let listener = |url: &Url, is_for_peers| {
        let tls = if is_for_peers { &config.security.peer } else { &config.security.client };
        let is_loopback = url.host().parse().is_ok_and(|address: IpAddr| address.is_loopback());
        report::Listener {
            url: bounded(url.as_str()),
            is_for_peers,
            is_local: !url.is_tcp() || is_loopback || url.host() == "localhost",
            has_tls: url.is_tls(),
            requires_certificate: url.is_tls() && tls.trusted_ca_file.is_some(),
        }
    };
    let gateway = if config.http.gateway { &config.listen.client_http[..] } else { &[] };
    let clients = config.listen.client.iter().chain(gateway).map(|url| listener(url, false));
    clients.chain(config.listen.peer.iter().map(|url| listener(url, true))).collect()
}

fn members(context: &Member, status: &NodeStatus, peers: &PeerView) -> Vec<report::Member> {
    let node = &context.node;
    let urls = |urls: &[String]| urls.iter().take(URLS_MAX).map(bounded).collect();
    let mut members = Vec::new();
    for view in peers.members.iter().take(MEMBERS_MAX) {
        let record = &view.record;
        let health = node.health(record.id);
        let has_replica_flag = health.as_ref().is_some_and(|health| health.has_replica_flag);
        let role = match record.id {
            id if id == status.leader => "leader",
            _ if view.is_joining => "joining",
            _ if record.is_learner && has_replica_flag => "replica",
            _ if record.is_learner => "learner",
            _ => "follower",
        };
        let mut member = report::Member {
            id: format!("{:x}", record.id),
            name: readable(&bounded(&record.name)),
            role: role.to_owned(),
            is_connected: view.is_connected,
            is_witness: !record.name.is_empty() && record.client_urls.is_empty(),
            has_replica_flag,
            lag_entries: node.lag_entries(record.id),
            client_urls: urls(&record.client_urls),
            peer_urls: urls(&record.peer_urls),
            clock_offset_ms: context.authenticator.time_exchange.offset_ms(record.id),
            ..report::Member::default()
        };
        if view.is_self {
            member.version = Some(KELSON_VERSION.to_owned());
            member.applied_index = Some(status.applied);
            member.report_age_seconds = Some(0);
            member.clock_offset_ms = Some(0);
        } else if let Some(peer) = &view.status {
            member.version = Some(bounded(&peer.release));
            member.applied_index = Some(peer.applied);
            member.report_age_seconds = Some(peer.at.elapsed().as_secs());
        }
        if !member.is_connected {
            member.dial_error = node.dial_error(record.id).as_ref().map(bounded);
        }
        if let Some(health) = health {
            add_health(&mut member, &health);
        }
        members.push(member);
    }
    members.sort_by(|one, other| one.name.cmp(&other.name));
    members
}

fn add_health(member: &mut report::Member, health: &MemberHealth) {
    let priority = u8::try_from(health.leader_priority.number());
    member.leader_priority = priority.unwrap_or(0);
    // A restored member has no client URL until it has published one, so its own report decides.
    member.is_witness &= priority.is_err();
    member.http_url = health.http_url.as_ref().map(bounded);
    member.fsync_us = health.fsync.map(micros);
    member.stall = health.stall.as_ref().map(|stall| report::Stall {
        part: if stall.part == DiskPart::Wal { "wal" } else { "database" }.to_owned(),
        seconds: stall.duration.as_secs(),
    });
    let space = health.space;
    member.disk_free_bytes = space.map(|space| space.free_bytes);
    member.disk_total_bytes = space.map(|space| space.total_bytes);
    member.round_trip_us = health.round_trip.map(micros);
    member.certificate_expiry_ms = health.certificate_expiry.map(unix_millis);
    member.cannot_send_entries = health.cannot_send_entries;
    member.cannot_forward_to = health.cannot_forward_to.iter().map(|id| format!("{id:x}")).collect();
    member.narrow_links = health.narrow_links.iter().map(|id| format!("{id:x}")).collect();
}

/// Returns each link once, although both of its ends may report it.
fn one_way_links(node: &Node) -> Vec<report::Link> {
    let reports = node.members().into_iter().filter_map(|member| node.health(member.id));
    let links = reports.flat_map(|health| health.one_way_links);
    let links: BTreeSet<_> = links.map(|link| (link.from, link.to)).collect();
    let link = |(from, to)| report::Link { from_id: format!("{from:x}"), to_id: format!("{to:x}") };
    links.into_iter().take(MEMBERS_MAX).map(link).collect()
}

/// Leaves out an election whose time is unknown, which would otherwise seem to be that of the member's start.
fn election(election: &Election) -> Option<report::Election> {
    election.is_dated.then(|| report::Election {
        time_ms: millis(wall_time().saturating_sub(election.at.elapsed())),
        term: election.term,
        leader_id: format!("{:x}", election.leader),
        former_leader_id: (election.former_leader != 0).then(|| format!("{:x}", election.former_leader)),
        reason: election.reason.name().to_owned(),
        text: election.reason.to_string(),
    })
}

fn certificate(expiry: &Expiry) -> report::Certificate {
    report::Certificate {
        flag: expiry.flag.to_owned(),
        subject: bounded(&expiry.subject),
        expiry_ms: unix_millis(expiry.not_after),
        fingerprints: expiry.fingerprints.clone(),
    }
}

fn client_certificates(certificates: &Certificates) -> report::ClientCertificates {
    let (entries, is_complete) = certificates.clients.list();
    let entry = |(Client { certificate, address }, usage): (Client, Usage)| report::ClientCertificate {
        common_name: certificate.common_name,
        address: address.map(|address| address.to_string()),
        expiry_ms: unix_millis(certificate.not_after),
        is_short_lived: certificate.is_short_lived,
        issuer: certificate.issuer,
        issuer_key_id: certificate.issuer_key_id,
        open_connections: usage.open_connections as u64,
        connection_age_ms: millis(usage.connected.elapsed()),
    };
    report::ClientCertificates { entries: entries.into_iter().map(entry).collect(), is_complete }
}

/// Converts Unix seconds to milliseconds. A time before 1970 becomes 0.
fn unix_millis(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)
}

fn alarm((member, kind): (u64, AlarmKind)) -> report::Alarm {
    let alarm = match kind {
        AlarmKind::None => "NONE",
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    };
    report::Alarm { member_id: format!("{member:x}"), alarm: alarm.to_owned() }
}

fn quotas(context: &Member, settings: &Settings) -> report::Quotas {
    let (reader, by_prefix) = (context.reader(), context.prefix_quotas.get());
    let usage = by_prefix.map(|quotas| quotas.usage(reader)).unwrap_or_default();
    let prefixes = usage.into_iter().take(PREFIX_QUOTAS_MAX).map(|usage| report::PrefixQuota {
        rule: usage.rule + 1,
        prefix: Some(readable(&key_text::escape(&usage.prefix))),
        bytes: usage.bytes,
        limit_bytes: usage.limit_bytes,
        is_full: usage.is_full,
    });
    let runaways = context.reserve.runaways(by_prefix.map(AsRef::as_ref));
    let runaways = runaways.into_iter().map(|runaway| report::Runaway {
        resource: Some(readable(&bounded(&runaway.resource))),
        namespace: runaway.namespace.map(|namespace| readable(&bounded(&namespace))),
        bytes: runaway.bytes,
        is_refused: runaway.is_refused,
    });
    report::Quotas {
        runaways: runaways.collect(),
        compacts_near_quota: near_quota::is_on(context),
        compaction_age_seconds: context.near_quota.age().map(|age| age.as_secs()),
        is_used_by_kubernetes: reserve::has_kubernetes_data(reader),
        prefix_rules: Some(by_prefix.map(|quotas| quotas.rules.to_string()).unwrap_or_default()),
        prefixes: prefixes.collect(),
        flawed_rules: settings.flawed_rules.clone(),
    }
}

fn backup(context: &Member) -> report::Backup {
    let scheduled = &context.backups;
    let [interval, time] = [&scheduled.interval_seconds, &scheduled.last_success]
        .map(|seconds| Some(seconds.load(Ordering::Relaxed)).filter(|seconds| *seconds > 0));
    report::Backup {
        interval_seconds: interval,
        scheduled_time_ms: time.map(|seconds| seconds * 1000),
        is_plaintext: scheduled.is_plaintext.load(Ordering::Relaxed),
        scheduled_failures: scheduled.failures.load(Ordering::Relaxed),
        snapshot: context.activity.last_snapshot().map(|sent| report::Snapshot {
            time_ms: millis(sent.at),
            revision: sent.revision,
            bytes: sent.bytes,
        }),
    }
}

fn archive(context: &Member) -> Option<report::Archive> {
    let metrics = &context.archive;
    Some(report::Archive {
        age_seconds: metrics.age(wall_time())?.as_secs(),
        timeline: context.reader().timeline().map(|timeline| kelson_archive::name::directory(timeline.id)),
        newest_time_ms: metrics.newest_ms(),
        queue_bytes: metrics.queue_bytes.load(Ordering::Relaxed),
        gaps: metrics.gaps.load(Ordering::Relaxed),
        error: metrics.error(),
        upkeep_errors: Task::UPKEEP.iter().filter_map(|(task, _)| metrics.lasting_error(*task)).collect(),
    })
}

fn clients(context: &Member) -> Option<report::Clients> {
    let usage = context.fairness.usage();
    let client = |client: ClientLoad| report::Client {
        number: client.number,
        user: client.name.as_deref().map(readable),
        remote: client.address.map(|address| address.to_string()),
        load_bytes_per_second: client.load_bytes_per_second,
        waits: client.counts.waits,
        waited_us: micros(client.counts.waited),
        refusals: client.counts.refusals,
        closed_connections: client.counts.evictions,
    };
    usage.is_enabled.then(|| report::Clients {
        waits: usage.total.waits,
        refusals: usage.total.refusals,
        heaviest: usage.heaviest.into_iter().map(client).collect(),
    })
}

fn watcher(watcher: SlowWatcher) -> report::Watcher {
    report::Watcher {
        remote: watcher.remote.map(|address| address.to_string()),
        user: watcher.user.as_deref().map(|user| readable(&bounded(user))),
        range: readable(&key_text::range(&watcher.key, &watcher.range_end)),
        revisions_behind: watcher.revisions_behind,
        is_blocked: watcher.is_blocked,
    }
}

fn slow_request(request: SlowRequest) -> report::SlowRequest {
    report::SlowRequest {
        time_ms: millis(request.at),
        took_us: micros(request.took),
        rpc: request.rpc.to_owned(),
        remote: request.remote.map(|address| address.to_string()),
        user: request.user.as_deref().map(readable),
        common_name: request.common_name.as_deref().map(readable),
        content: readable(&request.content),
        request_bytes: request.request_bytes.map(|bytes| bytes as u64),
        response_bytes: request.response_bytes.map(|bytes| bytes as u64),
        error: request.error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_http_url_is_one_that_other_hosts_can_reach() {
        let urls = |list| Url::parse_list(list).unwrap();
        for (listening, advertised, expected) in [
            ("http://127.0.0.1:1,https://10.0.0.1:2", "http://m1:3", Some("https://10.0.0.1:2")),
            ("http://0.0.0.0:1", "https://m1:3", Some("http://m1:1")),
            ("http://[::]:1", "http://[fd00::1]:3", Some("http://[fd00::1]:1")),
            ("unix://socket:1", "http://m1:3", None),
        ] {
            assert_eq!(http_url(&urls(listening), &urls(advertised)).as_deref(), expected);
        }
    }
}
