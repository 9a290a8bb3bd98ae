//! [`PeerStatus`]: the version and progress that each peer has last reported. It is for display, for the choice
//! of a preferred leader, and for the failover of clients. Safety never depends on it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use kelson_proto::peer;
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::health::ServingReport;

/// Most characters that are kept of a peer's version.
const RELEASE_CHARS_MAX: usize = 64;

/// What a peer has reported in its newest exchange with this member. They exchange once a second.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The peer's version of Kelson.
    pub release: String,
    /// Index of the newest entry that the peer had applied.
    pub applied: u64,
    /// Number of entries that some member had applied before the exchange began, and the peer had not when it responded.
    pub lag: u64,
    /// When the report arrived.
    pub at: Instant,
    /// Whether the peer was unable to serve its clients.
    pub is_unable: bool,
    /// The peer's compact revision, or 0 if it had none. It is `None` for a release before 0.7.0.
    pub compacted: Option<u64>,
    /// The first revision of the peer's event ring since its last start or snapshot. It is `None` for a release before 0.7.0.
    pub ring_began_at: Option<u64>,
}

/// The newest status of each peer.
pub(crate) struct PeerStatuses {
    store: StoreReader,
    /// Whether this member reports that it is unable to serve.
    pub(crate) is_unable: AtomicBool,
    peers: Mutex<BTreeMap<u64, PeerStatus>>,
}

impl PeerStatuses {
    /// Creates an empty table for the member that owns `store`.
    pub(crate) fn new(store: StoreReader) -> Self {
        Self {
            store,
            is_unable: AtomicBool::new(false),
            peers: Mutex::default(),
        }
    }

    fn applied(&self) -> u64 {
        self.store.applied().map_or(0, |at| at.index)
    }

    /// Adds this member's status to `report`.
    pub(crate) fn describe(&self, report: peer::IncarnationReport) -> peer::IncarnationReport {
        peer::IncarnationReport {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            applied: self.applied(),
            ..report
        }
    }

    /// Returns the part of this member's status that [`Self::describe`] has no fields for.
    pub(crate) fn serving(&self) -> ServingReport {
        ServingReport {
            is_unable: self.is_unable.load(Ordering::Relaxed),
            compacted: self.store.compacted().unwrap_or(0),
            ring_began_at: self
                .store
                .event_ring()
                .began_at()
                .unwrap_or_else(|| self.store.revision() + 1),
        }
    }

    /// Returns the highest index that any member is known to have applied.
    pub(crate) fn applied_anywhere(&self) -> u64 {
        let own = self.applied();
        self.peers
            .lock()
            .values()
            .map(|peer| peer.applied)
            .fold(own, u64::max)
    }

    /// Records the response of `peer`. `expected` is [`Self::applied_anywhere`] from before the request, so that the
    /// age of a report does not count as lag.
    pub(crate) fn record(
        &self,
        peer: u64,
        report: &peer::IncarnationReport,
        serving: Option<ServingReport>,
        expected: u64,
    ) {
        let status = PeerStatus {
            release: report.release.chars().take(RELEASE_CHARS_MAX).collect(),
            applied: report.applied,
            lag: expected.saturating_sub(report.applied),
            at: Instant::now(),
            is_unable: serving.is_some_and(|serving| serving.is_unable),
            compacted: serving.map(|serving| serving.compacted),
            ring_began_at: serving.map(|serving| serving.ring_began_at),
        };
        self.peers.lock().insert(peer, status);
    }

    /// Returns the newest status of `peer`.
    pub(crate) fn get(&self, peer: u64) -> Option<PeerStatus> {
        self.peers.lock().get(&peer).cloned()
    }

    /// Discards the status of a peer that was removed, or whose release reports none.
    pub(crate) fn discard(&self, peer: u64) {
        self.peers.lock().remove(&peer);
    }
}
