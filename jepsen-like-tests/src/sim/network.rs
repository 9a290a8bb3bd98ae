//! The network of the simulation: connections between members, as TCP makes them over bad links.
//!
//! A connection keeps order and loses nothing while it lives. A link (one direction between two members) can
//! be slow, lose packets (which on a connection is a delay of some retransmissions, and holds up all that
//! follows), or be cut (what was sent waits for the end of the cut). It can also have little bandwidth, or
//! lose only large segments. Connections end in resets, sometimes in the middle of a frame. What an abandoned
//! connection still carries arrives late, beside its successor's: so messages do come twice and out of order.
//! See `docs/decisions/0004-simulation-on-a-paused-clock.md`.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use kelson_storage::testing::Random;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::stream::{self, Half};
use super::trace::Trace;

/// Bytes on the way in one direction of one connection, at most. Source: a usual TCP window.
pub(super) const WINDOW_BYTES: usize = 256 * 1024;
/// First pause before something lost is sent again; doubles each time. Source: Linux' lowest.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// Retransmissions of one segment, at most: more would be a cut.
const LOSSES_MAX: u64 = 5;

/// Bytes of the segments on a link with limited bandwidth, so that a large write arrives gradually.
const NARROW_SEGMENT_BYTES: usize = 1460;

/// How a link is when nothing is wrong, and how bad it may get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkQuality {
    /// Least delay.
    pub delay: Duration,
    /// Added to the delay, evenly from zero to this.
    pub jitter: Duration,
    /// Segments lost, per thousand.
    pub loss: u64,
}

/// What happens to the dials from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DialBlock {
    /// They fail, as with a firewall that rejects, no DNS or an expired certificate.
    Reject,
    /// They get no response, as with a firewall that drops or a listener that accepts nothing.
    Drop,
}

/// All links and connections. Clones are the same network.
#[derive(Clone)]
pub struct SimNetwork {
    pub(super) net: Arc<Mutex<Net>>,
    pub(super) trace: Trace,
}

pub(super) type Accepted = (Half, Half);

pub(super) struct Net {
    random: Random,
    quality: LinkQuality,
    slow: BTreeMap<(u64, u64), LinkQuality>,
    cut: BTreeMap<(u64, u64), u64>,
    /// The bytes per second of each connection on a narrow link.
    bandwidths: BTreeMap<(u64, u64), u64>,
    /// The largest segment that passes a link which loses large ones.
    size_limits: BTreeMap<(u64, u64), usize>,
    /// By (dialer, listener).
    dial_blocks: BTreeMap<(u64, u64), DialBlock>,
    /// The (dialer, listener) of each block that left the open connections alone.
    spared: Vec<(End, End)>,
    pub(super) hosts: BTreeMap<u64, Host>,
    pipes: Vec<Weak<Mutex<Pipe>>>,
    next_connection: u64,
    /// Whether the pauses between retransmissions keep doubling during a cut.
    backs_off: bool,
    /// By (server, client): the newest life of the client whose requests the server has responded to.
    served: BTreeMap<(u64, u64), u64>,
}

/// One member's machine.
#[derive(Default)]
pub(super) struct Host {
    /// Counts the lives of the member; connections of earlier ones are gone.
    pub(super) life: u64,
    /// Whether the machine answers at all: after a power cut it does not, a killed process is told for.
    pub(super) powered: bool,
    /// The URL at which the member listens, and its queue of new connections.
    pub(super) listener: Option<(String, mpsc::UnboundedSender<Accepted>)>,
}

/// One end of a pipe: a member in one of its lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct End {
    pub(super) member: u64,
    pub(super) life: u64,
}

/// What travels.
#[derive(Debug)]
pub(super) enum Segment {
    Data(bytes::Bytes),
    /// The sender is done.
    End,
}

/// One direction of a connection.
pub(super) struct Pipe {
    pub(super) connection: u64,
    pub(super) from: End,
    pub(super) to: End,
    /// When each segment arrives; none while a cut holds it.
    pub(super) segments: VecDeque<(Option<Instant>, Segment)>,
    pub(super) bytes: usize,
    last_arrival: Option<Instant>,
    /// When the oldest segment that a cut holds was sent.
    held_since: Option<Instant>,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
    /// Nobody reads any more.
    pub(super) abandoned: bool,
    pub(super) broken: bool,
    /// Whether everything that is sent is dropped, and the sender is not notified.
    pub(super) silent: bool,
    /// Whether this is the direction from the member that accepted the connection.
    carries_responses: bool,
    /// Number of writes so far. The first is the hello.
    writes: u64,
}

impl Pipe {
    /// Returns a line for each consensus message in `data`.
    fn narrate(&self, data: &[u8], is_held: bool) -> String {
        let (from, to) = (self.from.member, self.to.member);
        let arrow = if is_held { "-x" } else { "->" };
        let line = |message| format!("      {from} {arrow} {to}  {message}\n");
        kelson_raft::testing::describe_frames(data).into_iter().map(line).collect()
    }
}

impl SimNetwork {
    /// A network among members with these links.
    pub fn new(seed: u64, quality: LinkQuality, trace: Trace) -> Self {
        Self {
            net: Arc::new(Mutex::new(Net {
                random: Random::new(seed),
                quality,
                slow: BTreeMap::new(),
                cut: BTreeMap::new(),
                bandwidths: BTreeMap::new(),
                size_limits: BTreeMap::new(),
                dial_blocks: BTreeMap::new(),
                spared: Vec::new(),
                hosts: BTreeMap::new(),
                pipes: Vec::new(),
                next_connection: 0,
                backs_off: false,
                served: BTreeMap::new(),
            })),
            trace,
        }
    }

    /// A new life of `member` begins. Returns its number.
    pub fn power_on(&self, member: u64) -> u64 {
        let mut net = self.net.lock();
        let host = net.hosts.entry(member).or_default();
        host.life += 1;
        host.powered = true;
        host.listener = None;
        host.life
    }

    /// The machine is gone without a word: nothing it has not sent is sent, nobody is told.
    pub fn power_off(&self, member: u64) {
        let mut net = self.net.lock();
        let host = net.hosts.entry(member).or_default();
        host.powered = false;
        host.listener = None;
        // A later life's number, so that all connections of this one are strangers.
        host.life += 1;
    }

    /// Cuts `from -> to`. Cuts add up; each needs its own [`SimNetwork::mend`].
    pub fn cut(&self, from: u64, to: u64) {
        *self.net.lock().cut.entry((from, to)).or_default() += 1;
    }

    /// Makes the pauses between retransmissions double for as long as a cut lasts, as in TCP. A connection
    /// then stays silent for seconds after a long cut, so a member replaces it. Otherwise every connection
    /// recovers within 0.8 s.
    pub fn back_off_retransmissions(&self) {
        self.net.lock().backs_off = true;
    }

    /// Takes back one cut.
    pub fn mend(&self, from: u64, to: u64) {
        let mut net = self.net.lock();
        let Some(cuts) = net.cut.get_mut(&(from, to)) else {
            return;
        };
        *cuts -= 1;
        if *cuts == 0 {
            net.cut.remove(&(from, to));
            net.release(from, to);
        }
    }

    /// Takes back everything that was done to the links.
    pub fn mend_all(&self) {
        let mut net = self.net.lock();
        net.slow.clear();
        net.dial_blocks.clear();
        net.spared.clear();
        net.bandwidths.clear();
        let (cut, size_limits) = (std::mem::take(&mut net.cut), std::mem::take(&mut net.size_limits));
        for (from, to) in cut.into_keys().chain(size_limits.into_keys()) {
            net.release(from, to);
        }
        net.quality.loss = 0;
        for pipe in net.live_pipes() {
            let mut pipe = pipe.lock();
            if pipe.silent {
                pipe.break_now();
            }
        }
    }

    /// Makes `from -> to` as bad as that; none: as good as the others.
    pub fn set_quality(&self, from: u64, to: u64, quality: Option<LinkQuality>) {
        let mut net = self.net.lock();
        match quality {
            Some(quality) => net.slow.insert((from, to), quality),
            None => net.slow.remove(&(from, to)),
        };
    }

    /// Limits each connection on `from -> to` to that many bytes per second, until [`Self::mend_all`].
    pub(super) fn limit_bandwidth(&self, from: u64, to: u64, bytes_per_second: u64) {
        self.net.lock().bandwidths.insert((from, to), bytes_per_second);
    }

    /// Makes `from -> to` lose each segment above `bytes`, as a wrong MTU does, until [`Self::mend_all`].
    /// Such a segment holds up the rest of its connection.
    pub(super) fn limit_size(&self, from: u64, to: u64, bytes: usize) {
        self.net.lock().size_limits.insert((from, to), bytes);
    }

    /// Ends the limits on the bandwidth and the segment size of `from -> to`.
    pub(super) fn lift_limits(&self, from: u64, to: u64) {
        let mut net = self.net.lock();
        net.bandwidths.remove(&(from, to));
        if net.size_limits.remove(&(from, to)).is_some() && !net.cut.contains_key(&(from, to)) {
            net.release(from, to);
        }
    }

    /// Returns the most bytes that one segment carries on `from -> to`.
    pub(super) fn segment_bytes(&self, from: u64, to: u64) -> usize {
        match self.net.lock().bandwidths.contains_key(&(from, to)) {
            true => NARROW_SEGMENT_BYTES,
            false => usize::MAX,
        }
    }

    /// Breaks every connection between the two, at both ends.
    pub fn reset(&self, one: u64, other: u64) {
        // What is on the way is lost with it, maybe in the middle of a frame.
        self.for_each_pipe_between(one, other, Pipe::break_now);
    }

    /// Makes every open connection between the two drop what is sent from now on, until [`Self::mend_all`]
    /// resets it.
    pub fn silence(&self, one: u64, other: u64) {
        self.for_each_pipe_between(one, other, |pipe| pipe.silent = true);
    }

    /// Blocks the open and future connections from `dialer` to `listener`, until [`Self::mend_all`]. Those
    /// that `listener` opens keep working.
    pub(super) fn block_dialing(&self, dialer: u64, listener: u64, block: DialBlock) {
        self.net.lock().dial_blocks.insert((dialer, listener), block);
        self.for_each_pipe_between(dialer, listener, |pipe| {
            let opened_by = if pipe.carries_responses { pipe.to } else { pipe.from };
            match block {
                _ if opened_by.member != dialer => {}
                DialBlock::Reject => pipe.break_now(),
                DialBlock::Drop => pipe.silent = true,
            }
        });
    }

    /// Blocks new connections from `dialer` to `listener`, until [`Self::mend_all`]. The open ones keep
    /// working.
    pub(super) fn block_new_dials(&self, dialer: u64, listener: u64, block: DialBlock) {
        let ends = (self.end_of(dialer), self.end_of(listener));
        let mut net = self.net.lock();
        net.dial_blocks.insert((dialer, listener), block);
        net.spared.push(ends);
    }

    /// Whether `dialer` can dial `listener`, or can have kept a connection from before the block: neither has
    /// restarted. It does not matter whether it has one, because a member must keep connections to all of its
    /// peers.
    pub(super) fn can_be_connected(&self, dialer: u64, listener: u64) -> bool {
        let ends = (self.end_of(dialer), self.end_of(listener));
        self.dial_block(dialer, listener).is_none() || self.net.lock().spared.contains(&ends)
    }

    fn end_of(&self, member: u64) -> End {
        let life = self.life(member);
        End { member, life }
    }

    /// Returns what blocks the connections from `dialer` to `listener`.
    pub(super) fn dial_block(&self, dialer: u64, listener: u64) -> Option<DialBlock> {
        self.net.lock().dial_blocks.get(&(dialer, listener)).copied()
    }

    fn for_each_pipe_between(&self, one: u64, other: u64, change: impl Fn(&mut Pipe)) {
        let mut net = self.net.lock();
        for pipe in net.live_pipes() {
            let mut pipe = pipe.lock();
            let (from, to) = (pipe.from.member, pipe.to.member);
            if (from, to) == (one, other) || (from, to) == (other, one) {
                change(&mut pipe);
            }
        }
    }

    /// Delivers the responses from `from` that a cut is holding on connections that `to` opened. The cut
    /// stays.
    pub fn release_responses(&self, from: u64, to: u64) {
        let mut net = self.net.lock();
        for pipe in net.live_pipes() {
            let mut pipe = pipe.lock();
            if pipe.carries_responses && (pipe.from.member, pipe.to.member) == (from, to) {
                let at = net.arrival(&mut pipe);
                pipe.deliver_held(at);
            }
        }
    }

    /// Returns the number of the present or last life of `member`.
    pub(super) fn life(&self, member: u64) -> u64 {
        self.net.lock().hosts.get(&member).map_or(0, |host| host.life)
    }

    /// Returns the newest life of `client` whose requests `server` has responded to, or 0 if there is none.
    pub(super) fn served_life(&self, server: u64, client: u64) -> u64 {
        self.net.lock().served.get(&(server, client)).copied().unwrap_or(0)
    }

    pub(super) fn is_cut(&self, from: u64, to: u64) -> bool {
        self.net.lock().cut.contains_key(&(from, to))
    }

    pub(super) fn delay(&self, from: u64, to: u64) -> Duration {
        self.net.lock().delay(from, to)
    }

    /// Makes a connection between two lives. Returns the halves of the one who asked for it and those of the
    /// other.
    pub(super) fn connection(&self, one: End, other: End) -> (Accepted, Accepted) {
        let mut net = self.net.lock();
        net.next_connection += 1;
        let number = net.next_connection;
        let there = Arc::new(Mutex::new(Pipe::new(number, one, other)));
        let back = Arc::new(Mutex::new(Pipe::new(number, other, one)));
        back.lock().carries_responses = true;
        net.pipes.push(Arc::downgrade(&there));
        net.pipes.push(Arc::downgrade(&back));
        drop(net);
        self.trace.event("connect", &[number, one.member, other.member]);
        stream::halves(self, &there, &back)
    }

    /// Puts a segment on its way.
    pub(super) fn send(&self, pipe: &mut Pipe, segment: Segment) {
        if pipe.silent {
            return;
        }
        let mut net = self.net.lock();
        let (from, to) = (pipe.from.member, pipe.to.member);
        let bytes = match &segment {
            Segment::Data(data) => data.len(),
            Segment::End => 0,
        };
        if let Some(bandwidth) = net.bandwidths.get(&(from, to)) {
            let begins = pipe.last_arrival.unwrap_or(Instant::now()).max(Instant::now());
            pipe.last_arrival = Some(begins + Duration::from_secs_f64(bytes as f64 / *bandwidth as f64));
        }
        let held = net.cut.contains_key(&(from, to))
            || net.size_limits.get(&(from, to)).is_some_and(|limit| bytes > *limit)
            || pipe.segments.back().is_some_and(|(arrival, _)| arrival.is_none());
        if held {
            pipe.held_since.get_or_insert_with(Instant::now);
        }
        let arrival = if held { None } else { Some(net.arrival(pipe)) };
        pipe.writes += u64::from(matches!(segment, Segment::Data(_)));
        if pipe.carries_responses && pipe.writes > 1 {
            let life = net.served.entry((from, to)).or_default();
            *life = pipe.to.life.max(*life);
        }
        drop(net);
        let (length, crc) = match &segment {
            Segment::Data(data) => (data.len() as u64, u64::from(crc32fast::hash(data))),
            Segment::End => (0, 1),
        };
        self.trace.event("send", &[pipe.connection, from, to, length, crc]);
        if let Segment::Data(data) = &segment {
            self.trace.tell(|| pipe.narrate(data, held));
        }
        pipe.bytes += length as usize;
        pipe.segments.push_back((arrival, segment));
        pipe.wake_reader();
    }

    /// A piece of `available` bytes such as one read finds; mostly all of it.
    pub(super) fn piece(&self, available: usize) -> usize {
        let mut net = self.net.lock();
        if available > 1 && net.random.chance(1, 16) {
            1 + net.random.place(available - 1)
        } else {
            available
        }
    }

    /// Whether that life of the member is the present one.
    pub(super) fn lives(&self, end: End) -> bool {
        let net = self.net.lock();
        net.hosts.get(&end.member).is_some_and(|host| host.life == end.life)
    }

    /// Whether the member's machine answers to packets.
    pub(super) fn is_powered(&self, member: u64) -> bool {
        let net = self.net.lock();
        net.hosts.get(&member).is_some_and(|host| host.powered)
    }
}

impl Net {
    fn delay(&mut self, from: u64, to: u64) -> Duration {
        let quality = self.slow.get(&(from, to)).copied().unwrap_or(self.quality);
        let jitter = self.random.below(quality.jitter.as_micros() as u64 + 1);
        let mut delay = quality.delay + Duration::from_micros(jitter);
        let mut pause = RETRANSMIT;
        for _ in 0..LOSSES_MAX {
            if !self.random.chance(quality.loss, 1000) {
                break;
            }
            delay += pause;
            pause *= 2;
        }
        delay
    }

    /// When what is sent now arrives: never before what was sent before.
    fn arrival(&mut self, pipe: &mut Pipe) -> Instant {
        let at = Instant::now() + self.delay(pipe.from.member, pipe.to.member);
        let at = pipe.last_arrival.map_or(at, |last| last.max(at));
        pipe.last_arrival = Some(at);
        at
    }

    /// A cut has ended: what it held is sent again at some moment of the sender's pauses.
    fn release(&mut self, from: u64, to: u64) {
        let again = Duration::from_millis(self.random.below(800));
        for pipe in self.live_pipes() {
            let mut pipe = pipe.lock();
            if (pipe.from.member, pipe.to.member) != (from, to) {
                continue;
            }
            let again = match pipe.held_since {
                Some(since) if self.backs_off => until_retransmission(since.elapsed()),
                _ => again,
            };
            let at = self.arrival(&mut pipe) + again;
            pipe.deliver_held(at);
        }
    }

    fn live_pipes(&mut self) -> Vec<Arc<Mutex<Pipe>>> {
        self.pipes.retain(|pipe| pipe.strong_count() > 0);
        self.pipes.iter().filter_map(Weak::upgrade).collect()
    }
}

impl Pipe {
    fn new(connection: u64, from: End, to: End) -> Self {
        Self {
            connection,
            from,
            to,
            segments: VecDeque::new(),
            bytes: 0,
            last_arrival: None,
            held_since: None,
            reader: None,
            writer: None,
            abandoned: false,
            broken: false,
            silent: false,
            carries_responses: false,
            writes: 0,
        }
    }

    fn deliver_held(&mut self, at: Instant) {
        (self.last_arrival, self.held_since) = (Some(at), None);
        for (arrival, _) in &mut self.segments {
            arrival.get_or_insert(at);
        }
        self.wake_reader();
    }

    pub(super) fn break_now(&mut self) {
        self.broken = true;
        self.segments.clear();
        self.bytes = 0;
        self.wake_reader();
        if let Some(waker) = self.writer.take() {
            waker.wake();
        }
    }

    fn wake_reader(&mut self) {
        if let Some(waker) = self.reader.take() {
            waker.wake();
        }
    }
}

/// Returns the time until the next retransmission of a segment that was first sent `age` ago.
fn until_retransmission(age: Duration) -> Duration {
    let mut due = RETRANSMIT;
    while due < age {
        due = 2 * due + RETRANSMIT;
    }
    due - age
}

pub(super) fn reset_error() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}
