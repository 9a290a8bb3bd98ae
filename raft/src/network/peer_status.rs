//! [`PeerStatus`]: the version and progress that each peer has last reported. It is for display, for the
//! choice of a preferred leader, and for the failover of clients. Safety never depends on it.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kelson_proto::peer::{self, ServingReport};
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::release::RELEASE;
use crate::config::MEMBERS_MAX;

/// Most characters that are kept of a peer's version.
pub(super) const RELEASE_CHARS_MAX: usize = 64;

/// Time after its last report for which a peer's watchers are expected. A member that is cut off sends them
/// away within seconds, and one that is down should not cost its peers memory for long.
const PEERS_WATCHERS_EXPECTED: Duration = Duration::from_secs(60);

/// Time after its recovery for which this member expects the watchers that it has sent away. A client with
/// one endpoint comes back.
const OWN_WATCHERS_EXPECTED: Duration = Duration::from_secs(5);

/// What a peer has reported in its newest exchange with this member. They exchange once a second.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The peer's version of Kelson.
    pub release: String,
    /// Index of the newest entry that the peer had applied.
    pub applied: u64,
    /// Number of entries that some member had applied before the exchange began, and the peer had not when it
    /// responded.
    pub lag: u64,
    /// When the report arrived.
    pub at: Instant,
    /// Whether the peer was unable to serve its clients.
    pub is_unable: bool,
    /// The peer's compact revision, or 0 if it had none.
    pub compacted: u64,
    /// The first revision of the peer's event ring since its last start or snapshot.
    pub ring_began_at: u64,
    /// The members that the peer was linked to in both directions.
    pub links: Vec<u64>,
    /// Whether the peer's machine has refused the newest dial since the report, so that its process is gone.
    pub is_stopped: bool,
    /// How long the peer keeps archived changes; zero if it does not say.
    pub archive_retention: Duration,
    /// See [`ServingReport::resumes_from`].
    resumes_from: Option<u64>,
}

impl PeerStatus {
    /// Whether the peer sends away and takes over watchers that require no leader.
    pub fn moves_watchers(&self) -> bool {
        self.resumes_from.is_some()
    }
}

/// The newest period in which this member was unable to serve.
#[derive(Clone, Copy)]
struct Outage {
    /// [`ServingReport::resumes_from`] at its beginning.
    resumes_from: Option<u64>,
    ended: Option<Instant>,
}

/// The newest status of each peer.
pub(crate) struct PeerStatuses {
    store: StoreReader,
    /// Whether this member sends watchers away while it is unable to serve.
    pub(crate) moves_watchers: AtomicBool,
    /// See [`ServingReport::archive_retention`].
    pub(crate) archive_retention: AtomicU64,
    outage: Mutex<Option<Outage>>,
    peers: Mutex<BTreeMap<u64, PeerStatus>>,
}

impl PeerStatuses {
    /// Creates an empty table for the member that owns `store`.
    pub(crate) fn new(store: StoreReader) -> Self {
        Self {
            store,
            moves_watchers: AtomicBool::new(false),
            archive_retention: AtomicU64::new(0),
            outage: Mutex::default(),
            peers: Mutex::default(),
        }
    }

    fn applied(&self) -> u64 {
        self.store.applied().map_or(0, |at| at.index)
    }

    /// Adds this member's status to `report`.
    pub(crate) fn describe(&self, report: peer::IncarnationReport) -> peer::IncarnationReport {
        peer::IncarnationReport {
            release: RELEASE.to_owned(),
            applied: self.applied(),
            serving: Some(self.serving()),
            ..report
        }
    }

    fn serving(&self) -> ServingReport {
        let outage = *self.outage.lock();
        ServingReport {
            is_unable: outage.is_some_and(|outage| outage.ended.is_none()),
            resumes_from: self.resumes_from(),
            archive_retention: self.archive_retention.load(Ordering::Relaxed),
            compacted: self.store.compacted().unwrap_or(0),
            ring_began_at: self.store.event_ring().began_at().unwrap_or_else(|| self.store.revision() + 1),
        }
    }

    fn resumes_from(&self) -> Option<u64> {
        self.moves_watchers.load(Ordering::Relaxed).then(|| {
            let lasting = self.store.event_ring().oldest_lasting();
            let oldest = lasting.unwrap_or_else(|| self.store.revision() + 1);
            oldest.max(self.store.compacted().unwrap_or(0))
        })
    }

    /// Records that this member has become unable to serve, or has recovered.
    pub(crate) fn set_unable(&self, is_unable: bool) {
        if is_unable {
            let resumes_from = self.resumes_from();
            *self.outage.lock() = Some(Outage { resumes_from, ended: None });
        } else if let Some(outage) = &mut *self.outage.lock() {
            outage.ended = Some(Instant::now());
        }
        self.expect_watchers();
    }

    /// Tells the store which events a compaction must save for the watchers that members may send here.
    fn expect_watchers(&self) {
        let outage = *self.outage.lock();
        let peers = self.peers.lock();
        // A member without peers can miss no compaction.
        let own = outage.filter(|outage| {
            !peers.is_empty() && outage.ended.is_none_or(|at| at.elapsed() < OWN_WATCHERS_EXPECTED)
        });
        let recent = peers.values().filter(|peer| peer.at.elapsed() < PEERS_WATCHERS_EXPECTED);
        let revisions = recent.filter_map(|peer| peer.resumes_from);
        self.store.save_events_from(revisions.chain(own.and_then(|own| own.resumes_from)).min());
    }

    /// Returns the highest index that any member is known to have applied.
    pub(crate) fn applied_anywhere(&self) -> u64 {
        let own = self.applied();
        self.peers.lock().values().map(|peer| peer.applied).fold(own, u64::max)
    }

    /// Records the response of `peer`. `expected` is [`Self::applied_anywhere`] from before the request, so
    /// that the age of a report does not count as lag.
    pub(crate) fn record(&self, peer: u64, report: &peer::IncarnationReport, expected: u64) {
        let serving = report.serving.unwrap_or_default();
        let links = report.health.iter().flat_map(|health| &health.links);
        let status = PeerStatus {
            release: report.release.chars().take(RELEASE_CHARS_MAX).collect(),
            applied: report.applied,
            lag: expected.saturating_sub(report.applied),
            at: Instant::now(),
            is_unable: serving.is_unable,
            compacted: serving.compacted,
            ring_began_at: serving.ring_began_at,
            links: links.copied().take(MEMBERS_MAX).collect(),
            is_stopped: false,
            archive_retention: Duration::from_secs(serving.archive_retention),
            resumes_from: serving.resumes_from,
        };
        self.peers.lock().insert(peer, status);
        self.expect_watchers();
    }

    /// Records that a dial to `peer` has failed with `error`.
    pub(crate) fn dial_failed(&self, peer: u64, error: &io::Error) {
        if let Some(status) = self.peers.lock().get_mut(&peer) {
            status.is_stopped = error.kind() == io::ErrorKind::ConnectionRefused;
        }
    }

    /// Returns the newest status of `peer`.
    pub(crate) fn get(&self, peer: u64) -> Option<PeerStatus> {
        self.peers.lock().get(&peer).cloned()
    }

    /// Discards the status of a peer that was removed or refused.
    pub(crate) fn discard(&self, peer: u64) {
        self.peers.lock().remove(&peer);
        self.expect_watchers();
    }
}
