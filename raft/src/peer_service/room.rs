//! Passes appends to openraft no faster than the disk has room for their entries, which [`crate::space::intake`] decides.

use openraft::entry::RaftEntry;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::{Mutex, watch};

use super::PeerService;
use crate::codec::payload_bytes;
use crate::metrics::InFlight;
use crate::network::session::BYTES_IN_FLIGHT_MAX;
use crate::type_config::{Entry, TypeConfig, Vote};

/// Size of the parts of an append that does not fit as a whole. A compaction in one part can then free the space for the next.
const PART_BYTES: u64 = 128 * 1024;

type Request = AppendEntriesRequest<TypeConfig>;

/// Keeps the free disk space for the snapshot transfer with this number, until it is dropped.
pub(super) struct Reservation<'a> {
    tight_snapshot: &'a watch::Sender<Option<(u64, Vote)>>,
    transfer: u64,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.tight_snapshot.send_if_modified(|tight| {
            tight
                .take_if(|(transfer, _)| *transfer == self.transfer)
                .is_some()
        });
    }
}

impl PeerService {
    /// If space is tight for a snapshot of `bytes` from the leader of `vote`, releases space and makes that leader's appends wait.
    ///
    /// The leader sent those appends before the snapshot, which supersedes them. They would only compete with it for the disk.
    pub(super) async fn reserve_for_snapshot(
        &self,
        transfer: u64,
        vote: Vote,
        bytes: u64,
    ) -> Reservation<'_> {
        // The budget is in bytes of entries. Those take space in the log too, and a snapshot does not.
        let needed = bytes / 2 + BYTES_IN_FLIGHT_MAX as u64;
        let (is_tight, tight_snapshot) = (!self.intake.allows(needed), &self.tight_snapshot);
        tight_snapshot.send_replace(is_tight.then_some((transfer, vote)));
        let reservation = Reservation {
            tight_snapshot,
            transfer,
        };
        if is_tight {
            self.intake.make_room(needed).await;
        }
        reservation
    }

    /// Waits while a snapshot from the leader of `vote` has a [`Reservation`].
    async fn yield_to_snapshot(&self, vote: Vote) {
        let may_append = |tight: &Option<(u64, Vote)>| tight.is_none_or(|(_, sender)| sender != vote);
        if !may_append(&self.tight_snapshot.borrow()) {
            let _waiting = InFlight::new(&self.context.health.paced_appends);
            drop(self.tight_snapshot.subscribe().wait_for(may_append).await);
        }
    }

    /// Appends the entries of `request`, and waits for disk space first if necessary.
    ///
    /// The appends of one connection share the lock `order`. It is fair, so no append overtakes one that waits.
    pub(super) async fn append_within_room(
        &self,
        mut request: Request,
        order: &Mutex<()>,
    ) -> Result<AppendResult<TypeConfig>, RaftError<TypeConfig>> {
        let turn = order.lock().await;
        let _admitted = loop {
            self.yield_to_snapshot(request.vote).await;
            if let Some(admitted) = self.intake.try_take(bytes_of(&request)) {
                break admitted;
            }
            let _waiting = InFlight::new(&self.context.health.paced_appends);
            let Some(part) = take_first_part(&mut request) else {
                break self.intake.take(bytes_of(&request)).await;
            };
            let _admitted = self.intake.take(bytes_of(&part)).await;
            if let Err(refusal) = self.raft.append_entries(part).await? {
                return Ok(Err(refusal));
            }
        };
        drop(turn);
        self.raft.append_entries(request).await
    }
}

fn entry_bytes(entry: &Entry) -> u64 {
    payload_bytes(entry).len() as u64
}

fn bytes_of(request: &Request) -> u64 {
    request.entries.iter().map(entry_bytes).sum()
}

/// Splits `request` into two appends that the leader could have sent, and returns the first. Returns `None` if one part holds all
/// entries. A part has at least one entry.
fn take_first_part(request: &mut Request) -> Option<Request> {
    let mut bytes = 0;
    let fitting = request.entries.iter().position(|entry| {
        bytes += entry_bytes(entry);
        bytes > PART_BYTES
    });
    let count = Some(fitting?.max(1)).filter(|count| *count < request.entries.len())?;
    let entries: Vec<Entry> = request.entries.drain(..count).collect();
    let last = entries.last().map(RaftEntry::log_id);
    Some(Request {
        vote: request.vote,
        prev_log_id: std::mem::replace(&mut request.prev_log_id, last),
        entries,
        leader_commit: request.leader_commit,
    })
}
