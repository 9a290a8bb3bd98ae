//! The forwarder: takes this member's commands, reads and calls to the leader. A client can send any request
//! to any member, which is then called the request's *origin*.
//!
//! One task, [`Forwarder::run`], follows the current leader. If that is this member, it hands requests
//! directly to [`crate::leader`]. Otherwise it sends them over the standing connection to the leader.
//! When the leader changes or the connection breaks, it resends everything that has no outcome, except the
//! commands whose callers have given up; apply drops duplicate commands. It also enforces the request
//! deadlines.
//!
//! The requests wait in three queues: commands in [`crate::pending`], linearizable reads in [`reads`], and
//! lease calls in [`calls`]. [`ability`] decides whether this member can serve them at all. [`receipt`]
//! avoids resending large commands that are still in transit, and [`losses`] detects a network that drops
//! them.
//!
//! # Example: a put across a leader change
//!
//! Member 1 leads in term 1, and a client sends a put to member 3.
//!
//! 1. Member 3 gives the command an id (origin 3, its session, sequence number 1), keeps it in its queue, and
//!    forwards it to member 1.
//! 2. Member 1 appends the command as entry 1, replicates it to member 2, and crashes.
//! 3. Member 2 is elected in term 2, and appends the blank entry 2 with which every leader starts.
//! 4. Member 3 cannot know whether its command survived, so it sends the command again, with the same id.
//!    Member 2 appends it as entry 3.
//! 5. Every member applies entry 1 and records the id. On member 3, that delivers the outcome to the waiting
//!    client. The leader never responds to a forwarded command.
//! 6. Every member finds the id of entry 3 already recorded, and drops the command.
//!
//! If member 1 had crashed before replicating entry 1, the second copy would have been the only one. Either
//! way the put takes effect exactly once, and the client sees only a delay. If no outcome arrives within the
//! request timeout, the client gets an error, and the put may or may not have taken effect.
//!
//! The test `a_put_across_a_leader_change` in `forward/example_tests.rs` runs this example.

pub(crate) mod ability;
mod calls;
#[cfg(test)]
mod example_tests;
mod losses;
mod reads;
mod receipt;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::peer;
use kelson_storage::command::{Command, CommandId, Proposal, codec};
use kelson_storage::limits::BATCH_BYTES_MAX;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::ResponseReads;
use kelson_storage::store::outcome::Outcome;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::ability::{Ability, Inability, Signs};
use self::calls::LeaderCalls;
use self::losses::Losses;
use self::reads::ReadQueue;
use self::receipt::{RECEIPT_TOKEN, Receipt, Remedy};
use crate::codec::vote_message;
use crate::election::evidence::LeaderEvidence;
use crate::election::leadership::{Leadership, LeadershipHistory};
use crate::election::tenure::Tenure;
use crate::error::{LeaderCallError, ProposeError, ReadIndexError};
use crate::leader::batcher::Batcher;
use crate::leader::read_index::LeaderReads;
use crate::leader::service::LeaderServiceSlot;
use crate::log::LogStorage;
use crate::network::connection::PeerContext;
use crate::network::frame::{FRAME_BYTES_MAX, Frame, Kind};
use crate::network::session::{Session, ended};
use crate::pending::PendingProposals;
use crate::stopwatch::Stopwatch;
use crate::type_config::{LogId, log_id, voters_of};
use crate::vote_state::VoteState;

/// Interval between two checks of the request deadlines.
const SWEEP_EVERY: Duration = Duration::from_millis(100);

/// Time without any outcome after which all pending commands are resent, because a leader may have dropped
/// them while stepping down. They are not resent while this member has entries left to receive or to apply,
/// because those entries may contain them.
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// Maximum number of commands in one `Forward` frame.
const FORWARD_COMMANDS_MAX: usize = 1024;

/// Allowance for the bytes of a proposal that are not the command: its id, low mark and framing.
const PROPOSAL_OVERHEAD_BYTES: usize = 64;

/// How many times larger than its protobuf request a command can be. Commands have fields of a fixed width,
/// and the worst case is a transaction's range of a one-byte key, which grows from 7 to 61 bytes.
const ENCODING_GROWTH_MAX: usize = 9;

/// The largest proposal that always fits into a peer's frame, together with the proposals or entries that can
/// share that frame. An entry can be nine times as large as its request, so a transaction of about a million
/// operations can exceed this if `--max-request-bytes` is above 6 MiB.
const SHARED_PROPOSAL_BYTES_MAX: usize = FRAME_BYTES_MAX - 4 * BATCH_BYTES_MAX;

/// Returns the size of the largest proposal that a member accepts.
///
/// The server has already applied `max_request_bytes` to the request as the client encoded it, as etcd does.
/// This limit must therefore leave room for the wider encoding of a command.
fn proposal_bytes_max(max_request_bytes: usize) -> usize {
    let widest = max_request_bytes.saturating_mul(ENCODING_GROWTH_MAX);
    (widest.min(SHARED_PROPOSAL_BYTES_MAX).max(max_request_bytes)).saturating_add(PROPOSAL_OVERHEAD_BYTES)
}

/// The queues of requests for the leader, and the task that sends them.
pub(crate) struct Forwarder {
    pending: Arc<Mutex<PendingProposals>>,
    reads: Mutex<ReadQueue>,
    calls: Mutex<LeaderCalls>,
    losses: Mutex<Losses>,
    ability: Mutex<Ability>,
    /// Whether this member is unable to serve.
    pub(crate) inability: watch::Receiver<Option<Inability>>,
    wake: Notify,
    vote_state: Arc<VoteState>,
    context: Arc<PeerContext>,
    batcher: Arc<Batcher>,
    leader_reads: Arc<LeaderReads>,
    leader_service: LeaderServiceSlot,
    request_timeout: Duration,
    election_timeout: Duration,
    proposal_bytes_max: usize,
    /// `None` if this member does not compress.
    compressor: Option<codec::Compressor>,
    stopping: AtomicBool,
    /// Whether proposals may proceed: the session has begun, or the node is stopping.
    is_open: watch::Sender<bool>,
}

/// The arguments of [`Forwarder::new`].
pub(crate) struct ForwarderParts {
    pub(crate) pending: Arc<Mutex<PendingProposals>>,
    pub(crate) vote_state: Arc<VoteState>,
    pub(crate) context: Arc<PeerContext>,
    pub(crate) batcher: Arc<Batcher>,
    pub(crate) leader_reads: Arc<LeaderReads>,
    pub(crate) leader_service: LeaderServiceSlot,
    pub(crate) request_timeout: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) max_request_bytes: usize,
    pub(crate) compresses: bool,
}

/// The node state that [`Forwarder::run`] follows.
#[derive(Clone)]
pub(crate) struct Watched {
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) history: Arc<Mutex<LeadershipHistory>>,
    pub(crate) applied: watch::Receiver<(Option<LogPosition>, u64)>,
    pub(crate) log: LogStorage,
    pub(crate) evidence: Arc<LeaderEvidence>,
    pub(crate) tenure: Arc<Tenure>,
}

impl Forwarder {
    /// Creates a forwarder with empty queues of reads and calls.
    pub(crate) fn new(parts: ForwarderParts) -> Self {
        let (state, inability) = watch::channel(None);
        let sweeps = parts.election_timeout.div_duration_f64(SWEEP_EVERY).ceil() as u32;
        Self {
            // At least two sweeps, because a heartbeat can arrive just after one sweep.
            ability: Mutex::new(Ability::new(sweeps.max(2), state)),
            inability,
            pending: parts.pending,
            reads: Mutex::new(ReadQueue::default()),
            calls: Mutex::new(LeaderCalls::default()),
            losses: Mutex::default(),
            wake: Notify::new(),
            vote_state: parts.vote_state,
            context: parts.context,
            batcher: parts.batcher,
            leader_reads: parts.leader_reads,
            leader_service: parts.leader_service,
            request_timeout: parts.request_timeout,
            election_timeout: parts.election_timeout,
            proposal_bytes_max: proposal_bytes_max(parts.max_request_bytes),
            compressor: parts.compresses.then(codec::Compressor::default),
            stopping: AtomicBool::new(false),
            is_open: watch::Sender::new(false),
        }
    }

    /// Starts accepting proposals, with `session` in their ids.
    pub(crate) fn begin_session(&self, session: u64) {
        self.pending.lock().begin_session(session);
        self.is_open.send_replace(true);
    }

    /// Replicates `command`, and returns the outcome of this member's own apply.
    pub(crate) async fn propose(
        &self,
        command: Command,
        reads: ResponseReads,
        stopwatch: Option<Stopwatch>,
    ) -> Result<Outcome, ProposeError> {
        let since = Instant::now();
        // Until the session has begun, an id could repeat one of an earlier process. Apply would then drop
        // this command as a duplicate.
        if !*self.is_open.borrow() {
            let mut is_open = self.is_open.subscribe();
            let opened = async { is_open.wait_for(|is_open| *is_open).await.is_ok() };
            if tokio::time::timeout(self.request_timeout, opened).await.is_err() {
                self.context.metrics.proposals_failed.add(1);
                return Err(ProposeError::NoLeader);
            }
        }
        // Encode and compress before taking the lock, because apply needs that lock to deliver each outcome.
        // The real id is filled in below.
        let mut bytes = BytesMut::new();
        let (id, low) = (CommandId::NONE, 0);
        let plain_bytes = codec::append_proposal(&mut bytes, &Proposal { id, low, command });
        if plain_bytes > self.proposal_bytes_max {
            return Err(ProposeError::TooLarge);
        }
        if let Some(compressor) = &self.compressor
            && let Some(compressed) = compressor.compress(&bytes)
        {
            bytes = compressed;
        }
        let wait = {
            let mut pending = self.pending.lock();
            if self.is_stopping() {
                return Err(ProposeError::Stopped);
            }
            if !pending.has_capacity(plain_bytes) {
                return Err(ProposeError::TooManyRequests);
            }
            // The id is taken and the command is queued under one lock. Two commands could otherwise get the
            // same id, and one caller would receive the other's outcome.
            let (id, low) = pending.next_id();
            codec::set_id(&mut bytes, id, low);
            pending.push(bytes.freeze(), reads, since, stopwatch)
        };
        self.wake.notify_one();
        wait.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Waits until this member has applied everything that was committed at the time of the call.
    pub(crate) async fn read_index(&self) -> Result<(), ReadIndexError> {
        let wait = {
            // Check under the lock, because `stop` can run on another thread. A read that is queued after
            // `stop` has emptied the queue would never get a response.
            let mut reads = self.reads.lock();
            if self.is_stopping() {
                return Err(ReadIndexError::Stopped);
            }
            reads.push(Instant::now())
        };
        self.wake.notify_one();
        wait.await.unwrap_or(Err(ReadIndexError::Stopped))
    }

    /// Sends `body` to the leader's service and returns the response.
    pub(crate) async fn call(&self, body: Bytes) -> Result<Bytes, LeaderCallError> {
        let wait = {
            let mut calls = self.calls.lock();
            if self.is_stopping() {
                return Err(LeaderCallError::Stopped);
            }
            calls.push(body, Instant::now())
        };
        self.wake.notify_one();
        wait.await.unwrap_or(Err(LeaderCallError::Stopped))
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Fails every queued and every later request, because the node is stopping.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.is_open.send_replace(true);
        self.pending.lock().fail_all(&ProposeError::Stopped);
        self.reads.lock().fail_all(&ReadIndexError::Stopped);
        self.calls.lock().fail_all(&LeaderCallError::Stopped);
    }

    /// Sends requests to the current leader and checks their deadlines, until the node stops.
    pub(crate) async fn run(&self, mut watched: Watched) {
        let mut sweep = tokio::time::interval(SWEEP_EVERY);
        sweep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut followed = Leadership::default();
        // The channel closes if openraft's core panics. Every wait below would then return at once, and the
        // loop would spin.
        while watched.leadership.has_changed().is_ok() {
            let leadership = *watched.leadership.borrow_and_update();
            self.requeue_unanswered();
            self.report_losses(&watched, false);
            if std::mem::replace(&mut followed, leadership) != leadership && leadership.leader != 0 {
                let (now, has_stalled) = (Instant::now(), || self.context.health.has_stalled());
                let signs = self.signs(&watched, now);
                self.ability.lock().leader_found(signs, has_stalled, now);
            }
            if leadership.leader == 0 {
                self.wait_for_leader(&mut watched, &mut sweep).await;
            } else if leadership.leader == self.context.id {
                self.serve_as_leader(&mut watched, &mut sweep).await;
            } else if let Err(error) = self.serve_as_follower(leadership, &mut watched, &mut sweep).await {
                tracing::debug!(%error, leader = format!("{:x}", leadership.leader), "lost the connection to the leader");
                watched.history.lock().connection_lost(Instant::now());
            }
        }
    }

    /// Queues all requests without an outcome again, because the previous leader or connection may have lost
    /// them.
    ///
    /// A command may also have been committed. It keeps its id, so that apply drops the second copy.
    fn requeue_unanswered(&self) {
        self.pending.lock().resend_all();
        self.reads.lock().abandon_rounds();
        self.calls.lock().resend_all();
    }

    /// Waits for a change of the leadership, while reads that are already confirmed complete and deadlines
    /// are enforced.
    async fn wait_for_leader(&self, watched: &mut Watched, sweep: &mut tokio::time::Interval) {
        loop {
            tokio::select! {
                biased;
                _ = watched.leadership.changed() => return,
                _ = watched.applied.changed(), if self.reads.lock().waits_for_apply() => self.on_applied(watched),
                _ = sweep.tick() => { self.sweep(watched); }
            }
        }
    }

    /// Hands the requests to this member's own leader tasks, until the leadership changes.
    async fn serve_as_leader(&self, watched: &mut Watched, sweep: &mut tokio::time::Interval) {
        let mut rounds = FuturesUnordered::new();
        let mut answers = FuturesUnordered::new();
        loop {
            let taken = self.pending.lock().take_unsent(usize::MAX, usize::MAX);
            if !taken.is_empty() {
                self.batcher.push(taken);
            }
            if let Some(token) = self.reads.lock().start_round(Instant::now()) {
                let confirmed = self.leader_reads.confirm();
                rounds.push(async move { (token, confirmed.await) });
            }
            let unsent = self.calls.lock().take_unsent();
            for (token, body) in unsent {
                let service = self.leader_service.lock().clone();
                answers.push(async move {
                    match service {
                        Some(service) => (token, Some(service.answer(body).await)),
                        None => (token, None),
                    }
                });
            }
            tokio::select! {
                biased;
                _ = watched.leadership.changed() => return,
                Some((token, index)) = rounds.next() => self.finish_round(watched, token, index),
                Some((token, answer)) = answers.next() => self.calls.lock().finish(token, answer),
                _ = watched.applied.changed(), if self.reads.lock().waits_for_apply() => self.on_applied(watched),
                () = self.wake.notified() => {}
                _ = sweep.tick() => if self.sweep(watched) { self.pending.lock().resend_all() },
            }
        }
    }

    /// Sends the requests to another member that leads, until the leadership changes or the connection fails.
    async fn serve_as_follower(
        &self,
        leadership: Leadership,
        watched: &mut Watched,
        sweep: &mut tokio::time::Interval,
    ) -> io::Result<()> {
        let link = self.context.links.to(leadership.leader).forward.clone();
        let session = loop {
            tokio::select! {
                biased;
                _ = watched.leadership.changed() => return Ok(()),
                session = link.wait() => break session,
                _ = watched.applied.changed(), if self.reads.lock().waits_for_apply() => self.on_applied(watched),
                _ = sweep.tick() => {
                    watched.history.lock().connection_lost(Instant::now());
                    self.report_losses(watched, false);
                    self.sweep(watched);
                }
            }
        };
        self.pending.lock().mark_late();
        let mut frames = session.subscribe();
        let mut receipt = Receipt::default();
        let forwarding = async {
            loop {
                self.send_waiting(&session, leadership)?;
                tokio::select! {
                    biased;
                    _ = watched.leadership.changed() => return Ok(()),
                    frame = frames.recv() => {
                        self.on_frame(watched, &session, leadership, &mut receipt, frame.ok_or_else(ended)?)?;
                    }
                    _ = watched.applied.changed(), if self.reads.lock().waits_for_apply() => self.on_applied(watched),
                    () = self.wake.notified() => {
                        // Yield, so that other ready tasks can add their commands to the same frame. With
                        // only one pending command the member is not busy, and the yield would only cost a
                        // system call.
                        if self.pending.lock().len() != 1 {
                            tokio::task::yield_now().await;
                        }
                    }
                    () = session.wait_for_capacity(), if !session.has_capacity() => {}
                    _ = sweep.tick() => {
                        if link.session().is_none() {
                            watched.history.lock().connection_lost(Instant::now());
                        }
                        self.report_losses(watched, session.has_outlasted_silence());
                        if self.sweep(watched) {
                            self.resend_if_delivered(&session, leadership, &mut receipt)?;
                        }
                    }
                }
            }
        };
        forwarding.await.inspect_err(|_| {
            // Close the session, so that the next attempt waits for a new connection instead of failing on
            // this one again.
            session.close();
            if session.has_ended_silent() {
                self.losses.lock().connection_fell_silent();
            }
        })
    }

    /// Resends the commands that make no progress, unless they are large and may still be in transit on
    /// `session`.
    fn resend_if_delivered(
        &self,
        session: &Session,
        leadership: Leadership,
        receipt: &mut Receipt,
    ) -> io::Result<()> {
        // If the connection's send queue is full, the commands have not left this member, and there is no
        // room for a copy or a receipt request.
        if !session.has_capacity() {
            return Ok(());
        }
        let mut pending = self.pending.lock();
        match receipt.remedy(pending.sent(), pending.bytes()) {
            Remedy::Resend => pending.resend_all(),
            Remedy::RequestReceipt => {
                let (token, vote) = (RECEIPT_TOKEN, self.vote_for(leadership));
                session.send(Kind::ReadIndex, peer::ReadIndexRequest { token, vote })?;
            }
            Remedy::Wait => {}
        }
        Ok(())
    }

    /// Updates the part of this member's health report that says whether its forwarded writes are being lost.
    fn report_losses(&self, watched: &Watched, connection_works: bool) {
        let now @ Leadership { leader, term } = *watched.leadership.borrow();
        let hears_leader = watched.evidence.lease_holds(leader, self.election_timeout);
        let are_lost = self.losses.lock().update(now, hears_leader, connection_works);
        *self.context.health.delivery.cannot_forward.lock() = are_lost.then_some((leader, term));
    }

    /// Returns this member's vote as a wire message, if it is a committed vote for the leader of
    /// `leadership`.
    fn vote_for(&self, leadership: Leadership) -> Option<peer::Vote> {
        self.vote_state.vote_for(leadership.leader).as_ref().map(vote_message)
    }

    /// Sends the queued reads, calls and commands, as far as the queue of `session` has capacity.
    fn send_waiting(&self, session: &Session, leadership: Leadership) -> io::Result<()> {
        if !session.has_capacity() {
            return Ok(());
        }
        if let Some(token) = self.reads.lock().start_round(Instant::now()) {
            let vote = self.vote_for(leadership);
            session.send(Kind::ReadIndex, peer::ReadIndexRequest { token, vote })?;
        }
        let calls = self.calls.lock().take_unsent();
        if !calls.is_empty() {
            let bytes = calls.iter().map(|(_, body)| body.len()).sum();
            session.send_with(
                bytes,
                Box::new(move |writer| {
                    for (token, body) in calls {
                        writer.put(Kind::LeaderRequest, &peer::LeaderRequest { token, body });
                    }
                }),
            )?;
        }
        while session.has_capacity() {
            let proposals = self.pending.lock().take_unsent(FORWARD_COMMANDS_MAX, BATCH_BYTES_MAX);
            if proposals.is_empty() {
                break;
            }
            session.send(Kind::Forward, peer::Forward { proposals })?;
        }
        Ok(())
    }

    /// Handles a frame from the leader on the forwarding connection.
    fn on_frame(
        &self,
        watched: &Watched,
        session: &Session,
        leadership: Leadership,
        receipt: &mut Receipt,
        frame: Frame,
    ) -> io::Result<()> {
        match frame.kind {
            Kind::VoteCheck => {
                let peer::VoteCheck { round } = frame.message()?;
                let vote = self.vote_for(leadership);
                // If the send queue is full, the reply is dropped. The next heartbeat then confirms the
                // round.
                drop(session.send(Kind::VoteCheckReply, peer::VoteCheckReply { round, vote }));
            }
            Kind::ReadIndexReply => {
                let reply: peer::ReadIndexReply = frame.message()?;
                if reply.token == RECEIPT_TOKEN {
                    receipt.received();
                    self.pending.lock().delivered();
                    return Ok(());
                }
                let index = reply
                    .confirmed
                    .then(|| reply.index.map(|id| log_id(LogPosition { term: id.term, index: id.index })));
                self.finish_round(watched, reply.token, index);
            }
            Kind::LeaderReply => {
                let reply: peer::LeaderReply = frame.message()?;
                let answer = match reply {
                    _ if reply.not_leader => None,
                    _ if !reply.refusal.is_empty() => Some(Err(reply.refusal)),
                    _ => Some(Ok(reply.body)),
                };
                self.calls.lock().finish(reply.token, answer);
            }
            kind => return Err(crate::codec::invalid(format!("{kind:?} frame from the leader"))),
        }
        Ok(())
    }

    /// Passes the leader's response to read round `token` on to the read queue. `index` is `None` if the
    /// round was not confirmed.
    fn finish_round(&self, watched: &Watched, token: u64, index: Option<Option<LogId>>) {
        let applied = watched.applied.borrow().0;
        // If the read index is already applied here but has a later term, the leader's log differs from this
        // member's committed log, as after a restore. Serving the reads would return data that the cluster
        // does not have. They are left to time out; this member is about to stop.
        let is_foreign = |(read, own): (LogId, LogPosition)| read.index() <= own.index && read > log_id(own);
        if !index.flatten().zip(applied).is_some_and(is_foreign) {
            self.reads.lock().finish_round(token, index, applied.map(|at| at.index));
        }
    }

    fn on_applied(&self, watched: &mut Watched) {
        let applied = watched.applied.borrow_and_update().0.map(|at| at.index);
        self.reads.lock().applied(applied);
    }

    /// Returns when this member last had the contact with `leader` that it needs to serve clients. If this
    /// member is the leader, that is contact with a quorum.
    fn last_contact(&self, watched: &Watched, leader: u64, now: Instant) -> Option<Instant> {
        let context = &self.context;
        if leader == context.id {
            return (watched.tenure).last_quorum_response(
                leader,
                voters_of(&context.directory.members()),
                now,
            );
        }
        // Heartbeats can still arrive when requests no longer reach the leader.
        let heard_at = watched.evidence.heard_from(leader)?;
        let is_reachable = context.links.to(leader).forward.session().is_some();
        is_reachable.then_some(heard_at)
    }

    /// Gathers the observations from which [`Ability`] decides whether this member can serve.
    fn signs(&self, watched: &Watched, now: Instant) -> Signs {
        let Leadership { leader, term } = *watched.leadership.borrow();
        let received = self.vote_state.committed().map_or(0, |id| id.index());
        Signs {
            contact: self.last_contact(watched, leader, now),
            has_leader_lost_quorum: self.context.health.reports_lost_quorum(leader, term),
            follows_without_files: ![0, self.context.id].contains(&leader)
                && watched.log.disk().missing_file().is_some(),
            applied: watched.applied.borrow().0.map_or(0, |at| at.index),
            received,
            committed: watched.evidence.leader_commit().max(received),
        }
    }

    /// Decides whether this member is unable to serve. A leader that has lost its quorum also tells the
    /// followers that it still reaches, so that they turn their clients away too.
    fn judge_ability(&self, watched: &Watched, now: Instant) {
        let (leadership, health) = (*watched.leadership.borrow(), &self.context.health);
        let signs = self.signs(watched, now);
        let mut ability = self.ability.lock();
        ability.sweep(signs, || health.has_stalled(), now);
        // The report stays set after a step-down, until there is contact again. The followers would otherwise
        // mistake its disappearance for a recovery.
        if !ability.lacks_contact() {
            health.set_lost_quorum(None);
        } else if leadership.leader == self.context.id {
            health.set_lost_quorum(Some(leadership.term));
        }
    }

    /// Fails the requests that are past their deadlines. Returns whether the pending commands seem to be
    /// lost, and should be resent.
    fn sweep(&self, watched: &Watched) -> bool {
        let now = Instant::now();
        let timeout = self.request_timeout;
        let history = watched.history.lock().clone();
        let applied = watched.applied.borrow().0.map(|at| at.index);
        self.judge_ability(watched, now);
        let is_applying =
            watched.log.last_index() > applied || watched.evidence.leader_commit() > applied.unwrap_or(0);
        let stuck = {
            let mut pending = self.pending.lock();
            let failed =
                pending.expire(now, timeout, |since| history.explain(since, now, self.election_timeout));
            self.context.metrics.proposals_failed.add(failed as u64);
            !is_applying && pending.is_stuck(now, STUCK_AFTER)
        };
        let read_error = if history.changed_within(timeout, now) {
            ReadIndexError::LeaderChanged
        } else {
            ReadIndexError::Timeout
        };
        {
            let mut reads = self.reads.lock();
            let failed = reads.expire(now, timeout, &read_error);
            self.context.metrics.read_indexes_failed.add(failed as u64);
            let slow = reads.count_slow_rounds(now);
            if slow > 0 {
                kelson_storage::cover!("read_round_late");
                self.context.metrics.slow_read_indexes.add(slow);
            }
        }
        self.calls.lock().expire(now, timeout);
        stuck
    }
}
