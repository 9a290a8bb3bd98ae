//! [`Blocking`]: a [`Session`] for the commands that do synchronous work between their calls.

use std::ops::Deref;
use std::time::Duration;

use kelson_shared::base::runtime::Runtime;
use kelson_shared::rpc::client::{Access, Client, Reply, within};
use tonic::{Response, Status};

use crate::common::choice::Preference;
use crate::common::session::{Failure, Session};

/// A [`Session`] with a runtime of its own. Its calls block, and all go to the same member.
pub struct Blocking {
    session: Session,
    runtime: Runtime,
}

impl Blocking {
    /// Connects to the first endpoint that has a leader and accepts writes, or else to any that responds.
    pub fn connect(access: &Access) -> anyhow::Result<Self> {
        Self::connect_preferring(access, Preference::FirstWritable)
    }

    /// Connects to the best endpoint by `preference`, and logs in.
    pub fn connect_preferring(access: &Access, preference: Preference) -> anyhow::Result<Self> {
        let runtime = Runtime::new().map_err(anyhow::Error::msg)?;
        let session = runtime.block_on(Session::open_preferring(access, preference))?;
        Ok(Self { session, runtime })
    }

    /// Whether the member had a leader when it was last asked.
    pub fn has_leader(&self) -> bool {
        self.session.has_leader
    }

    /// Makes `call` by the rules of [`Session::change`]: only a refused token causes a repetition.
    pub fn change<T>(
        &mut self,
        call: impl AsyncFnOnce(&Client) -> Result<Response<T>, Status> + Clone,
    ) -> Result<T, Failure> {
        self.runtime.block_on(self.session.change(call))
    }

    /// Waits for the response of `call`, for at most [`Access::timeout`].
    pub fn call<T>(&self, call: impl Reply<Response<T>>) -> Result<T, Status> {
        self.runtime.block_on(self.session.client.call(call))
    }

    /// Waits for `reply`, for at most `limit`.
    pub fn within<T>(&self, limit: Duration, reply: impl Reply<T>) -> Result<T, Status> {
        self.runtime.block_on(within(limit, reply))
    }

    /// Runs `work`, which has its own time limit.
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// Returns the message for a failed call, which names the endpoint.
    pub fn failure(&self, status: &Status) -> String {
        self.session.failure(status)
    }
}

impl Deref for Blocking {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.session.client
    }
}
