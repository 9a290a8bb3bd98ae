//! Maintenance.Snapshot: streams a snapshot in etcd's format, followed by its SHA-256 digest.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use kelson_proto::etcdserverpb as pb;
use kelson_storage::etcd::{DIGEST_BYTES, STORAGE_VERSION};
use tokio::time::Instant;
use tracing::{info, warn};

use super::ServiceContext;
use crate::api::activity::Activity;
use crate::backup::freshness::Freshness;
use crate::backup::stream::{BLOCK_BYTES, BLOCKS_QUEUED_MAX, SnapshotError, SnapshotStream};
use crate::rpc::errors::{ClientError, Code};
use crate::rpc::response_budget::Reservation;

/// Most snapshots that are sent concurrently. Each has a thread and pins a checkpoint.
pub(super) const SNAPSHOTS_MAX: usize = 4;

/// Largest blob of one message, in bytes. Source: etcd's `snapshotSendBufferSize`.
const BLOB_BYTES_MAX: usize = 32 * 1024;

/// Memory of one stream, in bytes: the queued blocks, the one being filled, the one being sent, and hyper's buffer.
const STREAM_BYTES: usize = (BLOCKS_QUEUED_MAX + 3) * BLOCK_BYTES;

/// Starts a snapshot. Returns its messages, and the memory that the response must hold. While [`SNAPSHOTS_MAX`]
/// others are in flight it waits, since each of them is either read or cut off.
pub(crate) async fn snapshot(
    context: Arc<ServiceContext>,
    _: pb::SnapshotRequest,
) -> Result<
    (
        BoxStream<'static, Result<pb::SnapshotResponse, ClientError>>,
        Reservation,
    ),
    ClientError,
> {
    let slot = context.shared.snapshots.clone().acquire_owned();
    let slot = context.waiter().wait_for(slot).await?;
    let slot = slot.expect("the semaphore is never closed");
    let reservation = context.reserve(STREAM_BYTES).await?;
    let activity = context.shared.activity.clone();
    let started = async move {
        let freshness = Freshness::wait(&context.node).await?;
        SnapshotStream::start(&context.node, freshness, context.faults.clone(), slot).await
    };
    let messages = stream::once(started)
        .map_ok(move |snapshot| messages(snapshot, activity.clone()))
        .try_flatten()
        .map_err(|error| match error {
            SnapshotError::Stalled => {
                ClientError::other(Code::DeadlineExceeded, format!("etcdserver: {error}"))
            }
            SnapshotError::NoSpace(_) => {
                ClientError::other(Code::ResourceExhausted, format!("etcdserver: {error}"))
            }
            SnapshotError::Unavailable | SnapshotError::Behind => {
                ClientError::other(Code::Unavailable, format!("etcdserver: {error}"))
            }
        });
    Ok((messages.boxed(), reservation))
}

/// Cuts `snapshot` into messages. As in etcd, the digest has its own and does not count as remaining bytes.
fn messages(
    snapshot: SnapshotStream,
    activity: Arc<Activity>,
) -> impl Stream<Item = Result<pb::SnapshotResponse, SnapshotError>> {
    let (began, revision, total) = (
        Instant::now(),
        snapshot.revision,
        snapshot.remaining_bytes - DIGEST_BYTES,
    );
    info!(
        "total-bytes" = total,
        revision, "sending database snapshot to client"
    );
    if snapshot.freshness == Freshness::Stale {
        warn!(
            revision,
            "sending a stale snapshot: this member has no leader, so it may lack acknowledged writes"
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
