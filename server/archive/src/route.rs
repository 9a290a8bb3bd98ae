//! [`Route`]: chooses the files that a point-in-time restore must read, or explains why it is not possible.
//!
//! A route is the newest base (a snapshot) before the target, and the segments of changes from there to the
//! target. It is found from the [`Catalog`] of file names alone. [`super::reader`] has an example.

use kelson_storage::archive::{Boundary, Span};

use super::catalog::{Catalog, Listing, Range};
use super::name::{self, File};
use super::time;

/// The point in time that is to be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// After all changes up to and including this Unix millisecond.
    Time(u64),
    /// Right after the change that made this revision.
    Revision(u64),
    /// The end of the newest restorable segment.
    Latest,
    /// The end of this segment.
    EndOf(Span),
}

/// The files to read, in order. The first segment is the one within which the base was taken.
#[derive(Debug)]
pub struct Route {
    pub base: File,
    pub segments: Vec<File>,
    /// Where to stop in the last segment. It is never [`Target::Latest`].
    pub target: Target,
    /// The id of the restorable range that contains the target, in the form that `--timeline` takes.
    pub id: String,
}

/// Whether `selector`, the value of `--timeline`, selects the range or timeline `id`.
pub fn selects(selector: &str, id: &str) -> bool {
    id.starts_with(selector)
}

impl Route {
    /// Finds the route to `target` among the ranges that `selector`, the value of `--timeline`, selects. It
    /// fails if no range has the target, or if several do. The error is a message that tells the user what to
    /// do.
    pub fn find(catalog: &Catalog, selector: &str, target: Target) -> Result<Self, String> {
        let mut selected = Vec::new();
        for listing in &catalog.timelines {
            let ranges = listing.ranges().into_iter().filter(|range| selects(selector, &range.id));
            selected.extend(ranges.map(|range| (listing, range)));
        }
        let mut fits: Vec<_> = selected
            .iter()
            .filter_map(|(listing, range)| Some((*listing, range, fit(listing, range, target)?)))
            .collect();
        // Several ranges of one history are not ambiguous for these targets. A revision has the same state in
        // each of them, and the latest state is in the last range.
        match target {
            Target::Revision(_) => fits.dedup_by_key(|(_, range, _)| &range.id),
            Target::Latest => {
                fits.reverse();
                fits.dedup_by_key(|(_, range, _)| &range.id);
                let all = fits.clone();
                fits.retain(|(listing, ..)| !all.iter().any(|(other, ..)| continues(other, listing)));
            }
            Target::Time(_) | Target::EndOf(_) => {}
        }
        match fits[..] {
            [] => Err(explain_absence(catalog, selector, &selected, target)),
            [(listing, range, link)] => Ok(Self::to(listing, range, link, target)),
            _ => Err(explain_ambiguity(&fits, target)),
        }
    }

    /// Returns the route to `target`, which is in the segment at position `last`. It follows the segments
    /// backwards from there until it finds a base that is not after the target.
    fn to(listing: &Listing, range: &Range, last: usize, target: Target) -> Self {
        let (mut link, mut segments) = (last, Vec::new());
        let base = loop {
            segments.push(listing.links[link].file());
            let precedes = |at: Boundary| match target {
                Target::Time(time_ms) if link == last => at.time_ms <= time_ms,
                Target::Revision(revision) => at.revision <= revision,
                _ => true,
            };
            if let Some((_, file)) = listing.bases_in(link).rfind(|(base, _)| precedes(base.at)) {
                break file;
            }
            link = listing.links[link].parent.expect("a range begins at a base, or after one");
        };
        segments.reverse();
        Self {
            base,
            segments,
            target: match target {
                Target::Latest => Target::EndOf(listing.links[last].span),
                target => target,
            },
            id: range.id.clone(),
        }
    }
}

/// Another timeline that also covers the target, but cannot restore it because it has no base. The user may
/// have meant that timeline.
#[derive(Debug, PartialEq, Eq)]
pub struct Rival {
    pub id: String,
    /// The end of its newest segment.
    pub end: Boundary,
}

impl Route {
    /// Returns the timelines that `selector` selects and that would make `target` ambiguous if they had a
    /// base.
    pub fn rivals(&self, catalog: &Catalog, selector: &str, target: Target) -> Vec<Rival> {
        let has_moment = |Span { from, to, .. }: Span| match target {
            Target::Time(time_ms) => (from.time_ms..to.time_ms).contains(&time_ms),
            Target::Revision(revision) => (from.revision..=to.revision).contains(&revision),
            Target::Latest => true,
            Target::EndOf(_) => false,
        };
        let others = catalog.timelines.iter().filter(|listing| listing.id != self.base.content.timeline());
        let rival = |listing: &Listing| {
            let (id, end) = (name::directory(listing.id), listing.links.last()?.span.to);
            let is_rival = selects(selector, &id) && listing.links.iter().any(|link| has_moment(link.span));
            is_rival.then_some(Rival { id, end })
        };
        others.filter_map(rival).collect()
    }
}

/// Whether the timeline `later` continues the log of `earlier`, as after `--force-new-cluster`. A restored or
/// an empty cluster begins a new log, and a clone overlaps its original.
fn continues(later: &Listing, earlier: &Listing) -> bool {
    let (Some(first), Some(last)) = (later.links.first(), earlier.links.last()) else {
        return false;
    };
    let (start, end) = (first.span.from, last.span.to);
    start.index > end.index && start.revision > end.revision && start.time_ms >= end.time_ms
}

/// Returns the position of the segment of `range` that contains `target`, if there is one.
fn fit(listing: &Listing, range: &Range, target: Target) -> Option<usize> {
    let mut links = range.links.iter().copied();
    let span = |link: &usize| listing.links[*link].span;
    match target {
        Target::Time(time_ms) if range.times.contains(&time_ms) => {
            links.find(|link| time_ms < span(link).to.time_ms)
        }
        Target::Revision(revision) if revision >= range.first.revision => {
            links.find(|link| revision <= span(link).to.revision)
        }
        Target::Latest => links.next_back(),
        Target::EndOf(wanted) => links.find(|link| span(link) == wanted),
        Target::Time(_) | Target::Revision(_) => None,
    }
}

fn describe(target: Target) -> String {
    match target {
        Target::Time(time_ms) => time::format(time_ms),
        Target::Revision(revision) => format!("revision {revision}"),
        Target::Latest | Target::EndOf(_) => "the latest moment".to_owned(),
    }
}

/// Returns the message for a `target` that several ranges contain, with the choices.
fn explain_ambiguity(fits: &[(&Listing, &Range, usize)], target: Target) -> String {
    let choices = fits.iter().map(|(listing, range, link)| {
        let Span { from, to, .. } = listing.links[*link].span;
        let until = time::format(range.last.time_ms);
        format!(
            "timeline {} at revisions {} to {}, archived until {until}",
            range.id, from.revision, to.revision
        )
    });
    let remedy = match fits.iter().all(|(_, range, _)| range.id == fits[0].1.id) {
        true => "a clock stepped back, so it occurred more than once; choose with --revision",
        false => "several histories have it; choose with --timeline",
    };
    format!("{} is ambiguous: {remedy}: {}", describe(target), choices.collect::<Vec<_>>().join("; "))
}

/// Returns the message for a `target` that no range contains, with the missing files and the nearest points
/// that can be restored.
fn explain_absence(
    catalog: &Catalog,
    selector: &str,
    selected: &[(&Listing, Range)],
    target: Target,
) -> String {
    let timeline = selector.split('/').next().unwrap_or(selector);
    let listings = catalog.timelines.iter().filter(|listing| selects(timeline, &name::directory(listing.id)));
    if listings.clone().next().is_none() {
        return format!("there is no timeline {selector:?}; `kelson archive list` shows those that exist");
    }
    let (wanted, of): (_, fn(&Boundary) -> u64) = match target {
        Target::Revision(revision) => (revision, |at| at.revision),
        Target::Time(time_ms) => (time_ms, |at| at.time_ms),
        Target::EndOf(span) => (span.to.time_ms, |at| at.time_ms),
        Target::Latest => (0, |at| at.time_ms),
    };
    let causes: String = listings.filter_map(|listing| missing_files(listing, wanted, of)).collect();
    // The first and the last point of each range, each as the value to compare with `wanted` and its text.
    let ends = selected.iter().flat_map(|(_, range)| {
        let moments = [(range.times.start, range.first), (range.times.end.saturating_sub(1), range.last)];
        let has_times = !range.times.is_empty();
        moments.into_iter().filter_map(move |(time_ms, at)| match target {
            Target::Revision(_) => {
                Some((at.revision, format!("revision {} at {}", at.revision, time::format(at.time_ms))))
            }
            _ => has_times.then(|| (time_ms, time::format(time_ms))),
        })
    });
    let (before, after): (Vec<_>, Vec<_>) = ends.partition(|(at, _)| *at <= wanted);
    let nearest = match (before.into_iter().max(), after.into_iter().min()) {
        (Some((_, before)), Some((_, after))) => {
            format!("The nearest restorable times are {before} and {after}")
        }
        (Some((_, before)), None) => format!("The newest restorable time is {before}"),
        (None, Some((_, after))) => format!("The oldest restorable time is {after}"),
        (None, None) => "No time is restorable".to_owned(),
    };
    format!("{} cannot be restored{causes}. {nearest}.", describe(target))
}

/// Describes the missing files that keep `listing` from restoring the point `wanted`. `of` extracts the
/// comparable value, a time or a revision, from a segment boundary. Returns `None` if no missing file is to
/// blame.
fn missing_files(listing: &Listing, wanted: u64, of: fn(&Boundary) -> u64) -> Option<String> {
    let mut link = listing.links.iter().position(|link| wanted <= of(&link.span.to))?;
    while let Some(parent) = listing.links[link].parent {
        link = parent;
    }
    match listing.gap_before(link) {
        Some(gap) => Some(format!(": {}", describe_gap(listing.id, gap))),
        None if wanted < of(&listing.links[link].span.from) || listing.links[link].is_restorable => None,
        None => Some(format!(": no file in {}/base precedes it", name::directory(listing.id))),
    }
}

/// Describes the gap between two segment boundaries of `timeline`, with the name of the first missing file.
pub fn describe_gap(timeline: u64, (before, after): (Boundary, Boundary)) -> String {
    format!(
        "the changes from {} to {} are missing, beginning with {}/log/{:020}-*",
        time::format(before.time_ms),
        time::format(after.time_ms),
        name::directory(timeline),
        before.index
    )
}
