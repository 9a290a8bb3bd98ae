//! [`ContactLog`]: logs what happens to a standing connection. For the one that carries reports, it also
//! keeps the directory's list of connected peers current.

use std::io;
use std::sync::Arc;

use crate::network::connection::{CLUSTER_ID_MISMATCH, PeerContext};
use crate::network::frame::Purpose;
use crate::network::keeper::Event;

/// The observer of the link to one peer for one purpose.
pub(super) struct ContactLog {
    context: Arc<PeerContext>,
    peer: u64,
    purpose: Purpose,
    /// What was logged last of the link.
    logged: Option<Logged>,
    /// Whether it was logged that this member waits for its admission.
    has_logged_wait: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Logged {
    Established,
    Unreachable,
    OtherCluster,
}

impl ContactLog {
    pub(super) fn new(context: Arc<PeerContext>, peer: u64, purpose: Purpose) -> Self {
        Self { context, peer, purpose, logged: None, has_logged_wait: false }
    }

    /// Acts on one event of the link.
    pub(super) fn record(&mut self, event: Event<'_>) {
        let carries_reports = self.purpose == Purpose::Incarnations;
        match event {
            Event::Up(session) => {
                self.log(Logged::Established, None);
                if carries_reports {
                    self.context.directory.connected(self.peer, session.feature_level_max);
                }
            }
            Event::Down(error) => {
                self.logged = None;
                if carries_reports {
                    self.disconnected(error);
                }
            }
            Event::DialFailed(error) => {
                self.context.directory.statuses.dial_failed(self.peer, error);
                if carries_reports {
                    self.disconnected(error);
                }
                let is_foreign = error.to_string() == CLUSTER_ID_MISMATCH;
                self.log(if is_foreign { Logged::OtherCluster } else { Logged::Unreachable }, Some(error));
            }
        }
    }

    /// Logs `state` unless it was logged last. The words are etcd's, and Bitnami's start script waits for
    /// those of an established connection or of another cluster.
    fn log(&mut self, state: Logged, error: Option<&io::Error>) {
        // The connection for reports speaks for the others, unless it works and they do not.
        let stands_alone =
            state == Logged::Unreachable && self.context.links.to(self.peer).reports.session().is_some();
        let is_worth_logging = self.purpose == Purpose::Incarnations || stands_alone || self.logged.is_some();
        if !is_worth_logging || self.logged.replace(state) == Some(state) {
            return;
        }
        let (remote_peer_id, remote_peer) =
            (format!("{:x}", self.peer), self.context.directory.label(self.peer));
        let (purpose, error) = (self.purpose, error.map(ToString::to_string));
        match state {
            Logged::Established => tracing::info!(
                remote_peer_id,
                remote_peer,
                ?purpose,
                "established TCP streaming connection with remote peer"
            ),
            Logged::Unreachable => {
                tracing::warn!(remote_peer_id, remote_peer, ?purpose, error, "cannot reach remote peer")
            }
            Logged::OtherCluster => tracing::warn!(
                remote_peer_id,
                remote_peer,
                error,
                "request sent was ignored by remote peer due to cluster ID mismatch"
            ),
        }
    }

    fn disconnected(&mut self, error: &io::Error) {
        let PeerContext { amnesia, directory, .. } = &*self.context;
        amnesia.unreachable(self.peer);
        directory.failed(self.peer, error.to_string());
        let remote_peer_id = format!("{:x}", self.peer);
        if directory.disconnected(self.peer) {
            self.context.metrics.peer(self.peer).disconnections.add(1);
            tracing::warn!(remote_peer_id, remote_peer = directory.label(self.peer), %error, "peer became inactive");
        }
        if !amnesia.is_admitted() && !std::mem::replace(&mut self.has_logged_wait, true) {
            tracing::info!(
                remote_peer_id,
                remote_peer = directory.label(self.peer),
                %error,
                "{}",
                if amnesia.is_empty() {
                    "the data directory is empty; waiting for a quorum to confirm that this member is new"
                } else {
                    "the data directory was restored; waiting for a quorum that has no record of a later run"
                }
            );
        }
    }
}
