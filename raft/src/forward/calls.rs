//! [`LeaderCalls`]: this member's calls to the leader's `LeaderService` that have no response yet. No I/O.
//!
//! These are the requests that only the leader can serve, and that do not go through the log: lease renewals
//! and time-to-live queries. They are safe to repeat, so they are simply sent again when the leader changes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::LeaderCallError;

/// One call to the leader that has no response yet.
struct LeaderCall {
    body: Bytes,
    since: Instant,
    sent: bool,
    answer: oneshot::Sender<Result<Bytes, LeaderCallError>>,
}

/// The open calls of this member, by token.
#[derive(Default)]
pub(super) struct LeaderCalls {
    token: u64,
    open: BTreeMap<u64, LeaderCall>,
}

impl LeaderCalls {
    /// Adds a call and returns the receiver of its response.
    pub(super) fn push(
        &mut self,
        body: Bytes,
        now: Instant,
    ) -> oneshot::Receiver<Result<Bytes, LeaderCallError>> {
        let (answer, wait) = oneshot::channel();
        self.token += 1;
        let call = LeaderCall { body, since: now, sent: false, answer };
        self.open.insert(self.token, call);
        wait
    }

    /// Returns the token and body of each call that has not been sent to the current leader, and marks it as
    /// sent.
    pub(super) fn take_unsent(&mut self) -> Vec<(u64, Bytes)> {
        self.open
            .iter_mut()
            .filter(|(_, call)| !call.sent)
            .map(|(token, call)| {
                call.sent = true;
                (*token, call.body.clone())
            })
            .collect()
    }

    /// Marks every call as unsent, because the leader has changed or the connection to it broke.
    pub(super) fn resend_all(&mut self) {
        for call in self.open.values_mut() {
            call.sent = false;
        }
    }

    /// Delivers a response. `None` means that the receiver was not the leader, so the call waits for the next
    /// one.
    pub(super) fn finish(&mut self, token: u64, answer: Option<Result<Bytes, String>>) {
        let Some(answer) = answer else { return };
        if let Some(call) = self.open.remove(&token) {
            let _ = call.answer.send(answer.map_err(LeaderCallError::Refused));
        }
    }

    /// Fails the calls that are at least `timeout` old.
    pub(super) fn expire(&mut self, now: Instant, timeout: Duration) {
        let expired: Vec<u64> = self
            .open
            .iter()
            .filter(|(_, call)| now.duration_since(call.since) >= timeout)
            .map(|(token, _)| *token)
            .collect();
        for token in expired {
            if let Some(call) = self.open.remove(&token) {
                let _ = call.answer.send(Err(LeaderCallError::NoLeader));
            }
        }
    }

    /// Fails every call with `error`.
    pub(super) fn fail_all(&mut self, error: &LeaderCallError) {
        for call in std::mem::take(&mut self.open).into_values() {
            let _ = call.answer.send(Err(error.clone()));
        }
    }
}
