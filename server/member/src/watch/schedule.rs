//! [`Schedule`]: the order in which unsynced watchers read history. It performs no I/O and reads no clock.
//!
//! An unsynced watcher is one that still needs past events. It reads them in *turns* of one batch each.
//!
//! The order is round-robin among streams, and among the watchers of one stream. It does not depend on how
//! far behind a watcher is, so a watcher with a long backlog cannot starve the others. A watcher that has
//! been served goes to the back, and so does a new one, so no watcher is overtaken by more than one turn of
//! each other.

use std::collections::{BTreeMap, BTreeSet};

use super::stream::StreamId;
use super::watchers::Slot;

/// Maximum number of watchers that one read of history serves. Many watchers with few events thus share the
/// cost of switching threads.
const TURNS_MAX: usize = 64;

/// A place in the order; lower goes first. No rank is assigned twice, so a rank also identifies one turn of
/// one watcher.
pub(super) type Rank = u64;

/// The watchers that wait for a turn.
#[derive(Default)]
pub(super) struct Schedule {
    lines: BTreeMap<StreamId, Line>,
    /// The streams that have waiting watchers, by rank. A *blocked* stream, whose send queue is too full, is
    /// left out.
    ready: BTreeSet<(Rank, StreamId)>,
    /// The highest rank assigned so far.
    newest: Rank,
}

/// The waiting watchers of one stream.
struct Line {
    /// The stream's place among the streams.
    rank: Rank,
    waiting: BTreeSet<(Rank, Slot)>,
}

impl Schedule {
    /// Puts a watcher behind the others of its stream, and returns its rank.
    pub(super) fn join(&mut self, stream: StreamId, slot: Slot) -> Rank {
        self.newest += 1;
        self.put_back(stream, slot, self.newest);
        self.newest
    }

    /// Returns a watcher to the place that it had before [`Schedule::take`], because it has not been served.
    pub(super) fn put_back(&mut self, stream: StreamId, slot: Slot, rank: Rank) {
        let line = self.lines.entry(stream).or_insert_with(|| Line { rank, waiting: BTreeSet::new() });
        line.waiting.insert((rank, slot));
        self.ready.insert((line.rank, stream));
    }

    /// Removes a watcher, if it is waiting.
    pub(super) fn leave(&mut self, stream: StreamId, slot: Slot, rank: Rank) {
        let Some(line) = self.lines.get_mut(&stream) else {
            return;
        };
        line.waiting.remove(&(rank, slot));
        if line.waiting.is_empty() {
            self.ready.remove(&(line.rank, stream));
        }
    }

    /// Puts a stream behind the others, because one of its watchers has been served.
    pub(super) fn served(&mut self, stream: StreamId) {
        let Some(line) = self.lines.get_mut(&stream) else {
            return;
        };
        self.newest += 1;
        if self.ready.remove(&(line.rank, stream)) {
            self.ready.insert((self.newest, stream));
        }
        line.rank = self.newest;
    }

    /// Lets a blocked stream take turns again. It keeps its place.
    pub(super) fn unblock(&mut self, stream: StreamId) {
        if let Some(line) = self.lines.get(&stream)
            && !line.waiting.is_empty()
        {
            self.ready.insert((line.rank, stream));
        }
    }

    /// Forgets a stream and its watchers.
    pub(super) fn close(&mut self, stream: StreamId) {
        if let Some(line) = self.lines.remove(&stream) {
            self.ready.remove(&(line.rank, stream));
        }
    }

    /// Removes and returns the watchers for the next read, in order. It takes only half of those that wait,
    /// so that a concurrent read has work too. A stream for which `is_blocked` returns `true` is skipped
    /// until [`Schedule::unblock`] is called for it.
    pub(super) fn take(&mut self, mut is_blocked: impl FnMut(StreamId) -> bool) -> Vec<(Slot, Rank)> {
        let (mut candidates, mut blocked) = (Vec::new(), Vec::new());
        for &(rank, stream) in &self.ready {
            if candidates.len() == 2 * TURNS_MAX {
                break;
            }
            if is_blocked(stream) {
                blocked.push((rank, stream));
                continue;
            }
            let first = self.lines[&stream].waiting.iter().take(2 * TURNS_MAX - candidates.len());
            candidates.extend(first.map(|&(rank, slot)| (stream, slot, rank)));
        }
        for entry in &blocked {
            self.ready.remove(entry);
        }
        candidates.truncate(candidates.len().div_ceil(2));
        for &(stream, slot, rank) in &candidates {
            self.leave(stream, slot, rank);
        }
        candidates.into_iter().map(|(_, slot, rank)| (slot, rank)).collect()
    }

    /// Returns every waiting watcher with its rank.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn waiting(&self) -> impl Iterator<Item = (Slot, Rank)> {
        let all = self.lines.values().flat_map(|line| &line.waiting);
        all.map(|&(rank, slot)| (slot, rank))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `script`, and returns the watchers in the order in which they were served. A watcher's name is
    /// its stream's letter and a digit. The words are `+a1`: it joins; `-a1`: it leaves; `!a`, `=a`: the
    /// stream is blocked, and unblocked; `.`: a read serves its first watcher, which stays behind; `*`: a
    /// read serves all its watchers, which have then caught up.
    fn run(script: &str) -> String {
        let (mut schedule, mut blocked) = (Schedule::default(), BTreeSet::new());
        let (mut ranks, mut served) = (BTreeMap::new(), Vec::new());
        let stream_of = |slot: Slot| StreamId::from(slot / 16);
        for word in script.split(' ') {
            let (verb, name) = word.split_at(1);
            let number = Slot::from_str_radix(name, 16).unwrap_or(0);
            match verb {
                "+" => drop(ranks.insert(number, schedule.join(stream_of(number), number))),
                "-" => schedule.leave(stream_of(number), number, ranks[&number]),
                "!" => drop(blocked.insert(StreamId::from(number))),
                "=" => {
                    blocked.remove(&StreamId::from(number));
                    schedule.unblock(number.into());
                }
                _ => {
                    let turns = schedule.take(|stream| blocked.contains(&stream));
                    for (at, (slot, rank)) in turns.into_iter().enumerate() {
                        if verb == "." && at > 0 {
                            schedule.put_back(stream_of(slot), slot, rank);
                            continue;
                        }
                        served.push(format!("{slot:x}"));
                        schedule.served(stream_of(slot));
                        if verb == "." {
                            ranks.insert(slot, schedule.join(stream_of(slot), slot));
                        }
                    }
                }
            }
        }
        served.join(" ")
    }

    #[test]
    fn watchers_are_served_in_round_robin_order() {
        let cases = [
            ("nothing waits", ". *", ""),
            ("one watcher gets every turn", "+a1 . . .", "a1 a1 a1"),
            ("the watchers of a stream alternate", "+a1 +a2 +a3 . . . .", "a1 a2 a3 a1"),
            ("streams get equal turns", "+a1 +a2 +a3 +b1 . . . . . .", "a1 b1 a2 b1 a3 b1"),
            ("a new stream goes last", "+a1 +b1 . +c1 . . . .", "a1 b1 a1 c1 b1"),
            ("a new watcher goes last", "+a1 +a2 . +a3 . . .", "a1 a2 a1 a3"),
            ("constant newcomers starve no watcher", "+a1 +b1 . +c1 . +d1 . +e1 .", "a1 b1 a1 c1"),
            ("a blocked stream is skipped", "+a1 +b1 !a . .", "b1 b1"),
            ("and keeps its place", "+a1 +b1 +c1 !a . =a . .", "b1 a1 c1"),
            ("a watcher that has left is not served", "+a1 +a2 +b1 -a1 -b1 . .", "a2 a2"),
            ("one read serves several streams", "+a1 +b1 +c1 +d1 +d2 *", "a1 b1 c1"),
            ("a watcher that has caught up is done", "+a1 +b1 * * *", "a1 b1"),
        ];
        for (name, script, expected) in cases {
            assert_eq!(run(script), expected, "{name}");
        }
    }

    #[test]
    fn a_read_takes_a_bounded_number_of_watchers() {
        let mut schedule = Schedule::default();
        for slot in 0..1000 {
            schedule.join(StreamId::from(slot % 3), slot);
        }
        assert_eq!(schedule.take(|_| false).len(), TURNS_MAX);
        assert_eq!(schedule.waiting().count(), 1000 - TURNS_MAX);
    }
}
