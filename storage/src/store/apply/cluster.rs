//! Applies the commands about the cluster: alarms, a member's name and client URLs, and the history id.

use crate::command::{AlarmAction, AlarmKind};
use crate::error::Rejected;
use crate::feature_level::FeatureLevel;
use crate::history_id::HistoryId;
use crate::store::outcome::Applied;
use crate::store::state::State;

impl State {
    /// Lists, raises or clears alarms, and returns those of etcd's response: the listed ones, the raised one,
    /// or the cleared one if it was active.
    pub(super) fn alarm(
        &mut self,
        action: AlarmAction,
        member: u64,
        kind: AlarmKind,
    ) -> Vec<(u64, AlarmKind)> {
        let is_in_response = match action {
            AlarmAction::Get => {
                let asked = |alarm: &&(u64, AlarmKind)| kind == AlarmKind::None || alarm.1 == kind;
                return self.alarms.iter().filter(asked).copied().collect();
            }
            AlarmAction::Activate if kind == AlarmKind::None => false,
            AlarmAction::Activate => {
                if self.alarms.insert((member, kind)) {
                    self.hash.add_alarm(member, kind);
                }
                true
            }
            AlarmAction::Deactivate => {
                let removed = self.alarms.remove(&(member, kind));
                if removed {
                    self.hash.remove_alarm(member, kind);
                }
                if kind == AlarmKind::NoSpace && self.quota_alarms.remove(&member) {
                    self.hash.remove_quota_alarm(member);
                }
                removed
            }
        };
        Vec::from_iter(is_in_response.then_some((member, kind)))
    }

    /// Raises NOSPACE for `member`, and records that its quota is the cause. Only such an alarm is cleared
    /// automatically.
    pub(super) fn quota_exceeded(&mut self, member: u64) -> Result<Applied, Rejected> {
        self.require_level(FeatureLevel::Three)?;
        if self.quota_alarms.insert(member) {
            self.hash.add_quota_alarm(member);
        }
        let raised = self.alarm(AlarmAction::Activate, member, AlarmKind::NoSpace);
        Ok(Applied::Alarm(raised))
    }

    /// Sets the name and the client URLs of a member. A membership change has only its peer URLs, so each
    /// member publishes the rest.
    pub(super) fn publish(
        &mut self,
        id: u64,
        name: String,
        client_urls: Vec<String>,
    ) -> Result<Applied, Rejected> {
        let member = self.members.get_mut(&id).ok_or(Rejected::MemberNotFound)?;
        let old = member.clone();
        member.name = name;
        member.client_urls = client_urls;
        self.hash.replace_member(Some(&old), Some(member));
        Ok(Applied::Done)
    }

    /// Sets the history id, if the current one is `replaces`; 0 stands for none. Successive leaders can each
    /// propose an id, and only the first takes effect.
    pub(super) fn set_history_id(&mut self, new: HistoryId, replaces: u64) -> Result<Applied, Rejected> {
        self.require_level(FeatureLevel::Four)?;
        if new.id != 0 && self.history_id.map_or(0, HistoryId::id) == replaces {
            self.hash.replace_history_id(self.history_id.replace(new), Some(new));
        }
        Ok(Applied::Done)
    }
}
