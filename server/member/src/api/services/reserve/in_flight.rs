//! Keeps concurrent large writes from passing the whole reserve at once.
//!
//! A write counts against the quota only once it is applied, so all that are checked meanwhile find the same
//! room. Large ones therefore take a [`Turn`] before their check, and keep it until they are applied. That
//! only delays a write, and never refuses it.

use std::time::Duration;

use kelson_shared::rpc::errors::ClientError;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::growth::RESERVE_DIVISOR;
use super::has_kubernetes_data;
use crate::api::services::Call;

/// The number of parts into which the reserve is divided. A write that is smaller than one takes no turn.
const PARTS: u64 = 1024;
/// The parts that one member may have in flight. Those of five members together leave some of the reserve.
const PARTS_IN_FLIGHT: u32 = 192;
/// Time after which a write goes ahead without a turn, because the writes before it are stuck.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The parts of the reserve that no write of this member holds.
pub(super) struct InFlight(Semaphore);

impl Default for InFlight {
    fn default() -> Self {
        Self(Semaphore::new(PARTS_IN_FLIGHT as usize))
    }
}

/// A write's share of [`InFlight`], if it needs one.
pub(in crate::api::services) type Turn<'a> = Option<SemaphorePermit<'a>>;

/// Waits for the turn of a write that adds `cost_bytes`.
pub(in crate::api::services) async fn take_turn(
    call: &Call,
    cost_bytes: u64,
) -> Result<Turn<'_>, ClientError> {
    let reserve = &call.reserve;
    let Some(quota) = reserve.quota_bytes else {
        return Ok(None);
    };
    let part_bytes = (quota / RESERVE_DIVISOR / PARTS).max(1);
    if cost_bytes < part_bytes
        || reserve.reader.projected_in_use() < quota / 2
        || !has_kubernetes_data(&reserve.reader)
    {
        return Ok(None);
    }
    let parts = cost_bytes.div_ceil(part_bytes).min(PARTS_IN_FLIGHT.into()) as u32;
    let turn = async {
        let waiting = tokio::time::timeout(WAIT_MAX, reserve.in_flight.0.acquire_many(parts));
        call.waiter().wait_for(waiting).await
    };
    Ok(Box::pin(turn).await?.ok().and_then(Result::ok))
}
