//! [`Machine`]: all decisions of one member's archiver. It is a pure state machine: the time, the member's
//! [`View`] and the [`Outcome`]s of earlier work are arguments, and the work to do is returned as
//! [`Action`]s.
//!
//! | part | decides |
//! |---|---|
//! | `seals.rs` | when the open segment ends |
//! | `queue.rs` | which segment is compressed, uploaded or dropped |
//! | `survey.rs` | whether the timeline's files are this history's, when a base is due, and what is deleted |
//! | `tail.rs` | when a member without a leader uploads its open segment |
//! | `proofs.rs` | what a later process must know to recognize those files |
//! | `outage.rs` | whether the bucket is down, so that a shutdown keeps its segments on disk |
//! | `backlog.rs` | when the next process uploads those |
//!
//! Invariant: nothing is written or deleted unless the newest listing has shown that the timeline is
//! [`History::Own`].
//!
//! [`History::Own`]: survey::History::Own

mod backlog;
mod outage;
mod proofs;
mod queue;
mod seals;
mod survey;
mod tail;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kelson_storage::archive::{Boundary, Span};
use tokio::time::Instant;

use self::backlog::Backlog;
use self::outage::Outage;
pub(super) use self::proofs::Proofs;
pub(super) use self::queue::Body;
use self::queue::Queue;
use self::seals::Seals;
pub use self::survey::SHORT_RETENTION;
use self::survey::TimelineSurvey;
pub(super) use self::survey::{Findings, SURVEY_SECONDS};
use self::tail::Tail;
use super::metrics::Task;
use crate::name::{Base, File};

/// Seconds without a timeline, for lack of the feature level, after which that is reported.
const BARRED_SECONDS: u32 = 20;

/// Seconds without progress after which a shutdown leaves the rest unarchived.
const STOP_SECONDS: u32 = 10;

/// Seconds of failures, also from before a shutdown, after which that keeps the rest on disk. They allow for
/// one repetition.
const STOP_FAILING_SECONDS: u32 = 3;

/// Seconds that a shutdown gives a bucket which is known to be down, in case it has just returned.
const STOP_LAST_ATTEMPT_SECONDS: u32 = 1;

/// Seconds without progress after which an upload is reported. Its request fails only after several timeouts.
const SILENT_UPLOAD_SECONDS: u32 = 20;

/// Most seconds of a shutdown if other members go on. They have the same segments, and keep sealing more.
const STOP_SHARED_SECONDS: u32 = 20;

/// Seconds that a shutdown waits for its seals if other members go on, or may have stopped already.
const STOP_SEAL_SECONDS: u32 = 2;

/// Most seals of a shutdown. Each is followed by another if changes have come meanwhile.
const STOP_SEALS_MAX: u32 = 3;

/// The settings that the decisions depend on.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    pub retention: Duration,
    /// The length of the seconds in which all timers are given.
    pub second: Duration,
    pub queue_bytes: usize,
}

impl Rules {
    pub(super) fn seconds(&self, seconds: u32) -> Duration {
        self.second * seconds
    }

    /// The longest time between two calls of [`Machine::step`].
    pub(super) fn tick(&self) -> Duration {
        self.second / 10
    }
}

/// The member's state at one moment.
#[derive(Clone, Copy)]
pub(super) struct View {
    pub now: Instant,
    /// `None` if the cluster has no timeline.
    pub open: Option<Open>,
    pub allows_archive: bool,
    pub is_leader: bool,
    pub has_leader: bool,
}

/// The segment that is not sealed yet.
#[derive(Clone, Copy)]
pub(super) struct Open {
    pub timeline: u64,
    pub start: Boundary,
    /// The index up to which some member has reported its uploads, to whichever archive.
    pub archived: u64,
    pub has_changes: bool,
    /// Whether this member has all its records.
    pub is_complete: bool,
}

/// Work for the archiver. At most one of each kind runs, and each but a [`Report`] leads to an [`Outcome`].
#[derive(Debug, PartialEq)]
pub(super) enum Action {
    /// Proposes the end of the segment that begins at `after`.
    Seal {
        timeline: u64,
        after: u64,
        archived: u64,
    },
    /// Compresses a segment's records.
    Pack(Span, Vec<Bytes>),
    /// Uploads a segment. Unless it `is_first`, that is skipped if the archive has it.
    Upload {
        span: Span,
        body: Body,
        is_first: bool,
    },
    /// Uploads the open segment as far as it has come.
    UploadTail,
    /// Uploads what earlier processes have kept on disk. The timeline `own` is this history's.
    Deliver {
        own: u64,
    },
    /// Saves these encoded [`Proofs`].
    Remember(Vec<u8>),
    /// Cancels the upkeep that runs, which then has no outcome, and starts this one.
    Upkeep(Option<Upkeep>),
    Report(Report),
}

/// Work on a timeline as a whole.
#[derive(Debug, PartialEq)]
pub(super) enum Upkeep {
    /// Proposes a timeline in place of this one, or of none for 0.
    Begin {
        replaces: u64,
    },
    List {
        timeline: u64,
    },
    /// Looks whether this file exists.
    Probe(File),
    TakeBase {
        timeline: u64,
    },
    /// Deletes `files`, in their order.
    Prune {
        timeline: u64,
        files: Vec<File>,
    },
}

/// What has become of an [`Action`]. An error is the text for the log.
pub(super) enum Outcome {
    /// The proposal has ended. The view shows whether it had an effect.
    Sealed,
    Packed(Span, Result<Bytes, String>),
    Uploaded(Span, Result<(), String>),
    TailUploaded(Result<(), String>),
    Delivered(Result<(), String>),
    Remembered,
    /// As for `Sealed`.
    Begun,
    Listed(Result<Box<Findings>, String>),
    Probed {
        is_gone: bool,
    },
    BaseTaken(Result<Base, String>),
    Pruned(Result<(), String>),
}

/// What goes to the log and the metrics.
#[derive(Debug, PartialEq)]
pub(super) enum Report {
    Failed(Task, String),
    /// The task has succeeded, or is not needed.
    Works(Task),
    Verified {
        timeline: u64,
    },
    /// The cluster leaves `timeline`, whose files are proven foreign, or cannot be proven its own.
    Leaving {
        timeline: u64,
        is_proven: bool,
    },
    RestorableUntil {
        time_ms: u64,
    },
    /// `gap` is the time at which the gap began that this base ends.
    Base {
        base: Base,
        took: Duration,
        gap: Option<u64>,
    },
    Overflow {
        bytes: usize,
    },
    /// The `retention` is so short that the history between these Unix milliseconds will be deleted.
    Expiring {
        retention: Duration,
        times: std::ops::Range<u64>,
    },
}

/// Where the member stands with the cluster's timeline.
enum Course {
    /// The feature level allows none. It is reported at that time.
    Barred(Option<Instant>),
    /// There is none. One is proposed at that time, or is being proposed.
    Beginning(Option<Instant>),
    Following(Box<TimelineSurvey>),
}

/// A graceful shutdown.
struct Stop {
    began: Instant,
    progressed: Instant,
    /// Whether its last upload has failed.
    has_failed: bool,
    seals: u32,
    /// Whether no other member could archive what this one leaves.
    is_alone: bool,
    /// The seconds for which it lets the bucket fail.
    failing_seconds: u32,
}

/// How a shutdown ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Archived,
    /// Some of this member's changes cannot be restored from the archive.
    Incomplete,
}

/// The state of one member's archiver.
pub(super) struct Machine {
    rules: Rules,
    course: Course,
    seals: Seals,
    queue: Queue,
    tail: Tail,
    proofs: Proofs,
    outage: Outage,
    backlog: Backlog,
    stop: Option<Stop>,
    actions: Vec<Action>,
}

impl Machine {
    pub(super) fn new(rules: Rules, proofs: Proofs, now: Instant) -> Self {
        Self {
            course: Course::Barred(Some(now + rules.seconds(BARRED_SECONDS))),
            seals: Seals::new(now),
            queue: Queue::new(now),
            tail: Tail::default(),
            outage: Outage::default(),
            backlog: Backlog::default(),
            stop: None,
            actions: Vec::new(),
            rules,
            proofs,
        }
    }

    /// Takes note that earlier processes have kept segments of `timelines`. To be called before the first
    /// step.
    pub(super) fn resume(&mut self, now: Instant, timelines: BTreeSet<u64>) {
        self.backlog = Backlog::new(timelines, now);
    }

    /// Whether the next listing is a regular one, and not a repetition.
    pub(super) fn is_settled(&self) -> bool {
        matches!(&self.course, Course::Following(survey) if survey.is_settled())
    }

    /// Whether it takes segments. While it compresses, they wait in the store's feed.
    pub(super) fn takes_segments(&self) -> bool {
        !self.queue.is_packing()
    }

    /// Takes a segment that the member has applied.
    pub(super) fn collect(&mut self, now: Instant, span: Span, records: Vec<Bytes>) {
        self.proofs.pass(span.timeline, span.from);
        self.proofs.pass(span.timeline, span.to);
        self.queue.push(&self.rules, now, span, records, &mut self.actions);
    }

    /// Returns the memory of the queued segments, in bytes.
    pub(super) fn queue_bytes(&self) -> usize {
        self.queue.bytes()
    }

    /// Whether so much waits for compression that speed matters more than size.
    pub(super) fn is_behind(&self) -> bool {
        self.queue.is_behind(&self.rules)
    }

    /// Begins a graceful shutdown.
    pub(super) fn stop(&mut self, now: Instant, is_alone: bool) {
        assert!(self.stop.is_none(), "it stops once");
        let failing_seconds = STOP_FAILING_SECONDS;
        self.stop = Some(Stop {
            began: now,
            progressed: now,
            has_failed: false,
            seals: 0,
            is_alone,
            failing_seconds,
        });
        self.queue.hurry(now);
        if let Course::Following(survey) = &mut self.course {
            survey.hurry(now, is_alone, &mut self.actions);
        }
    }

    /// Returns the segments that are not known to be in the archive, oldest first.
    pub(super) fn queued(&self) -> impl Iterator<Item = (Span, Body)> {
        self.queue.segments()
    }

    /// Whether the open segment should have been uploaded as a tail, and has not been.
    pub(super) fn owes_tail(&self) -> bool {
        self.tail.is_pending()
    }

    /// Gives the bucket more time, because the disk cannot keep the segments. Returns `false` if it has had
    /// that time.
    pub(super) fn prolong_stop(&mut self) -> bool {
        self.stop
            .as_mut()
            .is_some_and(|stop| std::mem::replace(&mut stop.failing_seconds, STOP_SECONDS) < STOP_SECONDS)
    }

    /// Records that the archive has taken bytes. Those of a base do not prolong a shutdown, because it can
    /// take minutes. Neither do those of an upload that has failed during it: a full or denied bucket takes
    /// them and then refuses.
    pub(super) fn advance(&mut self, now: Instant) {
        self.outage.advance();
        let has_no_base = !matches!(&self.course, Course::Following(survey) if survey.is_taking_base());
        if let Some(stop) = &mut self.stop
            && (self.queue.is_uploading() || self.backlog.is_running())
            && !stop.has_failed
            && has_no_base
        {
            stop.progressed = now;
        }
    }

    /// Takes the outcome of an action.
    pub(super) fn finish(&mut self, view: &View, outcome: Outcome) {
        let (rules, now, actions) = (&self.rules, view.now, &mut self.actions);
        let is_own = matches!(&self.course, Course::Following(survey) if survey.is_own());
        match &outcome {
            Outcome::Uploaded(_, result) | Outcome::TailUploaded(result) => {
                self.outage.finish(now, result.is_ok())
            }
            Outcome::Listed(result) if !is_own => self.outage.finish(now, result.is_ok()),
            _ => {}
        }
        match (outcome, &mut self.course) {
            (Outcome::Sealed, _) => self.seals.finish(now),
            (Outcome::TailUploaded(result), _) => {
                self.tail.finish(rules, now, result.is_ok());
                actions.extend(result.err().map(|error| Action::Report(Report::Failed(Task::Upload, error))));
            }
            (Outcome::Delivered(result), _) => {
                self.backlog.finish(rules, now, result.is_ok());
                actions.extend(result.err().map(|error| Action::Report(Report::Failed(Task::Upload, error))));
            }
            (Outcome::Remembered, _) => self.proofs.finish_saving(),
            (Outcome::Packed(span, file), _) => self.queue.finish_packing(rules, now, span, file, actions),
            (Outcome::Uploaded(span, result), course) => {
                self.stop.iter_mut().for_each(|stop| stop.has_failed = result.is_err());
                if !self.queue.finish_upload(rules, now, span, result, actions) {
                    return;
                }
                self.proofs.confirm(span, self.queue.spans());
                if let Course::Following(survey) = course {
                    survey.confirm(span, actions);
                }
                if let Some(stop) = &mut self.stop {
                    stop.progressed = now;
                }
            }
            (Outcome::Begun, Course::Beginning(next)) => *next = Some(now + rules.tick()),
            (outcome, Course::Following(survey)) => {
                survey.finish(rules, view, &self.proofs, outcome, actions)
            }
            (_, Course::Barred(_) | Course::Beginning(_)) => unreachable!("that upkeep was cancelled"),
        }
    }

    /// Returns what is to be done now.
    pub(super) fn step(&mut self, view: &View) -> Vec<Action> {
        self.follow(view);
        self.queue.keep_only(view.open.map(|open| open.timeline));
        if let (Course::Following(survey), Some(open)) = (&mut self.course, view.open) {
            let has_uploaded = survey.uploaded_end().is_some();
            if has_uploaded && !self.outage.is_failing() && self.backlog.begins(view.now) {
                self.actions.push(Action::Deliver { own: open.timeline });
            }
            if !(has_uploaded && self.backlog.is_awaited_by(open.timeline)) {
                survey.step(view, &mut self.actions);
            }
            let (is_own, uploaded_end) = (survey.is_own(), survey.uploaded_end());
            let is_due = match &self.stop {
                Some(stop) => !self.seals.is_in_flight() && stop.wants_seal(&self.rules, view.now, open),
                None => {
                    // Only a whole segment of its own lets a member tell whether the archive has a gap.
                    let lacks_segment = is_own && uploaded_end.is_none() && self.queue.is_empty();
                    self.seals.is_due(&self.rules, view, open, lacks_segment || !open.is_complete)
                }
            };
            if is_due {
                self.seals.begin();
                self.stop.iter_mut().for_each(|stop| stop.seals += 1);
                self.actions.push(Action::Seal {
                    timeline: open.timeline,
                    after: open.start.index,
                    archived: uploaded_end.unwrap_or(0),
                });
            }
            if is_own {
                let is_stopping = self.stop.is_some();
                self.actions.extend(self.queue.next_upload(&self.rules, view, is_stopping));
                if self.tail.begins(&self.rules, view, self.queue.is_empty(), is_stopping) {
                    self.actions.push(Action::UploadTail);
                }
            }
        }
        self.watch_requests(view.now);
        self.actions.extend(self.queue.next_packing(&self.rules, view.now));
        self.actions.extend(self.proofs.next_saving().map(Action::Remember));
        std::mem::take(&mut self.actions)
    }

    /// Notices a request that hangs.
    fn watch_requests(&mut self, now: Instant) {
        let is_verifying =
            matches!(&self.course, Course::Following(survey) if survey.is_listing() && !survey.is_own());
        self.outage.observe(now, is_verifying || self.queue.is_uploading());
        let patience = self.rules.seconds(SILENT_UPLOAD_SECONDS);
        if self.queue.is_uploading() && self.outage.fail_if_silent(now, patience) {
            let why = format!("no progress for {SILENT_UPLOAD_SECONDS} s");
            self.actions.push(Action::Report(Report::Failed(Task::Upload, why)));
        }
    }

    /// Brings the course in line with the cluster's timeline.
    fn follow(&mut self, view: &View) {
        let (rules, now) = (&self.rules, view.now);
        match (view.open, &mut self.course) {
            (Some(open), Course::Following(survey)) if survey.timeline() == open.timeline => {}
            (Some(open), _) => {
                self.proofs.begin(open.timeline, open.start, self.queue.spans());
                let mut survey = TimelineSurvey::new(open.timeline, now);
                if self.backlog.is_awaited_by(open.timeline) {
                    survey.expect_backlogs();
                }
                if let Some(stop) = &self.stop {
                    survey.hurry(now, stop.is_alone, &mut self.actions);
                }
                self.course = Course::Following(Box::new(survey));
            }
            (None, Course::Beginning(next)) if view.allows_archive && next.is_none_or(|next| now < next) => {}
            (None, _) if view.allows_archive => {
                self.course = Course::Beginning(None);
                self.actions.push(Action::Upkeep(Some(Upkeep::Begin { replaces: 0 })));
            }
            (None, Course::Barred(report_at)) => {
                if report_at.take_if(|at| now >= *at).is_some() {
                    let why = "the cluster has not reached feature level 3".to_owned();
                    self.actions.push(Action::Report(Report::Failed(Task::Begin, why)));
                }
            }
            (None, _) => {
                self.course = Course::Barred(Some(now + rules.seconds(BARRED_SECONDS)));
                self.actions.push(Action::Upkeep(None));
            }
        }
    }

    /// Returns how the shutdown ends; `None` as long as there is none, or it goes on. To be asked after a
    /// step.
    pub(super) fn ending(&self, view: &View) -> Option<Ending> {
        let (stop, rules) = (self.stop.as_ref()?, &self.rules);
        let (Course::Following(survey), Some(open)) = (&self.course, view.open) else {
            return Some(Ending::Archived);
        };
        let is_sealed = !stop.may_seal(rules, view.now)
            || (!stop.wants_seal(rules, view.now, open) && self.seals.has_settled(rules, view.now));
        let is_left_to_others = !stop.is_alone;
        let is_archived =
            self.queue.is_empty() && (is_left_to_others || (survey.is_restorable() && !open.has_changes));
        let is_down = view.now >= stop.began + rules.seconds(STOP_LAST_ATTEMPT_SECONDS)
            && (self.outage.has_failed_for(view.now, rules.seconds(stop.failing_seconds))
                || self.outage.is_silent_for(view.now, rules.seconds(STOP_SECONDS)));
        let is_over = (is_down && is_sealed && self.proofs.is_saved())
            || view.now >= stop.progressed + rules.seconds(STOP_SECONDS)
            || (is_left_to_others && view.now >= stop.began + rules.seconds(STOP_SHARED_SECONDS));
        let is_idle = self.proofs.is_saved()
            && self.takes_segments()
            && !self.backlog.is_running()
            && !(survey.is_own() && self.tail.is_pending());
        if is_archived && (is_over || (is_sealed && is_idle)) {
            return Some(Ending::Archived);
        }
        is_over.then_some(Ending::Incomplete)
    }
}

impl Stop {
    fn may_seal(&self, rules: &Rules, now: Instant) -> bool {
        self.is_alone || now < self.began + rules.seconds(STOP_SEAL_SECONDS)
    }

    /// A restart continues without a gap only if the open segment has no change.
    fn wants_seal(&self, rules: &Rules, now: Instant, open: Open) -> bool {
        self.may_seal(rules, now) && (self.seals == 0 || (open.has_changes && self.seals < STOP_SEALS_MAX))
    }
}
