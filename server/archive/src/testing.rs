//! The archive as the simulation and the fuzzer use it: on a bucket of theirs, and with shorter timers.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use kelson_raft::node::Node;
use kelson_raft::runtime::executor::Executor;
use kelson_shared::base::envelope::{Identities, Recipients};
use kelson_storage::archive::Records;
use kelson_storage::error::Fault;
use kelson_storage::etcd::{KeyFilter, Merge};
use parking_lot::Mutex;
use tokio::sync::mpsc;

pub use super::bucket::Bucket;
use super::catalog::Catalog;
use super::member::{Archiver, Memory, Options};
use super::name::{Content, File};
use super::reader::{Reader, decode_segment};
use super::route::{Route, Target};

/// Archives the changes of `node` until the future is dropped. Its timers count in units of `second`.
pub async fn archive(
    node: Node,
    executor: Executor,
    bucket: Arc<dyn Bucket>,
    settings: (Duration, Duration, usize),
    faults: mpsc::UnboundedSender<Fault>,
) {
    archive_with_file(node, executor, bucket, settings, Arc::default(), faults).await;
}

/// As [`archive`], with `file` for what the archiver keeps in the member's data directory.
pub async fn archive_with_file(
    node: Node,
    executor: Executor,
    bucket: Arc<dyn Bucket>,
    (retention, second, queue_bytes): (Duration, Duration, usize),
    file: Arc<Mutex<Vec<u8>>>,
    faults: mpsc::UnboundedSender<Fault>,
) {
    let saved = file.lock().clone();
    let save = Arc::new(move |bytes| *file.lock() = bytes);
    let memory = Memory { url: String::new(), saved, save, unarchived: None };
    let options = Options { second, queue_bytes, ..Options::new(retention, Recipients::default()) };
    let archiver = Archiver::new((node, executor), bucket, options, memory, Arc::default(), faults);
    archiver.run(std::future::pending()).await;
}

/// One range that `kelson archive list` shows.
#[derive(Clone, Debug)]
pub struct Offer {
    /// What `--timeline` selects it by.
    pub id: String,
    /// The restorable Unix milliseconds.
    pub times: Range<u64>,
    /// The restorable revisions.
    pub revisions: RangeInclusive<u64>,
}

/// A listed archive.
pub struct Listed {
    reader: Reader,
    catalog: Catalog,
}

impl Listed {
    /// Lists `bucket`.
    pub async fn of(bucket: Arc<dyn Bucket>) -> std::io::Result<Self> {
        let catalog = Catalog::list(&*bucket, None).await?;
        let (identities, scratch) = (Identities::default(), std::env::temp_dir());
        let reader = Reader { bucket, identities, scratch };
        Ok(Self { reader, catalog })
    }

    /// Returns what `kelson archive list` shows.
    pub fn offers(&self) -> Vec<Offer> {
        let ranges = self.catalog.timelines.iter().flat_map(|listing| listing.ranges());
        let offer = |range: super::catalog::Range| Offer {
            revisions: range.first.revision..=range.last.revision,
            id: range.id,
            times: range.times,
        };
        ranges.map(offer).collect()
    }

    /// Returns the snapshot that `kelson archive export --timeline ID --at TIME` writes.
    pub async fn export_time(&self, id: &str, time_ms: u64) -> Result<Vec<u8>, String> {
        self.export(id, Target::Time(time_ms)).await
    }

    /// Returns the snapshot that `kelson archive export --timeline ID --revision N` writes.
    pub async fn export_revision(&self, id: &str, revision: u64) -> Result<Vec<u8>, String> {
        self.export(id, Target::Revision(revision)).await
    }

    async fn export(&self, id: &str, target: Target) -> Result<Vec<u8>, String> {
        let all: KeyFilter = Arc::new(|_, _| true);
        let restored = self.reader.restore(&self.catalog, id, target, &all, |_| |_| ()).await?;
        if let Some(warning) = restored.warnings.into_iter().next() {
            return Err(warning);
        }
        let mut snapshot = Vec::new();
        restored.merge.write_snapshot(&mut snapshot).map_err(|error| error.to_string())?;
        Ok(snapshot)
    }
}

/// Reads any bytes as names of files, one per line up to an empty line, and as the content of the first
/// segment among them: once in its envelope, and once as bare records, which are applied to `merge`. Nothing
/// may panic, and every range that the names offer must have a route.
pub fn read_anything(bytes: &[u8], mut merge: Merge) {
    let end = bytes.windows(2).position(|pair| pair == b"\n\n").unwrap_or(bytes.len());
    let (names, content) = (String::from_utf8_lossy(&bytes[..end]), bytes.get(end + 2..).unwrap_or_default());
    let files: Vec<_> = names.lines().filter_map(|name| File::parse(name, 1)).collect();
    let catalog = Catalog::with_tails(files.iter().copied());
    for listing in &catalog.timelines {
        listing.expired(Duration::from_secs(1), Duration::from_secs(1));
        for range in listing.ranges() {
            let ends = [Target::Revision(range.first.revision), Target::Revision(range.last.revision)];
            let times = [range.times.clone().next(), range.times.clone().next_back()];
            for target in times.into_iter().flatten().map(Target::Time).chain(ends) {
                let route = Route::find(&catalog, &range.id, target);
                assert!(route.as_ref().err().is_none_or(|why| why.contains("ambiguous")), "{route:?}");
            }
            let _ = Route::find(&catalog, "", Target::Time(range.times.end));
        }
    }
    let span = |file: &File| match file.content {
        Content::Segment(span) | Content::Tail(span) => Some((*file, span)),
        Content::Base(_) => None,
    };
    if let Some((file, span)) = files.iter().find_map(span) {
        let _ = decode_segment(&file, content, None).map(Iterator::count);
        let mut records = Records::new(&span, content.to_vec().into());
        if records.all(|record| record.is_ok_and(|record| merge.apply(&record).is_ok())) {
            merge.write_snapshot(&mut std::io::sink()).expect("the scratch file works");
        }
    }
}
