//! [`Proofs`]: boundaries that this member's history has passed, and at which an archive may end.
//!
//! The store knows only the boundaries since the member's start. If uploads have failed for a while, the
//! archive ends at an earlier one, and these tell it from that of another history. A boundary's hash covers
//! all history before it, so an entry proves the same for any archive. They are kept by URL so that the
//! uploads to one do not displace those of another.

use kelson_storage::archive::{Boundary, Span};
use serde::{Deserialize, Serialize};

/// Boundaries per archive: that of the last upload and the following ones, up to which other members may have
/// come.
const BOUNDARIES_MAX: usize = 64;

/// The most archives that are remembered.
const ARCHIVES_MAX: usize = 4;

/// The stored form, in JSON.
#[derive(Default, Deserialize, Serialize)]
struct Stored {
    timeline: u64,
    /// The one in use comes first.
    archives: Vec<Archive>,
}

#[derive(Deserialize, Serialize)]
struct Archive {
    url: String,
    /// The index and the hash of each.
    boundaries: Vec<(u64, u64)>,
}

/// What a member remembers across restarts.
pub(in crate::member) struct Proofs {
    stored: Stored,
    url: String,
    has_changed: bool,
    is_saving: bool,
}

impl Proofs {
    /// Continues from what an earlier process has `saved`, for the archive at `url`. Without that, or if it
    /// is corrupt, the worst outcome is a new timeline.
    pub(in crate::member) fn new(url: &str, saved: &[u8]) -> Self {
        Self {
            stored: serde_json::from_slice(saved).unwrap_or_default(),
            url: url.to_owned(),
            has_changed: false,
            is_saving: false,
        }
    }

    /// Turns to `timeline`, whose open segment begins at `start` and which has the `queued` segments.
    pub(super) fn begin(&mut self, timeline: u64, start: Boundary, queued: impl Iterator<Item = Span>) {
        if self.stored.timeline != timeline {
            let archives = Vec::new();
            self.stored = Stored { timeline, archives };
        }
        for span in queued {
            self.pass(span.timeline, span.from);
        }
        self.pass(timeline, start);
    }

    /// Whether the history of `timeline` is known to have passed `boundary`.
    pub(super) fn has(&self, timeline: u64, boundary: Boundary) -> bool {
        let has = |archive: &Archive| archive.boundaries.contains(&boundary.state());
        self.stored.timeline == timeline && self.stored.archives.iter().any(has)
    }

    /// Records that the history has passed `boundary`.
    pub(super) fn pass(&mut self, timeline: u64, boundary: Boundary) {
        if let Some(boundaries) = self.boundaries(timeline)
            && boundaries.len() < BOUNDARIES_MAX
            && !boundaries.contains(&boundary.state())
        {
            boundaries.push(boundary.state());
            self.has_changed = true;
        }
    }

    /// Records that the archive has the segment `uploaded`, which the `queued` ones follow. That is saved
    /// with the next segment, unless the boundary is new.
    pub(super) fn confirm(&mut self, uploaded: Span, queued: impl Iterator<Item = Span>) {
        if let Some(boundaries) = self.boundaries(uploaded.timeline) {
            boundaries.retain(|(index, _)| *index >= uploaded.to.index);
        }
        for span in std::iter::once(uploaded).chain(queued).take(BOUNDARIES_MAX) {
            self.pass(span.timeline, span.to);
        }
    }

    /// Returns those of the archive in use; `None` for another timeline.
    fn boundaries(&mut self, timeline: u64) -> Option<&mut Vec<(u64, u64)>> {
        if self.stored.timeline != timeline {
            return None;
        }
        let archives = &mut self.stored.archives;
        match archives.iter().position(|archive| archive.url == self.url) {
            Some(at) => archives[..=at].rotate_right(1),
            None => {
                let (url, boundaries) = (self.url.clone(), Vec::new());
                archives.insert(0, Archive { url, boundaries });
                archives.truncate(ARCHIVES_MAX);
            }
        }
        Some(&mut archives[0].boundaries)
    }

    pub(super) fn is_saved(&self) -> bool {
        !self.has_changed && !self.is_saving
    }

    /// Returns the stored form, if it is to be saved now.
    pub(super) fn next_saving(&mut self) -> Option<Vec<u8>> {
        if !self.has_changed || self.is_saving {
            return None;
        }
        (self.has_changed, self.is_saving) = (false, true);
        Some(serde_json::to_vec(&self.stored).expect("numbers and strings are JSON"))
    }

    pub(super) fn finish_saving(&mut self) {
        assert!(self.is_saving, "nothing was being saved");
        self.is_saving = false;
    }
}
