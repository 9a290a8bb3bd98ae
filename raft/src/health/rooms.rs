//! What the voters report about their space.

use tokio::time::Instant;

use super::Health;
use crate::space::decision::Room;

impl Health {
    /// Returns whether this member votes, and the room of each other voter, which is `None` if that voter is unreachable
    /// or among the `lagging` ones.
    ///
    /// A voter that only `leader` reaches still counts towards commits, so it has an unknown room.
    pub(crate) fn rooms_of_voters(&self, leader: Option<u64>, lagging: &[u64]) -> (bool, Vec<Option<Room>>) {
        let mut voters = self.voters();
        let (is_voter, links) = (voters.remove(&self.id), self.links.lock());
        let now = Instant::now();
        let of_leader = leader.and_then(|leader| links.report_of(leader, now));
        let room_of = |voter| {
            if lagging.contains(&voter) {
                return None;
            }
            let Some((report, _)) = links.report_of(voter, now) else {
                let (of_leader, _) = of_leader?;
                let is_reached = of_leader.links.contains(&voter) || of_leader.dials_only.contains(&voter);
                return is_reached.then(Room::default);
            };
            Some(Room {
                pressure: report.space_pressure(),
                bytes: report.room_bytes,
            })
        };
        (is_voter, voters.into_iter().map(room_of).collect())
    }
}
