//! [`Session`]: one standing connection, which all of a member's senders share.
//!
//! Senders queue frames and never wait for the socket. One task writes them, reads all the time, and matches
//! responses to the requests in order. So a sender can abandon a request without harming the
//! connection.

use std::collections::VecDeque;
use std::io;

use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Interval;

use super::connection::Connection;
use super::frame::{Frame, FrameReader, FrameWriter, Kind, Purpose, Put, ReceivedBytes};
use crate::codec::invalid;

/// Number of frames in flight at which a session has no capacity. A peer responds to an append only after its
/// fsync, but appends also carry the commit index: with a low limit, a peer whose disk stalls could not apply
/// what the others have committed.
///
/// A follower whose fsyncs take 100 ms serves 1,510 puts per second with this limit, and 83 with a
/// limit of 32.
const FRAMES_IN_FLIGHT_MAX: usize = 1024;

/// Bytes in flight at which a session has no capacity.
pub(crate) const BYTES_IN_FLIGHT_MAX: usize = 16 * 1024 * 1024;

/// Number of frames in flight at which a session refuses more. Small requests, such as votes, do not wait for
/// capacity.
pub(crate) const FRAMES_QUEUED_MAX: usize = 2 * FRAMES_IN_FLIGHT_MAX;

/// Number of received frames that may wait for the subscriber.
const SUBSCRIBER_FRAMES_MAX: usize = 256;

/// Number of keepalive ticks without a received byte after which a connection is silent. Ticks are counted
/// instead of time, so that a pause of this process does not look like the peer's silence.
const SILENT_TICKS: u32 = 6;

/// Number of keepalive ticks in which bytes must arrive before a link counts as working steadily. The frames
/// that have only waited for the end of a partition fall into fewer, even with the vote checks that a leader
/// sends unasked for an election timeout.
const STEADY_HEARD_TICKS: u64 = 4;

/// The response to one request. It fails if the connection ends first.
pub(crate) type Response = oneshot::Receiver<Frame>;

/// The state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Open,
    /// Nothing has arrived for [`SILENT_TICKS`].
    Silent,
    /// Bytes have arrived since the silence. TCP may only have retransmitted old ones, while this member's
    /// own bytes still wait for its backoff. The connection is open again with the response to a new request,
    /// or after [`STEADY_HEARD_TICKS`].
    Unconfirmed,
    Closed,
}

/// The sending end of a standing connection.
pub(crate) struct Session {
    purpose: Purpose,
    /// Number of the highest feature level that the peer supports.
    pub(crate) feature_level_max: u32,
    queue: Mutex<Queue>,
    queued: Notify,
    freed: Notify,
    pub(super) status: watch::Sender<Status>,
}

#[derive(Default)]
struct Queue {
    unwritten: Vec<Put>,
    unwritten_bytes: usize,
    /// The requests without a response, oldest first.
    owed: VecDeque<Owed>,
    owed_bytes: usize,
    /// The receiver of the frames on a forwarding connection, which come in any order.
    subscriber: Option<mpsc::Sender<Frame>>,
    has_received: bool,
    has_ended_silent: bool,
    /// Number of keepalive ticks so far. The session measures all ages in these ticks.
    ticks: u64,
    /// The value of `ticks` at the end of the newest interval in which bytes arrived. It shows how recently
    /// the link has worked.
    heard_at: u64,
    /// Number of intervals between two ticks in which bytes arrived. It shows for how long the link has
    /// worked, which distinguishes a narrow link from one that was down.
    heard_ticks: u64,
    /// The value of `heard_ticks` when the newest silence ended.
    heard_ticks_at_return: u64,
}

struct Owed {
    /// The kind of the response.
    kind: Kind,
    bytes: usize,
    /// The value of [`Queue::ticks`] when the request was queued.
    queued_at: u64,
    /// The value of [`Queue::heard_ticks`] when the request was queued.
    heard_ticks_before: u64,
    /// Whether the request was queued while the connection was [`Status::Unconfirmed`].
    confirms: bool,
    receiver: oneshot::Sender<Frame>,
}

impl Queue {
    /// Counts one keepalive tick. `is_quiet` means that no byte has arrived since the previous tick.
    fn tick(&mut self, is_quiet: bool) {
        self.ticks += 1;
        if !is_quiet {
            self.heard_at = self.ticks;
            self.heard_ticks += 1;
        }
    }

    fn frames(&self) -> usize {
        self.unwritten.len().max(self.owed.len())
    }
}

impl Session {
    /// Creates the session of a connection for `purpose`. Nothing is sent until [`Self::drive`] runs.
    pub(super) fn new(purpose: Purpose, feature_level_max: u32) -> Self {
        Self {
            purpose,
            feature_level_max,
            queue: Mutex::default(),
            queued: Notify::new(),
            freed: Notify::new(),
            status: watch::Sender::new(Status::Open),
        }
    }

    /// Queues a message that gets no response in order.
    ///
    /// # Errors
    /// The connection has ended, or has [`FRAMES_QUEUED_MAX`] frames in flight.
    pub(crate) fn send(&self, kind: Kind, message: impl Message + 'static) -> io::Result<()> {
        let bytes = message.encoded_len();
        self.send_with(bytes, Box::new(move |writer| writer.put(kind, &message)))
    }

    /// Queues a request. It fails as [`Self::send`] does.
    pub(crate) fn request(&self, kind: Kind, message: impl Message + 'static) -> io::Result<Response> {
        let bytes = message.encoded_len();
        self.request_with(kind, bytes, Box::new(move |writer| writer.put(kind, &message)))
    }

    /// Queues a request of about `bytes` that `put` encodes as one frame of `kind`. It fails as
    /// [`Self::send`] does.
    pub(crate) fn request_with(&self, kind: Kind, bytes: usize, put: Put) -> io::Result<Response> {
        self.send_with(bytes, put)?;
        let kind = match kind {
            Kind::Append => Kind::AppendReply,
            Kind::Vote | Kind::PreVote => Kind::VoteReply,
            Kind::Transfer => Kind::TransferReply,
            same => same,
        };
        let (receiver, response) = oneshot::channel();
        let mut queue = self.queue.lock();
        let (queued_at, heard_ticks_before) = (queue.ticks, queue.heard_ticks);
        queue.owed.push_back(Owed {
            kind,
            bytes,
            queued_at,
            heard_ticks_before,
            confirms: *self.status.borrow() == Status::Unconfirmed,
            receiver,
        });
        queue.owed_bytes += bytes;
        Ok(response)
    }

    /// Queues frames of about `bytes` that `put` encodes, and that get no response in order. It fails as
    /// [`Self::send`] does.
    pub(crate) fn send_with(&self, bytes: usize, put: Put) -> io::Result<()> {
        if self.is_closed() {
            return Err(ended());
        }
        let mut queue = self.queue.lock();
        if queue.frames() >= FRAMES_QUEUED_MAX {
            return Err(io::Error::other("too many frames are in flight to the peer"));
        }
        queue.unwritten.push(put);
        queue.unwritten_bytes += bytes;
        self.queued.notify_one();
        Ok(())
    }

    /// Whether a sender of many or large frames may queue another.
    pub(crate) fn has_capacity(&self) -> bool {
        let queue = self.queue.lock();
        queue.frames() < FRAMES_IN_FLIGHT_MAX
            && queue.unwritten_bytes.max(queue.owed_bytes) < BYTES_IN_FLIGHT_MAX
    }

    /// Whether the oldest request without a response has been in flight for some seconds, and its bytes reach
    /// the peer. The peer sends keepalives only while it receives bytes, and nothing passes that request on
    /// the connection.
    pub(crate) fn is_slowly_delivering(&self) -> bool {
        let queue = self.queue.lock();
        let oldest = queue.owed.front();
        oldest.is_some_and(|oldest| queue.heard_at >= oldest.queued_at + u64::from(SILENT_TICKS))
    }

    /// Whether the link has carried bytes for much of the time that the oldest request has been in flight. If
    /// the request is slow nevertheless, the link is narrow. Otherwise the link was down.
    pub(crate) fn has_delivered_steadily(&self) -> bool {
        let queue = self.queue.lock();
        let oldest = queue.owed.front();
        oldest.is_some_and(|oldest| queue.heard_ticks - oldest.heard_ticks_before >= STEADY_HEARD_TICKS)
    }

    /// Resolves once [`Self::has_capacity`] holds, which it does after the connection has ended.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let freed = self.freed.notified();
            if self.has_capacity() {
                return;
            }
            freed.await;
        }
    }

    /// Returns the receiver of all further frames of a forwarding connection. Without one they are discarded.
    pub(crate) fn subscribe(&self) -> mpsc::Receiver<Frame> {
        let (sender, frames) = mpsc::channel(SUBSCRIBER_FRAMES_MAX);
        if !self.is_closed() {
            self.queue.lock().subscriber = Some(sender);
        }
        frames
    }

    /// Ends the connection, and fails the requests in flight.
    pub(crate) fn close(&self) {
        let was_silent = self.status.send_replace(Status::Closed) == Status::Silent;
        let mut queue = self.queue.lock();
        *queue = Queue {
            has_received: queue.has_received,
            has_ended_silent: queue.has_ended_silent || was_silent,
            ..Queue::default()
        };
        self.freed.notify_waiters();
    }

    /// Whether the connection has ended.
    pub(crate) fn is_closed(&self) -> bool {
        *self.status.borrow() == Status::Closed
    }

    /// Whether the connection was silent when it ended.
    pub(crate) fn has_ended_silent(&self) -> bool {
        self.queue.lock().has_ended_silent
    }

    /// Whether the peer was still responding at the age at which a connection falls silent if its first
    /// frames are lost.
    pub(crate) fn has_outlasted_silence(&self) -> bool {
        self.queue.lock().heard_at >= u64::from(SILENT_TICKS)
    }

    /// Resolves when the connection has ended.
    pub(crate) async fn closed(&self) {
        self.until(Status::Closed).await;
    }

    /// Resolves when the connection has `status`.
    pub(super) async fn until(&self, status: Status) {
        // The sender is a field of `self`, so the channel stays open.
        drop(self.status.subscribe().wait_for(|now| *now == status).await);
    }

    /// Resolves when the connection is neither silent nor closed.
    pub(super) async fn until_usable(&self) {
        let is_usable = |now: &Status| matches!(now, Status::Open | Status::Unconfirmed);
        drop(self.status.subscribe().wait_for(is_usable).await);
    }

    /// Whether the peer has sent a frame after its hello.
    pub(super) fn has_received(&self) -> bool {
        self.queue.lock().has_received
    }

    /// Performs the I/O of `connection`, with a keepalive check at each of `ticks`. Returns why it has ended.
    pub(super) async fn drive(&self, mut connection: Connection, ticks: Interval) -> io::Error {
        let received = connection.reader.received_bytes();
        let Err(error) = tokio::select! {
            biased;
            ended = self.write(&mut connection.writer) => ended,
            ended = self.read(&mut connection.reader) => ended,
            ended = self.keep_alive(ticks, received) => ended,
            () = self.closed() => Err(ended()),
        };
        error
    }

    async fn write(&self, writer: &mut FrameWriter) -> io::Result<std::convert::Infallible> {
        loop {
            self.queued.notified().await;
            let (frames, bytes) = {
                let mut queue = self.queue.lock();
                let bytes = std::mem::take(&mut queue.unwritten_bytes);
                (std::mem::take(&mut queue.unwritten), bytes)
            };
            self.freed.notify_waiters();
            writer.send(frames, bytes).await?;
        }
    }

    async fn read(&self, reader: &mut FrameReader) -> io::Result<std::convert::Infallible> {
        loop {
            let frame = reader.require().await?;
            self.queue.lock().has_received = true;
            self.set_silent(false);
            if frame.kind == Kind::Alive {
                continue;
            }
            if self.purpose == Purpose::Forward {
                let subscriber = self.queue.lock().subscriber.clone();
                if let Some(subscriber) = subscriber {
                    // It may have stopped following this peer.
                    drop(subscriber.send(frame).await);
                }
                continue;
            }
            let mut queue = self.queue.lock();
            let Some(Owed { bytes, receiver, confirms, .. }) =
                queue.owed.pop_front().filter(|owed| owed.kind == frame.kind)
            else {
                return Err(invalid(format!("unexpected {:?} frame", frame.kind)));
            };
            if confirms && !self.is_closed() {
                self.status.send_replace(Status::Open);
            }
            queue.owed_bytes -= bytes;
            self.freed.notify_waiters();
            // The request may have been abandoned.
            drop(receiver.send(frame));
        }
    }

    async fn keep_alive(
        &self,
        mut ticks: Interval,
        received: ReceivedBytes,
    ) -> io::Result<std::convert::Infallible> {
        let (mut seen, mut quiet_ticks) = (0, 0_u32);
        loop {
            ticks.tick().await;
            let total = received.get();
            let is_quiet = total == seen;
            seen = total;
            self.queue.lock().tick(is_quiet);
            quiet_ticks = if is_quiet { quiet_ticks.saturating_add(1) } else { 0 };
            // The peer acknowledges any bytes, so the frames that fill the queue are probes enough.
            if is_quiet && self.has_capacity() {
                drop(self.send(Kind::Alive, ()));
            }
            self.set_silent(quiet_ticks >= SILENT_TICKS);
        }
    }

    fn set_silent(&self, is_silent: bool) {
        let status = *self.status.borrow();
        let next = match (status, is_silent) {
            (Status::Open, false) | (Status::Silent, true) | (Status::Closed, _) => return,
            (Status::Open | Status::Unconfirmed, true) => {
                // The responses to these requests can be retransmissions too.
                for owed in &mut self.queue.lock().owed {
                    owed.confirms = false;
                }
                Status::Silent
            }
            (Status::Silent, false) => {
                let mut queue = self.queue.lock();
                queue.heard_ticks_at_return = queue.heard_ticks;
                Status::Unconfirmed
            }
            (Status::Unconfirmed, false) => {
                let queue = self.queue.lock();
                if queue.heard_ticks - queue.heard_ticks_at_return < STEADY_HEARD_TICKS {
                    return;
                }
                Status::Open
            }
        };
        self.status.send_replace(next);
    }
}

/// Returns the error of a request whose connection has ended.
pub(crate) fn ended() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the connection to the peer has ended")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kelson_proto::peer;
    use tokio::time::{interval, sleep};

    use super::*;
    use crate::network::inbound::Inbound;

    const TICK: Duration = Duration::from_millis(500);

    /// Runs `test` on the two ends of a connection.
    async fn connected(test: impl AsyncFnOnce(&Session, Inbound)) {
        connected_for(Purpose::Append, test).await;
    }

    async fn connected_for(purpose: Purpose, test: impl AsyncFnOnce(&Session, Inbound)) {
        let (near, far) = tokio::io::duplex(4096);
        let [near, far] = [near, far].map(|stream| {
            let (reader, writer) = tokio::io::split(stream);
            Connection::bare(Box::new(reader), Box::new(writer))
        });
        let inbound = Inbound::new(far.reader, far.writer, interval(TICK));
        let session = Session::new(purpose, 0);
        let driven = async {
            session.drive(near, interval(TICK)).await;
            session.close();
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = test(&session, inbound) => {}
            () = driven => {}
        }
    }

    fn check(round: u64) -> peer::VoteCheck {
        peer::VoteCheck { round }
    }

    fn status(session: &Session) -> Status {
        *session.status.borrow()
    }

    async fn echo(inbound: &mut Inbound) {
        let frame = inbound.next().await.unwrap().unwrap();
        inbound.writer.put_bytes(frame.kind, &frame.body);
        inbound.writer.flush().await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn the_response_to_an_abandoned_request_is_not_taken_for_the_next() {
        connected(async |session, mut inbound| {
            drop(session.request(Kind::VoteCheck, check(1)).unwrap());
            let second = session.request(Kind::VoteCheck, check(2)).unwrap();
            echo(&mut inbound).await;
            echo(&mut inbound).await;
            assert_eq!(second.await.unwrap().message::<peer::VoteCheck>().unwrap(), check(2));
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_out_of_order_ends_the_connection() {
        connected(async |session, mut inbound| {
            let append = session.request(Kind::Append, ()).unwrap();
            let vote = session.request(Kind::PreVote, ()).unwrap();
            inbound.writer.put(Kind::VoteReply, &());
            inbound.writer.put(Kind::AppendReply, &());
            inbound.writer.flush().await.unwrap();
            assert!(vote.await.is_err() && append.await.is_err() && session.is_closed());
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_reads_is_not_silent_however_late_it_responds() {
        connected(async |session, mut inbound| {
            let _response = session.request(Kind::VoteCheck, check(1)).unwrap();
            inbound.next().await.unwrap();
            tokio::select! {
                frame = inbound.next() => panic!("{frame:?}"),
                () = session.until(Status::Silent) => panic!("silent"),
                () = sleep(100 * TICK) => {}
            }
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_peer_is_silent_and_keeps_its_connection() {
        connected(async |session, mut inbound| {
            sleep(100 * TICK).await;
            assert_eq!(status(session), Status::Silent);
            let response = session.request(Kind::VoteCheck, check(1)).unwrap();
            echo(&mut inbound).await;
            response.await.unwrap();
            assert_eq!(status(session), Status::Unconfirmed);
            let response = session.request(Kind::VoteCheck, check(2)).unwrap();
            echo(&mut inbound).await;
            response.await.unwrap();
            assert_eq!(status(session), Status::Open);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn frames_that_were_not_asked_for_since_the_silence_confirm_no_connection() {
        connected_for(Purpose::Forward, async |session, mut inbound| {
            for _outage in 0..3 {
                session.until(Status::Silent).await;
                sleep(TICK / 2).await;
                for kind in [Kind::Alive, Kind::VoteCheck, Kind::VoteCheck] {
                    inbound.writer.put(kind, &());
                    inbound.writer.flush().await.unwrap();
                    sleep(TICK).await;
                    assert_eq!(status(session), Status::Unconfirmed);
                }
            }
            // A peer that reads acknowledges each probe.
            tokio::select! {
                frame = inbound.next() => panic!("{frame:?}"),
                () = sleep(10 * TICK) => assert_eq!(status(session), Status::Open),
            }
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn frames_in_flight_are_bounded_and_fail_with_the_connection() {
        connected(async |session, inbound| {
            let requests = std::iter::from_fn(|| session.request(Kind::VoteCheck, check(1)).ok());
            let mut responses: Vec<Response> = requests.take(10 * FRAMES_QUEUED_MAX).collect();
            assert_eq!(responses.len(), FRAMES_QUEUED_MAX);
            assert!(!session.has_capacity());
            drop(inbound);
            session.wait_for_capacity().await;
            assert!(responses.pop().unwrap().await.is_err());
            assert!(session.send(Kind::VoteCheck, check(1)).is_err());
        })
        .await;
    }

    #[test]
    fn a_request_that_has_waited_for_a_partition_to_end_shows_no_narrow_link() {
        let after = |ticks: &str| {
            let session = Session::new(Purpose::Forward, 4);
            let _response = session.request(Kind::Append, ()).unwrap();
            for tick in ticks.chars() {
                session.queue.lock().tick(tick == '.');
            }
            (session.is_slowly_delivering(), session.has_delivered_steadily())
        };
        // Bytes arrive before each tick that is marked with an x.
        assert_eq!(after("x..............x"), (true, false));
        assert_eq!(after("xx.xxx"), (true, true));
    }
}
