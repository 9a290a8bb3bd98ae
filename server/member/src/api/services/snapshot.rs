//! Maintenance.Snapshot: streams a snapshot in etcd's format, followed by its SHA-256 digest.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::errors::{ClientError, Code};
use kelson_storage::etcd::{DIGEST_BYTES, STORAGE_VERSION};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::Call;
use crate::api::activity::Activity;
use crate::backup::freshness::Freshness;
use crate::backup::stream::{BLOCK_BYTES, BLOCKS_QUEUED_MAX, SnapshotError, SnapshotStream};
use crate::rpc::response_budget::Reservation;

/// Most snapshots that are sent concurrently. Each has a thread and pins a checkpoint.
pub(super) const SNAPSHOTS_MAX: usize = 4;

/// Largest blob of one message, in bytes. Source: etcd's `snapshotSendBufferSize`.
const BLOB_BYTES_MAX: usize = 32 * 1024;

/// Interval between two empty messages while the snapshot is measured, which reads the whole database. A
/// proxy would end a silent stream.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);

/// Memory of one stream, in bytes: the queued blocks, the one being filled, the one being sent, and hyper's
/// buffer.
const STREAM_BYTES: usize = (BLOCKS_QUEUED_MAX + 3) * BLOCK_BYTES;

type Messages = BoxStream<'static, Result<pb::SnapshotResponse, SnapshotError>>;

/// Starts a snapshot. Returns its messages, and the memory that the response must hold. While
/// [`SNAPSHOTS_MAX`] others are in flight it waits, since each of them is either read or cut off.
pub(crate) async fn snapshot(
    call: Call,
    _: pb::SnapshotRequest,
    allows_stale: bool,
) -> Result<(BoxStream<'static, Result<pb::SnapshotResponse, ClientError>>, Reservation), ClientError> {
    let slot = call.snapshots.clone().acquire_owned();
    let slot = call.waiter().wait_for(slot).await?;
    let slot = slot.expect("the semaphore is never closed");
    let reservation = call.reserve_memory(STREAM_BYTES).await?;
    let activity = call.activity.clone();
    let started = async move {
        let freshness = match Freshness::wait(&call.node).await {
            Ok(Freshness::Stale) | Err(SnapshotError::Behind) if allows_stale => Freshness::Stale,
            Ok(Freshness::Stale) => return Err(client_error(SnapshotError::Stale)),
            outcome => outcome.map_err(client_error)?,
        };
        // A client decides when its stream gets here, so its access may have been withdrawn since the call
        // was admitted.
        call.reader().auth().check_root(call.actor())?;
        let estimate = call.reader().size().allocated;
        let measured = async move {
            let snapshot = SnapshotStream::start(&call.node, freshness, call.faults.clone(), slot).await?;
            Ok::<_, SnapshotError>(messages(snapshot, activity))
        };
        let messages = with_keepalives(measured.into_stream().try_flatten().boxed(), estimate);
        Ok::<_, ClientError>(messages.map_err(client_error))
    };
    Ok((stream::once(started).try_flatten().boxed(), reservation))
}

fn client_error(error: SnapshotError) -> ClientError {
    match error {
        SnapshotError::Stalled => ClientError::other(Code::DeadlineExceeded, format!("etcdserver: {error}")),
        SnapshotError::NoSpace(_) => {
            ClientError::other(Code::ResourceExhausted, format!("etcdserver: {error}"))
        }
        // etcd's Go client repeats a snapshot forever after `Unavailable`, so a backup job would hang.
        SnapshotError::Stale => ClientError::other(Code::FailedPrecondition, format!("etcdserver: {error}")),
        SnapshotError::Unavailable | SnapshotError::Behind => {
            ClientError::other(Code::Unavailable, format!("etcdserver: {error}"))
        }
    }
}

/// Sends empty messages until `messages` yields its first. They report `estimate` as the remaining bytes,
/// because a client may take 0 for the end.
fn with_keepalives(messages: Messages, estimate: u64) -> Messages {
    let parts = stream::unfold(Some(messages), move |waiting| async move {
        let mut messages = waiting?;
        Some(match timeout(KEEPALIVE_EVERY, messages.next()).await {
            Ok(first) => (stream::iter([first?]).chain(messages).boxed(), None),
            Err(_) => {
                let empty = pb::SnapshotResponse {
                    remaining_bytes: estimate,
                    version: STORAGE_VERSION.to_owned(),
                    ..Default::default()
                };
                (stream::iter([Ok(empty)]).boxed(), Some(messages))
            }
        })
    });
    parts.flatten().boxed()
}

/// Cuts `snapshot` into messages. As in etcd, the digest has its own and does not count as remaining bytes.
fn messages(
    snapshot: SnapshotStream,
    activity: Arc<Activity>,
) -> impl Stream<Item = Result<pb::SnapshotResponse, SnapshotError>> {
    let (began, revision, total) =
        (Instant::now(), snapshot.revision, snapshot.remaining_bytes - DIGEST_BYTES);
    info!("total-bytes" = total, revision, "sending database snapshot to client");
    if snapshot.freshness == Freshness::Stale {
        warn!(
            revision,
            "sending a stale snapshot: this member cannot catch up with a leader, so it may lack acknowledged writes"
        );
    }
    stream::try_unfold(
        (snapshot, Bytes::new(), total, activity),
        move |(mut snapshot, mut block, remaining, activity)| async move {
            snapshot.advance();
            if block.is_empty() {
                let Some(next) = snapshot.next().await? else {
                    info!("total-bytes" = total, took = ?began.elapsed(), "successfully sent database snapshot to client");
                    if snapshot.freshness == Freshness::Current {
                        activity.sent_snapshot(revision, total);
                    }
                    return Ok(None);
                };
                block = next;
            }
            let part = if remaining == 0 { DIGEST_BYTES } else { remaining };
            let blob = block.split_to(block.len().min(part.min(BLOB_BYTES_MAX as u64) as usize));
            let remaining = remaining.saturating_sub(blob.len() as u64);
            let message = pb::SnapshotResponse {
                header: None,
                remaining_bytes: remaining,
                blob,
                version: STORAGE_VERSION.to_owned(),
            };
            Ok(Some((message, (snapshot, block, remaining, activity))))
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn empty_messages_are_sent_only_until_the_first_blob() {
        let slow = stream::iter([1, 0]).then(|remaining_bytes| async move {
            tokio::time::sleep(KEEPALIVE_EVERY * 5 / 2).await;
            Ok(pb::SnapshotResponse { remaining_bytes, blob: "x".into(), ..Default::default() })
        });
        let sent =
            with_keepalives(slow.boxed(), 9).map_ok(|message| (message.blob.len(), message.remaining_bytes));
        assert_eq!(sent.try_collect::<Vec<_>>().await.unwrap(), [(0, 9), (0, 9), (1, 1), (1, 0)]);
    }
}
