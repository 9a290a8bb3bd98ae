//! Decides which commit notifications can wait to share the next append.
//!
//! A follower applies an entry only once it learns that the entry is committed. Every append carries the
//! commit index, and a *commit notification* is an append without entries that carries only that.
//!
//! A separate notification costs the leader a send and the follower a wake-up. It is sent immediately if a
//! client of that follower waits for it, as any watcher does, or if no append is likely to follow soon.
//! Otherwise it is delayed, and only the follower's serializable reads notice, by at most
//! [`COMMIT_NOTIFY_DELAY`].

use std::collections::BTreeMap;
use std::time::Duration;

use kelson_storage::command::codec::kinds;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::type_config::{Entry, LogId, TypeConfig};

/// Longest time after an append in which a commit notification waits for the next append. A notification
/// waits only if the last two appends were at most this far apart, which takes about 300 writes per second.
///
/// At 500 puts of 2 KiB per second, this delay and a cheaper wait for openraft's metrics together save 17% of
/// the main threads' CPU time.
pub(super) const COMMIT_NOTIFY_DELAY: Duration = Duration::from_millis(3);

/// The newest read index that each peer was given. Its linearizable reads wait until it knows that commit.
#[derive(Default)]
pub(crate) struct WaitingPeers {
    read_indexes: Mutex<BTreeMap<u64, watch::Sender<Option<u64>>>>,
}

impl WaitingPeers {
    /// Records that the reads of `peer` wait for `read_index`.
    pub(crate) fn reads_at(&self, peer: u64, read_index: Option<LogId>) {
        let index = read_index.map(|id| id.index());
        let raise = |known: &mut Option<u64>| {
            let is_newer = index > *known;
            if is_newer {
                *known = index;
            }
            is_newer
        };
        self.read_indexes.lock().entry(peer).or_default().send_if_modified(raise);
    }

    /// Forgets a removed member.
    pub(crate) fn forget(&self, peer: u64) {
        self.read_indexes.lock().remove(&peer);
    }

    /// Returns the state for a pipeline to `peer` that has sent `first`.
    pub(super) fn follow(&self, peer: u64, first: &AppendEntriesRequest<TypeConfig>) -> WaitingPeer {
        let newest = first.entries.last().map(RaftEntry::log_id).or(first.prev_log_id);
        WaitingPeer {
            peer,
            read_index: self.read_indexes.lock().entry(peer).or_default().subscribe(),
            // An earlier pipeline may have sent a write of this peer in any entry up to the newest.
            write_index: newest.map(|id| id.index()),
            sent_commit: first.leader_commit.map(|id| id.index()),
            last_append: None,
            is_steady: false,
            has_watchers: false,
        }
    }
}

/// What one peer's clients wait for, and what it has been told.
pub(super) struct WaitingPeer {
    peer: u64,
    /// The index whose commit the peer's linearizable reads wait for, if it has had any.
    read_index: watch::Receiver<Option<u64>>,
    /// The index whose commit the peer's writes wait for: the newest entry that was sent with one of its
    /// commands.
    write_index: Option<u64>,
    /// The newest commit index that was sent to the peer.
    sent_commit: Option<u64>,
    last_append: Option<Instant>,
    /// Whether the last two appends were close together.
    is_steady: bool,
    /// Whether the peer had watchers at its newest response.
    has_watchers: bool,
}

impl WaitingPeer {
    /// Records that `entries` are about to be sent.
    pub(super) fn appends(&mut self, entries: &[Entry], now: Instant) {
        // Blank and membership entries name no origin, so any member may wait for them.
        let is_awaited = |entry: &&Entry| match &entry.payload {
            EntryPayload::Normal(batch) => kinds(&batch.proposals()).any(|(id, _)| id.origin == self.peer),
            _ => true,
        };
        if let Some(entry) = entries.iter().rfind(is_awaited) {
            self.write_index = Some(entry.index());
        }
        let before = self.last_append.replace(now);
        self.is_steady = before.is_some_and(|before| now - before <= COMMIT_NOTIFY_DELAY);
    }

    /// Records that commit index `index` was sent.
    pub(super) fn sends_commit(&mut self, index: Option<u64>) {
        self.sent_commit = self.sent_commit.max(index);
    }

    /// Records what the peer's response to an append says about its watchers.
    pub(super) fn responded(&mut self, has_watchers: bool) {
        self.has_watchers = has_watchers;
    }

    /// Whether the load and the peer's watchers allow any notification to wait.
    pub(super) fn allows_delays(&self) -> bool {
        self.is_steady && !self.has_watchers
    }

    /// Whether a notification may wait for the next append.
    pub(super) fn can_wait(&self) -> bool {
        self.allows_delays()
            && !is_unsent(self.write_index, self.sent_commit)
            && !is_unsent(*self.read_index.borrow(), self.sent_commit)
    }

    /// Resolves when a read waits for a commit that was not sent.
    pub(super) async fn read_waits(&mut self) {
        let sent_commit = self.sent_commit;
        // An error means that the peer was removed.
        let _ = self.read_index.wait_for(|index| is_unsent(*index, sent_commit)).await;
    }
}

/// Whether a client waits for the commit of the index `awaited`, and the peer has not been sent that commit.
fn is_unsent(awaited: Option<u64>, sent_commit: Option<u64>) -> bool {
    match (awaited, sent_commit) {
        (None, _) => false,
        (Some(_), None) => true,
        (Some(awaited), Some(sent)) => sent < awaited,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kelson_storage::command::codec::encode_batch;
    use kelson_storage::command::{Command, CommandId, Proposal};

    use super::*;
    use crate::type_config::{Batch, Vote};

    const PEER: u64 = 2;

    fn entry(index: u64, origin: u64) -> Entry {
        let proposal = Proposal {
            id: CommandId { origin, session: 1, seq: index },
            low: 1,
            command: Command::Compact { revision: 1 },
        };
        let batch = Batch::of([encode_batch(&[proposal])].iter());
        Entry::new(LogId::new_term_index(1, index), EntryPayload::Normal(batch))
    }

    #[tokio::test(start_paused = true)]
    async fn a_notification_waits_only_if_no_client_does_and_an_append_is_likely() {
        let (peers, now) = (WaitingPeers::default(), Instant::now());
        let first = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: vec![entry(0, 1)],
            leader_commit: None,
        };
        let mut peer = peers.follow(PEER, &first);
        peer.appends(&[entry(1, 1)], now);
        peer.appends(&[entry(2, 1)], now);
        assert!(!peer.can_wait(), "its clients may wait for what was sent before");
        peer.sends_commit(Some(1));
        assert!(peer.can_wait());

        peer.appends(&[entry(3, PEER), entry(4, 1)], now);
        assert!(!peer.can_wait());
        peer.sends_commit(Some(3));
        assert!(peer.can_wait() && peer.read_waits().now_or_never().is_none());

        peers.reads_at(PEER, Some(LogId::new_term_index(1, 4)));
        assert!(!peer.can_wait() && peer.read_waits().now_or_never().is_some());
        peer.sends_commit(Some(4));
        assert!(peer.can_wait());

        for has_watchers in [true, false] {
            peer.responded(has_watchers);
            assert_eq!(peer.can_wait(), !has_watchers);
        }

        peer.appends(&[entry(5, 1)], now + 2 * COMMIT_NOTIFY_DELAY);
        assert!(!peer.can_wait(), "the next append may be far off");
    }
}
