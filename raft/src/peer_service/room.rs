//! Passes appends to openraft no faster than the disk has room for their entries, which [`crate::space::intake`] decides.

use openraft::entry::RaftEntry;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::Mutex;

use super::PeerService;
use crate::codec::payload_bytes;
use crate::metrics::InFlight;
use crate::type_config::{Entry, TypeConfig};

/// Size of the parts of an append that does not fit as a whole. A compaction in one part can then free the space for the next.
const PART_BYTES: u64 = 128 * 1024;

type Request = AppendEntriesRequest<TypeConfig>;

impl PeerService {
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
