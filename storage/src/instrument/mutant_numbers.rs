//! The numbers that `KELSON_MUTANT` and `cargo xtask mutants --only` accept as aliases of mutants' names.

/// Returns the name of the mutant with this number. Any other text, such as a name, is returned unchanged.
pub fn name_of(number: &str) -> &str {
    let found = NUMBERS.iter().find(|(listed, _)| *listed == number);
    found.map_or(number, |(_, name)| name)
}

/// Returns the number of the mutant called `name`, or `name` itself if the mutant has no number.
pub const fn number_of(name: &str) -> &str {
    // A `const fn` can use neither iterators nor `==` on strings.
    let mut rest = NUMBERS;
    while let [(number, listed), tail @ ..] = rest {
        if listed.eq_ignore_ascii_case(name) {
            return number;
        }
        rest = tail;
    }
    name
}

/// Each number with its name. A new mutant gets no number.
const NUMBERS: &[(&str, &str)] = &[
    ("M01", "ack-before-fsync"),
    ("M02", "vote-before-fsync"),
    ("M03", "ack-by-next-append"),
    ("M04", "rows-before-position"),
    ("M05", "alarm-skips-position"),
    ("M06", "purge-before-fsync"),
    ("M07", "corruption-as-torn-tail"),
    ("M08", "stale-sectors-accepted"),
    ("M09", "no-directory-fsync"),
    ("M10", "fsync-retried"),
    ("M11", "vote-lost-on-restart"),
    ("M12", "minority-commits"),
    ("M13", "joint-ignores-old-voters"),
    ("M14", "learner-votes-early"),
    ("M15", "lost-entries-unnoticed"),
    ("M16", "update-promotes-learner"),
    ("M17", "read-without-quorum"),
    ("M18", "read-joins-round"),
    ("M19", "read-before-apply"),
    ("M20", "read-before-first-commit"),
    ("M21", "txn-reads-unchecked"),
    ("M22", "stale-permissions"),
    ("M23", "rejected-txn-revision"),
    ("M24", "rejected-txn-writes"),
    ("M25", "compare-sees-siblings"),
    ("M26", "empty-delete-revision"),
    ("M27", "compact-tombstone"),
    ("M28", "compact-live-key"),
    ("M29", "revision-from-keys"),
    ("M30", "progress-before-events"),
    ("M31", "revision-split"),
    ("M32", "slow-watcher-skips"),
    ("M33", "watch-starts-late"),
    ("M34", "watch-starts-early"),
    ("M35", "snapshot-skips-events"),
    ("M36", "wrong-prev-kv"),
    ("M37", "lease-on-wall-clock"),
    ("M38", "stale-leader-expires"),
    ("M39", "stale-leader-renews"),
    ("M40", "expiry-not-retried"),
    ("M41", "retry-applied-twice"),
    ("M42", "timeout-as-failure"),
    ("M43", "snapshot-without-leases"),
    ("M44", "snapshots-share-file"),
    ("M45", "incomplete-index-file"),
    ("M46", "live-blocks-reclaimed"),
    ("M47", "overflow-pages-leak"),
    ("M48", "wiped-member-votes"),
    ("M49", "late-response-confirms"),
    ("M50", "removal-not-reported"),
    ("M51", "force-drops-entries"),
    ("M52", "restore-reuses-session"),
    ("M53", "restore-reuses-terms"),
    ("M54", "waiter-bootstraps"),
    ("M55", "hung-disk-leads"),
    ("M56", "no-step-down"),
    ("M57", "lost-membership-counts"),
    ("M58", "rewrite-keeps-deleted"),
    ("M59", "old-key-released-early"),
    ("M60", "only-leader-uploads"),
    ("M61", "clone-shares-timeline"),
    ("M62", "unfair-write-order"),
    ("M63", "live-data-as-history"),
    ("M64", "compactions-overlap"),
    ("M65", "compact-recent-history"),
    ("M66", "quota-refuses-updates"),
    ("M67", "quota-on-stale-state"),
    ("M68", "quota-before-auth"),
    ("M69", "prefer-slow-disk"),
    ("M70", "prefer-crashing"),
    ("M71", "prefer-stopping"),
    ("M72", "prefer-backlogged"),
    ("M73", "priority-undoes-move"),
    ("M74", "replicas-confirm-reads"),
];
