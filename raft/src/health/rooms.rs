//! What the voters report about their space.

use tokio::time::Instant;

use super::Health;
use crate::space::decision::Room;

impl Health {
    /// Returns whether this member votes, and the room of each other voter, which is `None` if that voter is unreachable
    /// or among the `lagging` ones.
    pub(crate) fn rooms_of_voters(&self, lagging: &[u64]) -> (bool, Vec<Option<Room>>) {
        let mut voters = self.voters();
        let (is_voter, links) = (voters.remove(&self.id), self.links.lock());
        let room_of = |voter| {
            if lagging.contains(&voter) {
                return None;
            }
            let (report, _) = links.report_of(voter, Instant::now())?;
            Some(Room {
                pressure: report.space_pressure(),
                bytes: report.room_bytes,
            })
        };
        (is_voter, voters.into_iter().map(room_of).collect())
    }
}
