//! Detection of a member that has lost durable state: a wiped data directory, or one restored from an old
//! copy.
//!
//! Raft assumes that a member never forgets a vote or an acknowledged entry. One that does can form a quorum
//! with a lagging member and elect a leader without the committed entries. Only its peers can know, so they
//! keep records:
//!
//! * Each process lifetime of a member is an *incarnation*, with a number, a random nonce and the member's
//!   durable *progress* at startup. Progress is the greater of the last log position and `(current term, 0)`.
//!   It never decreases, because an entry is only truncated in a later term.
//! * A *sighting* is the newest incarnation of a peer that is known here, with the progress that it has
//!   reported.
//! * Both ends of every peer connection exchange their history and their sightings in the hello, check them
//!   (`evidence.rs`), and make a new incarnation durable (`file.rs`) before any Raft message passes.
//!   `node/gossip.rs` repeats the exchange every second, so that progress stays current and sightings reach
//!   members that never met.
//! * A member that starts empty takes no part in Raft until it is *admitted*: until it forms a quorum with
//!   peers that have no record of it. It is not recorded before that, so a wrong start does not lock out the
//!   real directory.
//! * Any other member first *hears* its peers, for at most an election timeout. An informant then learns that a quorum has
//!   gone on without it before it can depose that quorum's leader.
//!
//! `verdict.rs` decides which of two members stops, from these records and from their history ids (`history.rs`). That
//! member marks its directory, and `stopped.rs` reads the mark at the next startup. `docs/operations.md` lists what no
//! peer can detect. `restore.rs` covers the restore of all members from copies.

mod evidence;
mod file;
mod history;
pub(crate) mod restore;
pub(crate) mod stopped;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kelson_proto::peer;
use kelson_storage::disk::Disk;
use kelson_storage::error::Fault;
use kelson_storage::history_id::HistoryId;
use kelson_storage::mutant;
use kelson_storage::revision::LogPosition;
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::evidence::{
    INCARNATIONS_MAX, Merged, NO_PROGRESS, SIGHTINGS_MAX, Sightings, contradicts, is_beyond, is_void, log_of,
    progress_message, progress_of,
};
use self::file::{Content, Extension, IncarnationFile};
pub(crate) use self::verdict::HistoryReport;
use self::verdict::{Cause, Meeting, Side, Verdict, verdict};
use crate::error::{lost_state, replacement_steps};
use crate::runtime::executor::Executor;
use crate::runtime::fault::FaultSignal;

/// Time between two writes of the records while only the peers' progress changes. Each write costs two
/// fsyncs.
const SAVE_EVERY: Duration = Duration::from_secs(5);

/// Time before the start of a connection within which a newer sighting may have overtaken its hello. A member that
/// resumes from a pause reads its open connections before it accepts those that have waited.
const OVERTAKEN_WITHIN: Duration = Duration::from_secs(1);

/// What an informant has found about a directory that has data.
const OLD_COPY: &str = "this data directory is older than that run: it is an old copy, or lost writes after an fsync (to \
                        restore all members from copies, see docs/recovery.md)";
const RECREATED: &str = "this data directory is older than that run, or was recreated: its cluster was bootstrapped empty (to \
    keep it nevertheless, stop that member, and start with --restored=TOKEN)";

/// What the guard reads of the applied state.
pub(crate) trait AppliedState: Send + Sync {
    /// Whether the state holds the name of member `id`. This covers a peer that last ran release 0.1.0, of which there is
    /// no sighting.
    fn has_published(&self, id: u64) -> bool;
    /// Whether member `id` was removed. Its sighting is dropped, since its id is refused anyway.
    fn is_removed(&self, id: u64) -> bool;
    fn history_id(&self) -> Option<HistoryId>;
    /// Returns the term of the newest applied entry.
    fn applied_term(&self) -> Option<u64>;
}

impl AppliedState for StoreReader {
    fn has_published(&self, id: u64) -> bool {
        (self.members().iter()).any(|member| member.id == id && !member.name.is_empty())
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
    /// The peer's incarnations; `None` for release 0.1.0.
    pub(crate) report: Option<&'r peer::IncarnationReport>,
    /// The peer's history; `None` for a release before 0.4.0.
    pub(crate) theirs: Option<HistoryReport>,
    /// This member's history, as the peer is told.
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
    /// The term of the copy's vote, if this start has found the directory restored. The number before `incarnation` is
    /// then unused.
    pub(crate) term_before_restore: Option<u64>,
    pub(crate) store: Box<dyn AppliedState>,
    /// Whether this member was added to a running cluster.
    pub(crate) joined: bool,
    /// Whether this member starts a new cluster. The mark of a refused directory is then cleared, because there is no peer
    /// that its loss could mislead.
    pub(crate) is_forced: bool,
    pub(crate) executor: Executor,
    pub(crate) fault: FaultSignal,
}

/// This member's records, and the checks of every peer connection against them.
pub(crate) struct AmnesiaGuard {
    parts: GuardParts,
    incarnations: Vec<peer::Incarnation>,
    /// Whether this run began on the empty directory of a founding member.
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
    admitted: watch::Sender<bool>,
    /// Whether this member has heard its peers, or does that on its way to admission.
    has_heard: watch::Sender<bool>,
    /// The peers that were tried, and whether each has responded without contradicting this member.
    contacts: watch::Sender<BTreeMap<u64, bool>>,
}

/// What a refusal leaves in the directory.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Mark {
    /// Nothing: the member can run again once the other cluster is stopped.
    #[default]
    None,
    /// That the directory is an old copy, which startup may resume or set aside.
    OldCopy,
    /// That the directory must not be used.
    Unusable,
}

#[derive(Default)]
struct Records {
    sightings: Sightings,
    /// Why this directory must not be used; empty while no peer has contradicted it.
    refusal: String,
    /// What the refusal leaves in the directory.
    mark: Mark,
    /// The newest known peer URLs of the other members.
    peer_urls: Vec<String>,
    /// By peer: the nonce of the last incarnation whose loss of state was logged.
    logged: BTreeMap<u64, u64>,
    /// By peer: when this process learned of the incarnation in its sighting.
    sighted_at: BTreeMap<u64, Instant>,
    /// By connected peer: a position that its log has reached. It is kept only on a restored member.
    logs: BTreeMap<u64, LogPosition>,
    /// Counts changes.
    version: u64,
    /// The version that must be durable before a connection is used: that of the last new incarnation.
    required: u64,
}

impl AmnesiaGuard {
    /// Reads the records and adds this incarnation durably. It blocks.
    ///
    /// # Errors
    /// The file cannot be read or written, or an earlier incarnation marked the directory as unusable.
    pub(crate) fn open(parts: GuardParts) -> Result<Self, Fault> {
        let file = parts.file();
        let (mut content, mut extension) = file.read()?;
        if parts.is_forced && !content.was_empty {
            extension.is_old_copy = false;
            content.refusal.clear();
        }
        content
            .sightings
            .retain(|seen| !parts.store.is_removed(seen.member));
        if !content.refusal.is_empty() {
            return Err(parts.unusable(content.refusal));
        }
        let progress = (parts.progress)();
        // The term of a restore must not hide from an informant that the copy lacks entries.
        let start = parts
            .restored
            .filter(|_| content.own.is_empty())
            .unwrap_or(progress);
        let is_admitted = progress > NO_PROGRESS && parts.restored.is_none();
        // If the WAL alone was replaced, the peers' sightings contradict what remains.
        content.own.retain(|own| own.number < parts.incarnation);
        content
            .own
            .drain(..content.own.len().saturating_sub(INCARNATIONS_MAX - 1));
        if let Some(term) = parts.term_before_restore {
            // Peers may have seen that vote, which is beyond the log on a leader that has handed over.
            content.own.push(peer::Incarnation {
                number: parts.incarnation - 1,
                nonce: parts.executor.random(),
                start: progress_message(start.max(LogPosition { term, index: 0 })),
            });
        }
        content.own.push(peer::Incarnation {
            number: parts.incarnation,
            nonce: parts.executor.random(),
            start: progress_message(start),
        });
        let mut records = Records {
            peer_urls: extension.peer_urls.clone(),
            ..Records::default()
        };
        file.write((content.clone(), extension))?;
        for sighting in content.sightings {
            records.sightings.merge(sighting);
        }
        Ok(Self {
            is_bootstrapping: progress == NO_PROGRESS && !parts.joined,
            is_imported: progress > NO_PROGRESS && parts.incarnation == 1,
            has_heard: watch::Sender::new(!is_admitted),
            parts,
            incarnations: content.own,
            records: Mutex::new(records),
            saved: Arc::default(),
            writing: Arc::default(),
            refused: Notify::new(),
            admitted: watch::Sender::new(is_admitted || mutant!("M48")),
            contacts: watch::Sender::default(),
        })
    }

    /// Whether this member has never voted nor accepted an entry from a leader.
    pub(crate) fn is_empty(&self) -> bool {
        (self.parts.progress)() == NO_PROGRESS
    }

    /// Whether this member needs no quorum's consent to take part in Raft.
    pub(crate) fn is_admitted(&self) -> bool {
        *self.admitted.borrow()
    }

    /// Whether this member has given its peers the time to contradict it.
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

    /// Returns one of `voters` that is connected and has a newer log, if this member was restored and its log still ends at
    /// `last_log` as in the copy. This member then leaves the election to that peer, which would stop if it lost.
    pub(crate) fn newer_copy(
        &self,
        last_log: LogPosition,
        mut voters: impl Iterator<Item = u64>,
    ) -> Option<u64> {
        let own = self.parts.restored.filter(|copy| *copy >= last_log)?;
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
        self.contacts
            .send_if_modified(|contacts| contacts.remove(&peer).is_some());
        let mut records = self.records.lock();
        records.logged.remove(&peer);
        records.sighted_at.remove(&peer);
        records.logs.remove(&peer);
        records.version += u64::from(records.sightings.forget(peer));
    }

    /// Returns this member's side of an exchange with `peer`.
    pub(crate) fn report_for(&self, peer: u64) -> peer::IncarnationReport {
        let own = self.own_report();
        let mut sightings = self.records.lock().sightings.to_vec();
        // An informant that is about to stop must not turn the members of a quorum against each other.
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
            ..peer::IncarnationReport::default()
        }
    }

    /// Checks the peer and this member against each other's records, and records the peer durably.
    ///
    /// # Errors
    /// The reason why the two must not exchange Raft messages. If this member is the cause, it is stopping.
    pub(crate) async fn check_peer(&self, exchange: Exchange<'_>) -> Result<(), String> {
        let peer = exchange.peer;
        // M48: the records are kept and never checked.
        if !mutant!("M48") {
            self.check(exchange)?;
            exchange.report.inspect(|report| self.record(peer, report));
        }
        let required = {
            let records = self.records.lock();
            if !records.refusal.is_empty() {
                return Err(records.refusal.clone());
            }
            records.required
        };
        self.save(required, Some).await?;
        self.contacts.send_if_modified(|contacts| {
            let has_room = contacts.len() < SIGHTINGS_MAX || contacts.contains_key(&peer);
            has_room && contacts.insert(peer, true) != Some(true)
        });
        Ok(())
    }

    /// Like [`Self::check_peer`], on a connection that has passed it. It waits at most `patience` for the disk, so that a
    /// member whose disk hangs can still tell its peers.
    pub(crate) async fn check_peer_again(
        &self,
        exchange: Exchange<'_>,
        patience: Duration,
    ) -> Result<(), String> {
        let meeting = tokio::time::timeout(patience, self.check_peer(exchange));
        meeting.await.unwrap_or(Ok(()))
    }

    /// Reaches the verdict on `exchange`, and acts on it.
    fn check(&self, exchange: Exchange<'_>) -> Result<(), String> {
        let Exchange {
            peer, report, own, ..
        } = exchange;
        if report.is_some_and(|report| {
            !(1..=INCARNATIONS_MAX).contains(&report.own.len()) || report.sightings.len() > SIGHTINGS_MAX
        }) {
            return Err(format!("the incarnation report of member {peer:x} is malformed"));
        }
        let theirs = exchange.theirs.unwrap_or_default();
        // An informant with a history id takes a restored member for one of another history, whatever its term.
        let restore_voids_records =
            |informant: HistoryReport, other: HistoryReport| [0, other.id].contains(&informant.id);
        let is_outdated =
            report.filter(|report| self.contradicts(peer, report, restore_voids_records(own, theirs)));
        let differs = self.differs_from(peer, exchange.theirs, report);
        if !differs && is_outdated.is_some_and(|report| self.may_be_delayed(peer, report, exchange.since)) {
            kelson_storage::cover!("delayed_report_refused");
            return Err(format!("this report of member {peer:x} is older than another"));
        }
        // The memory of a reverted process says nothing about its present quorum.
        if report.is_some_and(|report| self.is_reverted(report)) {
            return Err(self.stop(peer));
        }
        let meeting = Meeting {
            own: Side {
                history: own,
                is_known: report.is_some_and(|report| {
                    report.receiver_published
                        || report.sightings.iter().any(|seen| seen.member == self.parts.id)
                }),
                is_contradicted: report.is_some_and(|report| {
                    self.is_contradicted_by(report, restore_voids_records(theirs, own))
                }),
            },
            peer: Side {
                history: theirs,
                is_known: self.has_run(peer),
                is_contradicted: is_outdated.is_some(),
            },
            differs,
            is_empty: self.is_empty(),
            is_restored: self.is_restored(),
            is_response: exchange.is_response,
        };
        Err(match verdict(&meeting) {
            Verdict::Accept => return Ok(()),
            Verdict::CloseForeign if exchange.theirs.is_none() => {
                format!(
                    "member {peer:x} runs a release that has no history id, and has never met this member"
                )
            }
            Verdict::CloseForeign => {
                format!("member {peer:x} is of another history: one of the two was restored or recreated")
            }
            Verdict::CloseOutdated => self.log_lost_state(peer, report),
            Verdict::IgnoreInformant => {
                format!("member {peer:x} is from before a restore, and has no quorum")
            }
            Verdict::Stop(Cause::LostState) => self.stop(peer),
            Verdict::Stop(Cause::Recreated) => self.stop_for_loss(peer, RECREATED, Mark::Unusable),
            Verdict::Stop(Cause::OtherHistory) => self.stop_for_quorum(peer, own.has_quorum),
        })
    }

    /// Whether this member's records prove that the sender of `report` has lost state. `restore_voids_records` says that a restore
    /// voids them.
    fn contradicts(&self, peer: u64, report: &peer::IncarnationReport, restore_voids_records: bool) -> bool {
        let sighting = self.records.lock().sightings.of(peer).copied();
        sighting.is_some_and(|seen| {
            !(restore_voids_records && is_void(&seen, report)) && contradicts(&report.own, &seen)
        }) || progress_of(report.progress) == NO_PROGRESS && self.parts.store.has_published(peer)
    }

    /// Logs that `peer` has lost state, once for each of its runs, and returns the refusal.
    fn log_lost_state(&self, peer: u64, report: Option<&peer::IncarnationReport>) -> String {
        let nonce = report
            .and_then(|report| report.own.last())
            .map_or(0, |running| running.nonce);
        if self.records.lock().logged.insert(peer, nonce) != Some(nonce) {
            kelson_storage::cover!("peer_accused");
            tracing::error!(
                remote_peer_id = format!("{peer:x}"),
                "the log of a remote peer went back: it runs on an empty or outdated data directory, and is refused"
            );
        }
        format!(
            "member {peer:x} has already been bootstrapped, and runs on an empty or outdated data directory"
        )
    }

    /// Whether an intact `peer` can have sent `report` before the sighting that contradicts it. A member that has lost
    /// state stops on this member's report either way, so this only decides whether it is accused here too.
    fn may_be_delayed(&self, peer: u64, report: &peer::IncarnationReport, since: Instant) -> bool {
        let records = self.records.lock();
        let (Some(running), Some(sighting)) = (report.own.last(), records.sightings.of(peer)) else {
            return false;
        };
        let is_recent = |at: &Instant| *at + OVERTAKEN_WITHIN >= since;
        let is_overtaken =
            running.number < sighting.number && records.sighted_at.get(&peer).is_some_and(is_recent);
        is_overtaken || (running.number, running.nonce) == (sighting.number, sighting.nonce)
    }

    /// The counterpart of [`Self::contradicts`], for the records in `report`.
    fn is_contradicted_by(&self, report: &peer::IncarnationReport, restore_voids_records: bool) -> bool {
        // A member publishes its name through a leader, whose term it has saved before.
        let is_wiped = report.receiver_published && self.is_empty();
        let own = self.own_report();
        let mut seen = report
            .sightings
            .iter()
            .filter(|seen| seen.member == self.parts.id);
        is_wiped
            || seen.any(|seen| {
                !(restore_voids_records && is_void(seen, &own)) && contradicts(&self.incarnations, seen)
            })
    }

    /// Whether `report` proves that this process was reverted together with its memory.
    fn is_reverted(&self, report: &peer::IncarnationReport) -> bool {
        let progress = (self.parts.progress)();
        (report.sightings.iter())
            .any(|seen| seen.member == self.parts.id && is_beyond(&self.incarnations, progress, seen))
    }

    fn record(&self, peer: u64, report: &peer::IncarnationReport) {
        let running = report.own.last().filter(|_| report.admitted);
        let direct = running.map(|running| peer::Sighting {
            member: peer,
            number: running.number,
            nonce: running.nonce,
            progress: report.progress,
        });
        // Until it has heard them, an informant keeps its own evidence about the others.
        let indirect = report.sightings.iter().filter(|seen| {
            self.has_heard()
                && ![self.parts.id, peer].contains(&seen.member)
                && !self.parts.store.is_removed(seen.member)
        });
        let mut records = self.records.lock();
        if self.parts.restored.is_some() && records.logs.len() < SIGHTINGS_MAX {
            let log = records.logs.entry(peer).or_default();
            *log = log_of(report).max(*log);
        }
        for sighting in direct.into_iter().chain(indirect.copied()) {
            let merged = records.sightings.merge(sighting);
            records.version += u64::from(merged != Merged::Nothing);
            if merged == Merged::Incarnation {
                records.required = records.version;
                records.sighted_at.insert(sighting.member, Instant::now());
            }
        }
    }

    /// Refuses all further connections and has [`Self::run`] stop this member, because `informant` has shown
    /// that it lost state. Returns the reason.
    pub(crate) fn stop(&self, informant: u64) -> String {
        if self.is_empty() {
            return self.stop_for_loss(informant, "this data directory was empty", Mark::Unusable);
        }
        // Setting a restored directory aside would undo the restore.
        let mark = if self.is_restored() {
            Mark::Unusable
        } else {
            Mark::OldCopy
        };
        self.stop_for_loss(informant, OLD_COPY, mark)
    }

    fn stop_for_loss(&self, informant: u64, finding: &str, mark: Mark) -> String {
        kelson_storage::cover!("lost_state_detected");
        self.refuse(
            mark,
            lost_state(self.parts.id, &format!("member {informant:x}"), finding),
        )
    }

    /// Like [`Self::stop`], because `peer` has a quorum with another history. A member that has a quorum itself leaves no
    /// mark, since either of the two clusters can be the wanted one.
    fn stop_for_quorum(&self, peer: u64, has_quorum: bool) -> String {
        let mark = if has_quorum { Mark::None } else { Mark::Unusable };
        self.refuse(mark, format!(
            "member {peer:x} has another history, and a quorum: the others were restored or have lost writes, or this \
             member was restored while they ran. If this directory is a copy that was restored with theirs, start it \
             with their --restored token. Otherwise keep it if it holds writes that are needed; `kelson snapshot export` \
             reads it. To return to their cluster, {}. To continue from this data instead, stop the \
             others, and start this member {}",
            replacement_steps(self.parts.id),
            if has_quorum { "again" } else { "with --force-new-cluster" }
        ))
    }

    /// Like [`Self::stop`], because `peer`, which leads or has followed a leader, lacks this member's committed entry at `committed`.
    pub(crate) fn stop_ahead(&self, peer: u64, committed: LogPosition) -> String {
        self.refuse(Mark::Unusable, format!(
            "this member has committed the log up to {committed}, and member {peer:x} has another history: the \
             others were restored from older data, or have lost writes. Keep this data directory if it holds writes \
             that are needed; `kelson snapshot export` reads it. To return to the cluster, {}",
            replacement_steps(self.parts.id)
        ))
    }

    fn refuse(&self, mark: Mark, refusal: String) -> String {
        let mut records = self.records.lock();
        if records.refusal.is_empty() {
            (records.refusal, records.mark) = (refusal, mark);
            records.version += 1;
            self.refused.notify_one();
        }
        records.refusal.clone()
    }

    /// Saves the peers' progress periodically, and raises a fault once a peer has contradicted this member.
    pub(crate) async fn run(self: Arc<Self>) {
        while tokio::time::timeout(SAVE_EVERY, self.refused.notified())
            .await
            .is_err()
        {
            let version = self.records.lock().version;
            // A full disk only postpones this write, since the old file stays valid.
            let saving = self.save(version, |fault| match fault {
                Fault::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull => None,
                fault => Some(fault),
            });
            if let Err(error) = saving.await {
                tracing::warn!(error, "cannot save the progress of peers");
            }
        }
        // The directory is marked first, so that a restart cannot take it to a peer that knows less.
        let (refusal, version) = {
            let records = self.records.lock();
            (records.refusal.clone(), records.version)
        };
        if let Err(error) = self.save(version, |_| None).await {
            tracing::error!(error, "cannot mark the data directory as unusable");
        }
        self.parts.fault.raise(self.parts.unusable(refusal));
    }

    /// Writes the records unless `version` is durable already. `fatal` selects the errors that stop the member.
    async fn save(&self, version: u64, fatal: fn(Fault) -> Option<Fault>) -> Result<(), String> {
        let is_saved = || self.saved.load(Ordering::Acquire) >= version;
        if is_saved() {
            return Ok(());
        }
        let writing = self.writing.clone().lock_owned().await;
        if is_saved() {
            return Ok(());
        }
        let (content, version) = self.content();
        let (file, saved, fault) = (self.parts.file(), self.saved.clone(), self.parts.fault.clone());
        let written = self.parts.executor.blocking(move || {
            let _writing = writing;
            if let Err(error) = file.write(content) {
                let text = error.to_string();
                if let Some(error) = fatal(error) {
                    fault.raise(error);
                }
                return Ok(Err(text));
            }
            saved.store(version, Ordering::Release);
            Ok(Ok(()))
        });
        written.await.map_err(|blocked| blocked.to_string())?
    }

    fn content(&self) -> (Content, u64) {
        let records = self.records.lock();
        let is_marked = records.mark != Mark::None;
        let content = peer::IncarnationFile {
            own: self.incarnations.clone(),
            sightings: records.sightings.to_vec(),
            refusal: if is_marked {
                records.refusal.clone()
            } else {
                String::new()
            },
            was_empty: is_marked && self.is_empty(),
        };
        let extension = Extension {
            is_old_copy: records.mark == Mark::OldCopy,
            peer_urls: records.peer_urls.clone(),
        };
        ((content, extension), records.version)
    }
}

impl GuardParts {
    fn file(&self) -> IncarnationFile {
        IncarnationFile::of(self.disk.clone(), &self.data_dir)
    }

    fn unusable(&self, what: String) -> Fault {
        Fault::Unusable {
            path: self.data_dir.join("member"),
            what,
        }
    }
}
