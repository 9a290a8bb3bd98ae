//! [`CallTimer`]: times one call, and reports it if it is slow.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kelson_shared::base::clock::wall_time;
use kelson_shared::base::key_text::bounded;
use kelson_shared::rpc::errors::ClientError;
use tokio::time::Instant;

use super::{Activity, SlowRequest, content};
use crate::rpc::Rpc;
use crate::security::auth::Peer;

/// A call in flight. It is recorded when it is dropped, so a call whose client gave up waiting is reported
/// too.
pub(crate) struct CallTimer {
    activity: Arc<Activity>,
    rpc: Rpc,
    pub began: Instant,
    expected: Duration,
    peer: Option<Arc<Peer>>,
    /// The verified caller.
    pub user: Option<Arc<str>>,
    /// The encoded request. It shares the decoded request's buffer, and is decoded again only if the call is
    /// slow.
    pub request: Option<Bytes>,
    /// Whether it is a transaction that only reads.
    pub is_read_txn: bool,
    /// The size of the response message if it is known, or the error.
    pub outcome: Result<Option<usize>, ClientError>,
}

impl CallTimer {
    /// Begins a call to `rpc`, which is slow if it takes longer than `expected`.
    pub(crate) fn begin(
        activity: Arc<Activity>,
        rpc: Rpc,
        peer: Option<Arc<Peer>>,
        expected: Duration,
    ) -> Self {
        Self {
            activity,
            rpc,
            began: Instant::now(),
            expected,
            peer,
            user: None,
            request: None,
            is_read_txn: false,
            outcome: Err(ClientError::ContextCanceled),
        }
    }

    #[cold]
    fn report(&mut self, took: Duration) {
        // The size of a request to the Auth service can reveal the length of a password.
        let wire = self.request.take();
        let may_hold_password = self.rpc.service() == Rpc::Authenticate.service();
        let wire = if may_hold_password { None } else { wire };
        let peer = self.peer.as_deref();
        let request = SlowRequest {
            at: wall_time(),
            took,
            rpc: self.rpc.path(),
            remote: peer.and_then(Peer::address),
            user: self.user.as_deref().map(bounded),
            common_name: peer.and_then(Peer::common_name).map(|name| bounded(&**name)),
            request_bytes: wire.as_ref().map(Bytes::len),
            content: wire.map(|wire| content::describe(self.rpc, wire)).unwrap_or_default(),
            response_bytes: self.outcome.as_ref().ok().copied().flatten(),
            error: self.outcome.as_ref().err().map(|error| bounded(error.text())),
        };
        // The message and the field names are etcd's, except for the expected duration and the two names.
        tracing::warn!(
            "time spent" = ?took,
            "expected duration" = ?self.expected,
            remote = request.remote.map(tracing::field::display),
            user = request.user.as_deref(),
            "common name" = request.common_name.as_deref(),
            "response type" = request.rpc,
            "request size" = request.request_bytes,
            "response size" = request.response_bytes,
            "request content" = request.content.as_str(),
            error = request.error.as_deref(),
            "request stats"
        );
        // A lock or a campaign waits by design, and would displace the requests that matter.
        if !self.rpc.is_endless() {
            self.activity.keep(request);
        }
    }
}

impl Drop for CallTimer {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        self.activity.count(self.rpc, self.is_read_txn, took, self.outcome.is_err());
        if self.is_read_txn
            && let (Some(request), Ok(bytes)) = (&self.request, &self.outcome)
        {
            self.activity.read_keys.offer_txn(request, bytes.unwrap_or(0) as u64);
        }
        if took > self.expected {
            self.report(took);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_slow_calls_are_kept_also_when_cancelled_and_only_the_newest() {
        let activity = Arc::new(Activity::default());
        let call = async |rpc, millis| {
            let _timer = CallTimer::begin(activity.clone(), rpc, None, Duration::from_millis(10));
            tokio::time::advance(Duration::from_millis(millis)).await;
        };
        for millis in 1..=40 {
            call(Rpc::Put, millis).await;
        }
        call(Rpc::Lock, 1000).await;
        let slow = activity.slow_requests();
        let kept: Vec<u128> = slow.recent.iter().map(|call| call.took.as_millis()).collect();
        assert_eq!((slow.total, kept), (30, (21..=40).rev().collect()));
        assert_eq!(slow.recent[0].error.as_deref(), Some("context canceled"));
        let counts = activity.take_counts();
        assert_eq!((counts.writes.count(), counts.others, counts.failures), (40, 1, 41));
    }
}
