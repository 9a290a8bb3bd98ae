//! [`Failover`]: how a member that is unable to serve sends etcd's Go client to another member.
//!
//! That client takes its endpoints in turn, and avoids only one whose connection is broken. But it repeats a
//! call on its next endpoint after certain errors. A member recognizes the client by its user agent and its
//! `client-api-version` header, and relies on this behavior of `retry.go`, `watch.go` and `lease.go` in
//! etcd's `client/v3`:
//!
//! * The client retries a read after any Unavailable error. It retries a write or a transaction only if the
//!   error also has the message `there is no connection available`. It never retries RangeStream.
//! * It makes up to 100 attempts, with pauses of up to about 25 ms. So a member holds each call briefly
//!   before it turns the call away, or a client with one endpoint would use up its attempts long before its
//!   deadline. If the member recovers meanwhile, it serves the call at once.
//! * It reopens a watch stream after an Unavailable error, unless the message is `no leader`.
//! * It reopens a keepalive stream 500 ms after any error, so a lease of 10 s leaves time for about eight
//!   streams.
//!
//! To *turn a call away* is to fail it with an error after which the Go client retries on its next endpoint.
//! Each RPC's [`Treatment`] says when that may happen. A call is turned away only if the Go client would
//! retry it, and only if it needs the leader. So serializable reads, Status, snapshots and RangeStream are
//! not affected.
//!
//! **A write must never get [`NO_CONNECTION`] once it may have been proposed,** because the client would send
//! it a second time. So a write is turned away only by [`Call::hold_write`], before its handler
//! runs.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::OptionFuture;
use http::HeaderMap;
use kelson_raft::node::{Inability, InabilityCause, Node};
use kelson_shared::rpc::errors::{ClientError, Code, NO_CONNECTION};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::{Call, Member};
use crate::rpc::grpc::timeout;
use crate::rpc::{Rpc, Treatment};
use crate::security::auth::Peer;
use crate::watch::Library;

/// The request timeout divided by this is the shortest wait before a call is turned away. The Go client makes
/// 100 attempts, so a client with one endpoint outlasts a longer outage than it would by waiting for the
/// request timeout.
const WAITS_PER_REQUEST_TIMEOUT: u32 = 70;

/// The time until a read's deadline, divided by this, is the read's wait. Its 100 attempts then last until
/// about that deadline.
const WAITS_PER_DEADLINE: u32 = 40;

/// Longest wait of a read. A longer one would delay a client that has other endpoints.
const READ_WAIT_MAX: Duration = Duration::from_secs(1);

/// How many election timeouts without a leader end a stream that needs one. Source: etcd `maxNoLeaderCnt`.
const LEADERLESS_ELECTIONS_MAX: u32 = 3;

/// Time for which a new watch stream may continue an ended one. It is generous, because a wrong guess harms
/// no client.
const WATCH_EXPECTED_FOR: Duration = Duration::from_secs(30);

/// Longest time in which etcd's Go client connects again after a GOAWAY. It does not wait for its next call.
const CONNECTION_EXPECTED_FOR: Duration = Duration::from_secs(1);

/// The settings and the state of `--client-failover`.
#[derive(Default)]
pub(crate) struct Failover {
    is_off: AtomicBool,
    moves_all_watches: AtomicBool,
    turned_away: AtomicU64,
    /// When the newest GOAWAY was sent.
    goaway_sent: Mutex<Option<Instant>>,
    /// When the newest watch stream was sent away.
    watch_ended: Mutex<Option<Instant>>,
}

impl Failover {
    /// Sets `--client-failover`. Call it before the first request.
    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        self.is_off.store(!is_enabled, Ordering::Relaxed);
    }

    /// Returns the value of `--client-failover`.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.is_off.load(Ordering::Relaxed)
    }

    /// Sets `--client-failover-all-watches`. Call it before the first request.
    pub(crate) fn set_moves_all_watches(&self, is_enabled: bool) {
        self.moves_all_watches.store(is_enabled, Ordering::Relaxed);
    }

    /// Whether watch streams that require no leader are sent away too. The Go client's locks and elections
    /// wait on such streams.
    pub(crate) fn moves_all_watches(&self) -> bool {
        self.moves_all_watches.load(Ordering::Relaxed)
    }

    /// Records that a connection gets a GOAWAY.
    pub(crate) fn note_goaway(&self) {
        *self.goaway_sent.lock() = Some(Instant::now());
    }

    /// Whether this member has just sent a GOAWAY, so that a new connection may be that client's next one.
    pub(crate) fn expects_connection(&self) -> bool {
        self.goaway_sent.lock().is_some_and(|at| at.elapsed() < CONNECTION_EXPECTED_FOR)
    }

    /// Records that a watch stream is sent away.
    pub(crate) fn note_watch_ended(&self) {
        *self.watch_ended.lock() = Some(Instant::now());
    }

    /// Whether this member has recently sent a watch stream away, so that a new one may continue it. That
    /// holds for any connection, because a client gets a new one after a GOAWAY.
    pub(crate) fn expects_watch(&self) -> bool {
        self.watch_ended.lock().is_some_and(|at| at.elapsed() < WATCH_EXPECTED_FOR)
    }

    /// Returns the number of calls and streams that were turned away since startup.
    pub(crate) fn turned_away(&self) -> u64 {
        self.turned_away.load(Ordering::Relaxed)
    }

    /// Counts a unary call as turned away, and returns the error that makes the Go client repeat it.
    pub(crate) fn turn_away_call(&self) -> ClientError {
        self.turn_away(ClientError::other(Code::Unavailable, NO_CONNECTION))
    }

    /// Counts a stream as turned away, and returns the error that makes the Go client open it again.
    pub(crate) fn turn_away_stream(&self) -> ClientError {
        let text = "etcdserver: this member is unable to serve; open the stream on another member";
        self.turn_away(ClientError::other(Code::Unavailable, text))
    }

    /// Counts a call or a stream as turned away with `error`, and returns that.
    pub(crate) fn turn_away(&self, error: ClientError) -> ClientError {
        self.turned_away.fetch_add(1, Ordering::Relaxed);
        error
    }
}

/// Returns the time without a leader after which a stream that requires one ends.
pub(crate) fn leaderless_limit(node: &Node) -> Duration {
    node.election_timeout() * LEADERLESS_ELECTIONS_MAX
}

/// Returns the shortest wait before a call is turned away, which is 100 ms with the default timers.
pub(crate) fn brief_wait(node: &Node) -> Duration {
    node.request_timeout() / WAITS_PER_REQUEST_TIMEOUT
}

/// Returns the wait before a read is turned away whose client gives up after `client_timeout`.
pub(crate) fn read_wait(node: &Node, client_timeout: Option<Duration>) -> Duration {
    let share = client_timeout.map_or(READ_WAIT_MAX, |timeout| timeout / WAITS_PER_DEADLINE);
    share.min(READ_WAIT_MAX).max(brief_wait(node))
}

/// Resolves with the state of `node` if it is still unable to serve at the time that `due` returns for that
/// state. With `None`, the state does not count.
pub(crate) async fn unable_until(node: &Node, due: impl Fn(Inability) -> Option<Instant>) -> Inability {
    let mut states = node.inability_changes();
    loop {
        let state = *states.borrow_and_update();
        let lasting = state.and_then(|state| Some(sleep_until(due(state)?).map(move |()| state)));
        tokio::select! {
            biased;
            Ok(()) = states.changed() => {}
            Some(state) = OptionFuture::from(lasting) => return state,
            // The node has stopped, and its calls end for that reason.
            else => std::future::pending().await,
        }
    }
}

impl Treatment {
    /// Returns the treatment of a call to `rpc` with `headers`. The watch service has a rule of its own.
    pub(crate) fn of(member: &Member, rpc: Rpc, headers: &HeaderMap) -> Self {
        if applies_to(member, Library::of(headers)) { rpc.treatment() } else { Self::Unchanged }
    }

    /// Returns for how long the call waits at its read barrier while this member is unable to serve; `None`
    /// if it is not turned away there.
    pub(super) fn barrier_wait(
        self,
        member: &Member,
        headers: &HeaderMap,
        peer: Option<&Peer>,
    ) -> Option<Duration> {
        let node = &member.node;
        match self {
            Self::Read => Some(read_wait(node, timeout::of(headers).ok().flatten())),
            Self::Login => {
                let lacks_leader =
                    node.inability().is_some_and(|state| state.cause == InabilityCause::NoLeader);
                let keeps_coming_back = |peer: &Peer| peer.returns().logs_in(Instant::now());
                let is_served_locally = lacks_leader && peer.is_none_or(keeps_coming_back);
                (!is_served_locally).then(|| brief_wait(node))
            }
            Self::Unchanged | Self::Write | Self::KeepAlive => None,
        }
    }

    /// Whether the call may begin although it requires a leader and there is none.
    ///
    /// The Go client requires a leader on every keepalive stream, and `no leader` makes it give up some
    /// leases. If this member ended the client's stream early, the new stream must not get that error any
    /// sooner than the old one would have.
    pub(super) fn excuses_missing_leader(self, member: &Member) -> bool {
        let node = &member.node;
        self == Self::KeepAlive
            && node.inability().is_some_and(|state| state.since.elapsed() < leaderless_limit(node))
    }
}

/// Whether this member sends a client that uses `library` elsewhere.
pub(crate) fn applies_to(member: &Member, library: Library) -> bool {
    library == Library::EtcdClient && member.failover.is_enabled()
}

impl Call {
    /// Lets a write of the Go client reach its handler, unless this member stays unable to serve for
    /// [`brief_wait`].
    pub(crate) async fn hold_write(&self) -> Result<(), ClientError> {
        if self.node.inability().is_none() {
            return Ok(());
        }
        let mut states = self.node.inability_changes();
        let recovery = async { drop(states.wait_for(Option::is_none).await) };
        // Boxed, so that the future of every other write stays small.
        let held = Box::pin(tokio::time::timeout(brief_wait(&self.node), recovery));
        held.await.map_err(|_| self.failover.turn_away_call())
    }

    /// Runs `waiting`, a step that needs the leader and has no effect. If the caller can try another member,
    /// it is turned away once this one has been unable to serve for the caller's wait.
    pub(super) async fn unless_unable<T, E: Into<ClientError>>(
        &self,
        waiting: impl Future<Output = Result<T, E>>,
    ) -> Result<T, ClientError> {
        let turned_away = self.caller.failover_wait.map(|wait| {
            let began = Instant::now();
            unable_until(&self.node, move |state| Some(state.since.max(began) + wait))
        });
        tokio::select! {
            biased;
            result = waiting => result.map_err(Into::into),
            Some(_) = OptionFuture::from(turned_away) => Err(self.failover.turn_away_call()),
        }
    }
}

/// Tells the log and the peers whenever `node` becomes unable to serve, and when that ends. It returns when
/// the node stops.
pub(crate) async fn report_changes(node: Node) {
    let mut states = node.inability_changes();
    loop {
        let Ok(Some(state)) = states.wait_for(Option::is_some).await.map(|state| *state) else {
            return;
        };
        node.report_inability(true);
        tracing::warn!(cause = %state.cause, "this member is unable to serve writes and linearizable reads");
        if states.wait_for(Option::is_none).await.is_err() {
            return;
        }
        node.report_inability(false);
        tracing::info!(took = ?state.since.elapsed(), "this member is able to serve again");
    }
}
