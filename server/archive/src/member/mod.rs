//! [`Archiver`]: one member's part in the archive. It only reads the store and proposes, so a slow, full or
//! absent archive delays no write, compaction or purge.
//!
//! Every member builds the same segments under the same names. `machine/` decides what to do with them, and
//! this file's loop runs its actions, which `work.rs`, `lister.rs` and `base.rs` implement. `thread.rs` gives
//! all that a thread of its own. What a stop cannot upload, `delivery.rs` passes to the next process through
//! the files of `unarchived.rs`.

mod base;
mod delivery;
mod lister;
mod machine;
mod metrics;
#[cfg(test)]
mod tests;
mod thread;
mod unarchived;
mod work;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use kelson_raft::node::Node;
use kelson_raft::runtime::executor::Executor;
use kelson_shared::base::envelope::Recipients;
use kelson_storage::archive::Span;
use kelson_storage::error::Fault;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use self::lister::Lister;
pub use self::machine::SHORT_RETENTION;
use self::machine::{Action, Body, Ending, Machine, Open, Outcome, Proofs, Report, Rules, View};
pub use self::metrics::{ArchiveMetrics, Task};
pub use self::thread::ArchiveThread;
use self::unarchived::Unarchived;
pub use self::work::is_sole_voter;
use super::bucket::Bucket;
use super::name::{self, Content, IdFile};
use super::time;

/// Bytes of segments that wait for the bucket. At 50 changes of Kubernetes per second that lasts for about 75
/// minutes.
const QUEUE_BYTES: usize = 48 * 1024 * 1024;

/// Seconds between two log lines about failures.
const WARNING_SECONDS: u32 = 60;

/// The settings of an [`Archiver`].
pub struct Options {
    pub retention: Duration,
    pub recipients: Recipients,
    /// Whether the archiver may write only into an archive that has unencrypted files already.
    pub needs_precedent: bool,
    /// Whether an archiver without a recipient may write into a timeline whose files are all encrypted.
    pub allows_plaintext: bool,
    /// The cluster ids for which each timeline gets an [`IdFile`].
    pub cluster_ids: Vec<u64>,
    /// Receives the archive's highest revision if this member is the only voter, and the timeline has changes
    /// that it has lost. The receiver must stop the archiver, and raise the revision. Without a receiver, the
    /// archiver only begins another timeline.
    pub lost_revisions: Option<mpsc::Sender<u64>>,
    /// The length of the seconds in which the archiver's timers are given. A simulation shortens it.
    pub second: Duration,
    pub queue_bytes: usize,
}

impl Options {
    pub fn new(retention: Duration, recipients: Recipients) -> Self {
        Self {
            retention,
            recipients,
            needs_precedent: false,
            allows_plaintext: false,
            cluster_ids: Vec::new(),
            lost_revisions: None,
            second: Duration::from_secs(1),
            queue_bytes: QUEUE_BYTES,
        }
    }
}

/// What an archiver leaves for the member's next process.
pub(crate) struct Memory {
    /// The archive that this process uses.
    pub url: String,
    /// What the last process has left.
    pub saved: Vec<u8>,
    /// Replaces that. It may block.
    pub save: Arc<dyn Fn(Vec<u8>) + Send + Sync>,
    /// Takes the segments that a stop cannot upload. A simulation, whose members only crash, has none.
    pub unarchived: Option<Unarchived>,
}

/// What the archiver's work needs.
pub(crate) struct Archiver {
    node: Node,
    /// The source of the wall clock and of timeline ids.
    executor: Executor,
    bucket: Arc<dyn Bucket>,
    rules: Rules,
    recipients: Recipients,
    memory: Memory,
    lister: Lister,
    /// The timeline, the index and the hash of both ends of each segment that earlier processes have kept.
    /// They prove that an archive which a peer is still filling is this history's.
    kept_boundaries: parking_lot::Mutex<BTreeSet<(u64, (u64, u64))>>,
    metrics: Arc<ArchiveMetrics>,
    /// Receives the corruption of the member's own database.
    faults: mpsc::UnboundedSender<Fault>,
    /// Whether this member, which has no recipient, has warned that others have one.
    has_met_encryption: AtomicBool,
    /// [`Options::needs_precedent`], until such a file has been found.
    needs_precedent: AtomicBool,
    /// See [`Options::allows_plaintext`].
    allows_plaintext: bool,
    /// See [`Options::cluster_ids`].
    cluster_ids: Vec<u64>,
    /// The id files that the last listing did not have. They are written after the next segment.
    missing_id_files: parking_lot::Mutex<Vec<IdFile>>,
    /// See [`Options::lost_revisions`].
    lost_revisions: Option<mpsc::Sender<u64>>,
    /// The timeline of the last listing, and whether all of its files were encrypted. `None` if it had none.
    listed_encryption: parking_lot::Mutex<Option<(u64, bool)>>,
    /// Whether segments arrive faster than they are compressed.
    is_behind: AtomicBool,
    /// Whether the last attempt at a base has failed.
    has_base_failed: AtomicBool,
    /// The segment that was compressed last, and its file.
    newest_file: tokio::sync::Mutex<Option<(Span, Bytes)>>,
}

/// The kinds of work, of which one each runs at a time.
#[derive(Clone, Copy)]
enum Slot {
    Seal,
    Pack,
    Upload,
    Tail,
    Deliver,
    Remember,
    Upkeep,
}

/// The work that runs, by [`Slot`].
#[derive(Default)]
struct Running<'a>([Option<BoxFuture<'a, Outcome>>; 7]);

impl Running<'_> {
    /// Waits until some work has ended.
    async fn next(&mut self) -> Outcome {
        let poll = |cx: &mut std::task::Context<'_>| {
            for slot in &mut self.0 {
                if let Some(Poll::Ready(outcome)) = slot.as_mut().map(|work| work.poll_unpin(cx)) {
                    *slot = None;
                    return Poll::Ready(outcome);
                }
            }
            Poll::Pending
        };
        std::future::poll_fn(poll).await
    }
}

impl Archiver {
    pub(crate) fn new(
        (node, executor): (Node, Executor),
        bucket: Arc<dyn Bucket>,
        options: Options,
        memory: Memory,
        metrics: Arc<ArchiveMetrics>,
        faults: mpsc::UnboundedSender<Fault>,
    ) -> Self {
        Self {
            rules: Rules {
                retention: options.retention,
                second: options.second,
                queue_bytes: options.queue_bytes,
            },
            recipients: options.recipients,
            has_met_encryption: AtomicBool::new(false),
            needs_precedent: options.needs_precedent.into(),
            allows_plaintext: options.allows_plaintext,
            cluster_ids: options.cluster_ids,
            missing_id_files: parking_lot::Mutex::default(),
            lost_revisions: options.lost_revisions,
            listed_encryption: parking_lot::Mutex::default(),
            is_behind: AtomicBool::new(false),
            has_base_failed: AtomicBool::new(false),
            newest_file: tokio::sync::Mutex::default(),
            lister: Lister::default(),
            kept_boundaries: parking_lot::Mutex::default(),
            node,
            executor,
            bucket,
            memory,
            metrics,
            faults,
        }
    }

    /// Archives until `stop` resolves, and then for as long as the last changes are on their way.
    pub(crate) async fn run(&self, stop: impl Future<Output = ()>) {
        let proofs = Proofs::new(&self.memory.url, &self.memory.saved);
        let mut machine = Machine::new(self.rules, proofs, Instant::now());
        if let Some(timelines) = self.find_kept().await {
            machine.resume(Instant::now(), timelines);
        }
        let (mut stop, mut running) = (pin!(stop.fuse()), Running::default());
        let (mut bytes_sent, mut warned) = (0, None);
        loop {
            if machine.takes_segments() {
                self.collect(&mut machine);
            }
            if machine.is_settled() {
                self.lister.forget();
            }
            let view = self.view();
            if std::mem::replace(&mut bytes_sent, self.bucket.bytes_sent()) != bytes_sent {
                machine.advance(view.now);
            }
            self.is_behind.store(machine.is_behind(), Ordering::Relaxed);
            for action in machine.step(&view) {
                self.start(action, &mut running, &mut warned);
            }
            self.metrics.queue_bytes.store(machine.queue_bytes() as u64, Ordering::Relaxed);
            if let Some(ending) = machine.ending(&view)
                && self.end(&mut machine, ending).await
            {
                return;
            }
            tokio::select! {
                biased;
                () = &mut stop => machine.stop(Instant::now(), self.node.members().len() == 1),
                outcome = running.next() => machine.finish(&self.view(), outcome),
                () = sleep(self.rules.tick()) => {}
            }
        }
    }

    fn collect(&self, machine: &mut Machine) {
        for segment in self.node.reader().feed().take() {
            machine.collect(Instant::now(), segment.span, segment.chunks);
        }
    }

    /// Keeps on disk what a shutdown leaves unarchived. Returns `false` if that fails, and the bucket gets
    /// more time.
    async fn end(&self, machine: &mut Machine, ending: Ending) -> bool {
        const INCOMPLETE: &str = "stopping with changes that are not in the archive";
        if ending == Ending::Archived && !machine.owes_tail() {
            return true;
        }
        self.collect(machine);
        let mut rest: Vec<_> = machine.queued().map(|(span, body)| (Content::Segment(span), body)).collect();
        let tail = self.node.reader().feed().tail();
        rest.extend(tail.map(|tail| (Content::Tail(tail.span), Body::Records(tail.chunks))));
        let segments = rest.len();
        if segments == 0 {
            warn!("{INCOMPLETE}; other members may have them");
            return true;
        }
        match self.keep(rest).await {
            Ok(kept) if kept == segments => {
                warn!(segments, "{INCOMPLETE}; kept them on disk for the next start")
            }
            Ok(kept) => warn!(
                segments,
                kept, "{INCOMPLETE}; only the oldest fit on disk, and other members may have the rest"
            ),
            Err(_) if machine.prolong_stop() => return false,
            Err(error) => {
                warn!(segments, %error, "{INCOMPLETE}; cannot keep them on disk, but other members may have them")
            }
        }
        true
    }

    fn view(&self) -> View {
        let store = self.node.reader();
        let open = store.timeline().map(|timeline| Open {
            timeline: timeline.id,
            start: timeline.start,
            archived: timeline.archived,
            has_changes: timeline.change_bytes > 0,
            is_complete: store.feed().is_complete(),
        });
        let status = self.node.status();
        View {
            now: Instant::now(),
            open,
            allows_archive: store.allows_archive(),
            is_leader: status.is_leader(),
            has_leader: status.leader != 0,
        }
    }

    /// Starts the work of `action`. `warned` is when a failure was last logged.
    fn start<'a>(&'a self, action: Action, running: &mut Running<'a>, warned: &mut Option<Instant>) {
        let (slot, work) = match action {
            Action::Report(report) => return self.report(report, warned),
            Action::Upkeep(upkeep) => {
                running.0[Slot::Upkeep as usize] = upkeep.map(|upkeep| self.upkeep(upkeep).boxed());
                return;
            }
            Action::Seal { timeline, after, archived } => {
                let sealing = self.propose_seal(timeline, after, archived);
                (Slot::Seal, sealing.map(|()| Outcome::Sealed).boxed())
            }
            Action::Pack(span, records) => {
                let packing = self.pack(span, records);
                (Slot::Pack, packing.map(move |file| Outcome::Packed(span, work::text(file))).boxed())
            }
            Action::Upload { span, body, is_first } => {
                let uploading = self.upload(span, body, is_first);
                (
                    Slot::Upload,
                    uploading.map(move |result| Outcome::Uploaded(span, work::text(result))).boxed(),
                )
            }
            Action::UploadTail => {
                let uploading = self.upload_tail().map(work::text);
                (Slot::Tail, uploading.map(Outcome::TailUploaded).boxed())
            }
            Action::Deliver { own } => {
                (Slot::Deliver, self.deliver(own).map(work::text).map(Outcome::Delivered).boxed())
            }
            Action::Remember(bytes) => (Slot::Remember, self.remember(bytes).boxed()),
        };
        let replaced = running.0[slot as usize].replace(work);
        assert!(replaced.is_none(), "the machine waits for each outcome");
    }

    fn report(&self, report: Report, warned: &mut Option<Instant>) {
        match report {
            Report::Failed(task, error) => {
                self.metrics.failed(task, &error);
                if warned.is_none_or(|at| at.elapsed() >= self.rules.seconds(WARNING_SECONDS)) {
                    *warned = Some(Instant::now());
                    warn!(action = task.action(), error, "cannot use the archive; trying again");
                }
            }
            Report::Works(task) => self.metrics.works(task),
            Report::RestorableUntil { time_ms } => self.metrics.restorable_until(time_ms),
            Report::Verified { timeline } => info!(timeline = name::directory(timeline), "archiving changes"),
            Report::Leaving { timeline, is_proven: true } => warn!(
                timeline = name::directory(timeline),
                "the archive's timeline has changes that this cluster has not made; keeping it, and beginning another"
            ),
            Report::Leaving { timeline, is_proven: false } => warn!(
                timeline = name::directory(timeline),
                "the archive's timeline may have changes that this cluster has not made; keeping it, and beginning another"
            ),
            Report::Overflow { bytes } => warn!(
                bytes,
                "the archive's queue is full; the archive has a gap unless another member uploads these changes"
            ),
            Report::Expiring { retention, times } => warn!(
                retention = kelson_shared::status::units::seconds(retention.as_secs()),
                from = time::format(times.start),
                to = time::format(times.end),
                "--archive-retention will delete this part of the archive's history; to keep it, restart with a longer \
                 one now"
            ),
            Report::Base { base, took, gap } => {
                if let Some(from) = gap {
                    self.metrics.gaps.fetch_add(1, Ordering::Relaxed);
                    let (from, to) = (time::format(from), time::format(base.at.time_ms));
                    warn!(from, to, "the archive has a gap");
                }
                let name = Content::Base(base).name(self.recipients.encrypts());
                info!(name, revision = base.at.revision, ?took, "archived a base");
            }
        }
    }
}
