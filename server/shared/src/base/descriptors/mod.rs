//! The member's budget of file descriptors.
//!
//! A member that cannot open a WAL segment must stop, so accepted connections may not use all of
//! `RLIMIT_NOFILE`. The limit is split once, at startup, into a reserve for the member's own files and
//! outgoing connections and one pool each for the client, metrics and peer listeners. Every accepted
//! connection holds a permit of a pool from before its TLS handshake until it is closed. The limit belongs to
//! the process, so the budget does too.

mod limit;
mod peer_listener;
mod peer_slots;
mod pool;
mod shares;

use std::sync::OnceLock;

pub use self::limit::soft_limit;
pub(crate) use self::peer_listener::{PeerConnection, PeerListener};
pub use self::peer_slots::{PeerSlots, Slot};
pub use self::pool::{Permit, Pool};
use self::shares::Shares;

static BUDGET: OnceLock<Budget> = OnceLock::new();

/// The pools of all listeners.
pub struct Budget {
    /// For `--listen-client-urls` and `--listen-client-http-urls`.
    pub client: Pool,
    /// For `--listen-metrics-urls`, so that probes and scrapes get through when `client` is exhausted.
    pub metrics: Pool,
    /// For `--listen-peer-urls`.
    pub peer: PeerSlots,
}

/// Raises the soft limit on open files to the hard limit, as Go's runtime does, and splits it. Call it before
/// any listener accepts. `extra` is added to the reserve, for WAL segments and worker threads.
pub fn start(extra: u64) {
    limit::raise();
    BUDGET.get_or_init(|| Budget::measure(extra));
}

/// The budget of this process. Without a call of [`start`], it is derived from the soft limit at the first
/// use.
pub fn budget() -> &'static Budget {
    BUDGET.get_or_init(|| Budget::measure(0))
}

impl Budget {
    fn measure(extra: u64) -> Self {
        let limit = limit::current();
        let available = limit.saturating_sub(limit::in_use());
        let shares = Shares::of(available, usize::try_from(extra).unwrap_or(usize::MAX));
        tracing::info!(
            "fd-limit" = limit,
            "reserved-for-files" = shares.files,
            "client-connections" = shares.client,
            "metrics-connections" = shares.metrics,
            "peer-connections" = shares.peer,
            "divided the file descriptor limit"
        );
        if available < shares::RECOMMENDED_MIN {
            tracing::warn!(
                "fd-limit" = limit,
                available,
                "recommended-minimum" = shares::RECOMMENDED_MIN,
                "too few file descriptors for a full reserve; raise the limit on open files"
            );
        }
        Self {
            client: Pool::new("client", shares.client),
            metrics: Pool::new("metrics", shares.metrics),
            peer: PeerSlots::new(Pool::new("peer", shares.peer)),
        }
    }
}
