//! Multi-version concurrency control (MVCC): the in-memory structures behind reads at any revision since the
//! last compaction.
//!
//! A *record* is one version of a key, or the *tombstone* that marks its deletion. A record never changes,
//! and is identified by its revision. A revision has two parts: `main` grows by one with each command that
//! changes keys, and `sub` numbers the changes within that command. In the database, a record is stored as a
//! *row*.
//!
//! * [`index`] maps each key to the metadata of its newest record. It is copy-on-write, so a reader works on
//!   a snapshot.
//! * [`history`] links each record to the previous record of the same key.
//! * [`overlay`] holds the newest records, including all that are not yet in the database.
//! * [`live_changes`] lists recent key creations and deletions, for counts at a past revision.
//! * [`range`] evaluates a range request on these structures.
//!
//! These structures take no locks and do no I/O themselves. [`crate::store`] owns them and supplies records
//! through [`range::Records`].
//!
//! # Example: the life of one key
//!
//! An empty store is at revision 1. Each command below adds a record, links it to the key's previous record,
//! and overwrites the key's single entry in the index. Every `sub` is 0, so only `main` is shown.
//!
//! | revision | command | new record | links to | index entry of `foo` |
//! |---|---|---|---|---|
//! | 2 | put `foo` = `a` | `a` | nothing | modified 2, created 2, version 1 |
//! | 3 | put `foo` = `b` | `b` | 2 | modified 3, created 2, version 2 |
//! | 4 | delete `foo` | tombstone | 3 | modified 4, not live |
//! | 5 | put `foo` = `c` | `c` | 4 | modified 5, created 5, version 1 |
//!
//! A read at the current revision finds "modified 5" in the index and loads that record. A read at revision 3
//! starts at the same entry, follows the links 5 → 4 → 3, and returns `b`. A read at revision 4 stops at the
//! tombstone, and so finds no key. The index therefore grows with the number of keys, and an old version
//! costs only its link.
//!
//! A compaction at revision `c` makes reads below `c` fail at once. The records that no read at `c` or later
//! can reach are then deleted in the background:
//!
//! | command | remaining records of `foo` | why |
//! |---|---|---|
//! | compact at 3 | 3, 4, 5 | A read at revision 3 still needs record 3. |
//! | compact at 4 | 4, 5 | A watcher that starts at 4 must still see the deletion. |
//! | compact at 5 | 5 | The newest record of a live key is never deleted. |
//! | delete `foo` (6), put `bar` (7) | 5, 6 | `foo` stays in the index, for reads at revision 5. |
//! | compact at 7 | none | The index entry is removed with the last tombstone. |
//!
//! The test `one_key_through_puts_a_delete_and_compactions` in `store/example_tests.rs` runs this example.

mod chunked;
pub mod history;
pub mod index;
pub mod live_changes;
pub mod overlay;
pub mod range;
