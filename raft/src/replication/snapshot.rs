//! The sending end of a snapshot transfer: streams a durable checkpoint to a follower that needs purged
//! entries.
//!
//! The follower reports its progress every half election timeout, so that a slow installation is not taken
//! for a dead peer. The leader gives up after three election timeouts without a report. Once another transfer
//! has begun, the follower waits only that long for the data of the earlier one.

use std::io;
use std::time::Duration;

use kelson_proto::peer;
use kelson_storage::snapshot::ImageWriter;
use tokio::time::{Instant, sleep};

use super::PeerClient;
use super::reported_vote::Exchange;
use crate::codec::{invalid, vote_message};
use crate::metrics::InFlight;
use crate::network::connection::{Connection, SNAPSHOT_STALL_MAX, SNAPSHOT_STARVED};
use crate::network::frame::{FrameReader, FrameWriter, Kind, Purpose};
use crate::type_config::Vote;

/// Pause after a transfer that was given up, and after repeated failures. Each attempt costs the leader a
/// checkpoint and a pass over its database.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Number of transfers in a row that may fail without a pause, so that a broken connection costs no time.
const IMMEDIATE_RETRIES: u32 = 2;

/// The failed attempts to send one snapshot. openraft creates a new client for the next snapshot.
#[derive(Default)]
pub(super) struct Retries {
    /// Number of attempts in a row that have reached the peer.
    attempts: u32,
    /// Whether the last attempt was given up for lack of space.
    was_given_up: bool,
    /// Whether an attempt has ended because the log was purged during its handshake.
    was_overtaken: bool,
}

impl PeerClient {
    /// Sends a snapshot, records the transfer in the peer's metrics, and returns the peer's vote.
    pub(super) async fn send_counted(&mut self, vote: &Vote, named: u64) -> io::Result<Vote> {
        let peer = self.network.context.metrics.peer(self.target);
        let in_flight = InFlight::new(&peer.snapshots_on_the_way);
        let began = Instant::now();
        let sent = self.send_snapshot(vote, named).await;
        match &sent {
            Ok(_) => peer.snapshots_sent.observe(began.elapsed()),
            Err(_) => peer.snapshot_failures.add(1),
        }
        drop(in_flight);
        if sent.is_err() {
            self.pause_before_retry().await;
        }
        sent
    }

    /// Waits until another attempt is worth its cost. openraft itself would retry within 200 ms.
    async fn pause_before_retry(&mut self) {
        if std::mem::take(&mut self.retries.was_given_up) || self.retries.attempts > IMMEDIATE_RETRIES {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Streams the current durable checkpoint, which is at or after the index that openraft `named`.
    /// openraft resumes replication from that index, so the log is kept from there.
    async fn send_snapshot(&mut self, vote: &Vote, named: u64) -> io::Result<Vote> {
        // A peer that cannot be reached may be restarting with its fault repaired.
        let attempts = std::mem::take(&mut self.retries.attempts);
        if self.network.context.quarantine.is_in_doubt() {
            return Err(io::Error::other("no quorum has confirmed this member's state yet"));
        }
        let mut connection =
            Connection::connect(&self.network.context, self.target, Purpose::Snapshot).await?;
        // No log is kept during the handshake, because a dead peer would then keep it forever. After a purge
        // beyond `named`, the peer would need a second snapshot. The next attempt names a newer index, and is
        // sent in any case.
        if !self.network.snapshot_receivers.has_log_after(named) && !self.retries.was_overtaken {
            self.retries.was_overtaken = true;
            return Err(io::Error::other("the log was purged during the handshake"));
        }
        self.retries.attempts = attempts.saturating_add(1);
        let bound = self.network.context.reply_timeout;
        // Opening the snapshot forces a checkpoint, which can start a purge.
        let transfer = self.network.snapshot_receivers.begin(self.target, named);
        let image = self.network.snapshots.open(connection.snapshot_version).await?;
        let hold = self.network.holds.register("snapshot for a peer");
        connection.writer.put(Kind::SnapshotBegin, &begin_message(vote, &image)?);
        connection.writer.flush_within(bound).await?;
        let mut was_given_up = false;
        let writing = async {
            // The hold ends with the image, and not with the installation.
            let hold = hold;
            tokio::select! {
                biased;
                given_up = hold.given_up() => {
                    was_given_up = true;
                    Err(given_up.into())
                }
                written = self.write_image(image, &mut connection.writer) => written,
            }
        };
        let advanced = || {
            self.network.advanced_snapshots.lock().insert(self.target);
        };
        let reply = tokio::select! {
            biased;
            reply = snapshot_reply(&mut connection.reader, bound, advanced) => reply,
            Err(error) = writing => Err(error),
        };
        self.retries.was_given_up = was_given_up;
        let reply = reply?;
        if !reply.error.is_empty() {
            return Err(invalid(format!(
                "member {:x} did not install the snapshot: {}",
                self.target, reply.error
            )));
        }
        kelson_storage::cover!("snapshot_sent");
        transfer.installed();
        Exchange::of(vote, self.target).reported_vote(reply.vote.as_ref())
    }

    async fn write_image(&self, mut image: ImageWriter, writer: &mut FrameWriter) -> io::Result<()> {
        let thread = self.network.snapshots.thread_for(&image);
        loop {
            let (returned, frame) = self.network.snapshots.next_frame(&thread, image).await?;
            image = returned;
            let Some(frame) = frame else { break };
            writer.put_bytes(Kind::SnapshotData, &frame);
            writer.flush_within(SNAPSHOT_STALL_MAX).await?;
        }
        writer.put(Kind::SnapshotEnd, &peer::SnapshotReply::default());
        writer.flush_within(SNAPSHOT_STALL_MAX).await
    }
}

/// Waits for a snapshot to be received and installed, which includes rebuilding the index and has no time
/// limit. The receiver sends progress frames meanwhile, because TCP does not detect a dead peer while no data
/// is in flight. Each frame calls `advanced`, unless it says that the receiver is waiting for bytes in vain.
async fn snapshot_reply(
    reader: &mut FrameReader,
    bound: Duration,
    advanced: impl Fn(),
) -> io::Result<peer::SnapshotReply> {
    loop {
        let frame = reader.require_within(bound).await?;
        if frame.kind != Kind::SnapshotProgress {
            return frame.expect(Kind::SnapshotReply);
        }
        if frame.body != SNAPSHOT_STARVED {
            advanced();
        }
    }
}

fn begin_message(vote: &Vote, image: &ImageWriter) -> io::Result<peer::SnapshotBegin> {
    let meta = image.meta();
    let (at, membership) =
        meta.membership.clone().ok_or_else(|| invalid("the checkpoint holds no membership".to_owned()))?;
    let id = |at: kelson_storage::revision::LogPosition| peer::LogId { term: at.term, index: at.index };
    Ok(peer::SnapshotBegin {
        vote: Some(vote_message(vote)),
        last: meta.applied.map(id),
        membership_at: at.map(id),
        membership,
        bytes: image.estimated_bytes(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A receiver that loses power during the installation must not keep its leader waiting.
    #[tokio::test(start_paused = true)]
    async fn a_receiver_of_a_snapshot_may_take_long_but_not_be_silent() {
        let bound = Duration::from_secs(3);
        let (here, there) = tokio::io::duplex(1024);
        let mut reader = FrameReader::new(Box::new(here));
        let mut writer = FrameWriter::new(Box::new(there));
        let receiver = async {
            for _ in 0..20 {
                tokio::time::sleep(bound / 2).await;
                writer.put_bytes(Kind::SnapshotProgress, b"");
                writer.flush().await.unwrap();
            }
            writer.put(Kind::SnapshotReply, &peer::SnapshotReply::default());
            writer.flush().await.unwrap();
        };
        let (reply, ()) = tokio::join!(snapshot_reply(&mut reader, bound, || ()), receiver);
        assert_eq!(reply.unwrap(), peer::SnapshotReply::default());

        let silence = snapshot_reply(&mut reader, bound, || ()).await;
        assert_eq!(silence.unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(writer);
    }
}
