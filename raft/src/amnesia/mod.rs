//! Detection of a member that has lost durable state: a wiped data directory, or one restored from an old
//! copy.
//!
//! Raft assumes that a member never forgets a vote or an acknowledged entry. A member that forgets them can
//! form a quorum with a lagging member, and elect a leader that lacks committed entries. The member cannot
//! notice such a loss by itself, so its peers keep records about it.
//!
//! # Terms
//!
//! * An *incarnation* is one process lifetime of a member. It has a number, a random nonce, and the member's
//!   progress at startup.
//! * *Progress* is the greater of the last log position and `(current term, 0)`. Progress never decreases,
//!   because an entry is only truncated in a later term.
//! * A *sighting* is the newest incarnation of a peer that this member knows, with the progress that the peer
//!   has reported.
//! * An *informant* is a peer whose sighting of a member proves that the member has lost state. Such a
//!   sighting *contradicts* the member.
//! * The *history id* is a random number that names a cluster's lineage. A restore replaces it.
//!
//! # Example: a member returns with an empty disk
//!
//! Member 1 commits entry 9 together with member 2, while member 3 lags at entry 5. If member 2 now loses its
//! disk and votes for member 3, those two are a quorum without entry 9, and an acknowledged write is lost.
//!
//! 1. While all is well, member 2 reports its incarnation (number 1, with a random nonce) and its progress.
//!    Member 1 saves that as its sighting of member 2, and passes the sighting on to member 3.
//! 2. Member 2 restarts on an empty directory. It is incarnation 1 again, but with another nonce. An empty
//!    member does not vote until a quorum has admitted it.
//! 3. Member 2 connects to member 3. The sighted incarnation is not in member 2's list, so member 3 closes
//!    the connection. This works even if member 1 is down.
//! 4. Member 2 finds the same contradiction in member 3's report. It marks its directory as unusable and
//!    exits, and must be replaced by a new member.
//!
//! After an ordinary restart, member 2 would have listed the sighted incarnation, followed by a new one that
//! starts at entry 9 or later. An old copy of its directory either does not list the sighted incarnation, or
//! starts below entry 9.
//!
//! The test `a_member_returns_with_an_empty_disk` in `tests.rs` runs this example.
//!
//! # How a loss is detected
//!
//! 1. At startup, the member adds a new incarnation to its file (`open.rs`, `file.rs`).
//! 2. Both ends of every peer connection send their incarnations and their sightings in the hello. Each end
//!    checks the two reports against each other (`check.rs`, with the rules in `evidence.rs` and
//!    `history.rs`).
//! 3. `verdict.rs` decides whether the connection is accepted or closed, or whether this member stops. A new
//!    incarnation is also refused while the sighted one still responds (`rival.rs`).
//! 4. On an accepted connection, the sighting of a new incarnation is made durable before any Raft message
//!    passes (`records.rs`).
//! 5. A member that must stop marks its directory first (`refusal.rs`). `stopped.rs` reads that mark at the
//!    next startup.
//!
//! `node/gossip.rs` repeats the exchange every second. That keeps the progress current, and carries sightings
//! to members that have never been connected to each other.
//!
//! Only the progress reveals a copy that was taken while its member ran. The leader notices the loss of any
//! entry that the member has acknowledged to it. The other members know only the progress that they have
//! saved, which can be some seconds old.
//!
//! # The six mechanisms
//!
//! Each of them catches an accident that the other five let through.
//!
//! * **The cluster id,** a hash of the initial members and the token: a new, empty member has a peer URL that
//!   leads to an unrelated cluster, and neither side has a record of the other.
//! * **Incarnations and sightings:** one member returns on an older copy of its own disk. All of its ids are
//!   right, but it has forgotten votes and entries.
//! * **The history id:** a cluster is restored under its old ids, and a forgotten member of the former
//!   cluster still runs or returns.
//! * **The term that a restored member skips to:** the member with the newest copy starts last. It has no
//!   history id yet, and could win an election against writes that were acknowledged after the restore.
//! * **The `--restored` token:** all members return on copies of different ages. Without the operator's word,
//!   the older copies look like accidents, and wait.
//! * **The hashes at the boundaries of the archive's segments:** a member on an older disk would continue an
//!   archive that a newer history has written. The archive is not a peer, so no other check covers it.
//!
//! # When a member may take part in Raft
//!
//! * A member that starts empty, or was restored, waits until it is *admitted*: until it forms a quorum with
//!   peers that do not contradict it. Peers do not record the member before that, so a start on a wrong
//!   directory does not lock out the real directory.
//! * Any other member first waits for responses from its peers, for at most an election timeout. The code
//!   calls that *hearing* them. The wait lets a member with outdated records learn that a quorum has
//!   continued without it, before it can depose that quorum's leader.
//!
//! `restore.rs` covers the restore of all members from copies, and `docs/reference/guarantees.md` lists the
//! losses that no peer can detect.

mod check;
mod evidence;
mod file;
mod history;
mod open;
mod records;
mod refusal;
pub(crate) mod restore;
mod rival;
pub(crate) mod stopped;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use kelson_proto::peer::{self, HistoryReport};
use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;
use kelson_storage::history_id::HistoryId;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::evidence::{NO_PROGRESS, progress_message};
use self::file::IncarnationFile;
use self::records::Records;
pub(crate) use self::rival::RollCall;
use crate::runtime::executor::Executor;
use crate::runtime::fault::FaultSignal;

/// What the guard reads of the applied state.
pub(crate) trait AppliedState: Send + Sync {
    /// Whether the state holds the name of member `id`. This covers a peer that last ran release 0.1.0, of
    /// which there is no sighting.
    fn has_published(&self, id: u64) -> bool;
    /// Whether member `id` was removed. Its sighting can be dropped, because a removed id is refused anyway.
    fn is_removed(&self, id: u64) -> bool;
    fn history_id(&self) -> Option<HistoryId>;
    /// Returns the term of the newest applied entry.
    fn applied_term(&self) -> Option<u64>;
}

impl AppliedState for StoreReader {
    fn has_published(&self, id: u64) -> bool {
        self.is_published(id)
    }

    fn is_removed(&self, id: u64) -> bool {
        Self::is_removed(self, id)
    }

    fn history_id(&self) -> Option<HistoryId> {
        Self::history_id(self)
    }

    fn applied_term(&self) -> Option<u64> {
        self.applied().map(|at| at.term)
    }
}

/// The reports that two members have exchanged on a connection.
#[derive(Clone, Copy)]
pub(crate) struct Exchange<'r> {
    pub(crate) peer: u64,
    /// The peer's incarnations and sightings.
    pub(crate) report: &'r peer::IncarnationReport,
    /// The peer's history id and quorum.
    pub(crate) theirs: HistoryReport,
    /// This member's history id and quorum, as reported to the peer.
    pub(crate) own: HistoryReport,
    /// When the connection or the request began.
    pub(crate) since: Instant,
    /// Whether the peer has sent its reports in response to this member's.
    pub(crate) is_response: bool,
}

/// What [`AmnesiaGuard::open`] needs.
pub(crate) struct GuardParts {
    pub(crate) id: u64,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) data_dir: PathBuf,
    /// Number of this incarnation, already durable in the WAL.
    pub(crate) incarnation: u64,
    /// Returns this member's durable progress.
    pub(crate) progress: Box<dyn Fn() -> LogPosition + Send + Sync>,
    /// The end of the log, if this member was restored and has not voted since.
    pub(crate) restored: Option<LogPosition>,
    /// Where the raise of the revision has moved the log, if the log has not grown since.
    pub(crate) raised: Option<LogPosition>,
    /// The term of the copy's vote, if this start has found the directory restored. The number before
    /// `incarnation` is then unused.
    pub(crate) term_before_restore: Option<u64>,
    pub(crate) store: Box<dyn AppliedState>,
    /// Whether this member was added to a running cluster.
    pub(crate) joined: bool,
    /// Whether this member was started with `--force-new-cluster`. A refusal of its directory is then
    /// cleared, because the new cluster has no peer that relies on the lost state.
    pub(crate) is_forced: bool,
    pub(crate) executor: Executor,
    pub(crate) fault: FaultSignal,
}

/// This member's records, and the checks of every peer connection against them.
pub(crate) struct AmnesiaGuard {
    parts: GuardParts,
    /// This member's incarnations, oldest first. The last one is the running process.
    incarnations: Vec<peer::Incarnation>,
    /// Whether this process started on an empty directory, as an initial member of a new cluster.
    is_bootstrapping: bool,
    /// Whether this is the first run on data from a snapshot or from etcd.
    is_imported: bool,
    records: Mutex<Records>,
    /// The version of the records that is durable.
    saved: Arc<AtomicU64>,
    /// Held by a write until it completes, even if its caller is cancelled.
    writing: Arc<tokio::sync::Mutex<()>>,
    /// Wakes [`Self::run`] when a peer has contradicted this member.
    refused: Notify,
    /// Whether this member is admitted: it started with intact data, or a quorum has confirmed that it has no
    /// record against this member.
    admitted: watch::Sender<bool>,
    /// Whether the wait for the peers' responses at startup is over. It is true from the start on a member
    /// that waits for admission instead.
    has_heard: watch::Sender<bool>,
    /// The peers that were tried, and whether each has responded without contradicting this member.
    contacts: watch::Sender<BTreeMap<u64, bool>>,
    roll_call: OnceLock<Box<dyn RollCall>>,
}

impl AmnesiaGuard {
    /// Whether this member has never voted nor accepted an entry from a leader.
    pub(crate) fn is_empty(&self) -> bool {
        (self.parts.progress)() == NO_PROGRESS
    }

    /// Whether this member is admitted, so that it does not have to wait for the consent of a quorum.
    pub(crate) fn is_admitted(&self) -> bool {
        *self.admitted.borrow()
    }

    /// Whether the wait at startup, in which the peers can contradict this member, is over.
    pub(crate) fn has_heard(&self) -> bool {
        *self.has_heard.borrow()
    }

    /// Resolves once [`Self::has_heard`] holds, which takes at most an election timeout.
    pub(crate) async fn heard(&self) {
        // The sender is a field of `self`, so the channel stays open.
        drop(self.has_heard.subscribe().wait_for(|has_heard| *has_heard).await);
    }

    /// Resolves once this member may take part in Raft.
    pub(crate) fn admitted(&self) -> impl Future<Output = ()> + Send + use<> {
        let conditions = [self.admitted.subscribe(), self.has_heard.subscribe()];
        async move {
            for mut condition in conditions {
                if condition.wait_for(|holds| *holds).await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        }
    }

    /// Lets this member take part in Raft, unless a peer has contradicted it.
    pub(crate) fn admit(&self) {
        if self.records.lock().refusal.is_empty() {
            self.admitted.send_replace(true);
            self.has_heard.send_replace(true);
        }
    }

    /// Returns a receiver of the peers that were tried, and whether each has responded without contradicting
    /// this member.
    pub(crate) fn contacts(&self) -> watch::Receiver<BTreeMap<u64, bool>> {
        self.contacts.subscribe()
    }

    /// Records a failed attempt to reach `peer`.
    pub(crate) fn unreachable(&self, peer: u64) {
        self.records.lock().logs.remove(&peer);
        self.contacts.send_modify(|contacts| {
            contacts.entry(peer).or_default();
        });
    }

    /// Returns a connected one of `voters` that was restored from a newer copy than this member.
    ///
    /// This member must leave the election to that voter. If this member won, the voter would have committed
    /// entries that its leader lacks, and would stop. The question only arises while this member's log, which
    /// ends at `last_log`, has not grown since the restore. A raised copy does not wait for one that is not
    /// raised, because that one cannot win its vote.
    pub(crate) fn newer_copy(
        &self,
        last_log: LogPosition,
        mut voters: impl Iterator<Item = u64>,
    ) -> Option<u64> {
        let own = self.parts.copy_end().filter(|copy| *copy >= last_log)?;
        let records = self.records.lock();
        voters.find(|voter| records.logs.get(voter) > Some(&own))
    }

    /// Whether `peer` is known to have taken part in the cluster.
    pub(crate) fn has_run(&self, peer: u64) -> bool {
        self.records.lock().sightings.of(peer).is_some() || self.parts.store.has_published(peer)
    }

    /// Records the peer URLs of the other members. They are durable before the next connection is used.
    pub(crate) fn set_peer_urls(&self, urls: Vec<String>) {
        let mut records = self.records.lock();
        if records.peer_urls != urls {
            records.peer_urls = urls;
            records.version += 1;
            records.required = records.version;
        }
    }

    /// Drops the records of a removed member.
    pub(crate) fn forget(&self, peer: u64) {
        self.contacts.send_if_modified(|contacts| contacts.remove(&peer).is_some());
        let mut records = self.records.lock();
        records.logged.remove(&peer);
        records.copies.remove(&peer);
        records.sighted_at.remove(&peer);
        records.logs.remove(&peer);
        records.version += u64::from(records.sightings.forget(peer));
    }

    /// Returns this member's side of an exchange with `peer`.
    pub(crate) fn report_for(&self, peer: u64) -> peer::IncarnationReport {
        let own = self.own_report();
        let mut sightings = self.records.lock().sightings.to_vec();
        // Until this member has heard its peers, its records may be from before a restore. Passing them on
        // could make the members of a quorum refuse each other, so the peer gets only the sighting of itself.
        sightings.retain(|seen| seen.member == peer || self.has_heard());
        peer::IncarnationReport {
            own: self.incarnations.clone(),
            sightings,
            receiver_published: self.parts.store.has_published(peer),
            ..own
        }
    }

    /// Returns the part of a report that describes this member's present state.
    fn own_report(&self) -> peer::IncarnationReport {
        peer::IncarnationReport {
            progress: progress_message((self.parts.progress)()),
            admitted: self.is_admitted(),
            raised: self.parts.raised.and_then(progress_message),
            ..peer::IncarnationReport::default()
        }
    }
}

impl GuardParts {
    /// Returns the log position with which a restored member enters its first election.
    fn copy_end(&self) -> Option<LogPosition> {
        self.raised.or(self.restored)
    }

    fn file(&self) -> IncarnationFile {
        IncarnationFile::of(self.disk.clone(), &self.data_dir)
    }

    fn unusable(&self, what: String) -> Fault {
        Fault::Unusable { path: self.data_dir.join("member"), what }
    }
}
