//! [`Records`]: what this member knows about its peers, and when that is written to the disk.
//!
//! Each change increments a version. The sighting of a peer's new incarnation must be durable before that
//! peer's connection is used, because it is the evidence against a later loss of the peer's disk. A peer's
//! progress changes constantly, so it is only saved periodically.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kelson_proto::peer;
use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use tokio::time::Instant;

use super::AmnesiaGuard;
use super::evidence::{Merged, SIGHTINGS_MAX, Sightings, log_of};

/// Time between two writes of the records while only the peers' progress changes. Each write costs two
/// fsyncs.
const SAVE_EVERY: Duration = Duration::from_secs(5);

/// The mark that a refusal leaves in the data directory, for the next startup to find.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Mark {
    /// No mark: the member can run again once the other cluster is stopped.
    #[default]
    None,
    /// The directory is an old copy. Startup may resume it as part of a restore, or rename it and join as a
    /// new member.
    OldCopy,
    /// The directory must not be used.
    Unusable,
}

/// The state of the guard that changes while the member runs.
#[derive(Default)]
pub(super) struct Records {
    pub(super) sightings: Sightings,
    /// Why this directory must not be used; empty while no peer has contradicted it.
    pub(super) refusal: String,
    /// How the directory is marked because of the refusal.
    pub(super) mark: Mark,
    /// The newest known peer URLs of the other members.
    pub(super) peer_urls: Vec<String>,
    /// By peer: the nonce of the last incarnation whose loss of state was logged.
    pub(super) logged: BTreeMap<u64, u64>,
    /// By peer: the nonces of the incarnations that have run concurrently with the sighted one, newest first.
    pub(super) copies: BTreeMap<u64, Vec<u64>>,
    /// By peer: when this process learned of the incarnation in its sighting.
    pub(super) sighted_at: BTreeMap<u64, Instant>,
    /// By connected peer: a position that its log has reached. It is kept only on a restored member.
    pub(super) logs: BTreeMap<u64, LogPosition>,
    /// The number of changes so far to the fields that are saved.
    pub(super) version: u64,
    /// The version that must be durable before a connection is used. It is never above `version`.
    pub(super) required: u64,
}

/// Returns `fault` as fatal, unless it shows that the member's directory was deleted or moved. Such a member
/// must keep running, because it may have the last copy of the data.
pub(super) fn unless_directory_is_gone(fault: Fault) -> Option<Fault> {
    match fault {
        Fault::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => None,
        fault => Some(fault),
    }
}

impl AmnesiaGuard {
    /// Merges the `report` of `peer`, which has passed the check, into the records in memory.
    pub(super) fn record(&self, peer: u64, report: &peer::IncarnationReport) {
        // A peer that is not admitted yet may have been started on a wrong directory. A sighting of it would
        // lock out its real directory.
        let direct = match report.own.last() {
            Some(running) if report.admitted => Some(peer::Sighting {
                member: peer,
                number: running.number,
                nonce: running.nonce,
                progress: report.progress,
            }),
            _ => None,
        };
        // The peer also passes on its sightings of third members. They are ignored until this member's wait
        // at startup is over. They could overwrite this member's own sightings, which may be the evidence
        // that those members have lost state.
        let indirect = report.sightings.iter().filter(|seen| {
            let is_third_member = seen.member != self.parts.id && seen.member != peer;
            self.has_heard() && is_third_member && !self.parts.store.is_removed(seen.member)
        });

        let mut records = self.records.lock();
        if self.parts.copy_end().is_some() && records.logs.len() < SIGHTINGS_MAX {
            let log = records.logs.entry(peer).or_default();
            *log = log_of(report).max(*log);
        }
        for sighting in direct.into_iter().chain(indirect.copied()) {
            match records.sightings.merge(sighting) {
                Merged::Nothing => {}
                // Progress changes all the time, so it waits for the next periodic write.
                Merged::Progress => records.version += 1,
                Merged::Incarnation => {
                    records.version += 1;
                    records.required = records.version;
                    records.sighted_at.insert(sighting.member, Instant::now());
                    // The known copies no longer need to be listed. Each of them either is the newly sighted
                    // incarnation, or is contradicted by it.
                    records.copies.remove(&sighting.member);
                }
            }
        }
    }

    /// Saves the peers' progress periodically, and raises a fault once a peer has contradicted this member.
    pub(crate) async fn run(self: Arc<Self>) {
        while tokio::time::timeout(SAVE_EVERY, self.refused.notified()).await.is_err() {
            self.save_progress().await;
        }
        // The directory is marked before the member stops. A restart could otherwise reach only peers that
        // know less.
        let (refusal, version) = {
            let records = self.records.lock();
            (records.refusal.clone(), records.version)
        };
        if let Err(error) = self.save(version, |_| None).await {
            tracing::error!(error, "cannot mark the data directory as unusable");
        }
        self.parts.fault.raise(self.parts.unusable(refusal));
    }

    async fn save_progress(&self) {
        let version = self.records.lock().version;
        // A full disk only postpones this write, since the old file stays valid.
        let saving = self.save(version, |fault| match fault {
            Fault::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull => None,
            fault => unless_directory_is_gone(fault),
        });
        if let Err(error) = saving.await {
            tracing::warn!(error, "cannot save the progress of peers");
        }
    }

    /// Writes the records unless `version` is durable already. `fatal` is called with a write error, and
    /// returns it if it should stop the member. Every error is also returned as text.
    pub(super) async fn save(&self, version: u64, fatal: fn(Fault) -> Option<Fault>) -> Result<(), String> {
        let is_saved = || self.saved.load(Ordering::Acquire) >= version;
        if is_saved() {
            return Ok(());
        }
        let writing = self.writing.clone().lock_owned().await;
        // The write that held the lock may have included this version.
        if is_saved() {
            return Ok(());
        }
        let (content, newest) = self.content();
        // Writing less than the caller needs would let a peer vote before its sighting is durable.
        assert!(newest >= version, "the version of the records never decreases");
        let (file, saved, fault) = (self.parts.file(), self.saved.clone(), self.parts.fault.clone());
        let written = self.parts.executor.blocking(move || {
            // The lock moves to this thread, so that no second write begins if the caller is cancelled.
            let _writing = writing;
            if let Err(error) = file.write(content) {
                let text = error.to_string();
                if let Some(error) = fatal(error) {
                    fault.raise(error);
                }
                return Ok(Err(text));
            }
            saved.store(newest, Ordering::Release);
            Ok(Ok(()))
        });
        written.await.map_err(|blocked| blocked.to_string())?
    }

    /// Returns the content of the file, and the version of the records that it holds.
    fn content(&self) -> (peer::IncarnationFile, u64) {
        let records = self.records.lock();
        debug_assert!(records.required <= records.version, "a version that does not exist is required");
        let is_marked = records.mark != Mark::None;
        let content = peer::IncarnationFile {
            own: self.incarnations.clone(),
            sightings: records.sightings.to_vec(),
            refusal: if is_marked { records.refusal.clone() } else { String::new() },
            was_empty: is_marked && self.is_empty(),
            is_old_copy: records.mark == Mark::OldCopy,
            peer_urls: records.peer_urls.clone(),
        };
        (content, records.version)
    }
}
