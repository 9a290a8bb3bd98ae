//! The checks that a write passes before it is proposed, in their order. Each of them refuses the write
//! without any effect.
//!
//! | stage | checks | applies to |
//! |---|---|---|
//! | [`check_caller`] | 1 to 5 | every call |
//! | [`check_request`] | 6 to 11 | Put, DeleteRange and a Txn that writes; LeaseGrant passes 6 and 7 |
//! | [`check_response`] | 12 | the same three, if the response goes to a client |
//! | [`Call::propose`] | 13 to 16 | every command |
//!
//! If several checks would fail, the client gets the error that etcd gives, with one exception: etcd checks
//! the arguments before the credentials. Apply then checks what depends on the order of the log: the
//! permissions on keys, the alarms and the leases.

use std::sync::atomic::Ordering;

use http::HeaderMap;
use kelson_proto::etcdserverpb::{self as pb, ResponseHeader};
use kelson_shared::rpc::convert;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::command::Command;
use kelson_storage::store::ResponseReads;
use kelson_storage::store::outcome::{Applied, Outcome};
use prost::Message;
use tokio::time::Instant;

use super::admission::Admission;
use super::kv::{self, estimate};
use super::quota::{self, Fit};
use super::reserve::{self, Turn};
use super::{Call, Limits, Member, prefix_quota, volumes};
use crate::rpc::Treatment;
use crate::rpc::fairness::CALL_COST_BYTES;
use crate::rpc::grpc::encode::check_length;
use crate::rpc::grpc::{check_client_version, needs_leader};
use crate::rpc::response_budget::Reservation;

/// Bytes that etcd's `InternalRaftRequest` adds to a request: a header with an id, and the request's tag and
/// length. The largest accepted request is this much smaller than `max_request_bytes`.
const COMMAND_OVERHEAD_BYTES: usize = 18;

/// Whether a learner serves a call. One that runs with `--replica` serves all calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Learner {
    /// A learner serves the call.
    Serves,
    /// A learner refuses the call.
    Refuses,
}

/// Checks whether this member serves the caller, and makes `call` act for it. A stream is checked before its
/// first message.
pub(crate) async fn check_caller(
    call: &mut Call,
    admission: &mut Admission,
    headers: &HeaderMap,
    learner: Learner,
    treatment: Treatment,
    arrived: Instant,
) -> Result<(), ClientError> {
    // 1. A learner may be far behind its leader: `rpc not supported for learner`.
    if learner == Learner::Refuses && call.node.status().is_learner && !call.node.has_replica_flag() {
        return Err(ClientError::NotSupportedForLearner);
    }
    // 2. The client's version becomes a label of the metrics: `invalid client api version`.
    check_client_version(headers)?;
    // 3. The client has asked to fail rather than to wait for an election: `no leader`.
    if needs_leader(headers) && call.node.status().leader == 0 && !treatment.excuses_missing_leader(call) {
        return Err(ClientError::NoLeader);
    }
    // 4. The caller must meet the RPC's requirement: `user name is empty`, `invalid auth token` or
    //    `permission denied`.
    admission.admit(call, headers, arrived).await?;
    call.caller.failover_wait = treatment.barrier_wait(call, headers, admission.peer());
    call.flow().add_load(CALL_COST_BYTES);
    // 5. A member that is unable to serve sends the Go client to another one, which is safe only while the
    //    write has not been proposed: `there is no connection available`.
    if treatment == Treatment::Write {
        call.hold_write().await?;
    }
    Ok(())
}

/// Checks a request that writes keys, and converts it to a command. The turn must be kept until the command
/// is applied.
pub(super) async fn check_request(
    call: &Call,
    request: impl WriteRequest,
) -> Result<(Command, Turn<'_>), ClientError> {
    let cost_bytes = request.cost_bytes();
    let mut turn = reserve::take_turn(call, cost_bytes).await?;
    let fit = check_space(call, cost_bytes).await?;
    let encoded_bytes = request.encoded_len();
    // 8. The arguments must be valid: `key is not provided`, `too many operations in txn request` and others.
    let command = request.into_command(&call.limits)?;
    // 9. The command must fit a message between peers: `request is too large`.
    call.check_request_size(encoded_bytes)?;
    // 10. One prefix must not take the space of the others: `prefix quota exceeded`. This member's state may
    //     be behind, so a write is refused only after a second check on up-to-date state.
    if prefix_quota::looks_exceeded(call, &command) {
        Box::pin(prefix_quota::refuse_if_confirmed(call, &command)).await?;
    }
    // 11. Above the quota, a Kubernetes resource must leave room for the others: `prefix quota exceeded`, or
    //     `database space exceeded` if no single resource is to blame.
    if fit == Fit::Reserve {
        Box::pin(reserve::admit(call, &command, &mut turn)).await?;
    }
    Ok((command, turn))
}

/// Checks whether there is space for a write that adds `cost_bytes`. A deletion adds none, and always passes,
/// because that is how a client frees space.
pub(super) async fn check_space(call: &Call, cost_bytes: u64) -> Result<Fit, ClientError> {
    if cost_bytes == 0 {
        return Ok(Fit::Quota);
    }
    // A store on every write would make the threads contend for the cache line.
    if !call.is_asked_for_space.load(Ordering::Relaxed) {
        call.is_asked_for_space.store(true, Ordering::Relaxed);
    }
    // 6. Writes slow down as a quorum's disks fill, and stop when they are full: `database space exceeded`.
    //    Rare paths like this one are boxed, to keep the future of every put small.
    if call.node.write_bytes_per_second().is_some() {
        Box::pin(call.write_pace.wait(call, cost_bytes)).await?;
    }
    // 7. The database must stay within its quota, or with Kubernetes' data within the reserve above it:
    //    `database space exceeded`, and the NOSPACE alarm.
    quota::admit(call, cost_bytes).await
}

/// Checks whether the response to `command` can be sent, because after apply it is too late to refuse the
/// write. Returns the memory that is reserved for the response.
pub(super) async fn check_response(call: &Call, command: &Command) -> Result<Reservation, ClientError> {
    if !estimate::may_return_records(command) {
        return Ok(Reservation::default());
    }
    // 12. The records must fit one gRPC message: `trying to send message larger than max`. That error reveals
    //     their size, which only a caller who may read them should learn.
    if let Err(too_long) = check_length(estimate::bytes_at_least(call.reader(), command)) {
        call.reader().authorize(call.actor(), command)?;
        return Err(too_long);
    }
    if !call.budget.is_under_pressure() {
        return Ok(Reservation::default());
    }
    // They must also fit the member's memory: `response memory budget exhausted`.
    let length = estimate::bytes_at_most(&call.reader().view(), command);
    Box::pin(call.reserve_memory(kv::Plan::estimate_memory_bytes(call, length))).await
}

impl Call {
    /// Replicates a command as the caller, and returns the response header and the command's result.
    pub async fn propose(&self, command: Command) -> Result<(ResponseHeader, Applied), ClientError> {
        self.propose_with(command, ResponseReads::Inline).await
    }

    /// Like [`Call::propose`], with a choice of how apply reads the records of the response.
    pub(super) async fn propose_with(
        &self,
        command: Command,
        reads: ResponseReads,
    ) -> Result<(ResponseHeader, Applied), ClientError> {
        // 13. A member without its files could not log the write, so the client would only time out: `the
        //     member's data files were deleted, moved or replaced`.
        volumes::check_files(self)?;
        let operation = command.operation();
        let began = Instant::now();
        let queued = self.caller.span.child("queue");
        // 14. The rest of the log entry, and a deletion's tombstones, must fit the disks too: `database space
        //     exceeded`.
        if self.node.write_bytes_per_second().is_some() {
            Box::pin(self.write_pace.wait_for_entry(self, &command)).await?;
        }
        // 15. An overloaded member queues writes fairly, and sheds those of its heaviest client: `too many
        //     requests`.
        let admitted = self.admit_write(&command).await?;
        drop(queued);
        let spans = self.caller.span.proposal();
        let stopwatch = spans.as_ref().map(|spans| spans.stopwatch.clone());
        // 16. The node bounds the number and the bytes of its pending proposals: `too many requests`.
        let proposed = self.node.propose_timed(self.attribute(command), reads, stopwatch).await;
        drop(spans);
        admitted.finish(proposed.is_ok());
        self.requests.observe_command(operation, proposed.is_ok(), began.elapsed());
        // Mutant: a write that may have been applied gets the error after which the Go client sends it again.
        if proposed.is_err() && kelson_storage::mutant!("pending-write-turned-away") {
            return Err(self.failover.turn_away_call());
        }
        let Outcome { revision, term, result } = proposed?;
        Ok((self.header(revision, term), result?))
    }
}

impl Member {
    /// Refuses a request of `encoded_bytes` whose command would exceed `--max-request-bytes`.
    pub(super) fn check_request_size(&self, encoded_bytes: usize) -> Result<(), ClientError> {
        if encoded_bytes + COMMAND_OVERHEAD_BYTES > self.limits.max_request_bytes {
            return Err(ClientError::RequestTooLarge);
        }
        Ok(())
    }
}

/// A request that writes keys.
pub(super) trait WriteRequest: Message {
    /// Returns the bytes that count against the quota, as etcd computes them.
    fn cost_bytes(&self) -> u64;
    /// Validates the arguments.
    fn into_command(self, limits: &Limits) -> Result<Command, ClientError>;
}

impl WriteRequest for pb::PutRequest {
    fn cost_bytes(&self) -> u64 {
        quota::put_cost(self)
    }

    fn into_command(self, _: &Limits) -> Result<Command, ClientError> {
        Ok(Command::Put(convert::put(self)?))
    }
}

impl WriteRequest for pb::DeleteRangeRequest {
    fn cost_bytes(&self) -> u64 {
        0
    }

    fn into_command(self, _: &Limits) -> Result<Command, ClientError> {
        Ok(Command::DeleteRange(convert::delete_range(self)?))
    }
}

impl WriteRequest for pb::TxnRequest {
    fn cost_bytes(&self) -> u64 {
        quota::txn_cost(self)
    }

    fn into_command(self, limits: &Limits) -> Result<Command, ClientError> {
        Ok(Command::Txn(convert::txn(self, limits.max_txn_ops)?))
    }
}
