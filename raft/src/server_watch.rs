//! [`ServerWatch`]: openraft's server metrics, without a wake-up for each append.
//!
//! The server metrics hold the vote, the role and the membership, which rarely change. They also hold the
//! time of the last message from the leader, which changes at every append on a follower. Several tasks wait
//! for these metrics. One [`ServerRelay`] therefore receives every change, and wakes those tasks only for the
//! changes that matter to them.

use std::ops::Deref;
use std::time::Duration;

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;

use crate::type_config::TypeConfig;

type Metrics = RaftServerMetrics<TypeConfig>;

/// openraft's own channel of server metrics, which wakes its receivers at every append.
pub(crate) type ServerMetrics = WatchReceiverOf<TypeConfig, Metrics>;

/// Reads the newest server metrics, and waits for their next important change.
#[derive(Clone)]
pub(crate) struct ServerWatch {
    metrics: ServerMetrics,
    changes: watch::Receiver<()>,
}

impl ServerWatch {
    /// Returns a watch of `metrics`, and the relay that must run for the watch to wake.
    ///
    /// Messages from the leader wake the watch once per `contact_interval` at most.
    pub(crate) fn new(metrics: ServerMetrics, contact_interval: Duration) -> (Self, ServerRelay) {
        let (sender, changes) = watch::channel(());
        let announced = metrics.borrow_watched().clone();
        let relay = ServerRelay { metrics: metrics.clone(), announced, contact_interval, sender };
        (Self { metrics, changes }, relay)
    }

    /// Returns the metrics as openraft last published them, and marks them as seen.
    pub(crate) fn borrow_and_update(&mut self) -> impl Deref<Target = Metrics> + '_ {
        self.changes.mark_unchanged();
        self.metrics.borrow_watched()
    }

    /// Waits for an important change that has not been seen. It fails once openraft's core has stopped.
    pub(crate) async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.changes.changed().await
    }
}

/// Wakes every [`ServerWatch`] of a member at each important change.
pub(crate) struct ServerRelay {
    metrics: ServerMetrics,
    /// The metrics at the last wake-up.
    announced: Metrics,
    contact_interval: Duration,
    sender: watch::Sender<()>,
}

impl ServerRelay {
    /// Runs until openraft's core stops.
    pub(crate) async fn run(mut self) {
        loop {
            let current = self.metrics.borrow_and_update().clone();
            if self.is_important(&current) {
                self.announced = current;
                self.sender.send_replace(());
            }
            if self.metrics.changed().await.is_err() {
                return;
            }
        }
    }

    fn is_important(&self, current: &Metrics) -> bool {
        // The first message after a silence must wake the watches, because it gives this member its leader
        // back.
        let is_new_contact = match (self.announced.last_leader_contact, current.last_leader_contact) {
            (Some(announced), Some(current)) => *current >= *announced + self.contact_interval,
            (announced, current) => announced != current,
        };
        let without_contact =
            Metrics { last_leader_contact: self.announced.last_leader_contact, ..current.clone() };
        is_new_contact || without_contact != self.announced
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;
    use openraft::ServerState;
    use openraft::async_runtime::WatchSender;
    use openraft::metrics::SerdeInstant;
    use openraft::type_config::TypeConfigExt;

    use super::*;
    use crate::type_config::Vote;

    const INTERVAL: Duration = Duration::from_millis(250);

    #[tokio::test(start_paused = true)]
    async fn appends_wake_a_watch_once_per_interval_and_other_changes_at_once() {
        let (sender, metrics) = TypeConfig::watch_channel(Metrics {
            id: 1,
            vote: Vote::new_committed(1, 2),
            state: ServerState::Follower,
            current_leader: Some(2),
            last_leader_contact: None,
            membership_config: Arc::default(),
            committed_membership_config: Arc::default(),
        });
        let (mut watch, relay) = ServerWatch::new(metrics, INTERVAL);
        let mut relay = Box::pin(relay.run());
        let start = TypeConfig::now();
        let mut wakes = |contact: Duration, state: ServerState| {
            let contact = Some(SerdeInstant::new(start + contact));
            sender.send_if_modified(|metrics| {
                (metrics.last_leader_contact, metrics.state) = (contact, state);
                true
            });
            assert!(relay.as_mut().now_or_never().is_none());
            let has_woken = watch.changed().now_or_never().is_some();
            assert_eq!(watch.borrow_and_update().last_leader_contact, contact);
            has_woken
        };
        assert!(wakes(Duration::ZERO, ServerState::Follower));
        assert!(!wakes(INTERVAL / 2, ServerState::Follower));
        assert!(wakes(INTERVAL, ServerState::Follower));
        assert!(wakes(INTERVAL, ServerState::Candidate));

        drop(sender);
        relay.await;
        assert!(watch.changed().await.is_err());
    }
}
