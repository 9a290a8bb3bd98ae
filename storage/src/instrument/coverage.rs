//! Coverage points. [`cover!`](crate::cover!) marks a rarely taken path, so that a test campaign can report
//! which of these paths it exercised and which remain untested.
//!
//! Each point has a counter in memory ([`counts`]). If `KELSON_REACHED` names a file, each hit (up to 1,000
//! per point and process) also appends the point's name to it, unbuffered. The counts therefore survive
//! `kill -9`, and members and runs can share the file. Builds without debug assertions count nothing.

/// Every coverage point, sorted by name, with a description of its path.
pub const MARKS: &[(&str, &str)] = &[
    ("apply_second_copy_dropped", "apply dropped a duplicate of an applied command"),
    ("apply_waited_for_database", "apply waited for a checkpoint, because too many rows were in memory"),
    ("campaign_on_evidence", "a member campaigned because the leader's connection broke"),
    ("campaign_on_silence", "a member campaigned after its election timeout"),
    ("checkpoint_of_replaced_state", "a snapshot replaced the state while a checkpoint was in progress"),
    ("commands_sent_again", "commands without an outcome were sent again"),
    ("compaction_began_again", "startup resumed an unfinished compaction"),
    ("compaction_in_bites", "a compaction needed more than one transaction"),
    ("compaction_looked_at_rows", "a compaction read rows from before a restart to find what to delete"),
    ("compaction_looked_without_commit", "a compaction step only read"),
    ("compaction_of_tombstone_at_target", "a compaction kept a tombstone at the compact revision"),
    ("compaction_waited_for_read", "a compaction deleted nothing for a while because a long read needed it"),
    ("damage_refused", "corruption on the disk was detected"),
    ("database_rewritten", "a copy in the member's encoding replaced the database"),
    (
        "delayed_report_refused",
        "a peer's report arrived after a newer one, and was refused without logging a loss",
    ),
    ("follower_position_hinted", "a follower refused a new leader's first append, and named its own log"),
    ("free_space_given_back", "free blocks of the database were punched out as holes"),
    ("heartbeat_met_higher_vote", "a leader learned of a later term from a heartbeat"),
    ("index_file_bitten_without_commit", "an index file step did not commit"),
    ("index_file_given_up", "writing the index file failed, and the member continued without it"),
    ("index_file_refused", "startup rejected the index file and read all rows"),
    ("index_file_taken", "startup loaded the index from the index file"),
    ("index_file_written", "an index file was written"),
    ("joining_voter_promoted", "a member that was added as a voter caught up and was promoted"),
    ("leader_counts_leases_afresh", "a new leader restarted the expiry timers of existing leases"),
    ("leader_lost_quorum", "a leader stepped down because no quorum accepted its heartbeats"),
    ("lease_ended_with_keys", "a lease expired, and its keys were deleted"),
    ("lease_expiry_of_former_term", "an expiry that a former leader proposed was rejected"),
    ("lease_expiry_undecided", "an expiry was refused or has an unknown outcome, and will be proposed again"),
    ("lease_renewal_too_late", "a keepalive arrived while the lease's expiry was in flight"),
    ("log_purged", "the log was purged after a durable checkpoint"),
    ("lost_state_detected", "a peer showed that this member's data directory was wiped or reverted"),
    ("member_change_repeated", "a leader found a membership change already made"),
    ("member_differs", "another member holds another state at the same position"),
    ("membership_truncated", "a membership entry was truncated before it was committed"),
    ("new_cluster_forced", "a member removed all others from its log at startup"),
    ("nospace_refused_at_apply", "an alarm made apply refuse a write"),
    ("outcome_unknown", "a client was told that the outcome of its command is unknown"),
    ("peer_accused", "a member logged that a peer has lost data"),
    ("peer_refused", "a peer with the wrong cluster, member id or version was refused"),
    ("read_confirmed_by_votes", "followers' votes confirmed that the leader led when reads arrived"),
    ("read_confirmed_by_word", "a follower's vote alone confirmed its reads"),
    ("read_of_compacted", "a read below the compacted revision was refused"),
    ("read_of_future", "a read above the current revision was refused"),
    ("read_of_the_past", "a read below the current revision was served"),
    ("read_round_late", "a read barrier took more than half a second"),
    ("read_round_not_confirmed", "a leader could not confirm that it leads"),
    ("read_round_refused", "a member that is not the leader refused a read round"),
    ("read_waited_for_apply", "a confirmed read had to wait for apply"),
    ("removed_leader_handed_over", "a leader transferred its leadership in order to be removed"),
    ("removed_member_refused", "a removed member was told of its removal"),
    ("replication_from_file", "a follower was so far behind that its entries came from the log file"),
    ("response_streamed", "a unary response was read while it was sent"),
    ("response_waited_for_memory", "a response had to wait for the budget"),
    ("rows_checked_after_start", "all rows were read after a start from the index file"),
    ("silent_connection_recovered", "a silent peer connection worked again before it was replaced"),
    ("silent_connection_replaced", "a silent peer connection was replaced"),
    ("snapshot_installed", "a received database replaced this member's state"),
    ("snapshot_leftover_removed", "startup removed a snapshot file that was never installed"),
    ("snapshot_refused", "a received snapshot was invalid, or its transfer failed"),
    ("snapshot_sent", "a follower was so far behind that it was sent the database"),
    ("start_replays_entries", "startup replayed committed entries above its checkpoint"),
    ("transfer_failed", "a leader stepped down because no election followed its transfer"),
    ("txn_of_nested_branches", "a transaction within a transaction ran"),
    ("wal_closed_segment_read", "startup read a log of several segments"),
    ("wal_disk_full", "a spare segment could not be preallocated on a full disk"),
    ("wal_group_split", "a group of records was so large that it was synced in parts"),
    ("wal_purge_beyond_end", "the whole log was purged, as after a snapshot"),
    ("wal_segment_larger_than_usual", "a record needed a segment of its own size"),
    ("wal_segment_recycled", "an old segment became a spare"),
    ("wal_segment_removed", "an old segment was removed"),
    ("wal_segment_rolled", "a segment was full and the next one began"),
    ("wal_torn_tail_cut", "startup cut off a torn write at the end of the log"),
    ("wal_truncated", "entries of a former leader were truncated"),
    ("wal_truncation_overtook_flush", "entries were truncated before they were written to the file"),
    ("watch_compacted", "a watcher needed a compacted revision"),
    ("watch_fell_behind", "a watcher's queue was full, and the watcher became unsynced"),
    ("watch_fragmented", "a watch response was sent in parts"),
    ("watch_from_future", "a watcher asked for a revision that does not exist yet"),
    ("watch_from_past", "a watcher asked for history"),
    ("watch_progress_withheld", "a progress request was not answered because watchers were unsynced"),
    ("watch_ring_lost", "the ring of new events overflowed, and all watchers became unsynced"),
];

/// Counts a hit of the named coverage point. Does nothing in builds without debug assertions.
#[cfg(debug_assertions)]
#[macro_export]
macro_rules! cover {
    ($name:literal) => {
        $crate::instrument::coverage::hit(const { $crate::instrument::coverage::place_of($name) })
    };
}

/// Counts a hit of the named coverage point. Does nothing in builds without debug assertions.
#[cfg(not(debug_assertions))]
#[macro_export]
macro_rules! cover {
    ($name:literal) => {{
        const { $crate::instrument::coverage::place_of($name) };
    }};
}

/// Alias of [`cover!`](crate::cover!).
#[macro_export]
macro_rules! reached {
    ($name:literal) => {
        $crate::cover!($name)
    };
}

/// Returns the index of a coverage point in [`MARKS`]. An unlisted name fails at compile time.
pub const fn place_of(name: &str) -> usize {
    let mut place = 0;
    while place < MARKS.len() {
        if crate::instrument::failpoint::same(MARKS[place].0, name) {
            return place;
        }
        place += 1;
    }
    panic!("storage/src/instrument/coverage.rs does not list this coverage point");
}

#[cfg(debug_assertions)]
pub use counting::{counts, hit, hits_on_this_thread};

/// Returns 0: builds without debug assertions count nothing.
#[cfg(not(debug_assertions))]
pub fn hits_on_this_thread(_place: usize) -> u64 {
    0
}

/// No marks: builds without debug assertions count nothing.
#[cfg(not(debug_assertions))]
pub fn counts() -> impl Iterator<Item = (&'static str, u64)> {
    std::iter::empty()
}

#[cfg(debug_assertions)]
mod counting {
    use std::cell::Cell;
    use std::fs::File;
    use std::io::Write;
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::MARKS;

    /// Names the file that gets a line per hit.
    const FILE: &str = "KELSON_REACHED";
    /// Lines that one process writes per mark at most: what is hit so often need not be counted exactly.
    const LINES_MAX: u64 = 1000;

    static COUNTS: [AtomicU64; MARKS.len()] = [const { AtomicU64::new(0) }; MARKS.len()];

    thread_local! {
        static THREAD_COUNTS: [Cell<u64>; MARKS.len()] = const { [const { Cell::new(0) }; MARKS.len()] };
    }

    /// Returns how often the calling thread has hit the point at `place` (see [`place_of`](super::place_of)).
    /// This tells apart simulations that run in one process, each on its own thread.
    pub fn hits_on_this_thread(place: usize) -> u64 {
        THREAD_COUNTS.with(|counts| counts[place].get())
    }

    /// What [`cover!`](crate::cover!) does.
    pub fn hit(place: usize) {
        THREAD_COUNTS.with(|counts| counts[place].set(counts[place].get() + 1));
        let before = COUNTS[place].fetch_add(1, Ordering::Relaxed);
        if before < LINES_MAX
            && let Some(file) = file()
        {
            let line = format!("{}\n", MARKS[place].0);
            // One short write to a file that is open for appending is whole. A campaign that lacks it counts
            // less.
            let _ = (&mut &*file).write_all(line.as_bytes());
        }
    }

    fn file() -> Option<&'static File> {
        static OPEN: OnceLock<Option<File>> = OnceLock::new();
        OPEN.get_or_init(|| {
            let path = std::env::var_os(FILE)?;
            File::options().create(true).append(true).open(path).ok()
        })
        .as_ref()
    }

    /// How often each mark was hit by this process, in the order of [`MARKS`].
    pub fn counts() -> impl Iterator<Item = (&'static str, u64)> {
        MARKS.iter().zip(&COUNTS).map(|((name, _), count)| (*name, count.load(Ordering::Relaxed)))
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn marks_count_what_passes_them() {
            let of = |wanted: &str| counts().find(|(name, _)| *name == wanted).map(|(_, count)| count);
            // Nothing in this crate's tests passes it.
            assert_eq!(of("member_differs"), Some(0));
            crate::cover!("member_differs");
            crate::reached!("member_differs");
            assert_eq!(of("member_differs"), Some(2));
            assert_eq!(of("nothing"), None);
        }

        #[test]
        fn the_list_is_sorted_and_names_each_mark_once() {
            assert!(MARKS.is_sorted_by(|one, other| one.0 < other.0));
            assert!(crate::instrument::failpoint::POINTS.is_sorted_by(|one, other| one.0 < other.0));
        }
    }
}
