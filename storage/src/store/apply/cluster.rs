//! Applies alarm commands and the publication of a member's name and client URLs.

use crate::command::{AlarmAction, AlarmKind};
use crate::error::Rejected;
use crate::store::outcome::Applied;
use crate::store::state::State;

impl State {
    pub(super) fn alarm(
        &mut self,
        action: AlarmAction,
        member: u64,
        kind: AlarmKind,
    ) -> Vec<(u64, AlarmKind)> {
        let touched = match action {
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
                removed
            }
        };
        Vec::from_iter(touched.then_some((member, kind)))
    }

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
}
