//! Takes a member through an adoption together with the other members of its cluster, and responds to them
//! meanwhile.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kelson_proto::peer::{AdoptionReply, LogId};
use kelson_raft::import::exchange;
use kelson_raft::network::transport::Transport;
use kelson_shared::config::Config;
use kelson_storage::error::Fault;
use kelson_storage::member::MemberRecord;
use kelson_storage::revision::LogPosition;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use super::convert::{Conversion, Start};
use super::decide::{Decision, decide};
use super::entries::{self, Feeds};
use super::{OnWait, blocking};
use crate::unusable;

/// Shortest and longest pause between two rounds of requests. It grows with the wait.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(10);
const ROUND_PAUSE_MAX: Duration = Duration::from_millis(200);

/// Interval at which a request for entries checks whether they have been read.
const BATCH_POLL_EVERY: Duration = Duration::from_millis(2);

/// Time after which an awaited member is first logged, and after which it is logged again.
const LOG_AFTER: Duration = Duration::from_millis(500);
const LOG_EVERY: Duration = Duration::from_secs(10);

/// One member's part in an adoption.
struct Participant<'a> {
    config: &'a Config,
    transport: &'a dyn Transport,
    conversion: &'a Arc<Conversion>,
    /// What this member says about its etcd data.
    reply: Mutex<AdoptionReply>,
    feeds: Mutex<Feeds>,
    /// Time limit of one request.
    timeout: Duration,
}

/// Waits for the other voters, compares the data with theirs, and converts the directory. The peer ports are
/// free again when it returns.
pub(super) async fn with_peers(
    config: &Config,
    transport: &dyn Transport,
    conversion: &Arc<Conversion>,
    on_wait: OnWait<'_>,
) -> Result<(), Fault> {
    let summary = conversion.source.summary();
    let reading = Arc::clone(conversion);
    let feeds = Feeds::new(conversion.source.members.list().len(), move |index, visit| {
        let source = &reading.source;
        source.for_each_after(index.min(source.summary().end.index), visit)
    });
    let own = Participant {
        config,
        transport,
        conversion,
        reply: Mutex::new(AdoptionReply {
            cluster_id: summary.cluster_id,
            member_id: summary.member_id,
            is_waiting: true,
            log_end: Some(log_id(summary.end)),
            voters: conversion.source.members.voters(),
            ..AdoptionReply::default()
        }),
        feeds: Mutex::new(feeds),
        // A connection, a TLS handshake, a hello and a request take up to six round trips.
        timeout: Duration::from_secs(1) + 4 * config.cluster.election_timeout,
    };
    let mut responders = Vec::new();
    let addresses = config.listen.peer_addresses();
    for address in addresses.map_err(|what| unusable(&config.data_dir, what))? {
        let listener = transport.listen(&address).await;
        let listener = listener.map_err(|error| Fault::io("listen tcp", Path::new(&address), error))?;
        let respond = |after| own.respond(after);
        responders.push(exchange::respond(
            listener,
            summary.cluster_id,
            summary.member_id,
            own.timeout,
            respond,
        ));
    }
    let responding = async {
        join_all(responders).await;
        std::future::pending().await
    };
    tokio::select! {
        never = responding => never,
        converted = own.run(on_wait) => converted,
    }
}

fn log_wait(id: u64, reason: &str) {
    warn!(
        "remote-peer-id" = format_args!("{id:x}"),
        reason, "waiting for a member before adopting etcd's data; etcd's files are unchanged"
    );
}

fn log_id(LogPosition { term, index }: LogPosition) -> LogId {
    LogId { term, index }
}

impl Participant<'_> {
    async fn respond(&self, entries_after: Option<u64>) -> AdoptionReply {
        let mut reply = self.reply.lock().clone();
        if let Some(index) = entries_after {
            reply.entries = loop {
                if let Some(batch) = self.feeds.lock().batch_after(index) {
                    break batch;
                }
                tokio::time::sleep(BATCH_POLL_EVERY).await;
            };
        }
        reply
    }

    /// Asks all other voters in rounds, and does what each round calls for, until the directory is converted.
    async fn run(&self, on_wait: OnWait<'_>) -> Result<(), Fault> {
        let members = self.conversion.source.members.list();
        let own_id = self.reply.lock().member_id;
        let voters = members.iter().filter(|member| !member.is_learner && member.id != own_id);
        let (mut awaited, mut since, mut next_log) = (Vec::new(), Instant::now(), Instant::now());
        let mut have_waited = BTreeSet::new();
        let start = loop {
            let replies = voters.clone().map(|member| async { (member.id, self.ask(member, None).await) });
            let replies = join_all(replies).await;
            let own = self.reply.lock().clone();
            let decision = decide(&own, &replies, &have_waited);
            let reports = replies.iter().filter_map(|(_, report)| report.as_ref().ok());
            let waiting = reports.filter(|report| report.is_waiting && report.cluster_id == own.cluster_id);
            have_waited.extend(waiting.map(|report| report.member_id));
            self.reply.lock().is_installing =
                matches!(decision, Decision::Claim | Decision::Proceed(Start::Own(_)));
            let reasons = match decision {
                Decision::Proceed(start) => break start,
                Decision::Refuse(why) => return Err(unusable(&self.config.data_dir, why)),
                Decision::Claim => continue,
                Decision::Prepare { end, owner } => {
                    let owner = members.iter().find(|member| member.id == owner);
                    self.prepare(end, owner.expect("it is a voter")).await?;
                    continue;
                }
                Decision::Wait(reasons) => reasons,
            };
            if !self.conversion.source.database.header().auth.is_enabled() {
                let urls = |id: u64| {
                    members.iter().find(|member| member.id == id).map(|member| member.peer_urls.join(","))
                };
                on_wait(
                    reasons.iter().filter_map(|(id, reason)| Some((urls(*id)?, reason.clone()))).collect(),
                );
            }
            let ids: Vec<u64> = reasons.iter().map(|(id, _)| *id).collect();
            if std::mem::replace(&mut awaited, ids) != awaited {
                (since, next_log) = (Instant::now(), Instant::now() + LOG_AFTER);
            }
            if Instant::now() >= next_log {
                reasons.iter().for_each(|(id, reason)| log_wait(*id, reason));
                next_log = Instant::now() + LOG_EVERY;
            }
            tokio::time::sleep((since.elapsed() / 20).clamp(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX)).await;
        };
        if matches!(start, Start::Empty(_)) && self.reply.lock().content.is_some() {
            warn!("this member's keys, leases or password hashes are not those that the cluster has adopted");
        }
        let conversion = self.conversion.clone();
        blocking(self.config, move || conversion.install(start)).await
    }

    /// Converts this member's data, brings it to `end` with the entries of `owner`, and publishes its
    /// digests.
    async fn prepare(&self, end: LogPosition, owner: &MemberRecord) -> Result<(), Fault> {
        let digests = match self.convert(end, owner).await {
            Ok(digests) => digests,
            Err(fault @ Fault::Damaged { .. }) => {
                warn!(error = %fault, "this member's data is corrupt; it needs another member's");
                None
            }
            Err(fault) => return Err(fault),
        };
        let mut reply = self.reply.lock();
        reply.at = Some(log_id(end));
        (reply.content, reply.state) = digests.unzip();
        Ok(())
    }

    /// Returns the digests of the content and of the state, or `None` if the missing entries cannot be had.
    async fn convert(&self, end: LogPosition, owner: &MemberRecord) -> Result<Option<(u64, u64)>, Fault> {
        let conversion = self.conversion.clone();
        let mut replay = blocking(self.config, move || conversion.replay_own_log(end)).await?;
        let first = replay.index();
        while replay.index() < end.index {
            let batch = self.entries_after(replay.index(), end, owner).await;
            let is_before_3_6 = self.conversion.source.is_before_3_6();
            let applying = blocking(self.config, move || {
                let is_empty = batch.is_empty();
                for entry in batch {
                    let entry = entries::decode(entry).filter(|(at, _)| at.index <= end.index);
                    let decided = entry.map(|(at, payload)| (at, replay.command_of(payload, is_before_3_6)));
                    let Some((at, Ok(command))) = decided else {
                        return Ok(None);
                    };
                    replay.apply(at, command)?;
                }
                Ok((!is_empty).then_some(replay))
            });
            let Some(advanced) = applying.await? else {
                info!("cannot get the entries that this member lacks; it will receive a snapshot");
                return Ok(None);
            };
            replay = advanced;
        }
        if first < end.index {
            info!(
                entries = end.index - first,
                "took the missing entries from the member with the most recent log"
            );
        }
        let start = self.conversion.source.start_at(end);
        blocking(self.config, move || match replay.index() == end.index {
            true => replay.start_cluster(start).map(Some),
            false => Ok(None),
        })
        .await
    }

    /// Returns the next batch of `owner`'s log, or none if that no longer ends at `end`. It waits while
    /// `owner` is down or reads its WAL, because a member that gave up would lose its vote on the data.
    async fn entries_after(&self, index: u64, end: LogPosition, owner: &MemberRecord) -> Vec<Bytes> {
        let mut next_log = Instant::now();
        loop {
            match self.ask(owner, Some(index)).await {
                Ok(report) if report.log_end == Some(log_id(end)) => return report.entries,
                Ok(_) => return Vec::new(),
                Err(error) if Instant::now() >= next_log => {
                    log_wait(
                        owner.id,
                        &format!("it is down, or still reads the entries that this member lacks ({error})"),
                    );
                    next_log = Instant::now() + LOG_EVERY;
                }
                Err(_) => {}
            }
            tokio::time::sleep(ROUND_PAUSE_MAX).await;
        }
    }

    /// Returns the report from the first of `member`'s URLs that gives one.
    async fn ask(&self, member: &MemberRecord, entries_after: Option<u64>) -> Result<AdoptionReply, String> {
        let mut last = "it has no peer URL".to_owned();
        for url in &member.peer_urls {
            let asking = exchange::ask(self.transport, url, entries_after);
            last = match tokio::time::timeout(self.timeout, asking).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) => format!("{url}: {error}"),
                Err(_) => format!("{url}: no response"),
            };
        }
        Err(last)
    }
}
