//! [`Call`]: a member and the caller that a handler acts for, and the waits that are charged to that caller.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::Actor;
use kelson_storage::store::ReadError;
use kelson_storage::sys::budget::{self, Exceeded};
use tokio::time::Instant;

use super::Member;
use crate::api::traces::Span;
use crate::rpc::fairness::{Flow, Permit, Slots, Waiter};
use crate::rpc::response_budget::Reservation;
use crate::security::auth::Credentials;

/// The cost of one long read, in bytes. What it really takes is not known in advance.
const LONG_READ_COST_BYTES: u64 = 256 * 1024;

/// One call to a member. It dereferences to the [`Member`], so a handler reaches the shared state directly.
///
/// A unary handler borrows its call. Only a stream, or work that outlives the call, clones it.
#[derive(Clone)]
pub struct Call {
    member: Arc<Member>,
    pub(super) caller: Caller,
}

/// The caller of a request; anonymous by default.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    /// Who it was when the call began.
    pub actor: Option<Actor>,
    /// For a stream, what it presented.
    pub credentials: Option<Credentials>,
    /// Whose share of the member its requests use.
    pub flow: Flow,
    /// The span below which its requests are traced.
    pub span: Span,
    /// When its call reached the member; `None` for a caller inside the process.
    pub arrived: Option<Instant>,
    /// The size of its request, which stays in memory while it waits.
    pub request_bytes: usize,
    /// For how long it waits for the leader while this member is unable to serve, before it is sent to
    /// another member. It is set only for a call that has had no effect when it waits.
    pub failover_wait: Option<Duration>,
}

impl Deref for Call {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

impl Call {
    /// Returns a call whose caller is not identified. While auth is enabled, it has no access to any key.
    pub(crate) fn anonymous(member: Arc<Member>) -> Self {
        Self { member, caller: Caller::default() }
    }

    /// Returns a call from inside the process, with the permissions of `actor`.
    #[cfg(feature = "testing")]
    pub fn acting_for(member: Arc<Member>, actor: Actor) -> Self {
        Self { member, caller: Caller { actor: Some(actor), ..Caller::default() } }
    }

    /// Returns a call for cleaning up after the same caller, whose writes never wait and are not refused for
    /// overload. They have the user's permissions even if a new password has ended the call.
    pub(super) fn for_cleanup(&self) -> Self {
        let caller = Caller {
            actor: self.actor().map(|actor| Actor::named(actor.name.clone())),
            flow: Flow::NONE,
            span: Span::default(),
            ..self.caller.clone()
        };
        Self { member: self.member.clone(), caller }
    }

    /// Whose share of the member the caller uses.
    pub(crate) fn flow(&self) -> &Flow {
        &self.caller.flow
    }

    /// Describes the caller's request to a queue.
    pub(crate) fn waiter(&self) -> Waiter<'_> {
        Waiter {
            backlog: &self.fairness.backlog,
            flow: &self.caller.flow,
            bytes: self.caller.request_bytes as u64,
        }
    }

    /// The caller; `None` if it is anonymous.
    pub(crate) fn actor(&self) -> Option<&Actor> {
        self.caller.actor.as_ref()
    }

    /// Reserves memory for a response, and waits for it for about the request timeout.
    pub(crate) async fn reserve_memory(&self, bytes: usize) -> Result<Reservation, ClientError> {
        let _span = self.caller.span.child("response_memory");
        self.budget.reserve(self.waiter(), bytes, self.node.request_timeout()).await
    }

    /// Waits until a read of the store is linearizable.
    pub(super) async fn read_barrier(&self) -> Result<(), ClientError> {
        let _span = self.caller.span.child("read_barrier");
        self.unless_unable(self.node.read_index()).await
    }

    /// Runs a read that is likely to be short on this thread. If it turns out to need the disk or many steps,
    /// it is repeated on another.
    pub(super) async fn short_read<T: Send + 'static>(
        &self,
        read: impl Fn() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ClientError> {
        match budget::without_waiting(&read) {
            Ok(result) => result.map_err(|error| self.read_failed(error)),
            Err(exceeded) => Box::pin(self.repeat_read(exceeded, Box::new(read))).await,
        }
    }

    /// Repeats a read that has `exceeded` its budget on the blocking pool. One that only needs the disk does
    /// not queue behind long reads.
    pub(super) async fn repeat_read<T: Send + 'static>(
        &self,
        exceeded: Exceeded,
        mut read: Box<dyn Fn() -> Result<T, ReadError> + Send>,
    ) -> Result<T, ClientError> {
        if exceeded == Exceeded::Disk {
            let permit = self.cold_reads.clone().acquire_owned().await;
            let reading = spawn_blocking(move || {
                let _permit = permit;
                (budget::in_few_steps(&read), read)
            });
            let attempt;
            (attempt, read) = reading.await.map_err(|_| ClientError::Stopped)?;
            if let Ok(result) = attempt {
                return result.map_err(|error| self.read_failed(error));
            }
        }
        self.long_read(read).await
    }

    /// Runs a long read on the blocking pool. It completes even if the caller is cancelled.
    pub async fn long_read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ClientError> {
        self.flow().add_load(LONG_READ_COST_BYTES);
        let queued = self.caller.span.child("queue");
        let permit = self.fairness.long_reads.enter(self.waiter(), LONG_READ_COST_BYTES, None).await?;
        drop(queued);
        let _span = self.caller.span.child("long_read");
        let reading = spawn_blocking(move || {
            let _permit = permit;
            read()
        });
        match reading.await {
            Ok(result) => result.map_err(|error| self.read_failed(error)),
            // The runtime is shutting down.
            Err(_) => Err(ClientError::Stopped),
        }
    }

    /// Returns a permit for a long read that no caller waits for yet, if one is free. Such a read must not
    /// queue, because a client that has stopped reading would be given the permit, and would never use it.
    pub(super) fn try_long_read(&self) -> Option<Permit<Slots>> {
        let permit = self.fairness.long_reads.try_enter(LONG_READ_COST_BYTES)?;
        self.flow().add_load(LONG_READ_COST_BYTES);
        Some(permit)
    }
}
