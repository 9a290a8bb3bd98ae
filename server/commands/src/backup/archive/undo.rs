//! `kelson archive undo`: takes back selected changes in a running cluster.

use std::io::Write;
use std::ops::RangeInclusive;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use kelson_archive::catalog::{Link, Listing};
use kelson_archive::name::Content;
use kelson_archive::reader::ReadError;
use kelson_archive::route::{Target, describe_gap};
use kelson_archive::{name, time};
use kelson_storage::archive::{Boundary, Record};
use kelson_storage::key_value::KeyValue;

use super::source::{Archive, Period, Source};
use crate::backup::authors::Authors;
use crate::backup::put_back::undo::{Change, NamespaceHistory, Tally, Undo, UndoFlags};
use crate::backup::put_back::{Cluster, Origin};
use crate::common::blocking::Blocking;
use crate::common::connection::Connection;
use crate::common::output::{CommandError, say};
use crate::common::progress;
use crate::common::secrets::Identity;

/// The pause between two listings, while the archive lacks the newest changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The listings without a new segment after which the archive has stopped. A segment ends 5 s after its first
/// change, and a follower uploads it 4 s later if the leader has not.
const IDLE_POLLS_MAX: u32 = 20;

/// The segments that one step of the backward search for a namespace's deletion reads.
const SEARCHED_SEGMENTS: usize = 256;

/// Revert selected changes in a running cluster.
///
/// Return each key to its state before the first selected change: restore overwritten and deleted keys, and
/// delete created ones. A change is selected if it matches all flags. With --namespace and no beginning, the
/// last deletion of that namespace is selected.
///
/// A key that another change has touched too, in between or since, is a conflict. Keys with a lease are
/// skipped. The write is atomic up to 128 keys and 1 MiB, and is safe to repeat with the same revisions. For
/// Kubernetes, stop kube-controller-manager and all operators first. A base is unpacked in $TMPDIR.
///
/// The command waits until the selected changes have reached the archive, and fails if they overlap a gap. A
/// key that changes while the command runs stops it, and is not overwritten.
///
/// With --etcd-prefix /kubernetes.io, --namespace includes OpenShift's objects under /openshift.io.
#[derive(Args)]
#[command(
    override_usage = "kelson archive undo URL (--since TIME | --from-revision N | --namespace N) [flags]"
)]
pub struct UndoChanges {
    #[command(flatten)]
    archive: Archive,
    #[command(flatten)]
    period: Period,
    #[command(flatten)]
    authors: Authors,
    #[command(flatten)]
    undo: UndoFlags,
    #[command(flatten)]
    identity: Identity,
    #[command(flatten)]
    connection: Connection,
}

/// An undo, and the times that it selects.
struct Request {
    undo: Undo,
    times: RangeInclusive<u64>,
}

pub(super) fn run(arguments: &UndoChanges, output: &mut dyn Write) -> Result<(), CommandError> {
    let times = arguments.period.times()?;
    if arguments.undo.applies() && arguments.period.is_relative() {
        return Err(CommandError::syntax(
            "a relative time moves with the clock, so --apply could undo other changes than the plan has shown. Run the \
             command without --apply, and then replace the times with the revisions that it prints",
        ));
    }
    let has_start_time = arguments.period.since.is_some();
    let undo = Undo::of(&arguments.undo, Origin::Archive, arguments.authors.clone(), has_start_time)?;
    let mut request = Request { undo, times };
    let mut cluster = Cluster::new(Blocking::connect(&arguments.connection.access()?)?);
    let mut source = Source::open(&arguments.archive, &arguments.identity, std::env::temp_dir())?;
    request.await_end(&mut source, cluster.revision()?)?;
    if let Some(mut history) = request.undo.namespace_to_find() {
        request.search(&source, &mut history)?;
        request.undo.select_deletion(&history)?;
    }
    let (id, tally) = request.tally(&source)?;
    let rewind = request.undo.rewind(tally)?;
    // A later base already has some of the changes that are to be undone.
    let (oldest, newest) = rewind.revisions.clone().into_inner();
    source.catalog = source
        .catalog
        .without(|file| matches!(file.content, Content::Base(base) if base.at.revision > oldest));
    source.selector.clone_from(&id);
    let restored = source.restore(Target::Revision(newest), &rewind.filter).map_err(|error| {
        CommandError::Failed(format!(
            "cannot read the keys as they were before revision {}: {error}",
            oldest + 1
        ))
    })?;
    request.undo.run(&rewind, &restored.merge, &format!("timeline {id}"), &mut cluster, output)
}

impl Request {
    /// Whether a change between the boundaries `from` and `to` can be selected.
    fn overlaps(&self, from: Boundary, to: Boundary) -> bool {
        self.begins_by(to) && from.revision < *self.undo.revisions.end() && from.time_ms <= *self.times.end()
    }

    /// Whether the selection begins at or before `boundary`.
    fn begins_by(&self, boundary: Boundary) -> bool {
        *self.undo.revisions.start() <= boundary.revision && *self.times.start() <= boundary.time_ms
    }

    /// Waits until the archive has all selected changes up to the cluster's `revision`. Changes reach the
    /// archive some seconds late, and an undo without the last ones would report success.
    fn await_end(&self, source: &mut Source, revision: u64) -> Result<(), CommandError> {
        let _spinner = progress::spinner("waiting for the archive");
        let (mut known, mut idle_polls) = (None, 0);
        loop {
            // An older timeline has ended.
            let newest = source.catalog.timelines.last().map(|listing| listing.id);
            let listing = source.timelines().find(|listing| Some(listing.id) == newest);
            let Some(end) = listing.and_then(|listing| listing.ends().max()) else {
                return Ok(());
            };
            if end.revision >= revision.min(*self.undo.revisions.end()) || end.time_ms > *self.times.end() {
                return Ok(());
            }
            idle_polls = if known.replace(end.revision) == Some(end.revision) { idle_polls + 1 } else { 0 };
            if idle_polls == IDLE_POLLS_MAX {
                return Err(CommandError::Failed(format!(
                    "the archive ends at revision {0} ({1}), and the cluster is at {revision}; `kelson doctor` shows whether it \
                     archives there. To include the later changes, use `kelson snapshot save` and `kelson snapshot undo`. To \
                     leave them out, give --to-revision {0}",
                    end.revision,
                    time::format(end.time_ms)
                )));
            }
            #[expect(clippy::disallowed_methods, reason = "a bucket does not announce a new file")]
            std::thread::sleep(POLL_INTERVAL);
            source.refresh()?;
        }
    }

    /// Reads the archive backwards into `history`, until that has the whole of the last deletion.
    fn search(&self, source: &Source, history: &mut NamespaceHistory) -> Result<(), CommandError> {
        let _spinner = progress::spinner("searching");
        let timelines: Vec<_> = source.timelines().collect();
        let steps = timelines.iter().rev().flat_map(|listing| listing.links.rchunks(SEARCHED_SEGMENTS));
        for links in steps.filter(|links| self.overlaps(links[0].span.from, links[links.len() - 1].span.to)) {
            read(source, links, &mut progress::ignore, |record, kv| {
                if self.undo.revisions.contains(&record.revision) && self.times.contains(&record.time_ms) {
                    history.observe(record.revision, &kv);
                }
            })?;
            if history.is_complete_from(links[0].span.from.time_ms) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the id of the timeline that has the selected changes, and their tally.
    fn tally(&self, source: &Source) -> Result<(String, Tally), CommandError> {
        let mut tallies = Vec::new();
        for listing in source.timelines() {
            self.refuse_gaps(listing)?;
            if let Some(first) =
                listing.links.iter().position(|link| self.overlaps(link.span.from, link.span.to))
            {
                tallies.push((listing, self.tally_from(source, listing, first)?));
            }
        }
        let matching = tallies.iter().filter_map(|(listing, tally)| {
            let (first, last) = tally.revisions()?.into_inner();
            Some(format!("{} at revisions {first} to {last}", name::directory(listing.id)))
        });
        if let choices @ [_, _, ..] = &matching.collect::<Vec<_>>()[..] {
            return Err(CommandError::Failed(format!(
                "several timelines have such changes; choose with --timeline, and undo the newest first: {}",
                choices.join("; ")
            )));
        }
        let Some((listing, tally)) = tallies.into_iter().max_by_key(|(_, tally)| tally.changes()) else {
            return Ok(Default::default());
        };
        let start = listing.links[0].span.from;
        if start.revision > 1 && self.begins_by(start) {
            say(&format!(
                "warning: the timeline begins after revision {} ({}), so earlier changes are not undone\n",
                start.revision,
                time::format(start.time_ms)
            ));
        }
        Ok((name::directory(listing.id), tally))
    }

    /// Fails if `listing` lacks changes that the selection may include.
    fn refuse_gaps(&self, listing: &Listing) -> Result<(), CommandError> {
        let mut gaps = (0..listing.links.len()).filter_map(|link| listing.gap_before(link));
        match gaps.find(|(before, after)| before.revision < after.revision && self.overlaps(*before, *after))
        {
            None => Ok(()),
            Some(gap) => Err(CommandError::Failed(format!(
                "{}; select only revisions up to {} or after {}, or use `put-back` with an earlier moment",
                describe_gap(listing.id, gap),
                gap.0.revision,
                gap.1.revision
            ))),
        }
    }

    /// Reads `listing` from the segment at `first` to its end, because any later change can be a conflict.
    fn tally_from(&self, source: &Source, listing: &Listing, first: usize) -> Result<Tally, CommandError> {
        if listing.is_forked {
            return Err(CommandError::Failed(format!(
                "copies of the cluster have written different histories into timeline {}; select another with --timeline, or \
                 use `put-back`",
                name::directory(listing.id)
            )));
        }
        let links = &listing.links[first..];
        let mut bar =
            progress::bar("reading", links.iter().map(|link| link.file().bytes).fold(0, u64::saturating_add));
        let mut tally = Tally::default();
        read(source, links, &mut bar, |record, kv| {
            let change = Change { revision: record.revision, kv, author: Some(&record.user) };
            self.undo.observe(&mut tally, &change, self.times.contains(&record.time_ms));
        })?;
        Ok(tally)
    }
}

/// Calls `visit` with each change in the segments `links`, and `progress` with the bytes that were fetched.
fn read(
    source: &Source,
    links: &[Link],
    progress: &mut dyn FnMut(u64),
    mut visit: impl FnMut(&Record, KeyValue<'_>),
) -> Result<(), CommandError> {
    let files: Vec<_> = links.iter().map(Link::file).collect();
    let reading = async {
        let (mut segments, mut fetched_bytes) = (std::pin::pin!(source.reader.segments(&files)), 0_u64);
        while let Some((file, records)) = segments.next().await {
            for record in records? {
                let record = record.map_err(|why| ReadError::of(file, why))?;
                let kvs = record.kvs.iter().filter_map(|kv| KeyValue::decode(kv));
                kvs.for_each(|kv| visit(&record, kv));
            }
            fetched_bytes = fetched_bytes.saturating_add(file.bytes);
            progress(fetched_bytes);
        }
        Ok::<_, ReadError>(())
    };
    source.runtime.block_on(reading).map_err(|error| CommandError::Failed(error.to_string()))
}
