//! [`Queue`]: the segments that are not known to be in the archive, which are uploaded in order.
//!
//! The leader uploads immediately. A follower looks for the name 3 s later, and uploads if it is missing.
//! That one rule covers elections, a leader that cannot reach the bucket, and directories that the members do
//! not share. `docs/reference/buckets.md` counts the requests.

use std::collections::VecDeque;

use bytes::Bytes;
use kelson_storage::archive::Span;
use kelson_storage::mutant;
use tokio::time::Instant;

use super::{Action, Report, Rules, Task, View};

/// Seconds that a follower gives the leader to upload a segment.
const FOLLOWER_SECONDS: u32 = 3;

/// Seconds after a failure.
const RETRY_SECONDS: u32 = 2;

/// Bytes that each queued segment counts for besides its content.
const OVERHEAD_BYTES: usize = 256;

/// A follower rarely uploads, so a segment is compressed only once it must be uploaded or must wait.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::member) enum Body {
    Records(Vec<Bytes>),
    File(Bytes),
}

impl Body {
    fn bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match self {
                Self::Records(chunks) => chunks.iter().map(Bytes::len).sum(),
                Self::File(file) => file.len(),
            }
    }
}

struct Queued {
    span: Span,
    body: Body,
    since: Instant,
}

/// The state of one kind of work on the queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    /// The next may begin at that time.
    Idle(Instant),
    Running,
}

impl Work {
    fn may_begin(self, now: Instant) -> bool {
        matches!(self, Self::Idle(from) if now >= from)
    }
}

/// The segments, oldest first.
pub(super) struct Queue {
    /// Those that are compressed, which come before all others.
    packed: VecDeque<Queued>,
    plain: VecDeque<Queued>,
    packed_bytes: usize,
    plain_bytes: usize,
    packing: Work,
    upload: Work,
    /// Whether the last upload has failed.
    is_failing: bool,
    /// Whether the last segment was dropped.
    is_overflowing: bool,
}

impl Queue {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            packed: VecDeque::new(),
            plain: VecDeque::new(),
            packed_bytes: 0,
            plain_bytes: 0,
            packing: Work::Idle(now),
            upload: Work::Idle(now),
            is_failing: false,
            is_overflowing: false,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.packed_bytes + self.plain_bytes
    }

    /// Whether compression does not keep up. It starts at half of the queue, so up to there segments wait for
    /// the bucket.
    pub(super) fn is_behind(&self, rules: &Rules) -> bool {
        self.plain_bytes > rules.queue_bytes / 2
    }

    pub(super) fn is_empty(&self) -> bool {
        self.oldest().is_none()
    }

    pub(super) fn is_packing(&self) -> bool {
        self.packing == Work::Running
    }

    pub(super) fn is_uploading(&self) -> bool {
        self.upload == Work::Running
    }

    pub(super) fn spans(&self) -> impl Iterator<Item = Span> {
        self.packed.iter().chain(&self.plain).map(|segment| segment.span)
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = (Span, Body)> {
        self.packed.iter().chain(&self.plain).map(|segment| (segment.span, segment.body.clone()))
    }

    /// Ends the pause after a failed upload.
    pub(super) fn hurry(&mut self, now: Instant) {
        if !self.is_uploading() {
            self.upload = Work::Idle(now);
        }
    }

    fn oldest(&self) -> Option<&Queued> {
        self.packed.front().or(self.plain.front())
    }

    fn pop(&mut self) {
        if let Some(segment) = self.packed.pop_front() {
            self.packed_bytes -= segment.body.bytes();
        } else if let Some(segment) = self.plain.pop_front() {
            self.plain_bytes -= segment.body.bytes();
        }
    }

    /// Adds a segment. A full queue keeps its oldest, which extend what is restorable.
    pub(super) fn push(
        &mut self,
        rules: &Rules,
        now: Instant,
        span: Span,
        records: Vec<Bytes>,
        actions: &mut Vec<Action>,
    ) {
        // Plain segments are about to be compressed, so they count only against a bound for when that fails.
        let is_full = self.packed_bytes >= rules.queue_bytes || self.plain_bytes >= rules.queue_bytes;
        let was_full = std::mem::replace(&mut self.is_overflowing, is_full);
        if is_full {
            let report = Report::Overflow { bytes: self.bytes() };
            actions.extend((!was_full).then_some(Action::Report(report)));
            return;
        }
        let body = Body::Records(records);
        self.plain_bytes += body.bytes();
        self.plain.push_back(Queued { span, body, since: now });
    }

    /// Drops the segments of a timeline that has ended, which may belong to another history.
    pub(super) fn keep_only(&mut self, timeline: Option<u64>) {
        while self.oldest().is_some_and(|segment| Some(segment.span.timeline) != timeline) {
            self.pop();
        }
    }

    /// Returns the compression of the next segment, if the queue does not move.
    pub(super) fn next_packing(&mut self, rules: &Rules, now: Instant) -> Option<Action> {
        // Uploads become urgent at half of this size, and a follower then mostly finds that it needs no file.
        let must_wait = self.is_failing || self.bytes() > rules.queue_bytes / 2;
        if !must_wait || !self.packing.may_begin(now) {
            return None;
        }
        let Queued { span, body: Body::Records(records), .. } = self.plain.front()? else {
            unreachable!("a compressed segment is among the packed ones");
        };
        self.packing = Work::Running;
        Some(Action::Pack(*span, records.clone()))
    }

    pub(super) fn finish_packing(
        &mut self,
        rules: &Rules,
        now: Instant,
        span: Span,
        file: Result<Bytes, String>,
        actions: &mut Vec<Action>,
    ) {
        assert!(self.is_packing(), "no segment was being compressed");
        self.packing = Work::Idle(now);
        match file {
            // It may have been uploaded meanwhile.
            Ok(file) => {
                if self.plain.front().is_some_and(|segment| segment.span == span)
                    && let Some(mut segment) = self.plain.pop_front()
                {
                    self.plain_bytes -= segment.body.bytes();
                    segment.body = Body::File(file);
                    self.packed_bytes += segment.body.bytes();
                    self.packed.push_back(segment);
                }
            }
            Err(error) => {
                self.packing = Work::Idle(now + rules.seconds(RETRY_SECONDS));
                actions.push(Action::Report(Report::Failed(Task::Upload, error)));
            }
        }
    }

    /// Returns the upload of the oldest segment, if it is this member's turn to look after it.
    pub(super) fn next_upload(&mut self, rules: &Rules, view: &View, is_stopping: bool) -> Option<Action> {
        let Queued { span, body, since } = self.oldest()?;
        let is_young = view.now < *since + rules.seconds(FOLLOWER_SECONDS);
        let is_urgent = view.is_leader || is_stopping || self.bytes() > rules.queue_bytes / 4;
        // Mutant: a follower leaves the uploads to the leader.
        let has_waited = !is_young && !mutant!("only-leader-uploads");
        if !self.upload.may_begin(view.now) || !(is_urgent || has_waited) {
            return None;
        }
        let upload = Action::Upload { span: *span, body: body.clone(), is_first: view.is_leader && is_young };
        self.upload = Work::Running;
        Some(upload)
    }

    /// Returns whether the segment is in the archive, and has left the queue for that reason.
    pub(super) fn finish_upload(
        &mut self,
        rules: &Rules,
        now: Instant,
        span: Span,
        result: Result<(), String>,
        actions: &mut Vec<Action>,
    ) -> bool {
        assert!(self.is_uploading(), "no segment was being uploaded");
        self.is_failing = result.is_err();
        if let Err(error) = result {
            self.upload = Work::Idle(now + rules.seconds(RETRY_SECONDS));
            actions.push(Action::Report(Report::Failed(Task::Upload, error)));
            return false;
        }
        self.upload = Work::Idle(now);
        let is_queued = self.oldest().is_some_and(|segment| segment.span == span);
        if is_queued {
            self.pop();
        }
        is_queued
    }
}
