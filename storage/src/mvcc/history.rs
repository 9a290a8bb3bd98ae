//! [`History`]: a link from each record since the last compaction to the previous record of the same key.
//!
//! The index holds only a key's newest record. A read at an older revision starts there and follows the links
//! back, and a compaction uses them to find superseded records. They take 12 bytes per record and 8 per main
//! revision, in chunks that never move and are indexed by revision.

use std::ops::{ControlFlow, Range};

use super::chunked::Chunked;
use super::index::IndexRoot;
use crate::revision::Revision;

/// Links from records to their predecessors, for the main revisions from `first_main` up to the newest.
#[derive(Debug)]
pub struct History {
    /// The oldest main revision whose links are stored.
    first_main: u64,
    /// The main revision after the newest.
    next_main: u64,
    /// From this main revision on, the deletion bit of each link is exact. The index file does not store that
    /// bit, so it is unknown for the links that were loaded from the file.
    deletions_from: u64,
    /// The main revision that has item number 0 in `starts`.
    base_main: u64,
    /// For each main revision, the number of its first link in `links`. Its links end where those of the next
    /// main revision start.
    starts: Chunked<u64>,
    /// One link per record.
    links: Chunked<Link>,
}

/// The revision of the previous record, packed into 12 bytes. A main revision of 0 means that there is no
/// previous record (the first write is revision 2). No revision uses the highest bit, so that bit marks the
/// record that owns the link as a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Link([u32; 3]);

const DELETION: u32 = 1 << 31;

impl History {
    /// Creates an empty history. `first_main` is the main revision of the first record that will be pushed.
    pub fn new(first_main: u64) -> Self {
        Self {
            first_main,
            next_main: first_main,
            deletions_from: first_main,
            base_main: first_main,
            starts: Chunked::new(),
            links: Chunked::new(),
        }
    }

    /// Adds the record at `revision`. `previous` is the preceding record of the same key.
    ///
    /// Records must be pushed in revision order. Every main revision has at least one record until a
    /// compaction deletes it, so a skipped main revision means that everything before it was compacted. The
    /// history then restarts at `revision`, and drops its older links. Skipped sub revisions get an empty
    /// link.
    ///
    /// A record before [`History::first_main`] is ignored. Recovery uses this to skip the rows that survived
    /// a compaction: it starts the history just after the compact revision.
    ///
    /// # Panics
    ///
    /// When `revision` is not after the record pushed last.
    pub fn push(&mut self, revision: Revision, previous: Option<Revision>) {
        self.push_link(revision, Link::from(previous));
    }

    /// Like [`History::push`], for a tombstone.
    ///
    /// # Panics
    ///
    /// When `revision` is not after the record pushed last.
    pub fn push_deletion(&mut self, revision: Revision, previous: Option<Revision>) {
        let Link([high, low, sub]) = Link::from(previous);
        self.push_link(revision, Link([high | DELETION, low, sub]));
    }

    fn push_link(&mut self, revision: Revision, link: Link) {
        if revision.main < self.first_main {
            return;
        }
        self.open_main(revision.main);
        let start = self.starts.item(revision.main - self.base_main);
        let number = start.expect("the main was opened") + u64::from(revision.sub);
        assert!(
            revision.main + 1 == self.next_main && number >= self.links.len(),
            "record {revision} is out of order in the history"
        );
        while self.links.len() < number {
            self.links.push(Link::from(None));
        }
        self.links.push(link);
    }

    /// Returns the revision of the preceding record of the same key. Returns `None` if the key had no earlier
    /// record, if `revision` is before [`History::first_main`], or if there is no record at `revision`.
    pub fn previous(&self, revision: Revision) -> Option<Revision> {
        self.link(revision)?.revision()
    }

    /// Whether the record at `revision` is a deletion. The answer is exact only from
    /// [`History::deletions_from`] on.
    pub fn is_deletion(&self, revision: Revision) -> bool {
        self.link(revision).is_some_and(|Link([high, ..])| high & DELETION != 0)
    }

    /// The oldest main revision for which [`History::is_deletion`] is exact.
    pub fn deletions_from(&self) -> u64 {
        self.deletions_from.max(self.first_main)
    }

    /// Declares the deletion bits of all links so far unknown. The reader of the index file calls this,
    /// because the file does not store them.
    pub fn forget_deletions(&mut self) {
        self.deletions_from = self.next_main;
    }

    /// Makes [`History::is_deletion`] true for every record before [`History::deletions_from`] that may be a
    /// deletion, so that a compaction need not read the others. `index` has the newest record of each key.
    ///
    /// Two facts rule out most records: all records of a live key since its creation are puts, and the record
    /// directly before a tombstone is a put.
    pub(crate) fn mark_possible_deletions(&mut self, index: &IndexRoot) {
        if self.deletions_from() == self.first_main {
            return;
        }
        // Following a key's links costs a cache miss per link. This sequential pass finds the revisions at
        // which a key may have been created again, so that the other live keys can be skipped.
        let supersedes: Vec<bool> = self
            .mains()
            .map(|main| {
                (0..self.links(main)).any(|sub| self.previous(Revision::new(main, sub as u32)).is_some())
            })
            .collect();
        index.for_each(&[], None, |_, meta| {
            let (mut record, created) = if meta.live {
                let at = meta.create.checked_sub(self.first_main);
                let may_be_recreated = at.is_some_and(|at| supersedes.get(at as usize) == Some(&true));
                (may_be_recreated.then_some(meta.modified), meta.create)
            } else {
                self.mark_possible_deletion(meta.modified);
                (self.previous(meta.modified), u64::MAX)
            };
            while let Some(newer) = record
                && let Some(older) = self.previous(newer).filter(|older| *older < newer)
            {
                if newer.main <= created {
                    self.mark_possible_deletion(older);
                }
                record = Some(older);
            }
            ControlFlow::Continue(())
        });
    }

    fn mark_possible_deletion(&mut self, revision: Revision) {
        if revision.main < self.deletions_from
            && let Some(number) = self.number_of(revision)
            && let Some(Link([high, ..])) = self.links.item_mut(number)
        {
            *high |= DELETION;
        }
    }

    fn link(&self, revision: Revision) -> Option<Link> {
        self.links.item(self.number_of(revision)?)
    }

    /// Returns the number of the record's link in `links`.
    fn number_of(&self, revision: Revision) -> Option<u64> {
        if revision.main < self.first_main || revision.main >= self.next_main {
            return None;
        }
        let at = revision.main - self.base_main;
        let number = self.starts.item(at)? + u64::from(revision.sub);
        let end = self.starts.item(at + 1).unwrap_or(self.links.len());
        (number < end).then_some(number)
    }

    /// Returns the number of records at the main revision `main`, or 0 if its links are not stored.
    pub fn links(&self, main: u64) -> u64 {
        if main < self.first_main || main >= self.next_main {
            return 0;
        }
        let at = main - self.base_main;
        let end = self.starts.item(at + 1).unwrap_or(self.links.len());
        self.starts.item(at).map_or(0, |start| end - start)
    }

    /// Returns the number of stored links after the main revision `main`.
    pub fn links_after(&self, main: u64) -> u64 {
        let at = (main + 1).max(self.first_main) - self.base_main;
        self.starts.item(at).map_or(0, |start| self.links.len() - start)
    }

    /// Appends the links of `newer`, whose revisions must all be later than those of this history.
    pub fn append(&mut self, newer: &Self) {
        for main in newer.mains() {
            for sub in 0..newer.links(main) {
                let revision = Revision::new(main, u32::try_from(sub).expect("a sub is a u32"));
                let link = newer.link(revision);
                self.push_link(revision, link.expect("it is one of its links"));
            }
        }
        if newer.deletions_from() > newer.first_main {
            self.deletions_from = newer.deletions_from();
        }
    }

    /// Drops the links of all main revisions before `main`. A remaining link can still point to an older
    /// record, so the caller of [`History::previous`] must allow for that record having been compacted.
    pub fn truncate_before(&mut self, main: u64) {
        if main <= self.first_main {
            return;
        }
        if main >= self.next_main {
            *self = Self::new(main);
            return;
        }
        self.first_main = main;
        let at = main - self.base_main;
        if let Some(first_link) = self.starts.item(at) {
            self.starts.cut_before(at);
            self.links.cut_before(first_link);
        }
    }

    /// The oldest main revision whose links are known.
    pub fn first_main(&self) -> u64 {
        self.first_main
    }

    /// The main revisions whose links are known.
    pub fn mains(&self) -> Range<u64> {
        self.first_main..self.next_main
    }

    /// Bytes of heap in use.
    pub fn heap_bytes(&self) -> usize {
        self.starts.heap_bytes() + self.links.heap_bytes()
    }

    /// Starts the links of `main`, unless they are started already. If main revisions were skipped, the
    /// history restarts at `main`.
    fn open_main(&mut self, main: u64) {
        if main < self.next_main {
            return;
        }
        if main > self.next_main {
            *self = Self::new(main);
        }
        self.starts.push(self.links.len());
        self.next_main = main + 1;
    }
}

impl From<Option<Revision>> for Link {
    fn from(revision: Option<Revision>) -> Self {
        let revision = revision.unwrap_or_default();
        Self([(revision.main >> 32) as u32, revision.main as u32, revision.sub])
    }
}

impl Link {
    fn revision(self) -> Option<Revision> {
        let Self([high, low, sub]) = self;
        let main = u64::from(high & !DELETION) << 32 | u64::from(low);
        (main != 0).then_some(Revision::new(main, sub))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn at(main: u64, sub: u32) -> Revision {
        Revision::new(main, sub)
    }

    #[test]
    fn links_lead_from_record_to_record_until_the_first() {
        let mut history = History::new(2);
        history.push(at(2, 0), None);
        history.push(at(2, 1), None);
        history.push(at(3, 0), Some(at(2, 1)));
        assert_eq!(history.previous(at(3, 0)), Some(at(2, 1)));
        assert_eq!(history.previous(at(2, 1)), None);
        assert_eq!(history.previous(at(3, 1)), None, "no such record");
        assert_eq!(history.previous(at(4, 0)), None, "not there yet");
    }

    #[test]
    fn truncated_links_are_gone_and_the_others_stay() {
        let mut history = History::new(2);
        for main in 2..20_000 {
            history.push(at(main, 0), Some(at(main - 1, 0)));
        }
        let full = history.heap_bytes();
        history.truncate_before(15_000);
        assert_eq!(history.first_main(), 15_000);
        assert!(history.heap_bytes() < full / 2);
        assert_eq!(history.previous(at(14_999, 0)), None);
        assert_eq!(history.previous(at(15_000, 0)), Some(at(14_999, 0)));
        assert_eq!(history.previous(at(19_999, 0)), Some(at(19_998, 0)));
        history.truncate_before(20_000);
        assert_eq!(history.first_main(), 20_000);
        history.push(at(20_000, 0), Some(at(19_999, 0)));
        assert_eq!(history.previous(at(20_000, 0)), Some(at(19_999, 0)));
    }

    #[test]
    fn history_begins_anew_behind_a_gap_however_wide() {
        const FAR: u64 = 1 << 60;
        let mut history = History::new(2);
        history.push(at(2, 0), None);
        history.push(at(FAR, 3), Some(at(2, 0)));
        history.push(at(FAR + 1, 0), Some(at(FAR, 3)));
        assert_eq!(history.first_main(), FAR);
        assert_eq!(history.previous(at(FAR + 1, 0)), Some(at(FAR, 3)));
        assert_eq!(history.previous(at(FAR, 3)), Some(at(2, 0)));
        assert_eq!(history.previous(at(FAR, 2)), None);
    }

    #[test]
    fn leftovers_before_the_first_main_are_ignored() {
        let mut history = History::new(10);
        history.push(at(3, 0), None);
        history.push(at(7, 1), Some(at(3, 0)));
        history.push(at(10, 0), Some(at(7, 1)));
        assert_eq!(history.previous(at(7, 1)), None);
        assert_eq!(history.previous(at(10, 0)), Some(at(7, 1)));
    }

    #[test]
    fn deletions_are_known_of_what_came_since_they_were_forgotten() {
        let mut history = History::new(2);
        history.push_deletion(at(2, 0), None);
        assert!(history.is_deletion(at(2, 0)) && history.previous(at(2, 0)).is_none());
        assert_eq!(history.deletions_from(), 2);
        history.forget_deletions();
        let mut newer = History::new(3);
        newer.push_deletion(at(3, 0), Some(at(2, 0)));
        history.append(&newer);
        assert_eq!(history.deletions_from(), 3);
        assert!(history.is_deletion(at(3, 0)));
        assert_eq!(history.previous(at(3, 0)), Some(at(2, 0)));
    }

    #[test]
    #[should_panic(expected = "out of order")]
    fn a_record_pushed_twice_is_refused() {
        let mut history = History::new(2);
        history.push(at(2, 0), None);
        history.push(at(2, 0), None);
    }

    #[test]
    #[should_panic(expected = "out of order")]
    fn a_record_before_the_newest_is_refused() {
        let mut history = History::new(2);
        history.push(at(3, 0), None);
        history.push(at(4, 0), None);
        history.push(at(3, 1), None);
    }

    proptest! {
        #[test]
        #[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
        fn history_agrees_with_an_ordered_map(
            first in 2u64..10,
            steps in prop::collection::vec((0u64..20, 0u32..3, 1u32..5, prop::option::of(0u64..40)), 1..200),
        ) {
            let (mut history, mut model) = (History::new(first), BTreeMap::new());
            let (mut main, mut cut) = (first, first);
            for (gap, skipped_subs, subs, truncate) in steps {
                if gap == 3 {
                    main += 1;
                    model.clear();
                    cut = main;
                }
                for sub in skipped_subs..skipped_subs + subs {
                    let previous = (main % 3 != 0).then_some(at(main - 1, sub));
                    let is_deletion = (main + u64::from(sub)) % 4 == 0;
                    if is_deletion {
                        history.push_deletion(at(main, sub), previous);
                    } else {
                        history.push(at(main, sub), previous);
                    }
                    model.insert(at(main, sub), (previous, is_deletion));
                }
                main += 1;
                if let Some(back) = truncate {
                    cut = cut.max(main.saturating_sub(back));
                    history.truncate_before(cut);
                    model.retain(|revision, _| revision.main >= cut);
                }
                prop_assert_eq!(history.first_main(), cut);
                for main in first - 1..main + 2 {
                    let links = model.keys().filter(|revision| revision.main == main).map(|at| at.sub + 1).max();
                    prop_assert_eq!(history.links(main), links.unwrap_or(0).into());
                    for sub in 0..8 {
                        let (previous, is_deletion) = model.get(&at(main, sub)).copied().unwrap_or_default();
                        prop_assert_eq!(history.previous(at(main, sub)), previous);
                        prop_assert_eq!(history.is_deletion(at(main, sub)), is_deletion);
                    }
                }
            }
        }
    }
}
