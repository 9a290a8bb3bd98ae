//! [`Hub`]: the state machine behind all watch streams. It uses no tasks, sockets or clocks, so a test can
//! drive any interleaving. Its inputs are method calls. Its outputs are the responses that it pushes to send
//! queues and the reads of history that [`Hub::begin_turns`] requests.
//!
//! This file manages streams and watchers and handles requests. `synced.rs` delivers events from the ring,
//! and `unsynced.rs` events from history.
//!
//! Invariants: a watcher is in exactly one state: synced (it gets new events as they come), unsynced (it is
//! reading history) or ended (by a compaction). For a synced watcher, every matching event from its start
//! revision to `next - 1` has been queued. [The parent module](super) has an example.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

use kelson_proto::etcdserverpb::watch_create_request::FilterType;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use kelson_storage::auth::{Actor, Auth, Secret};
use kelson_storage::cover;
use kelson_storage::mutant;
use tokio::sync::OwnedSemaphorePermit;

use super::client::{Client, Library};
use super::far_ahead::FarAhead;
use super::index::GroupIndex;
use super::permissions;
use super::range::{EmptyRange, WatchedRange};
use super::schedule::Schedule;
use super::send_queue::{Queued, SendQueue};
use super::source::Present;
use super::stream::{Request, StreamId};
use super::watchers::{Filters, Place, Selected, Slot, Watcher, WatcherSlab};

/// Cancel reason for a create request with a negative `start_revision`. Source: etcd `rpctypes.ErrCompacted`.
const REASON_NEGATIVE_START: &str = "etcdserver: mvcc: required revision has been compacted";
/// Cancel reason for a create request whose range contains no key. Source: etcd `mvcc.ErrEmptyWatcherRange`.
const REASON_EMPTY_RANGE: &str = "mvcc: watcher range is empty";
/// Cancel reason for a create request whose id is in use. Source: etcd `mvcc.ErrWatcherDuplicateID`.
const REASON_DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// The `watch_id` of responses that concern no watcher, or all watchers of the stream.
const NO_WATCHER: i64 = -1;

/// The ids that identify this member in response headers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Identity {
    /// Cluster id.
    pub(crate) cluster_id: u64,
    /// Member id.
    pub(crate) member_id: u64,
}

/// The state of all watch streams and their watchers. It performs no I/O of its own and reads no clock.
pub(crate) struct Hub {
    pub(super) identity: Identity,
    /// The permissions that every watcher has been checked against.
    pub(super) auth: Arc<Auth>,
    /// The next revision to deliver to synced watchers. All earlier ones have been queued.
    pub(super) next: u64,
    /// The open streams. The map's order never affects the order of responses.
    pub(super) streams: HashMap<StreamId, StreamState>,
    pub(super) watchers: WatcherSlab,
    /// The watcher that the last request created, if it belongs to etcd's Go client and has no start
    /// revision. [`Hub::note_creation`] takes it.
    pub(super) just_created: Option<Slot>,
    /// The synced watchers, indexed by the keys that they watch.
    pub(super) synced: GroupIndex,
    /// The unsynced watchers, ordered by the first revision that each still needs.
    pub(super) unsynced: BTreeSet<(u64, Slot)>,
    pub(super) schedule: Schedule,
    pub(super) far_ahead: FarAhead,
    /// Events queued since startup.
    pub(super) events: u64,
    /// Reused buffer: the watchers that match one event.
    pub(super) matched: Vec<Slot>,
    /// Reused buffer: the events of one revision, sorted by watcher.
    pub(super) selected: Vec<Selected>,
}

/// One open stream.
pub(super) struct StreamState {
    pub(super) send_queue: Arc<SendQueue>,
    /// Whose permissions the watchers have; `None`: anonymous.
    pub(super) actor: Option<Actor>,
    /// The auth revision at which the actor was last identified. A user with the same name who was added
    /// after that is a different user, and must not inherit the stream.
    pub(super) identified_at: u64,
    /// The hash of the password that the stream's token stands for; `None` without a token. The hash shows a
    /// change even across a snapshot, or while auth is disabled.
    pub(super) password: Option<Secret>,
    pub(super) client: Client,
    /// The start revisions by which a watcher is recognized as having moved here. See [`Hub::expect_moved`].
    moved_starts: Option<RangeInclusive<u64>>,
    pub(super) watchers: BTreeMap<i64, Slot>,
    /// The first candidate for an automatically assigned watch id. It never decreases.
    next_id: i64,
}

impl Hub {
    /// Creates a hub without streams, synced with a store at `revision`.
    pub(crate) fn new(identity: Identity, revision: u64) -> Self {
        Self {
            identity,
            auth: Arc::default(),
            next: revision + 1,
            streams: HashMap::new(),
            watchers: WatcherSlab::default(),
            just_created: None,
            synced: GroupIndex::new(),
            unsynced: BTreeSet::new(),
            schedule: Schedule::default(),
            far_ahead: FarAhead::default(),
            events: 0,
            matched: Vec::new(),
            selected: Vec::new(),
        }
    }

    /// The revision to read from the ring next.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Number of open streams.
    pub(crate) fn stream_count(&self) -> usize {
        self.streams.len()
    }

    /// Whether the stream is open.
    pub(crate) fn has_stream(&self, stream: StreamId) -> bool {
        self.streams.contains_key(&stream)
    }

    /// Number of watchers, ended ones included.
    pub(crate) fn watcher_count(&self) -> usize {
        self.watchers.len()
    }

    /// Events queued since startup. An event that matches two watchers counts twice.
    pub(crate) fn event_count(&self) -> u64 {
        self.events
    }

    /// Registers a new stream.
    pub(crate) fn open(&mut self, stream: StreamId, send_queue: Arc<SendQueue>) {
        let state = StreamState {
            send_queue,
            actor: None,
            identified_at: u64::MAX,
            password: None,
            client: Client::default(),
            moved_starts: None,
            watchers: BTreeMap::new(),
            next_id: 0,
        };
        let former = self.streams.insert(stream, state);
        assert!(former.is_none(), "stream id {stream} used twice");
    }

    /// Records who has opened `stream`.
    pub(crate) fn set_client(&mut self, stream: StreamId, client: Client) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.client = client;
        }
    }

    /// Records that a new watcher of `stream` with a start revision in `starts` has probably *moved*: a
    /// member that could not serve ended its stream, and the client is resuming it here. Such a watcher can
    /// get recently compacted events from memory, because its client was not slow.
    pub(crate) fn expect_moved(&mut self, stream: StreamId, starts: RangeInclusive<u64>) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.moved_starts = Some(starts);
        }
    }

    /// Removes a stream and all its watchers.
    pub(crate) fn close(&mut self, stream: StreamId) {
        let Some(state) = self.streams.get_mut(&stream) else {
            return;
        };
        for slot in std::mem::take(&mut state.watchers).into_values() {
            self.leave_groups(slot);
            self.watchers.remove(slot);
        }
        self.schedule.close(stream);
        self.streams.remove(&stream);
    }

    /// Handles a client request. `permit` is held until the client has read the response.
    pub(crate) fn request(
        &mut self,
        stream: StreamId,
        request: Request,
        permit: Option<OwnedSemaphorePermit>,
        present: Present,
    ) {
        match request {
            Request::Denied(create, reason) => self.create(stream, create, Some(reason), permit, present),
            Request::CreateAs(user, create) => {
                let state = self.streams.get_mut(&stream);
                let denied = state.and_then(|state| state.identify(user, &self.auth).err());
                self.create(stream, create, denied.map(str::to_owned), permit, present);
            }
            Request::Client(WatchRequest { request_union }) => match request_union {
                Some(RequestUnion::CreateRequest(create)) => {
                    self.create(stream, create, None, permit, present);
                }
                Some(RequestUnion::CancelRequest(cancel)) => {
                    self.cancel(stream, cancel.watch_id, "", permit, present);
                }
                Some(RequestUnion::ProgressRequest(_)) => self.progress(stream, present),
                None => {}
            },
        }
    }

    /// Handles a create request. It queues the response before it registers the watcher, so the client gets
    /// the watcher's id before its first event. `denied` is the reason if the service has already refused the
    /// request.
    fn create(
        &mut self,
        stream: StreamId,
        create: WatchCreateRequest,
        denied: Option<String>,
        permit: Option<OwnedSemaphorePermit>,
        present: Present,
    ) {
        let current = self.current(present);
        let Some(state) = self.streams.get_mut(&stream) else {
            return;
        };
        let send_queue = state.send_queue.clone();
        let mut reply = WatchResponse {
            header: Some(header(self.identity, current, present.term)),
            created: true,
            ..WatchResponse::default()
        };
        // `etcd grpc-proxy` never chooses a watch id itself.
        let is_proxied =
            create.watch_id == 0 && state.client.is_proxy(create.prev_kv, create.progress_notify);
        let start = u64::try_from(create.start_revision).ok().filter(|start| *start > 0);
        match state.admit(create, denied, &self.auth) {
            Ok((id, create)) => {
                reply.watch_id = id;
                push(&send_queue, reply, false, permit);
                self.register(stream, id, create, current);
            }
            // The proxy would ignore an ordinary refusal, and leave its clients waiting. So report the
            // watcher as created, and then cancel it in a form that the proxy passes on.
            Err(reason) if is_proxied && permissions::is_denial(&reason) => {
                reply.watch_id = state.next_free_id();
                let mut cancellation =
                    WatchResponse { created: false, canceled: true, cancel_reason: reason, ..reply.clone() };
                permissions::pass_through_proxy(&mut cancellation, start.unwrap_or(current + 1));
                push(&send_queue, reply, false, None);
                push(&send_queue, cancellation, false, permit);
            }
            Err(reason) => {
                reply.watch_id = NO_WATCHER;
                reply.canceled = true;
                reply.cancel_reason = reason;
                push(&send_queue, reply, false, permit);
            }
        }
    }

    /// Adds a new watcher: as unsynced if it starts at or before the `current` revision, and as synced
    /// otherwise.
    fn register(&mut self, stream: StreamId, id: i64, create: Admitted, current: u64) {
        let start = create.start_revision;
        let state = self.streams.get_mut(&stream).expect("just looked up");
        let slot = self.watchers.add(Watcher {
            stream,
            id,
            range: create.range,
            start_revision: start,
            filters: create.filters,
            prev_kv: create.prev_kv,
            fragment: create.fragment,
            progress_notify: create.progress_notify,
            quiet: true,
            resume_revision: if start == 0 { current } else { start },
            replays_at: None,
            has_moved: state.moved_starts.as_ref().is_some_and(|starts| starts.contains(&start)),
            place: Place::Ended,
        });
        state.watchers.insert(id, slot);
        self.just_created = (start == 0 && state.client.library == Library::EtcdClient).then_some(slot);
        if start > current {
            cover!("watch_from_future");
            self.far_ahead.note(slot, start, current);
        } else if start > 0 {
            cover!("watch_from_past");
        }
        match start {
            0 => self.mark_synced(slot, current + 1),
            // Mutant: a watcher that starts in the past misses its start revision.
            past if past <= current && mutant!("watch-starts-late") => self.mark_unsynced(slot, past + 1),
            past if past <= current => self.mark_unsynced(slot, past),
            // Mutant: a watcher of a future revision receives earlier events.
            _ if mutant!("watch-starts-early") => self.mark_synced(slot, current + 1),
            future => self.mark_synced(slot, future),
        }
    }

    /// Removes a watcher, and queues the response that tells its client. `reason` is empty if the client
    /// asked for the cancellation.
    pub(super) fn cancel(
        &mut self,
        stream: StreamId,
        id: i64,
        reason: &str,
        permit: Option<OwnedSemaphorePermit>,
        present: Present,
    ) {
        let current = self.current(present);
        let Some(state) = self.streams.get_mut(&stream) else {
            return;
        };
        // etcd does not answer the cancel of an unknown id.
        let Some(slot) = state.watchers.remove(&id) else {
            return;
        };
        let (send_queue, client) = (state.send_queue.clone(), state.client);
        let watcher = self.watchers.at(slot);
        let is_proxied = client.is_proxy(watcher.prev_kv, watcher.progress_notify);
        let first_missing = match watcher.place {
            Place::Synced { floor } => Some(floor.max(self.next)),
            Place::Unsynced { position, .. } => Some(position),
            Place::Ended => None,
        };
        self.leave_groups(slot);
        self.watchers.remove(slot);
        let mut reply = WatchResponse {
            header: Some(header(self.identity, current, present.term)),
            watch_id: id,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        if is_proxied
            && permissions::is_denial(reason)
            && let Some(revision) = first_missing
        {
            permissions::pass_through_proxy(&mut reply, revision);
        }
        push(&send_queue, reply, false, permit);
    }

    /// Responds to a progress request if the stream has watchers and all are synced and past their start
    /// revision. Otherwise the request is dropped, as in etcd. The response promises that all events up to
    /// its revision have been sent, which would be false for a watcher that is behind.
    fn progress(&mut self, stream: StreamId, present: Present) {
        let Some(state) = self.streams.get(&stream) else {
            return;
        };
        let complete = |slot: &Slot| self.is_complete(self.watchers.at(*slot));
        if !state.watchers.is_empty() && state.watchers.values().all(complete) {
            if self.push_progress(&state.send_queue, NO_WATCHER, present) {
                for slot in state.watchers.values() {
                    self.watchers.at_mut(*slot).resume_revision = self.next - 1;
                }
            }
        } else {
            cover!("watch_progress_withheld");
        }
    }

    /// Sends the periodic progress notification to each watcher of `stream` that requested it, is synced, and
    /// has received no event since the previous tick.
    pub(crate) fn progress_tick(&mut self, stream: StreamId, present: Present) {
        let Some(state) = self.streams.get(&stream) else {
            return;
        };
        for slot in state.watchers.values() {
            let watcher = self.watchers.at(*slot);
            let is_due = watcher.progress_notify && watcher.quiet && self.is_complete(watcher);
            if is_due && self.push_progress(&state.send_queue, watcher.id, present) {
                self.watchers.at_mut(*slot).resume_revision = self.next - 1;
            }
        }
        for slot in state.watchers.values() {
            self.watchers.at_mut(*slot).quiet = true;
        }
    }

    /// Whether a progress notification at `next - 1` is true for the watcher: every event up to there has
    /// been queued, and that revision is not before the watcher's start. A watcher that has moved here from
    /// another member may also start at `next`, because its client chose that revision only to resume it.
    pub(super) fn is_complete(&self, watcher: &Watcher) -> bool {
        match watcher.place {
            Place::Synced { floor } => {
                floor <= self.next && (watcher.start_revision < self.next || watcher.has_moved)
            }
            Place::Unsynced { .. } | Place::Ended => false,
        }
    }

    /// Queues a progress notification after the events that it covers, and returns whether it did. If the
    /// queue is full it is dropped, as in etcd; clients repeat the request.
    pub(super) fn push_progress(&self, send_queue: &SendQueue, watch_id: i64, present: Present) -> bool {
        if !send_queue.has_capacity() {
            return false;
        }
        let mut queued_upto = self.next - 1;
        // Mutant: a progress notification overtakes events of the revisions that it covers.
        if mutant!("progress-before-events") {
            queued_upto = self.current(present);
        }
        let reply = WatchResponse {
            header: Some(header(self.identity, queued_upto, present.term)),
            watch_id,
            ..WatchResponse::default()
        };
        push(send_queue, reply, false, None);
        true
    }

    /// Returns the newest known revision. The store publishes its revision and fills the ring in separate
    /// steps, so either may be ahead.
    pub(super) fn current(&self, present: Present) -> u64 {
        present.revision.max(self.next - 1)
    }

    /// Adds a watcher to the synced group. It receives no events below revision `floor`.
    pub(super) fn mark_synced(&mut self, slot: Slot, floor: u64) {
        assert!(floor >= self.next, "a synced watcher cannot need revision {floor}");
        let watcher = self.watchers.at_mut(slot);
        debug_assert_eq!(watcher.place, Place::Ended, "a watcher is in two groups");
        watcher.place = Place::Synced { floor };
        self.synced.insert(&watcher.range, slot);
    }

    /// Removes a watcher from its group and marks it as ended.
    pub(super) fn leave_groups(&mut self, slot: Slot) {
        let watcher = self.watchers.at_mut(slot);
        let place = std::mem::replace(&mut watcher.place, Place::Ended);
        match place {
            Place::Synced { .. } => {
                self.synced.remove(&watcher.range, slot);
                self.far_ahead.forget(slot);
            }
            Place::Unsynced { position, rank } => {
                let was_listed = self.unsynced.remove(&(position, slot));
                debug_assert!(was_listed, "an unsynced watcher was missing from its group");
                self.schedule.leave(watcher.stream, slot, rank);
            }
            Place::Ended => {}
        }
    }
}

impl Drop for Hub {
    /// Ends all streams, so that none waits for a response forever.
    fn drop(&mut self) {
        // End the streams in the order of their ids, because a simulated run must not depend on the order of
        // a hash map.
        let mut streams: Vec<_> = self.streams.iter().collect();
        streams.sort_unstable_by_key(|(id, _)| **id);
        for (_, stream) in streams {
            stream.send_queue.end();
        }
    }
}

/// A create request that passed all checks.
struct Admitted {
    range: WatchedRange,
    start_revision: u64,
    filters: Filters,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
}

impl StreamState {
    /// Validates a create request in etcd's order and assigns its id. The error is the cancel reason.
    fn admit(
        &mut self,
        create: WatchCreateRequest,
        denied: Option<String>,
        auth: &Auth,
    ) -> Result<(i64, Admitted), String> {
        let start_revision =
            u64::try_from(create.start_revision).map_err(|_negative| REASON_NEGATIVE_START.to_owned())?;
        if let Some(reason) = denied {
            return Err(reason);
        }
        let range = WatchedRange::from_request(&create.key, &create.range_end)
            .map_err(|EmptyRange| REASON_EMPTY_RANGE.to_owned())?;
        permissions::check(auth, self.actor.as_ref(), &range)?;
        let id = self.assign_id(create.watch_id)?;
        let leaves_out = |filter: FilterType| create.filters.contains(&i32::from(filter));
        let admitted = Admitted {
            range,
            start_revision,
            filters: Filters {
                no_put: leaves_out(FilterType::Noput),
                no_delete: leaves_out(FilterType::Nodelete),
            },
            prev_kv: create.prev_kv,
            fragment: create.fragment,
            progress_notify: create.progress_notify,
        };
        Ok((id, admitted))
    }

    /// Returns the requested id, or the next free one if it is 0. etcd also accepts -1, but responses to that
    /// watcher would be indistinguishable from responses to all watchers, so it is rejected as a duplicate.
    fn assign_id(&mut self, asked: i64) -> Result<i64, String> {
        if asked == 0 {
            return Ok(self.next_free_id());
        }
        if asked == NO_WATCHER || self.watchers.contains_key(&asked) {
            return Err(REASON_DUPLICATE_ID.to_owned());
        }
        Ok(asked)
    }

    fn next_free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }
}

pub(super) fn header(identity: Identity, revision: u64, term: u64) -> ResponseHeader {
    ResponseHeader {
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
        revision: i64::try_from(revision).unwrap_or(i64::MAX),
        raft_term: term,
    }
}

/// Queues a response.
pub(super) fn push(
    send_queue: &SendQueue,
    response: WatchResponse,
    fragment: bool,
    permit: Option<OwnedSemaphorePermit>,
) {
    /// Estimated size of a response's header, ids and bookkeeping, in bytes.
    const OVERHEAD_BYTES: usize = 64;
    let bytes = OVERHEAD_BYTES
        + response.cancel_reason.len()
        + response.events.iter().map(|event| event.len()).sum::<usize>();
    send_queue.push(Queued { response, fragment, bytes, permit });
}
