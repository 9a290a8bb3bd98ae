//! [`LevelKeeper`]: the task that raises the feature level, and logs its changes.
//!
//! The leader brings the cluster to [`FeatureLevel::BASELINE`], whichever members are down, and first ends a
//! downgrade to a lower level. It goes further once every member supports the higher level, and then sets the
//! history id.

use std::sync::Arc;
use std::time::Duration;

use kelson_storage::command::Command;
use kelson_storage::feature_level::{CLUSTER_VERSION, FeatureLevel};
use kelson_storage::member::MemberRecord;
use kelson_storage::store::{ResponseReads, StoreReader};
use tokio::sync::watch;

use crate::election::leadership::Leadership;
use crate::forward::Forwarder;
use crate::network::connection::PeerContext;

/// Interval between two checks, beside those that a change of the leader or of a connection causes.
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// Keeps the feature level as high as all members allow.
pub(crate) struct LevelKeeper {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) store: StoreReader,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) leadership: watch::Receiver<Leadership>,
}

impl LevelKeeper {
    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        let mut contacts = self.context.directory.contacts();
        let mut logged = (self.store.feature_level(), false);
        loop {
            let leads = self.leadership.borrow_and_update().leader == self.context.id;
            contacts.mark_unchanged();
            self.log_changes(&mut logged);
            // The applied state may be outdated, so the decision is repeated after a barrier.
            if leads
                && self.wanted().is_some()
                && self.forwarder.read_index().await.is_ok()
                && let Some(command) = self.wanted()
            {
                let proposal = self.forwarder.propose(command, ResponseReads::Skip, None);
                match proposal.await {
                    // The next step follows without a pause.
                    Ok(outcome) if outcome.result.is_ok() => continue,
                    Ok(_) => {}
                    Err(error) => {
                        tracing::warn!(%error, "failed to update the feature level or the history id")
                    }
                }
            }
            tokio::select! {
                biased;
                changed = self.leadership.changed() => if changed.is_err() { return },
                _ = contacts.changed(), if leads => {}
                () = tokio::time::sleep(CHECK_EVERY) => {}
            }
        }
    }

    /// Logs how the level and the readiness for a downgrade differ from `logged`, and updates `logged`.
    fn log_changes(&self, logged: &mut (FeatureLevel, bool)) {
        let (level, is_ready) = (self.store.feature_level(), self.store.suits_previous_release());
        let (before, was_ready) = std::mem::replace(logged, (level, is_ready));
        if level != before {
            tracing::info!(
                from = before.number(),
                to = level.number(),
                "updated the cluster's feature level"
            );
        }
        if is_ready && !was_ready {
            tracing::info!("The server is ready to downgrade");
        }
    }

    /// Returns the next command to propose, if the cluster version, the level or the history id must change.
    fn wanted(&self) -> Option<Command> {
        if let Some(step) = step_to_baseline(&self.store) {
            return Some(step);
        }
        match self.higher_level() {
            Some(level) => Some(Command::SetFeatureLevel { level }),
            None => self.context.amnesia.wanted_history_id(),
        }
    }

    /// Returns the highest level above the present one that all members and an enabled downgrade allow.
    fn higher_level(&self) -> Option<FeatureLevel> {
        let target = self.store.downgrade_target().unwrap_or(FeatureLevel::MAX);
        let higher = (self.store.feature_level().number() + 1..=target.number()).filter_map(FeatureLevel::of);
        higher.rev().find(|level| self.all_peers_support(*level))
    }

    fn all_peers_support(&self, level: FeatureLevel) -> bool {
        let contacts = self.context.directory.contacts().borrow().clone();
        let members = self.store.members();
        let mut peers = members.iter().filter(|member| member.id != self.context.id);
        !peers.any(|member| {
            let supported = contacts.get(&member.id).map(|contact| contact.feature_level_max);
            holds_back(member, supported, level)
        })
    }
}

/// Returns the next command that brings the cluster to [`FeatureLevel::BASELINE`]; `None` once it is there to
/// stay.
pub(crate) fn step_to_baseline(store: &StoreReader) -> Option<Command> {
    let level = FeatureLevel::BASELINE;
    if store.downgrade_target().is_some_and(|target| target < level) {
        let version = CLUSTER_VERSION.to_owned();
        return Some(Command::ClusterVersion { version });
    }
    (store.feature_level() < level).then_some(Command::SetFeatureLevel { level })
}

/// Whether a member keeps the cluster below `level`. `supported` is the level that it reports, if it is
/// connected.
///
/// Only a present connection counts, because a member can be rolled back while it is down. A member that has
/// never started holds nothing back.
fn holds_back(member: &MemberRecord, supported: Option<u32>, level: FeatureLevel) -> bool {
    supported.map_or(!member.name.is_empty(), |supported| supported < level.number())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_or_absent_member_keeps_the_level_down_unless_it_never_started() {
        let newest = FeatureLevel::MAX.number();
        for (name, supported, expected) in [
            ("a", Some(newest - 1), true),
            ("", Some(newest - 1), true),
            ("a", None, true),
            ("", None, false),
            ("a", Some(newest), false),
            ("a", Some(newest + 1), false),
        ] {
            let member = MemberRecord { name: name.into(), ..MemberRecord::default() };
            let found = holds_back(&member, supported, FeatureLevel::MAX);
            assert_eq!(found, expected, "{name:?} {supported:?}");
        }
    }
}
