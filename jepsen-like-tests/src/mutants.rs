//! The list of mutants for mutation testing: what each one breaks, and which tests must detect it.
//!
//! A mutant is a deliberate bug behind a condition such as `mutant!("fsync-retried")` in the product's
//! sources (see `kelson_storage::mutant`). `cargo xtask mutants` enables one mutant at a time and runs its
//! tests, which must fail. A mutant that survives shows that a test is missing.
//!
//! To add a mutant, guard the bug with `mutant!` and append its name to [`MUTANTS`].
//!
//! Some mutants test less than their names suggest:
//!
//! * `stale-sectors-accepted` removes only the check of the sector's stamp. The record's checksum and its
//!   predecessor's remain, so the WAL refuses to open where it should cut its tail.
//! * Quorum arithmetic is inside openraft, so `minority-commits` only makes an unreachable peer count as up
//!   to date.
//! * `lost-entries-unnoticed` removes only the check that notices a member's log going backward.
//! * `txn-reads-unchecked` affects all members alike, because apply does not know which member it runs on.
//!
//! Episodes with real processes miss several mutants of reads, watches and leases, such as
//! `read-before-first-commit`. Those need interleavings that only the simulation and the smaller tests
//! arrange.

/// A deliberate bug, with the test that detects it.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// The name that stands in `mutant!`, and that `KELSON_MUTANT` selects.
    pub name: &'static str,
    /// What the product does wrong while the mutant is enabled.
    pub breaks: &'static str,
    /// The test that must fail.
    pub hunt: Detector,
}

/// The test that must fail while a mutant is enabled.
#[derive(Clone, Copy, Debug)]
pub enum Detector {
    /// The checker that must fail, and its time limit in seconds.
    By(Checker, u64),
    /// The mutant is not in the sources, because Kelson lacks the code to mutate. The text says why.
    NotPlanted(&'static str),
}

/// A selection of tests from one test binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Checker {
    /// The cargo target: `kelson_storage` is that crate's unit tests, `storage` its integration tests.
    pub binary: &'static str,
    /// The filter on test names, as `cargo test` takes it.
    pub tests: &'static str,
    /// Environment variables for the tests, as `NAME=value`. Most set the number of cases.
    pub settings: &'static [&'static str],
}

impl Mutant {
    /// Whether the mutant occurs in the sources.
    pub fn is_planted(&self) -> bool {
        !matches!(self.hunt, Detector::NotPlanted(_))
    }
}

impl Checker {
    /// Whether the tests start complete members, so that the server must be built with mutants too.
    pub fn takes_members(&self) -> bool {
        [ISOLATED_LEADER.binary, SIMULATION.binary].contains(&self.binary)
    }
}

const fn tests(binary: &'static str, tests: &'static str) -> Checker {
    Checker { binary, tests, settings: &[] }
}

/// Recovery procedures on real members, with the server that was built together with the tests.
const fn procedures(names: &'static str) -> Checker {
    Checker { settings: &["KELSON_BIN="], ..tests("jepsen", names) }
}

/// Compares the store with its reference model.
const MODEL: Checker = tests("storage", "store_answers_as_the_model_does");
/// Simulates a power loss at the WAL's disk operations.
const LOG_CRASHES: Checker = Checker {
    settings: &["KELSON_CRASH_IMAGES=2000"],
    ..tests("storage", "what_was_acknowledged_survives_a_crash_at_any_call")
};
/// Injects I/O errors into the WAL.
const LOG_FAILURES: Checker = tests("storage", "a_call_that_fails_stops_the_log");
/// Corrupts the WAL's files.
const LOG_CORRUPTION: Checker =
    Checker { settings: &["KELSON_FLIPS=300"], ..tests("storage", "wal::damage") };
/// Simulates a power loss at the database's disk operations.
const TABLES_CRASHES: Checker = tests("storage", "a_crash_leaves_what_one_write_left");
/// Checks that the Raft log acknowledges nothing before its writer thread has synced it.
const LOG_QUEUE: Checker = tests("kelson_raft", "log::");
/// Checks how linearizable reads are batched and released.
const READ_QUEUE: Checker = tests("kelson_raft", "forward::reads::");
/// Compares the watch hub with its reference model, and checks its edge cases.
const WATCH: Checker = tests("kelson_member", "watch::");
/// Checks leases across simulated elections.
const LEASE: Checker = tests("kelson_member", "lease::");
/// Sends requests to a real leader whose followers are down.
const ISOLATED_LEADER: Checker = tests("integration", "a_leader_without_its_followers");

/// Reads from a simulated cluster whose leaders crash.
const SIMULATION: Checker =
    Checker { settings: &["KELSON_SIM_READ_SEEDS=16"], ..tests("jepsen", "reads_at_new_leaders") };

/// Adds and removes members of a simulated cluster.
const MEMBER_CHANGES: Checker = tests("jepsen", "member_changes");

const fn by(name: &'static str, breaks: &'static str, checker: Checker, seconds: u64) -> Mutant {
    Mutant { name, breaks, hunt: Detector::By(checker, seconds) }
}

const fn not_planted(name: &'static str, breaks: &'static str, why: &'static str) -> Mutant {
    Mutant { name, breaks, hunt: Detector::NotPlanted(why) }
}

/// All mutants, in the order in which they were added.
pub const MUTANTS: &[Mutant] = &[
    by("ack-before-fsync", "an append is acknowledged before the log is synced", LOG_QUEUE, 20),
    by("vote-before-fsync", "a vote is granted before it is synced", LOG_QUEUE, 20),
    by("ack-by-next-append", "a later append acknowledges an earlier one that is not synced", LOG_QUEUE, 20),
    by("rows-before-position", "the applied position is durable only after the rows", TABLES_CRASHES, 60),
    by("alarm-skips-position", "the entry of an alarm leaves the applied position behind", MODEL, 60),
    by(
        "purge-before-fsync",
        "the log is purged above what the database holds durably",
        tests("kelson_storage", "a_position_said_to_be_durable"),
        20,
    ),
    by(
        "corruption-as-torn-tail",
        "corruption in the middle of the log is treated as a torn tail",
        LOG_CORRUPTION,
        60,
    ),
    by("stale-sectors-accepted", "stale sectors of a recycled segment are accepted", LOG_CRASHES, 60),
    by("no-directory-fsync", "the directory is not synced when a segment is created", LOG_CRASHES, 60),
    by("fsync-retried", "a failed fsync is retried", LOG_FAILURES, 60),
    by("vote-lost-on-restart", "the vote is lost on restart", tests("kelson_storage", "wal::tests"), 20),
    by("minority-commits", "half of the members are a quorum", ISOLATED_LEADER, 60),
    not_planted(
        "joint-ignores-old-voters",
        "a joint change counts only the new voters",
        "members change one at a time, without joint consensus",
    ),
    by("learner-votes-early", "a new member votes before it has caught up", MEMBER_CHANGES, 240),
    by(
        "lost-entries-unnoticed",
        "a wiped member is accepted again under its old id",
        tests("kelson_raft", "replication::acked::"),
        20,
    ),
    by(
        "update-promotes-learner",
        "updating a member drops its learner flag",
        tests("kelson_raft", "membership::rules::"),
        20,
    ),
    by("read-without-quorum", "a read is not confirmed by a quorum", ISOLATED_LEADER, 60),
    by("read-joins-round", "a read joins a round that is already in flight", READ_QUEUE, 20),
    by("read-before-apply", "a read does not wait for apply", READ_QUEUE, 20),
    by(
        "read-before-first-commit",
        "a new leader reads before it has committed an entry of its term",
        SIMULATION,
        240,
    ),
    by("txn-reads-unchecked", "reads inside a transaction are not validated", MODEL, 60),
    by(
        "stale-permissions",
        "cached permissions outlive the auth revision",
        tests("kelson_storage", "permission_decisions_match_a_naive_model"),
        60,
    ),
    by("rejected-txn-revision", "a transaction with an unknown lease takes a revision", MODEL, 60),
    by("rejected-txn-writes", "a failed transaction keeps its first write", MODEL, 60),
    by("compare-sees-siblings", "compares of a nested transaction see what its siblings wrote", MODEL, 60),
    by("empty-delete-revision", "a delete of nothing takes a revision", MODEL, 60),
    by("compact-tombstone", "compaction drops the tombstone at its revision", MODEL, 60),
    by("compact-live-key", "compaction drops the newest version of a live key", MODEL, 60),
    by("revision-from-keys", "the revision is derived from the newest key at startup", MODEL, 60),
    by("progress-before-events", "progress overtakes queued events", WATCH, 60),
    by("revision-split", "a revision is split over two responses", WATCH, 60),
    by("slow-watcher-skips", "a slow watcher loses its oldest batch", WATCH, 60),
    by("watch-starts-late", "resuming begins one revision late", WATCH, 60),
    by("watch-starts-early", "a watcher of a future revision gets earlier events", WATCH, 60),
    by("snapshot-skips-events", "installing a snapshot makes synced watchers skip events", WATCH, 60),
    by("wrong-prev-kv", "prev_kv holds the new value", WATCH, 60),
    by("lease-on-wall-clock", "leases are counted on the wall clock", LEASE, 60),
    by("stale-leader-expires", "the expiry of a deposed leader is applied", MODEL, 60),
    by("stale-leader-renews", "a stale leader answers keepalives", LEASE, 60),
    by("expiry-not-retried", "a failed expiry is never retried", LEASE, 60),
    by("retry-applied-twice", "a command that is retried is applied twice", MODEL, 60),
    by(
        "timeout-as-failure",
        "a timeout is reported as a definite failure",
        tests("kelson_shared", "rpc::errors::"),
        20,
    ),
    by("snapshot-without-leases", "a snapshot lacks leases", tests("kelson_storage", "snapshot::tests"), 20),
    by(
        "snapshots-share-file",
        "two snapshot transfers share a file",
        tests("kelson_raft", "peer_service::snapshot::"),
        20,
    ),
    by(
        "incomplete-index-file",
        "an index file that lacks uncompacted history is accepted",
        tests("kelson_storage", "store::index_file"),
        60,
    ),
    by(
        "live-blocks-reclaimed",
        "blocks written after the durable commit are reclaimed as free space",
        tests("kelson_storage", "tables::"),
        60,
    ),
    by(
        "overflow-pages-leak",
        "the overflow pages of a deleted row leak",
        tests("kelson_storage", "tables::"),
        60,
    ),
    by(
        "wiped-member-votes",
        "a member with a wiped or reverted disk votes",
        tests("jepsen", "lost_disks"),
        240,
    ),
    by(
        "late-response-confirms",
        "a delayed response confirms a later read",
        tests("jepsen", "held_responses"),
        240,
    ),
    by("removal-not-reported", "a removed member is never notified", MEMBER_CHANGES, 240),
    by(
        "force-drops-entries",
        "a forced new cluster keeps only what is known to be committed",
        tests("kelson_raft", "node::recovery::"),
        20,
    ),
    by(
        "restore-reuses-session",
        "a restored member reuses a session",
        procedures("copies::with_the_oldest_copy_last"),
        180,
    ),
    by(
        "restore-reuses-terms",
        "a restored member continues in its copy's terms",
        procedures("copies::with_the_newest_copy_last"),
        180,
    ),
    by(
        "waiter-bootstraps",
        "a waiting member bootstraps an empty cluster",
        procedures("self_heal_after_a_majority"),
        180,
    ),
    by(
        "hung-disk-leads",
        "a leader with a hung disk keeps leading",
        tests("jepsen", "availability::a_hung_disk"),
        240,
    ),
    by(
        "no-step-down",
        "a leader without a quorum does not step down",
        tests("jepsen", "links::a_leader_that_hears_no_quorum"),
        240,
    ),
    by(
        "lost-membership-counts",
        "a membership entry that has left the log still blocks reads",
        tests("jepsen", "availability::a_lost_member_change"),
        240,
    ),
    by(
        "rewrite-keeps-deleted",
        "a rewrite keeps the rows that a compaction deletes meanwhile",
        tests("kelson_storage", "tables::codec"),
        60,
    ),
    by(
        "old-key-released-early",
        "segments of an earlier key count as gone",
        tests("kelson_storage", "wal::encryption"),
        60,
    ),
    by(
        "only-leader-uploads",
        "a follower leaves the archive's uploads to the leader",
        tests("jepsen", "archive::followers_keep"),
        120,
    ),
    by(
        "clone-shares-timeline",
        "a copy of a cluster goes on in the original's timeline",
        tests("jepsen", "archive::a_clone_gets"),
        120,
    ),
    by(
        "unfair-write-order",
        "writes are proposed in their order of arrival",
        tests("jepsen", "flood::"),
        120,
    ),
    by(
        "live-data-as-history",
        "a database of live keys is compacted near its quota",
        tests("kelson_raft", "space::"),
        20,
    ),
    by(
        "compactions-overlap",
        "a compaction near the quota does not wait for the last one",
        tests("kelson_member", "near_quota::"),
        20,
    ),
    by(
        "compact-recent-history",
        "a compaction near the quota discards the last seconds",
        tests("kelson_member", "near_quota::"),
        20,
    ),
    by(
        "quota-refuses-updates",
        "a full prefix refuses updates",
        tests("kelson_member", "prefix_quota::"),
        20,
    ),
    by(
        "quota-on-stale-state",
        "a lagging member refuses a write that fits its prefix",
        tests("integration", "prefix_quota::a_lagging"),
        60,
    ),
    by(
        "quota-before-auth",
        "a caller without permission learns that a prefix is full",
        tests("integration", "prefix_quota::a_caller"),
        60,
    ),
    by(
        "prefer-slow-disk",
        "a preferred member with a slow disk gets the leadership back",
        tests("jepsen", "priorities::a_preferred_member_with_a_slow"),
        120,
    ),
    by(
        "prefer-crashing",
        "a preferred member that keeps crashing gets the leadership back each time",
        tests("jepsen", "priorities::a_preferred_member_that_crashes"),
        120,
    ),
    by(
        "prefer-stopping",
        "a member that is stopping keeps its priority",
        tests("jepsen", "priorities::a_preferred_member_that_is_stopping"),
        120,
    ),
    by(
        "prefer-backlogged",
        "a preferred member with a backlog to apply is chosen",
        tests("jepsen", "priorities::a_preferred_member_with_a_backlog"),
        120,
    ),
    by(
        "priority-undoes-move",
        "priority undoes move-leader immediately",
        tests("jepsen", "priorities::the_choice_of_an_operator"),
        120,
    ),
    by(
        "replicas-confirm-reads",
        "replicas confirm the reads of a deposed leader",
        tests("jepsen", "replicas::a_deposed_leader"),
        120,
    ),
    by(
        "pending-write-turned-away",
        "a write that may have been applied gets the error after which the Go client sends it again",
        tests("jepsen", "failover::a_write_that_was_forwarded"),
        120,
    ),
    by(
        "uncached-row-as-absent",
        "a read that must not wait takes an uncached row for an absent one",
        MODEL,
        120,
    ),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;

    /// Counts how often each mutant occurs in the sources below `directory`.
    fn count(directory: &Path, planted: &mut BTreeMap<String, usize>) {
        for entry in std::fs::read_dir(directory).expect("sources are there") {
            let path = entry.expect("sources can be listed").path();
            if path.is_dir() {
                count(&path, planted);
            } else if path.extension().is_some_and(|end| end == "rs") {
                let text = std::fs::read_to_string(&path).expect("sources are text");
                for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
                    for rest in line.split("mutant!(\"").skip(1) {
                        let (name, _) = rest.split_once('"').expect("the name ends on its line");
                        *planted.entry(name.to_owned()).or_default() += 1;
                    }
                }
            }
        }
    }

    #[test]
    fn the_list_and_the_sources_agree() {
        let mut planted = BTreeMap::new();
        for sources in
            ["storage/src", "raft/src", "server/shared/src", "server/archive/src", "server/member/src"]
        {
            let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
            count(&root.join(sources), &mut planted);
        }
        for mutant in MUTANTS {
            let places = planted.remove(mutant.name).unwrap_or_default();
            assert_eq!(places > 0, mutant.is_planted(), "{}", mutant.name);
        }
        assert!(planted.is_empty(), "not in the list: {planted:?}");
    }
}
