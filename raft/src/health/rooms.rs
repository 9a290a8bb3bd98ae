//! What the voters report about their space.

use std::collections::BTreeSet;

use kelson_storage::disk::DiskSpace;
use tokio::time::Instant;

use super::Health;
use super::links::Links;
use super::report::{Report, ShortVoter};
use crate::space::decision::{Room, UNPACED_BYTES};

impl Health {
    /// Returns whether this member votes, and the room of each other voter, which is `None` if that voter is unreachable
    /// or far behind `leader`.
    ///
    /// A voter that only `leader` reaches still counts towards commits, so it has the room that the leader relays.
    pub(crate) fn rooms_of_voters(&self, leader: Option<u64>) -> (bool, Vec<Option<Room>>) {
        let mut voters = self.voters();
        let (is_voter, links) = (voters.remove(&self.id), self.links.lock());
        let now = Instant::now();
        let of_leader = leader.and_then(|leader| links.report_of(leader, now));
        let lagging = match of_leader {
            Some((report, _)) => report.lagging_followers.clone(),
            None => self.lagging_followers.lock().clone(),
        };
        let room_of = |voter| {
            if lagging.contains(&voter) {
                return None;
            }
            let Some((report, _)) = links.report_of(voter, now) else {
                return relayed_room(of_leader?.0, voter);
            };
            Some(Room {
                pressure: report.space_pressure(),
                bytes: report.room_bytes,
                reserve_bytes: DiskSpace::new(0, report.total_bytes).reserve_bytes(),
            })
        };
        (is_voter, voters.into_iter().map(room_of).collect())
    }
}

/// Returns those of `voters` whose own reports show so little room that writes may have to slow down.
pub(super) fn short_voters(voters: &BTreeSet<u64>, links: &Links, now: Instant) -> Vec<ShortVoter> {
    let if_short = |&id| {
        let (report, _) = links.report_of(id, now)?;
        Some(ShortVoter {
            id,
            pressure: report.space_pressure,
            room_bytes: report.room_bytes.filter(|bytes| *bytes < UNPACED_BYTES)?,
        })
    };
    voters.iter().filter_map(if_short).collect()
}

/// Returns the room of `voter` according to the report of the `leader`, or `None` if the leader does not reach that voter.
fn relayed_room(leader: &Report, voter: u64) -> Option<Room> {
    if let Some(short) = leader.short_voters.iter().find(|short| short.id == voter) {
        return Some(Room {
            pressure: short.pressure(),
            bytes: Some(short.room_bytes),
            reserve_bytes: 0,
        });
    }
    (leader.links.contains(&voter) || leader.dials_only.contains(&voter)).then(Room::default)
}
