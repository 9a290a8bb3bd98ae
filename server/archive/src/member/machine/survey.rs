//! [`TimelineSurvey`]: lists one timeline and acts on what it finds: it leaves the timeline, takes a base, or
//! prunes.
//!
//! A copy of a cluster has its timeline too. So a process writes nothing until a listing has shown that the
//! timeline's newest segment is of its own history. If it is not, the cluster begins another timeline, and
//! leaves the files alone.
//!
//! The timeline is this history's if no two segments overlap, no revision falls across a gap, no chain ends
//! at a boundary that contradicts the member's history, and the newest one ends at a boundary that the member
//! has passed. The index that a seal reports is no proof, because it names neither a history nor an archive.
//! This has the following effects on copies:
//!
//! * A cluster on cloned or older disks finds changes that it has not made, even if it has used another URL
//!   meanwhile, and begins a timeline of its own.
//! * If a volume with another history is mounted under a running member, the member begins a timeline within
//!   a minute. Until then it can add segments to the old one.
//! * If a clone and its original both write before either sees the other, both begin new timelines within an
//!   hour. `kelson archive list` gives each branch of the old one a `--timeline` value.
//!
//! A base is due if none leads up to the present, after a day or after the retention period, and once the new
//! segments exceed both 4 GiB and the size of the data. A member prunes only while a base leads up to the
//! present.

use std::collections::BTreeMap;
use std::time::Duration;

use kelson_storage::archive::{Boundary, Span};
use kelson_storage::mutant;
use tokio::time::Instant;

use super::seals::IDLE_SECONDS;
use super::{Action, Outcome, Proofs, Report, Rules, Task, Upkeep, View};
use crate::catalog::Listing;
use crate::name::{Base, File};

/// Seconds between two listings of the whole timeline.
pub(in crate::member) const SURVEY_SECONDS: u32 = 3600;

/// Longest pause between two listings while something is amiss, in seconds. It begins at 1 and doubles.
const BACKOFF_SECONDS_MAX: u32 = 60;

/// Seconds between two checks that the newest base still exists, so that a deleted archive is noticed before
/// the next listing.
const PROBE_SECONDS: u32 = 60;

/// Seconds that other members get to continue segments which this one cannot place.
const UNPROVEN_SECONDS: u32 = 20;

/// The same, if a member has reported an upload with the very index at which those end. That is no proof, but
/// it makes it likely that only their uploads are failing.
const REPORTED_SECONDS: u32 = 600;

/// Seconds that the followers get to fill a gap before the leader takes a base.
const GAP_SECONDS: u32 = 8;

/// Seconds that a follower gives the leader to take a base, besides one for each [`BASE_BYTES_PER_SECOND`] of
/// data.
const FOLLOWER_SECONDS: u32 = 30;
const BASE_BYTES_PER_SECOND: u64 = 5_000_000;

/// Archived time and bytes after which the next base is due. They bound what an export must read. With more
/// data than these bytes, the size of the data takes their place, so that bases do not outweigh the changes.
const BASE_AGE: Duration = Duration::from_secs(24 * 3600);
const BASE_AGE_BYTES: u64 = 4 << 30;

/// Shortest and longest pause after an attempt at a base, in seconds. It is 10 times what the attempt took,
/// and doubles with each failure.
const BASE_PAUSE_SECONDS: (u32, u32) = (10, 600);

/// Seconds from the first listing to the first deletion. If this cluster is a copy of one that is running,
/// that one has written a segment by then.
const PRUNE_SECONDS: u32 = 300;

/// Shortest and longest pause after a failed deletion, in seconds. It doubles with each failure.
const PRUNE_PAUSE_SECONDS: (u32, u32) = (10, 600);

/// The intervals between two bases by which a timeline can outlast its retention in the normal course. With
/// more, the retention was shortened.
const SURPLUS_BASES_MAX: u32 = 4;

/// A retention below this is most likely a slip, such as `3m` for three months.
pub const SHORT_RETENTION: Duration = Duration::from_secs(3600);

/// A listing of the timeline, and what the member knew after a read barrier that followed it.
pub(in crate::member) struct Findings {
    pub listing: Listing,
    /// The time since its older segments were listed.
    pub age: Duration,
    /// For each end of a chain that the store can place, whether its history has passed it. `None` if the
    /// barrier failed: the member may then lag behind its own history's segments.
    pub passed: Option<BTreeMap<Boundary, bool>>,
    pub has_peers: bool,
    /// The longest retention that a peer has reported. This member may lack the flag by mistake.
    pub peers_retention: Duration,
    pub data_bytes: u64,
}

/// Whose history the files of a timeline are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    Own,
    Foreign,
    /// They end at a boundary that this member knows nothing about.
    Unproven,
}

#[derive(Clone, Copy)]
enum Stage {
    /// With the streak from before the listing, whose segments that must therefore have.
    Listing(Option<UploadedRange>),
    Resting(Rest),
    /// `gap` is the time at which the gap begins that it is to end.
    TakingBase {
        began: Instant,
        gap: Option<u64>,
    },
    Pruning,
    /// Another timeline is being proposed.
    Leaving,
}

#[derive(Clone, Copy)]
struct Rest {
    until: Instant,
    was_leader: bool,
    /// When the newest base is looked for; `None` while that runs.
    probe_at: Option<Instant>,
    /// Whether nothing is amiss.
    is_settled: bool,
}

/// This member's newest consecutive segments that are in the archive.
#[derive(Clone, Copy)]
struct UploadedRange {
    /// The index at which it begins.
    from: u64,
    to: Boundary,
    /// Whether a listing has shown that a base leads up to it.
    is_restorable: bool,
}

/// What a shutdown leaves of the upkeep.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    All,
    /// A base, if the last changes need one.
    Restorability,
    Verification,
}

/// What a member knows about one timeline, and what it is doing about it.
pub(super) struct TimelineSurvey {
    timeline: u64,
    stage: Stage,
    duty: Duty,
    /// The verdict of the newest listing, and since when that has been the same.
    history: Option<(History, Instant)>,
    streak: Option<UploadedRange>,
    /// Where the streak began at the time of the newest listing.
    listed_streak: Option<u64>,
    /// The next pause while something is amiss, in seconds.
    backoff: u32,
    /// Since when it needs a base.
    lacking: Option<Instant>,
    /// When the next attempt at a base may begin, and the pause before it.
    next_base: (Instant, Duration),
    /// Whether the last attempt at the base that it needs has failed.
    has_base_failed: bool,
    /// The pause after the last deletion, in seconds; 0 if that has succeeded.
    prune_pause: u32,
    /// The newest base, and the index at which the oldest segment begins.
    last_listing: Option<(File, u64)>,
    /// The [`Findings::age`] of the newest listing.
    listing_age: Duration,
    /// Whether peers may be about to fill a gap with the segments that they have kept on disk.
    expects_backlogs: bool,
    /// Whether it has reported what the retention deletes.
    has_announced_expiry: bool,
}

impl TimelineSurvey {
    pub(super) fn new(timeline: u64, now: Instant) -> Self {
        Self {
            timeline,
            stage: Stage::Resting(Rest::over(now)),
            duty: Duty::All,
            history: None,
            streak: None,
            listed_streak: None,
            backoff: 1,
            lacking: None,
            next_base: (now, Duration::ZERO),
            has_base_failed: false,
            prune_pause: 0,
            last_listing: None,
            listing_age: Duration::ZERO,
            expects_backlogs: false,
            has_announced_expiry: false,
        }
    }

    pub(super) fn timeline(&self) -> u64 {
        self.timeline
    }

    /// Whether the member may write to the timeline.
    pub(super) fn is_own(&self) -> bool {
        matches!(self.history, Some((History::Own, _)))
    }

    /// Whether a base leads up to this member's newest upload.
    pub(super) fn is_restorable(&self) -> bool {
        self.is_own() && self.streak.is_some_and(|streak| streak.is_restorable)
    }

    pub(super) fn is_listing(&self) -> bool {
        matches!(self.stage, Stage::Listing(_))
    }

    pub(super) fn is_settled(&self) -> bool {
        matches!(self.stage, Stage::Resting(Rest { is_settled: true, .. }))
    }

    /// Gives the peers time to notice that the bucket is back, before a gap counts. This member has kept
    /// segments through a restart, so they may have too.
    pub(super) fn expect_backlogs(&mut self) {
        self.expects_backlogs = true;
    }

    pub(super) fn is_taking_base(&self) -> bool {
        matches!(self.stage, Stage::TakingBase { .. })
    }

    /// Returns the index up to which this member has found its segments in the archive.
    pub(super) fn uploaded_end(&self) -> Option<u64> {
        if !self.is_own() {
            return None;
        }
        self.streak.map(|streak| streak.to.index)
    }

    /// Turns to what a shutdown needs. If the member `is_alone`, no other takes the base that its last
    /// changes may lack.
    pub(super) fn hurry(&mut self, now: Instant, is_alone: bool, actions: &mut Vec<Action>) {
        self.duty = if is_alone { Duty::Restorability } else { Duty::Verification };
        self.next_base.0 = now;
        match self.stage {
            Stage::Listing(_) | Stage::Leaving => {}
            Stage::TakingBase { .. } if self.has_duty() && is_alone => {}
            Stage::TakingBase { .. } | Stage::Pruning | Stage::Resting(_) => {
                self.stage = Stage::Resting(Rest::over(now));
                actions.push(Action::Upkeep(None));
            }
        }
    }

    fn has_duty(&self) -> bool {
        match self.duty {
            Duty::All => true,
            Duty::Restorability => !self.is_restorable(),
            Duty::Verification => !self.is_own(),
        }
    }

    /// Records that `span` is in the archive.
    pub(super) fn confirm(&mut self, span: Span, actions: &mut Vec<Action>) {
        if !self.is_own() || span.timeline != self.timeline {
            return;
        }
        match &mut self.streak {
            Some(streak) if streak.to.state() == span.from.state() => streak.to = span.to,
            other => {
                *other = Some(UploadedRange { from: span.from.index, to: span.to, is_restorable: false });
            }
        }
        if self.is_restorable() {
            let time_ms = span.to.time_ms;
            actions.push(Action::Report(Report::RestorableUntil { time_ms }));
        }
    }

    /// Ends a rest when it is over, when this member's segments no longer continue the listed ones, or when
    /// it becomes the one to take a base.
    pub(super) fn step(&mut self, view: &View, actions: &mut Vec<Action>) {
        let has_duty = self.has_duty();
        let Stage::Resting(rest) = &mut self.stage else {
            return;
        };
        if !has_duty {
            return;
        }
        let is_promoted = self.lacking.is_some() && !rest.was_leader && view.is_leader;
        let has_news = is_promoted || self.streak.map(|streak| streak.from) != self.listed_streak;
        if has_news || view.now >= rest.until {
            if has_news {
                self.backoff = 1;
            }
            self.listed_streak = self.streak.map(|streak| streak.from);
            let timeline = self.timeline;
            self.begin(Stage::Listing(self.streak), Upkeep::List { timeline }, actions);
        } else if let Some((base, _)) = self.last_listing
            && rest.probe_at.take_if(|at| view.now >= *at).is_some()
        {
            actions.push(Action::Upkeep(Some(Upkeep::Probe(base))));
        }
    }

    fn begin(&mut self, stage: Stage, upkeep: Upkeep, actions: &mut Vec<Action>) {
        let writes = matches!(upkeep, Upkeep::TakeBase { .. } | Upkeep::Prune { .. });
        assert!(!writes || self.is_own(), "the files may be another history's");
        self.stage = stage;
        actions.push(Action::Upkeep(Some(upkeep)));
    }

    /// Takes the outcome of its upkeep.
    pub(super) fn finish(
        &mut self,
        rules: &Rules,
        view: &View,
        proofs: &Proofs,
        outcome: Outcome,
        actions: &mut Vec<Action>,
    ) {
        let mut report = |task, result: Result<(), String>| {
            let report = result.map_or_else(|error| Report::Failed(task, error), |()| Report::Works(task));
            actions.push(Action::Report(report));
        };
        match (outcome, self.stage) {
            (Outcome::Listed(Ok(findings)), Stage::Listing(streak)) => {
                report(Task::List, Ok(()));
                self.listing_age = findings.age;
                self.retry_later(rules, view);
                if self.judge(rules, view, proofs, &findings, actions)
                    && let Some(streak) = streak
                {
                    self.take_base_or_prune(rules, view, &findings, streak, actions);
                }
            }
            (Outcome::Listed(Err(error)), Stage::Listing(_)) => {
                report(Task::List, Err(error));
                self.retry_later(rules, view);
            }
            (Outcome::Probed { is_gone: true }, Stage::Resting(_)) => {
                (self.stage, self.backoff) = (Stage::Resting(Rest::over(view.now)), 1);
            }
            (Outcome::Probed { is_gone: false }, Stage::Resting(rest)) => {
                let probe_at = Some(view.now + rules.seconds(PROBE_SECONDS));
                self.stage = Stage::Resting(Rest { probe_at, ..rest });
            }
            (Outcome::BaseTaken(result), Stage::TakingBase { began, gap }) => {
                report(Task::Base, result.clone().map(drop));
                self.finish_base(rules, view, result.ok(), (view.now - began, gap), actions);
            }
            (Outcome::Pruned(result), Stage::Pruning) => {
                if result.is_ok() {
                    self.prune_pause = 0;
                    self.settle(rules, view);
                } else {
                    let (least, most) = PRUNE_PAUSE_SECONDS;
                    self.prune_pause = (2 * self.prune_pause).clamp(least, most);
                    self.rest(rules, view, rules.seconds(self.prune_pause));
                }
                report(Task::Prune, result);
            }
            (Outcome::Begun, Stage::Leaving) => self.rest(rules, view, rules.seconds(self.backoff)),
            _ => unreachable!("an outcome belongs to the newest upkeep"),
        }
    }

    /// Returns whose history the listed files are.
    pub(super) fn history_of(
        &self,
        listing: &Listing,
        passed: &BTreeMap<Boundary, bool>,
        proofs: &Proofs,
    ) -> History {
        let of_end = |end: Boundary| match passed.get(&end) {
            Some(true) => History::Own,
            Some(false) => History::Foreign,
            None if proofs.has(self.timeline, end) => History::Own,
            None => History::Unproven,
        };
        // Each member that has written a segment has verified those before it, unless the store was replaced
        // meanwhile.
        let is_replaced = self.is_replaced_by(listing);
        let is_foreign =
            |end| of_end(end) == History::Foreign || (is_replaced && of_end(end) != History::Own);
        match listing.links.last() {
            // Mutant: a copy of a cluster goes on in the original's timeline.
            _ if mutant!("clone-shares-timeline") => History::Own,
            _ if listing.is_forked || listing.ends().any(is_foreign) => History::Foreign,
            None => History::Own,
            Some(newest) => of_end(newest.span.to),
        }
    }

    /// Whether `listing` is of another store than the previous one, as after a volume was mounted over the
    /// directory.
    fn is_replaced_by(&self, listing: &Listing) -> bool {
        let (Some((base, oldest)), Some(first)) = (self.last_listing, listing.links.first()) else {
            return false;
        };
        first.span.from.index < oldest
            && listing.bases.iter().all(|(_, file, _)| file.content != base.content)
    }

    /// Returns whether the files are this history's, and leaves the timeline if they are not.
    fn judge(
        &mut self,
        rules: &Rules,
        view: &View,
        proofs: &Proofs,
        findings: &Findings,
        actions: &mut Vec<Action>,
    ) -> bool {
        let Some(passed) = &findings.passed else {
            return false;
        };
        let (timeline, history) = (self.timeline, self.history_of(&findings.listing, passed, proofs));
        let since = match self.history {
            Some((known, since)) if known == history => since,
            _ if history == History::Own => {
                actions.push(Action::Report(Report::Verified { timeline }));
                view.now
            }
            _ => view.now,
        };
        self.history = Some((history, since));
        let end = findings.listing.links.last().map(|link| link.span.to.index);
        let patience = match history {
            History::Own => return true,
            History::Foreign => 0,
            History::Unproven if !findings.has_peers => 0,
            History::Unproven if end == view.open.map(|open| open.archived) => REPORTED_SECONDS,
            History::Unproven => UNPROVEN_SECONDS,
        };
        if view.now >= since + rules.seconds(patience) {
            let is_proven = history == History::Foreign;
            actions.push(Action::Report(Report::Leaving { timeline, is_proven }));
            self.begin(Stage::Leaving, Upkeep::Begin { replaces: timeline }, actions);
        }
        false
    }

    /// Takes a base or prunes, as the listing calls for. It has all segments of `streak`, unless some were
    /// deleted.
    fn take_base_or_prune(
        &mut self,
        rules: &Rules,
        view: &View,
        findings: &Findings,
        streak: UploadedRange,
        actions: &mut Vec<Action>,
    ) {
        let listing = &findings.listing;
        let newest = listing.newest_restorable();
        let is_restorable = newest.is_some_and(|newest| newest.index >= streak.to.index);
        let mut until = newest;
        if let Some(present) = self.streak.as_mut().filter(|present| present.from == streak.from) {
            present.is_restorable = is_restorable;
            if is_restorable {
                until = until.max(Some(present.to));
            }
        }
        if let Some(Boundary { time_ms, .. }) = until {
            actions.push(Action::Report(Report::RestorableUntil { time_ms }));
        }
        let oldest = listing.links.first().map_or(0, |link| link.span.from.index);
        self.last_listing = listing.bases.last().map(|(_, file, _)| (*file, oldest));
        let longest = rules.seconds(2 * IDLE_SECONDS);
        let retention = rules.retention.max(findings.peers_retention);
        let has_recent_base = listing.bases.last().is_some_and(|(.., link)| {
            let (age, bytes) = listing.archived_after(*link, longest);
            age < BASE_AGE.min(retention) && bytes < BASE_AGE_BYTES.max(findings.data_bytes)
        });
        if !self.has_duty() {
            return;
        }
        self.announce_expiry(listing, retention, longest, actions);
        self.expects_backlogs &= !is_restorable;
        if !is_restorable || !has_recent_base {
            let gap = if is_restorable { None } else { newest.map(|end| end.time_ms) };
            return self.take_base_in_turn(rules, view, findings, gap, actions);
        }
        (self.lacking, self.has_base_failed) = (None, false);
        actions.push(Action::Report(Report::Works(Task::Base)));
        if self.duty != Duty::All || self.time_to_prune(rules, view.now).is_some() {
            return self.settle(rules, view);
        }
        let (timeline, files) = (self.timeline, listing.expired(retention, longest));
        self.begin(Stage::Pruning, Upkeep::Prune { timeline, files }, actions);
    }

    /// Reports once what `retention` will delete, if it is suspiciously short or has been shortened. After a
    /// start, that leaves the operator [`PRUNE_SECONDS`] to correct it.
    fn announce_expiry(
        &mut self,
        listing: &Listing,
        retention: Duration,
        longest: Duration,
        actions: &mut Vec<Action>,
    ) {
        let (Some(oldest), Some(newest)) = (listing.links.first(), listing.links.last()) else {
            return;
        };
        let usual = match retention < SHORT_RETENTION {
            true => retention,
            false => retention + SURPLUS_BASES_MAX * BASE_AGE.min(retention),
        };
        if !self.has_announced_expiry && listing.archived_after(0, longest).0 > usual {
            self.has_announced_expiry = true;
            let end = newest.span.to.time_ms.saturating_sub(retention.as_millis() as u64);
            actions
                .push(Action::Report(Report::Expiring { retention, times: oldest.span.from.time_ms..end }));
        }
    }

    /// Returns the time until the first deletion is allowed; `None` once it is.
    fn time_to_prune(&self, rules: &Rules, now: Instant) -> Option<Duration> {
        let verified = self.history.map_or(now, |(_, since)| since);
        let left = (verified + rules.seconds(PRUNE_SECONDS)).saturating_duration_since(now);
        (!left.is_zero()).then_some(left)
    }

    /// Takes a base, once the members that come before this one have had their time.
    fn take_base_in_turn(
        &mut self,
        rules: &Rules,
        view: &View,
        findings: &Findings,
        gap: Option<u64>,
        actions: &mut Vec<Action>,
    ) {
        let wait = match gap {
            _ if !view.is_leader => {
                let seconds = u32::try_from(findings.data_bytes / BASE_BYTES_PER_SECOND);
                FOLLOWER_SECONDS.saturating_add(seconds.unwrap_or(u32::MAX))
            }
            Some(_) if findings.has_peers => GAP_SECONDS,
            _ => 0,
        };
        let may_be_filled = self.expects_backlogs && gap.is_some() && findings.has_peers;
        let wait = wait.saturating_add(if may_be_filled { BACKOFF_SECONDS_MAX } else { 0 });
        let (timeline, began) = (self.timeline, view.now);
        if began >= *self.lacking.get_or_insert(began) + rules.seconds(wait) && began >= self.next_base.0 {
            self.begin(Stage::TakingBase { began, gap }, Upkeep::TakeBase { timeline }, actions);
        } else if self.has_base_failed && began < self.next_base.0 {
            self.rest(rules, view, self.next_base.0 - began);
        }
    }

    fn finish_base(
        &mut self,
        rules: &Rules,
        view: &View,
        base: Option<Base>,
        (took, gap): (Duration, Option<u64>),
        actions: &mut Vec<Action>,
    ) {
        let mut pause = 10 * took;
        self.has_base_failed = base.is_none();
        match base {
            Some(base) => {
                (self.lacking, self.backoff) = (None, 1);
                actions.push(Action::Report(Report::Base { base, took, gap }));
            }
            None => pause = pause.max(2 * self.next_base.1),
        }
        let (least, most) = BASE_PAUSE_SECONDS;
        let pause = pause.clamp(rules.seconds(least), rules.seconds(most));
        self.next_base = (view.now + pause, pause);
        // After a failure, the next listing is the one that precedes the next attempt.
        self.rest(rules, view, if self.has_base_failed { pause } else { rules.seconds(self.backoff) });
    }

    /// Rests until the next regular listing.
    fn settle(&mut self, rules: &Rules, view: &View) {
        self.backoff = 1;
        let pause = self.time_to_prune(rules, view.now).unwrap_or(rules.seconds(SURVEY_SECONDS));
        self.rest(rules, view, pause.min(rules.retention / 4).saturating_sub(self.listing_age));
        if let Stage::Resting(rest) = &mut self.stage {
            rest.is_settled = true;
        }
    }

    /// Rests briefly, and longer with each listing until it has settled.
    fn retry_later(&mut self, rules: &Rules, view: &View) {
        self.rest(rules, view, rules.seconds(self.backoff));
        self.backoff = BACKOFF_SECONDS_MAX.min(2 * self.backoff);
    }

    fn rest(&mut self, rules: &Rules, view: &View, pause: Duration) {
        let pause = if self.duty == Duty::All { pause } else { rules.second / 2 };
        self.stage = Stage::Resting(Rest {
            until: view.now + pause,
            was_leader: view.is_leader,
            probe_at: Some(view.now + rules.seconds(PROBE_SECONDS)),
            is_settled: false,
        });
    }
}

impl Rest {
    /// Returns a rest that has ended at `now`.
    fn over(now: Instant) -> Self {
        Self { until: now, was_leader: true, probe_at: None, is_settled: false }
    }
}
