//! Queues the finished segments and uploads them in order.
//!
//! The leader uploads immediately. A follower looks for the name 3 s later, and uploads if it is missing. That one rule
//! covers elections, a leader that cannot reach the bucket, and directories that the members do not share.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, Write};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kelson_storage::archive::Span;
use kelson_storage::mutant;
use tokio::time::{Instant, sleep};

use super::{Archiver, Streak};
use crate::base::blocking::spawn_blocking;
use crate::base::envelope::Packer;
use crate::data::archive::name::Content;

/// Seconds that a follower gives the leader to upload a segment.
const FOLLOWER_SECONDS: u32 = 3;

/// Seconds after a failed upload.
const RETRY_SECONDS: u32 = 2;

/// Bytes that each queued segment counts for besides its content.
const OVERHEAD_BYTES: usize = 256;

/// The segments that are not known to be in the archive, oldest first.
#[derive(Default)]
pub(super) struct Queue {
    segments: VecDeque<Queued>,
    bytes: usize,
    /// Whether this member, which has no recipient, has warned that others have one.
    has_met_encryption: bool,
    /// Whether segments have left the feed and are not queued yet.
    is_collecting: bool,
    /// Whether the last segment was dropped.
    is_overflowing: bool,
}

#[derive(Clone)]
struct Queued {
    span: Span,
    body: Body,
    since: Instant,
}

/// A follower rarely uploads, so a segment is compressed only once it must be uploaded or must wait.
#[derive(Clone)]
enum Body {
    Records(Vec<Bytes>),
    File(Bytes),
}

impl Queue {
    pub(super) fn is_idle(&self) -> bool {
        self.segments.is_empty() && !self.is_collecting
    }

    fn pop(&mut self) {
        self.bytes -= self
            .segments
            .pop_front()
            .map_or(0, |segment| segment.body.bytes());
    }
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

impl Archiver {
    /// Moves segments from the store's feed to the queue. A full queue keeps its oldest, which extend what is restorable.
    pub(super) async fn collect(&self) -> Infallible {
        loop {
            self.tick().await;
            let segments = self.node.reader().feed().take();
            self.state.lock().queue.is_collecting = !segments.is_empty();
            for segment in segments {
                let (queued, is_failing) = {
                    let state = self.state.lock();
                    (state.queue.bytes, state.is_failing)
                };
                if queued >= self.options.queue_bytes {
                    if !std::mem::replace(&mut self.state.lock().queue.is_overflowing, true) {
                        tracing::warn!(
                            bytes = queued,
                            "the archive's queue is full; the archive has a gap unless another member uploads these changes"
                        );
                    }
                    continue;
                }
                let mut body = Body::Records(segment.chunks);
                if is_failing || queued > self.options.queue_bytes / 4 {
                    body = self
                        .pack(segment.span, body.clone())
                        .await
                        .map_or(body, Body::File);
                }
                let queue = &mut self.state.lock().queue;
                (queue.bytes, queue.is_overflowing) = (queue.bytes + body.bytes(), false);
                let (span, since) = (segment.span, Instant::now());
                queue.segments.push_back(Queued { span, body, since });
            }
            let queue = &mut self.state.lock().queue;
            queue.is_collecting = false;
            self.metrics
                .queue_bytes
                .store(queue.bytes as u64, Ordering::Relaxed);
        }
    }

    pub(super) async fn upload(&self) -> Infallible {
        loop {
            let Some(segment) = self.next_due() else {
                self.tick().await;
                continue;
            };
            let span = segment.span;
            let uploaded = self.ensure(segment).await;
            self.state.lock().is_failing = uploaded.is_err();
            match uploaded {
                Ok(()) => self.confirm(span),
                Err(error) => {
                    self.failed("upload a segment", &error);
                    sleep(self.seconds(RETRY_SECONDS)).await;
                }
            }
        }
    }

    /// Returns the oldest segment, if it is this member's turn to look after it.
    fn next_due(&self) -> Option<Queued> {
        self.state.lock().queue.segments.front()?;
        let (timeline, is_leader) = (
            self.node.reader().timeline().map(|timeline| timeline.id),
            self.is_leader(),
        );
        let state = &mut *self.state.lock();
        let queue = &mut state.queue;
        // A timeline that has ended may belong to another history.
        while queue
            .segments
            .front()
            .is_some_and(|segment| Some(segment.span.timeline) != timeline)
        {
            queue.pop();
        }
        let is_urgent = is_leader || state.is_stopping || queue.bytes > self.options.queue_bytes / 4;
        // M60: a follower leaves the uploads to the leader.
        let has_waited =
            |segment: &&Queued| segment.since.elapsed() >= self.seconds(FOLLOWER_SECONDS) && !mutant!("M60");
        let segment = queue
            .segments
            .front()
            .filter(|segment| is_urgent || has_waited(segment));
        segment.filter(|_| state.verified == timeline).cloned()
    }

    /// Uploads `segment`, unless another member has had time to and has done so.
    async fn ensure(&self, segment: Queued) -> io::Result<()> {
        let name = Content::Segment(segment.span).name(self.options.recipients.encrypts());
        let is_first = self.is_leader() && segment.since.elapsed() < self.seconds(FOLLOWER_SECONDS);
        if !is_first && self.bucket.exists(&name).await? {
            return Ok(());
        }
        let encrypted = Content::Segment(segment.span).name(true);
        if !is_first && name != encrypted && self.bucket.exists(&encrypted).await? {
            if !std::mem::replace(&mut self.state.lock().queue.has_met_encryption, true) {
                tracing::warn!(
                    "other members encrypt the archive, and this one would write plaintext as the leader; give it --archive-recipient"
                );
            }
            return Ok(());
        }
        let file = self.pack(segment.span, segment.body).await?;
        {
            // It is still the oldest, and is not compressed again if the upload fails.
            let queue = &mut self.state.lock().queue;
            if let Some(oldest) = queue.segments.front_mut() {
                let old = std::mem::replace(&mut oldest.body, Body::File(file.clone()));
                queue.bytes = queue.bytes + oldest.body.bytes() - old.bytes();
            }
        }
        self.bucket.put(&name, file).await
    }

    async fn pack(&self, span: Span, body: Body) -> io::Result<Bytes> {
        let chunks = match body {
            Body::Records(chunks) => chunks,
            Body::File(file) => return Ok(file),
        };
        let recipients = self.options.recipients.clone();
        let pack = move || {
            let mut packer = Packer::new(Vec::new(), &Content::Segment(span).label(), &recipients)?;
            chunks.iter().try_for_each(|chunk| packer.write_all(chunk))?;
            Ok(packer.finish()?.into_boxed_slice().into())
        };
        spawn_blocking(pack).await?
    }

    /// Removes the oldest segment, which is in the archive.
    fn confirm(&self, span: Span) {
        let mut state = self.state.lock();
        state.queue.pop();
        if state.verified != Some(span.timeline) {
            return;
        }
        let streak = match state
            .streak
            .filter(|streak| streak.to.state() == span.from.state())
        {
            Some(streak) => Streak {
                to: span.to,
                ..streak
            },
            None => Streak {
                from: span.from.index,
                to: span.to,
                is_restorable: false,
            },
        };
        state.streak = Some(streak);
        if streak.is_restorable {
            self.metrics.restorable_until(span.to.time_ms);
        }
    }
}
