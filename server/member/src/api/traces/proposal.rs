//! [`ProposalSpans`]: the stages of a write as spans.

use kelson_raft::stopwatch::Stopwatch;
use opentelemetry::KeyValue;
use tokio::time::Instant;

use super::Span;

/// Adds the spans `forward`, `commit` and `apply` when it is dropped. A write that fails, or whose client
/// gives up, ends with the stage that it was in.
pub(crate) struct ProposalSpans {
    parent: Span,
    began: Instant,
    /// To be passed to the node with the proposal.
    pub stopwatch: Stopwatch,
}

impl Span {
    /// Begins to time a proposal, if the call is traced.
    pub(crate) fn proposal(&self) -> Option<Box<ProposalSpans>> {
        self.is_recording().then(|| {
            Box::new(ProposalSpans {
                parent: self.clone(),
                began: Instant::now(),
                stopwatch: Stopwatch::default(),
            })
        })
    }
}

impl Drop for ProposalSpans {
    fn drop(&mut self) {
        let (stages, now) = (self.stopwatch.stages(), Instant::now());
        let applying = stages.applied.map_or(now, |(from, _)| from);
        // A command can be sent again while its first copy is being applied.
        let sent = stages.sent.map(|sent| sent.min(applying));
        let sends = vec![KeyValue::new("sends", i64::from(stages.sends))];
        self.parent.record("forward", self.began, sent.unwrap_or(now), sends);
        if let Some(sent) = sent {
            self.parent.record("commit", sent, applying, Vec::new());
        }
        if let Some((from, to)) = stages.applied {
            self.parent.record("apply", from, to, Vec::new());
        }
    }
}
