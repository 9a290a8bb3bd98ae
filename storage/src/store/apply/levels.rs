//! The apply rules that depend on the feature level and on the cluster version.
//!
//! **These rules are frozen.** A WAL can hold unapplied entries of any release, a new cluster's log starts at
//! level 1, and a member of the previous release can lower the level. Every member must apply such entries as
//! the release that wrote them did, or its state hash differs and it is quarantined. So change no rule of an
//! existing level, and put a new behavior behind a new level. The same holds for the level's part in
//! `storage/src/store/hash/rolling.rs`.
//!
//! A *marker* is a cluster version that holds the cluster at a level. This release writes only
//! [`DOWNGRADE_MARKER`], and never lowers the level.

use crate::auth::{Auth, AuthChange};
use crate::error::Rejected;
use crate::feature_level::{DOWNGRADE_MARKER, FeatureLevel};
use crate::store::outcome::Applied;
use crate::store::state::State;

impl State {
    /// Returns the level at which a marker holds the cluster; `None` if the cluster version is no marker.
    pub(crate) fn downgrade_target(&self) -> Option<FeatureLevel> {
        match self.cluster_version.as_deref()? {
            "3.6.0" => Some(FeatureLevel::One),
            "3.7.2" => Some(FeatureLevel::Two),
            "3.7.3" => Some(FeatureLevel::Three),
            DOWNGRADE_MARKER => Some(FeatureLevel::Four),
            _ => None,
        }
    }

    /// Whether a marker holds the cluster below `level`.
    fn is_leaving(&self, level: FeatureLevel) -> bool {
        self.downgrade_target().is_some_and(|target| target < level)
    }

    /// Rejects a command that needs `level`, if the cluster is below it.
    pub(super) fn require_level(&self, level: FeatureLevel) -> Result<(), Rejected> {
        (self.feature_level >= level).then_some(()).ok_or(Rejected::FeatureLevel)
    }

    /// Rejects `change` below its level, and under the marker of level 1, which has no place for users.
    pub(super) fn require_level_for(&self, change: &AuthChange) -> Result<(), Rejected> {
        self.require_level(match change {
            AuthChange::DiscardTokenKey | AuthChange::UserSetPassword { .. } => FeatureLevel::Three,
            _ => FeatureLevel::Two,
        })?;
        // At level 3 the key can be missing at any time, and a downgrade cannot be cancelled without a login.
        let is_exempt = self.feature_level >= FeatureLevel::Three && change.is_about_token_key();
        if self.is_leaving(FeatureLevel::Two) && !is_exempt {
            return Err(Rejected::FeatureLevel);
        }
        Ok(())
    }

    /// Whether the cluster may have a timeline: it is at level 3 or higher, and no marker holds it lower.
    pub(crate) fn allows_archive(&self) -> bool {
        self.feature_level >= FeatureLevel::Three && !self.is_leaving(FeatureLevel::Three)
    }

    /// Whether the removal of a member retires the token key, which that member's disk holds.
    pub(in crate::store) fn removal_retires_token_key(&self) -> bool {
        self.feature_level >= FeatureLevel::Three
    }

    /// Whether the commands of member `origin` are dropped because it was removed. Level 1 applies them.
    pub(super) fn drops_commands_of(&self, origin: u64) -> bool {
        self.feature_level >= FeatureLevel::Two && self.removed_members.contains(&origin)
    }

    /// Frees the sessions of removed members. Level 1 keeps them.
    pub(in crate::store) fn drop_sessions_of_removed(&mut self) {
        if self.feature_level >= FeatureLevel::Two {
            for id in &self.removed_members {
                self.sessions.forget(*id);
            }
        }
    }

    /// Sets the cluster version. A marker below level 3 ends the archive's timeline.
    pub(super) fn set_cluster_version(&mut self, version: String) -> Applied {
        let old = self.cluster_version.take();
        self.hash.replace_version(old.as_deref(), Some(&version));
        self.cluster_version = Some(version);
        if self.is_leaving(FeatureLevel::Three) {
            self.timeline = None;
        }
        Applied::Done
    }

    /// Moves the feature level toward its target, which is the highest level unless a downgrade is in
    /// progress. A lower level discards the state that it cannot store.
    ///
    /// The direction is checked here, because a proposal can commit after the downgrade has begun or ended.
    pub(super) fn set_feature_level(&mut self, level: FeatureLevel) -> Result<Applied, Rejected> {
        let target = self.downgrade_target().unwrap_or(FeatureLevel::MAX);
        if !(self.feature_level.min(target)..=self.feature_level.max(target)).contains(&level) {
            return Err(Rejected::FeatureLevel);
        }
        if level < FeatureLevel::Two {
            if self.bump_row.is_some() || !self.auth.is_empty() {
                return Err(Rejected::FeatureLevel);
            }
            // Level 1 has no place for the auth revision.
            self.set_auth(Auth::default());
        }
        // The kind of token changes here. Members that were removed below level 3 still have the key.
        if (level >= FeatureLevel::Three) != (self.feature_level >= FeatureLevel::Three) {
            self.discard_token_key();
        }
        if level < FeatureLevel::Three {
            self.clear_lease_checkpoints();
            for member in std::mem::take(&mut self.quota_alarms) {
                self.hash.remove_quota_alarm(member);
            }
        }
        if level < FeatureLevel::Four {
            self.hash.replace_history_id(self.history_id.take(), None);
        }
        self.hash.replace_auth(Some((&self.auth, self.feature_level)), (&self.auth, level));
        self.hash.replace_feature_level(self.feature_level, level);
        self.feature_level = level;
        self.drop_sessions_of_removed();
        Ok(Applied::Done)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::auth::{ROOT, Secret};
    use crate::command::{AlarmAction, AlarmKind, Command, CommandId, Proposal};
    use crate::member::MemberRecord;
    use crate::store::tests::{Fixture, put};

    fn set(level: FeatureLevel) -> Command {
        Command::SetFeatureLevel { level }
    }

    fn version(version: &str) -> Command {
        let version = version.to_owned();
        Command::ClusterVersion { version }
    }

    /// Writes a checkpoint and reopens the store, which verifies the state hash. Returns the stored level
    /// too.
    fn reopen(mut fixture: Fixture) -> (Fixture, u32) {
        fixture.checkpointer.step(true).unwrap();
        let fixture = fixture.reopen();
        let level = fixture.store.reader().feature_level().number();
        (fixture, level)
    }

    #[test]
    fn the_level_falls_only_under_a_marker_and_rises_only_without_one() {
        let mut fixture = Fixture::new();
        fixture.run(put("k", "v")).unwrap();
        let (mut fixture, level) = reopen(fixture);
        assert_eq!(level, 1);

        fixture.run(set(FeatureLevel::Two)).unwrap();
        let (mut fixture, level) = reopen(fixture);
        assert_eq!(level, 2);

        assert_eq!(fixture.run(set(FeatureLevel::One)), Err(Rejected::FeatureLevel));
        fixture.run(version("3.6.0")).unwrap();
        fixture.run(set(FeatureLevel::One)).unwrap();
        assert_eq!(fixture.run(set(FeatureLevel::Two)), Err(Rejected::FeatureLevel));
        let (mut fixture, level) = reopen(fixture);
        assert_eq!(level, 1);

        fixture.run(version("3.7.0")).unwrap();
        fixture.run(set(FeatureLevel::Two)).unwrap();
    }

    /// The previous release takes this marker for an ordinary version, and must compute the same state.
    #[test]
    fn the_marker_of_this_release_changes_no_rule_up_to_level_4() {
        let mut fixture = Fixture::new();
        fixture.run(version(DOWNGRADE_MARKER)).unwrap();
        fixture.run(set(FeatureLevel::Four)).unwrap();
        assert_eq!(fixture.run(set(FeatureLevel::Three)), Err(Rejected::FeatureLevel));
        let (user, hash) = (ROOT.to_owned(), None);
        let add = Command::Auth(Box::new(AuthChange::UserAdd { user, hash }));
        fixture.run(add).unwrap();
        let reader = fixture.store.reader();
        assert!(reader.allows_archive());
        assert_eq!(reader.downgrade_target(), Some(FeatureLevel::BASELINE));
    }

    #[test]
    fn a_downgrade_to_level_2_holds_the_level_there_from_both_sides() {
        let mut fixture = Fixture::new();
        fixture.run(version("3.7.2")).unwrap();
        assert_eq!(fixture.run(set(FeatureLevel::Three)), Err(Rejected::FeatureLevel));
        fixture.run(set(FeatureLevel::Two)).unwrap();
        assert_eq!(fixture.run(set(FeatureLevel::One)), Err(Rejected::FeatureLevel));

        fixture.run(version("3.7.0")).unwrap();
        fixture.run(set(FeatureLevel::Three)).unwrap();
        assert_eq!(fixture.run(set(FeatureLevel::Two)), Err(Rejected::FeatureLevel));
        let (mut fixture, level) = reopen(fixture);
        assert_eq!(level, 3);

        fixture.run(version("3.7.2")).unwrap();
        fixture.run(set(FeatureLevel::Two)).unwrap();
        assert_eq!(reopen(fixture).1, 2);
    }

    #[test]
    fn the_cause_of_an_alarm_lasts_until_it_is_cleared_or_level_3_is_left() {
        let exceeded = |member| Command::QuotaExceeded { member };
        let mut fixture = Fixture::new();
        assert_eq!(fixture.run(exceeded(1)), Err(Rejected::FeatureLevel));
        let disarm = Command::Alarm { action: AlarmAction::Deactivate, member: 2, alarm: AlarmKind::NoSpace };
        for command in [set(FeatureLevel::Three), exceeded(1), exceeded(2), disarm] {
            fixture.run(command).unwrap();
        }
        let (mut fixture, _) = reopen(fixture);
        assert_eq!(fixture.store.reader().quota_alarms(), [1]);
        assert_eq!(fixture.run(put("k", "v")), Err(Rejected::NoSpace));

        fixture.run(version("3.7.2")).unwrap();
        fixture.run(set(FeatureLevel::Two)).unwrap();
        let (fixture, level) = reopen(fixture);
        let reader = fixture.store.reader();
        assert_eq!((level, reader.quota_alarms()), (2, Vec::new()));
        assert_eq!(reader.alarms(), [(1, AlarmKind::NoSpace)]);
    }

    #[test]
    fn the_first_history_id_lasts_until_it_is_replaced_or_level_4_is_left() {
        let begin = |id, replaces| Command::SetHistoryId { id, replaces, began_empty: replaces == 0 };
        let held =
            |fixture: &Fixture| fixture.store.reader().history_id().map(|held| (held.id, held.began_empty));
        let mut fixture = Fixture::new();
        fixture.run(set(FeatureLevel::Three)).unwrap();
        assert_eq!(fixture.run(begin(7, 0)), Err(Rejected::FeatureLevel));
        for command in [set(FeatureLevel::Four), begin(0, 0), begin(7, 0), begin(8, 0)] {
            fixture.run(command).unwrap();
        }
        let (mut fixture, level) = reopen(fixture);
        assert_eq!((level, held(&fixture)), (4, Some((7, true))));
        fixture.run(begin(9, 7)).unwrap();
        assert_eq!(held(&fixture), Some((9, false)));

        fixture.run(version("3.7.3")).unwrap();
        fixture.run(set(FeatureLevel::Three)).unwrap();
        assert_eq!(fixture.run(set(FeatureLevel::Four)), Err(Rejected::FeatureLevel));
        let (fixture, level) = reopen(fixture);
        assert_eq!((level, held(&fixture)), (3, None));
        assert!(fixture.store.reader().allows_archive());
    }

    fn set_members(fixture: &mut Fixture, ids: &[u64]) {
        let member = |id: &u64| MemberRecord { id: *id, ..MemberRecord::default() };
        let (at, members) = (fixture.next(), ids.iter().map(member).collect());
        fixture.store.apply_membership(at, Bytes::new(), members).unwrap();
    }

    #[test]
    fn the_token_key_ends_with_a_removal_at_level_3_and_with_a_change_of_that_level() {
        let auth = |change| Command::Auth(Box::new(change));
        let draw = || {
            let token_key = Secret::new(b"key");
            auth(AuthChange::SetTokenKey { token_key })
        };
        let has_key = |fixture: &Fixture| fixture.store.reader().auth().token_key().is_some();
        let mut fixture = Fixture::new();
        set_members(&mut fixture, &[1, 2, 3]);
        let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
        for command in [
            set(FeatureLevel::Two),
            auth(AuthChange::UserAdd { user: user.clone(), hash: None }),
            auth(AuthChange::UserGrantRole { user, role }),
            auth(AuthChange::Enable { token_key: None }),
            draw(),
        ] {
            fixture.run(command).unwrap();
        }
        set_members(&mut fixture, &[1, 2]);
        let refused = fixture.run(auth(AuthChange::DiscardTokenKey));
        assert_eq!(refused, Err(Rejected::FeatureLevel));
        assert!(has_key(&fixture), "a removal at level 2 keeps the key");

        fixture.run(set(FeatureLevel::Three)).unwrap();
        assert!(!has_key(&fixture));
        fixture.run(draw()).unwrap();
        set_members(&mut fixture, &[1, 2, 4]);
        assert!(has_key(&fixture));
        set_members(&mut fixture, &[1, 4]);
        let (mut fixture, _) = reopen(fixture);
        assert!(!has_key(&fixture));

        fixture.run(version("3.6.0")).unwrap();
        fixture.run(draw()).unwrap();
        fixture.run(auth(AuthChange::DiscardTokenKey)).unwrap();
        assert!(!has_key(&fixture));

        fixture.run(draw()).unwrap();
        fixture.run(version("3.7.2")).unwrap();
        fixture.run(set(FeatureLevel::Two)).unwrap();
        assert!(!has_key(&fixture));
        fixture.run(draw()).unwrap();
        assert!(has_key(&fixture));
    }

    #[test]
    fn level_2_drops_the_session_and_the_commands_of_a_removed_member() {
        let from_2 =
            |seq| Proposal { id: CommandId { origin: 2, session: 1, seq }, low: seq, command: put("k", "v") };
        let mut fixture = Fixture::new();
        set_members(&mut fixture, &[1, 2]);
        set_members(&mut fixture, &[1]);
        assert!(fixture.admits(from_2(1)), "level 1 applies them");
        fixture.run(put("k", "v")).unwrap();
        let session_bytes = |fixture: &Fixture| fixture.store.shared.state.lock().meta(None).sessions.len();
        let before = session_bytes(&fixture);
        fixture.run(set(FeatureLevel::Two)).unwrap();
        assert!(!fixture.admits(from_2(2)));
        assert!(session_bytes(&fixture) < before);
    }
}
