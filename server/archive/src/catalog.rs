//! [`Catalog`]: the list of an archive's files, arranged to show which times can be restored.
//!
//! A *base* is a snapshot, and a *segment* has the changes between two log indexes. Each file's name says
//! where it begins and ends, so the catalog is built from a listing alone, without reading any file.
//!
//! A segment *continues* the one that ends with the log index and hash at which it begins, its *parent*. A
//! segment can be restored from its beginning if its parent can be restored, and otherwise only from the
//! first base that was taken within it. A missing file therefore splits a timeline into several restorable
//! [`Range`]s.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use kelson_storage::archive::{Boundary, Span};

use super::bucket::Bucket;
use super::name::{self, Base, Content, File, IdFile};
use super::object_bucket::ObjectBucket;

/// Maximum number of files in a listing. Each takes about 130 bytes of memory.
const FILES_MAX: usize = 4_000_000;

/// Maximum number of unrecognized files whose names are kept for display.
const UNKNOWN_NAMES_MAX: usize = 10;

/// A segment that lasts longer than this, in milliseconds, spans either a loss of quorum or a jump of the
/// clock. Even an idle cluster ends a segment every minute.
const SILENCE_MS: u64 = 5 * 60_000;

/// The log entries that [`Catalog::list_end`] first goes back by, and the factor for each further attempt.
const END_ENTRIES_FIRST: u64 = 1024;
const END_ENTRIES_FACTOR: u64 = 4;

/// The files of an archive.
#[derive(Default)]
pub struct Catalog {
    /// The timelines, ordered by the end time of their last segment.
    pub timelines: Vec<Listing>,
    /// The files that name the timelines' clusters.
    pub id_files: Vec<IdFile>,
    /// The number of files whose names this release does not recognize, and the first few of those names.
    pub unknown: (u64, Vec<String>),
}

/// The files of one timeline.
#[derive(Default)]
pub struct Listing {
    pub id: u64,
    /// The segments, ordered by log index.
    pub links: Vec<Link>,
    /// The bases, ordered by log index. Each comes with the position in `links` of the segment within which
    /// it was taken.
    pub bases: Vec<(Base, File, usize)>,
    /// Files that no restore uses: bases whose segment is missing, tails whose changes another file has, and
    /// encrypted duplicates of unencrypted files.
    pub spares: Vec<File>,
    /// Whether copies of the cluster have written different histories into this timeline.
    pub is_forked: bool,
}

/// A segment, and its place in the chain of segments.
pub struct Link {
    pub span: Span,
    is_tail: bool,
    is_encrypted: bool,
    bytes: u64,
    /// The position in [`Listing::links`] of the segment that this one continues.
    pub parent: Option<usize>,
    /// The number of segments that continue this one. More than one means a fork.
    children: u8,
    /// Whether the segment's end can be restored, because this segment or one of its ancestors has a base.
    pub is_restorable: bool,
    /// Whether the segment spans a forward jump of the clock that was corrected later. Its times are
    /// meaningless, so none of them is offered for a restore.
    is_misdated: bool,
}

/// A sequence of consecutive segments in which every point can be restored, and in which the time never steps
/// back.
pub struct Range {
    /// The positions of its segments in [`Listing::links`].
    pub links: Vec<usize>,
    pub first: Boundary,
    pub last: Boundary,
    /// The times that can be restored, in Unix milliseconds. The time of `last` is excluded, because an entry
    /// that is not archived yet can have the same time.
    pub times: std::ops::Range<u64>,
    /// The id by which `--timeline` selects this range: the timeline's id and, in a forked timeline, also a
    /// hash.
    pub id: String,
}

impl Catalog {
    /// Lists the files of one `timeline` in `bucket`, for a member, or those of all timelines, for a reader.
    /// Only a reader uses tails. A member would take the end of one for that of another history.
    pub async fn list(bucket: &dyn Bucket, timeline: Option<u64>) -> io::Result<Self> {
        let directory = timeline.map(name::directory).unwrap_or_default();
        let (mut listing, mut files, mut unknown) = (bucket.list(&directory), Vec::new(), (0, Vec::new()));
        let mut id_files = Vec::new();
        while let Some((name, bytes)) = listing.try_next().await? {
            match File::parse(&name, bytes) {
                Some(file) => files.push(file),
                None if name.starts_with(name::PROBE) => {}
                None if let Some(file) = IdFile::parse(&name) => id_files.push(file),
                None => {
                    unknown.0 += 1;
                    unknown.1.extend((unknown.1.len() < UNKNOWN_NAMES_MAX).then_some(name));
                }
            }
            if files.len() + id_files.len() + unknown.0 as usize > FILES_MAX {
                return Err(io::Error::other(format!("it has more than {FILES_MAX} files")));
            }
        }
        let catalog = if timeline.is_some() { Self::of(files) } else { Self::with_tails(files) };
        Ok(Self { id_files, unknown, ..catalog })
    }

    /// Lists only the last segments of `timeline`, back to one whose beginning `is_early` accepts. `index` is
    /// the log index of the cluster that writes it. A week has 120 pages of names, and this needs a few.
    ///
    /// Returns `None` if only the whole archive will do: the timeline begins later, or is one of several,
    /// which may have the same revisions.
    pub async fn list_end(
        bucket: &ObjectBucket,
        timeline: u64,
        index: u64,
        is_early: impl Fn(Boundary) -> bool,
    ) -> io::Result<Option<Self>> {
        let directory = format!("{}/log", name::directory(timeline));
        let parse = |(name, bytes): &(String, u64)| File::parse(name, *bytes);
        let start_of = |file: &File| match file.content {
            Content::Segment(span) | Content::Tail(span) => Some(span.from),
            Content::Base(_) => None,
        };
        if bucket.timelines().await? != [timeline] {
            return Ok(None);
        }
        let (mut files, mut entries) = (BTreeSet::new(), END_ENTRIES_FIRST);
        loop {
            let from = index.saturating_sub(entries);
            let offset = name::before_segments(timeline, from);
            let mut names = bucket.list_after(&directory, &offset).take(FILES_MAX);
            while let Some(name) = names.try_next().await? {
                files.extend(parse(&name));
            }
            if files.len() >= FILES_MAX {
                return Ok(None);
            }
            if files.iter().filter_map(start_of).min().is_some_and(&is_early) {
                return Ok(Some(Self::with_tails(files)));
            }
            // Some stores list all names, whatever the offset.
            if from == 0 || files.iter().filter_map(start_of).any(|start| start.index < from) {
                return Ok(None);
            }
            entries = entries.saturating_mul(END_ENTRIES_FACTOR);
        }
    }

    /// Whether `timeline`, which a running cluster writes, is the one that its operator means. It is not if
    /// it began on an empty store after another timeline, because that may have been a mistake. Clients can
    /// write before a timeline begins, so the sign of a restore is a start beyond all earlier timelines.
    pub fn is_trusted(&self, timeline: u64) -> bool {
        let start_of = |listing: &Listing| listing.links.first().map(|link| link.span.from);
        let own = self.timelines.iter().find(|listing| listing.id == timeline).and_then(start_of);
        own.is_some_and(|own| {
            let is_earlier =
                |listing: &&Listing| start_of(listing).is_some_and(|start| start.time_ms < own.time_ms);
            self.timelines
                .iter()
                .filter(is_earlier)
                .flat_map(Listing::ends)
                .all(|end| end.revision < own.revision)
        })
    }

    /// Returns the catalog in which every tail is a spare.
    pub fn of(files: impl IntoIterator<Item = File>) -> Self {
        Self::new(files, false)
    }

    pub(crate) fn with_tails(files: impl IntoIterator<Item = File>) -> Self {
        Self::new(files, true)
    }

    fn new(files: impl IntoIterator<Item = File>, uses_tails: bool) -> Self {
        let mut by_timeline = BTreeMap::<u64, Vec<File>>::new();
        for file in files {
            by_timeline.entry(file.content.timeline()).or_default().push(file);
        }
        let mut timelines: Vec<_> =
            by_timeline.into_iter().map(|(id, files)| Listing::of(id, files, uses_tails)).collect();
        timelines.sort_by_key(|listing| listing.links.last().map(|link| link.span.to.time_ms));
        Self { timelines, ..Self::default() }
    }

    /// Returns the catalog as if the files that match `is_lost` did not exist, for a reader.
    pub fn without(&self, is_lost: impl Fn(&File) -> bool) -> Self {
        Self::with_tails(self.timelines.iter().flat_map(Listing::files).filter(|file| !is_lost(file)))
    }
}

impl Link {
    pub fn file(&self) -> File {
        File {
            content: if self.is_tail { Content::Tail(self.span) } else { Content::Segment(self.span) },
            is_encrypted: self.is_encrypted,
            bytes: self.bytes,
        }
    }

    fn duration_ms(&self) -> u64 {
        self.span.to.time_ms - self.span.from.time_ms
    }
}

impl Listing {
    /// Links the `files` of timeline `id` into chains, and marks the segments that can be restored.
    fn of(id: u64, mut files: Vec<File>, uses_tails: bool) -> Self {
        let span_of = |file: &File| match file.content {
            Content::Segment(span) | Content::Tail(span) => Some(span),
            Content::Base(_) => None,
        };
        let mut listing = Self { id, ..Self::default() };
        let mut tails: Vec<_> =
            files.extract_if(.., |file| matches!(file.content, Content::Tail(_))).collect();
        // The longest one comes first, and then overlaps the others that begin where it does.
        tails.sort_unstable_by_key(|file| Reverse(span_of(file)));
        for tail in tails {
            let overlaps = |file: &File| {
                let spans = span_of(file).zip(span_of(&tail));
                spans.is_some_and(|(one, other)| {
                    one.from.index <= other.to.index && other.from.index < one.to.index
                })
            };
            match uses_tails && !files.iter().any(overlaps) {
                true => files.push(tail),
                false => listing.spares.push(tail),
            }
        }
        files.sort_unstable_by_key(|file| (span_of(file), *file));
        let (mut bases, mut previous, mut ends) = (Vec::new(), None, HashMap::new());
        for file in files {
            match file.content {
                content if previous.replace(content) == Some(content) => listing.spares.push(file),
                Content::Base(base) => bases.push((base, file)),
                Content::Segment(span) | Content::Tail(span) => {
                    listing.add(span, &file, ends.get(&span.from.state()).copied());
                    ends.insert(span.to.state(), listing.links.len() - 1);
                }
            }
        }
        // A base is usable only together with the segment that its name refers to.
        for (base, file) in bases {
            let holds = |at: &usize| {
                let Span { from, to, .. } = listing.links[*at].span;
                (from.index..to.index).contains(&base.at.index)
                    && (from.revision..=to.revision).contains(&base.at.revision)
                    && (from.time_ms..=to.time_ms).contains(&base.at.time_ms)
            };
            match ends.get(&base.segment_end).copied().filter(holds) {
                Some(at) => {
                    listing.links[at].is_restorable = true;
                    listing.bases.push((base, file, at));
                }
                None => listing.spares.push(file),
            }
        }
        for at in 0..listing.links.len() {
            listing.links[at].is_restorable |= listing.continues_restorable(at);
        }
        // A long segment is misdated if a later segment begins before its end, because the clock was then set
        // back.
        let mut earliest_later = u64::MAX;
        for link in listing.links.iter_mut().rev() {
            link.is_misdated = link.duration_ms() > SILENCE_MS && earliest_later < link.span.to.time_ms;
            earliest_later = earliest_later.min(link.span.from.time_ms);
        }
        listing
    }

    /// Appends the segment `span`, and detects whether it forks the timeline. `parent` is the segment that
    /// ends where it begins.
    fn add(&mut self, span: Span, file: &File, parent: Option<usize>) {
        let parent = parent.filter(|parent| self.links[*parent].span.to.revision == span.from.revision);
        if let Some(last) = self.links.last() {
            self.is_forked |= span.from.index <= last.span.to.index && parent != Some(self.links.len() - 1);
            // Within one history the revision never decreases, not even across a gap.
            self.is_forked |= span.from.revision < last.span.to.revision;
        }
        if let Some(parent) = parent {
            self.links[parent].children = self.links[parent].children.saturating_add(1);
        }
        self.links.push(Link {
            span,
            is_tail: matches!(file.content, Content::Tail(_)),
            is_encrypted: file.is_encrypted,
            bytes: file.bytes,
            parent,
            children: 0,
            is_restorable: false,
            is_misdated: false,
        });
    }

    /// Returns all files of the timeline, with the segments last.
    pub fn files(&self) -> impl Iterator<Item = File> {
        let bases = self.bases.iter().map(|(_, file, _)| *file);
        bases.chain(self.spares.iter().copied()).chain(self.links.iter().map(Link::file))
    }

    /// Returns the bases that were taken within the segment at `link`, oldest first.
    pub fn bases_in(&self, link: usize) -> impl DoubleEndedIterator<Item = (Base, File)> {
        let within = self.bases.iter().filter(move |(.., at)| *at == link);
        within.map(|(base, file, _)| (*base, *file))
    }

    /// Whether the segment at `link` is restorable from its beginning.
    pub(crate) fn continues_restorable(&self, link: usize) -> bool {
        self.links[link].parent.is_some_and(|parent| self.links[parent].is_restorable)
    }

    /// Returns the end of the newest restorable segment.
    pub(crate) fn newest_restorable(&self) -> Option<Boundary> {
        self.links.iter().rfind(|link| link.is_restorable).map(|link| link.span.to)
    }

    /// Returns the longest sequences of segments without a gap or a fork, as positions in `links`.
    pub fn chains(&self) -> Vec<Vec<usize>> {
        self.group(|_| true, |_, _| true)
    }

    /// Returns the end of each segment that no other one continues.
    pub fn ends(&self) -> impl Iterator<Item = Boundary> {
        let last = self.links.iter().filter(|link| link.children == 0);
        last.map(|link| link.span.to)
    }

    /// Returns the restorable ranges, ordered by index.
    pub fn ranges(&self) -> Vec<Range> {
        let joins = |parent: &Link, link: &Link| {
            parent.span.to.time_ms == link.span.from.time_ms && !parent.is_misdated && !link.is_misdated
        };
        let range = |links: Vec<usize>| {
            let (head, tail) = (&self.links[links[0]], &self.links[links[links.len() - 1]]);
            let base =
                if self.continues_restorable(links[0]) { None } else { self.bases_in(links[0]).next() };
            let (first, last) = (base.map_or(head.span.from, |(base, _)| base.at), tail.span.to);
            let fork = self.is_forked.then(|| format!("/{:016x}", head.span.to.hash));
            Range {
                times: first.time_ms..if head.is_misdated { first.time_ms } else { last.time_ms },
                id: name::directory(self.id) + &fork.unwrap_or_default(),
                links,
                first,
                last,
            }
        };
        self.group(|link| link.is_restorable, joins).into_iter().map(range).collect()
    }

    /// Groups the segments for which `selected` is true into sequences. A segment is appended to its parent's
    /// sequence if it is the parent's only child and `joins` is true for the two. Otherwise it starts a new
    /// one.
    fn group(
        &self,
        selected: impl Fn(&Link) -> bool,
        joins: impl Fn(&Link, &Link) -> bool,
    ) -> Vec<Vec<usize>> {
        let (mut groups, mut group_of) = (Vec::<Vec<usize>>::new(), vec![None; self.links.len()]);
        for (at, link) in self.links.iter().enumerate().filter(|(_, link)| selected(link)) {
            let parent = link.parent.filter(|parent| self.links[*parent].children == 1);
            let parent = parent.filter(|parent| joins(&self.links[*parent], link));
            let group = parent.and_then(|parent| group_of[parent]).unwrap_or_else(|| {
                groups.push(Vec::new());
                groups.len() - 1
            });
            groups[group].push(at);
            group_of[at] = Some(group);
        }
        groups
    }

    /// Returns the boundaries on both sides of the gap that precedes the segment at `link`, if one does.
    pub fn gap_before(&self, link: usize) -> Option<(Boundary, Boundary)> {
        let Link { span, parent, .. } = &self.links[link];
        let mut earlier = self.links[..link].iter().map(|link| link.span.to);
        let before = parent.is_none().then(|| earlier.rfind(|end| end.index <= span.from.index))??;
        Some((before, span.from))
    }

    /// Returns the duration and the bytes of all segments after the one at `link`. No segment counts for more
    /// than `longest`, so that an outage or a jump of the clock cannot make files expire early.
    pub(crate) fn archived_after(&self, link: usize, longest: Duration) -> (Duration, u64) {
        self.links[link + 1..].iter().fold((Duration::ZERO, 0), |(time, bytes), link| {
            let duration = Duration::from_millis(link.duration_ms()).min(longest);
            (time + duration, bytes.saturating_add(link.bytes))
        })
    }

    /// Returns the files that are no longer needed to restore the last `retention` period, with the segments
    /// last. The newest base before that period is kept, because restoring the period's start needs it. So is
    /// the base before that one, because a running export may still be reading it.
    pub fn expired(&self, retention: Duration, longest: Duration) -> Vec<File> {
        let old = self.bases.partition_point(|(.., link)| self.archived_after(*link, longest).0 >= retention);
        let Some((_, _, oldest_kept)) = old.checked_sub(2).map(|at| &self.bases[at]) else {
            return Vec::new();
        };
        let start = self.links[*oldest_kept].span.from.index;
        let is_expired = |file: &File| match file.content {
            Content::Base(base) => base.at.index < start,
            Content::Segment(span) | Content::Tail(span) => span.to.index <= start,
        };
        self.files().filter(is_expired).collect()
    }
}
