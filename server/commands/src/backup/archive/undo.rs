//! `kelson archive undo`: takes back selected changes in a running cluster.

use std::collections::{BTreeSet, HashMap};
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
use kelson_proto::mvccpb;
use kelson_storage::archive::{Boundary, Record};
use kelson_storage::key_value::KeyValue;

use super::source::{OwnArchive, Period, Source};
use crate::backup::authors::Authors;
use crate::backup::put_back::undo::{Commit, NamespaceHistory, Requests, Rewind, Tally, Undo, UndoFlags};
use crate::backup::put_back::{Cluster, Origin, Position};
use crate::common::blocking::Blocking;
use crate::common::cluster_directory::Pause;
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

/// The author of a change that only the cluster has so far.
const UNARCHIVED: &str = "(not archived yet)";

/// Revert selected changes in a running cluster.
///
/// Return each key to its state before the first selected change: restore overwritten and deleted keys, and
/// delete created ones. A change is selected if it matches all flags. With --namespace and no beginning, the
/// last deletion of that namespace is selected.
///
/// A key that another change has touched too, in between or since, is a conflict. The write is atomic up to
/// 128 keys and 1 MiB, and is safe to repeat with the same revisions. If a quota is used up, the deletions
/// come first. For several of Kubernetes' objects, stop kube-controller-manager and all operators first; in
/// the directory of a kubeadm cluster, the command stops the controller manager if it has to.
///
/// A key whose lease is alive comes back with that lease if only deletions of several keys or one other user
/// have changed it, or if --exact names it. Otherwise it is skipped, and the exit status is 1, except for
/// Kubernetes' Events. A lock never comes back.
///
/// For a user with the root role, the old values come from the cluster until it compacts them. Otherwise a
/// base is unpacked in $TMPDIR. The command waits until the selected changes have reached the archive, and
/// fails if they overlap a gap. A key that changes while the command runs stops it, and is not overwritten.
///
/// With --etcd-prefix /kubernetes.io, --namespace includes OpenShift's objects under /openshift.io.
#[derive(Args)]
#[command(
    override_usage = "kelson archive undo [URL] (--since TIME | --from-revision N | --namespace N) [flags]"
)]
pub struct UndoChanges {
    #[command(flatten)]
    pub(super) archive: OwnArchive,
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
    position: Option<Position>,
}

pub(super) fn run(arguments: &UndoChanges, pause: Pause, output: &mut dyn Write) -> Result<(), CommandError> {
    let times = arguments.period.times()?;
    if arguments.undo.applies() && arguments.period.is_relative() {
        return Err(CommandError::syntax(
            "a relative time moves with the clock, so --apply could undo other changes than the plan has shown. Run the \
             command without --apply, and then replace the times with the revisions that it prints",
        ));
    }
    let has_start_time = arguments.period.since.is_some();
    let undo = Undo::of(&arguments.undo, Origin::Archive, arguments.authors.clone(), has_start_time, pause)?;
    let archive = arguments.archive.named()?;
    let mut cluster = Cluster::new(Blocking::connect(&arguments.connection.access()?)?);
    let mut source = Source::unlisted(&archive, &arguments.identity, std::env::temp_dir())?;
    let mut request = Request { undo, times, position: cluster.position() };
    source.running = request.position.map(|position| position.timeline);
    let revision = cluster.revision()?;
    request.list(&mut source)?;
    // A plan need not wait for the newest changes, unless their times or authors decide whether they count.
    let is_hasty = !arguments.undo.applies() && !arguments.period.has_end() && arguments.authors.has_all();
    let mut found = None;
    if is_hasty && let Some(newest) = request.unarchived(&source, &cluster, revision) {
        let (id, rewind) = request.rewind(&mut source, &mut cluster, &newest)?;
        found = (!request.undo.lacks_causes(&rewind)?).then_some((id, rewind));
    }
    let (id, rewind) = match found {
        Some(found) => found,
        None => {
            request.await_end(&mut source, revision)?;
            if let Some(mut history) = request.undo.namespace_to_find() {
                request.search(&source, &mut history)?;
                request.undo.select_deletion(&history)?;
            }
            request.rewind(&mut source, &mut cluster, &[])?
        }
    };
    let mut authors_at = |revisions: &BTreeSet<u64>| authors_at(&mut source, id, revisions);
    request.undo.run(
        &rewind,
        &format!("timeline {}", name::directory(id)),
        &mut authors_at,
        &mut cluster,
        output,
    )
}

impl Request {
    /// Lists as much of the archive as it takes to find the selected changes.
    fn list(&self, source: &mut Source) -> Result<(), CommandError> {
        match self.position.filter(|_| self.undo.has_start) {
            Some(position) => source.list_end(position, |start| !self.begins_by(start)),
            None => source.list(),
        }
    }

    /// Returns the changes up to the cluster's `revision` that the archive lacks, if the selection reaches
    /// them and the cluster can supply them.
    fn unarchived(&self, source: &Source, cluster: &Cluster, revision: u64) -> Option<Vec<mvccpb::KeyValue>> {
        let end = source.timelines().flat_map(Listing::ends).max().filter(|_| source.is_partial)?;
        let is_reached = end.revision < revision.min(*self.undo.revisions.end());
        (is_reached && *self.times.start() <= end.time_ms)
            .then(|| cluster.changes(end.revision + 1, revision))?
    }

    /// Returns the timeline that has the selected changes, and the state before them. `newest` are the
    /// changes that follow the archive's.
    fn rewind(
        &self,
        source: &mut Source,
        cluster: &mut Cluster,
        newest: &[mvccpb::KeyValue],
    ) -> Result<(u64, Rewind), CommandError> {
        let no_changes = || (source.running.unwrap_or_default(), self.undo.empty_tally());
        let (id, mut tally) = self.tally(source)?.unwrap_or_else(no_changes);
        for changes in newest.chunk_by(|one, other| one.mod_revision == other.mod_revision) {
            let kvs: Vec<_> = changes.iter().map(borrowed).collect();
            let revision = changes[0].mod_revision.cast_unsigned();
            self.undo.observe(
                &mut tally,
                &Commit { revision, kvs: &kvs, author: Some(UNARCHIVED), cause: None },
                true,
            );
        }
        let mut rewind = self.undo.rewind(tally)?;
        if let Some(position) = self.position.filter(|position| position.timeline == id) {
            rewind.read_cluster(cluster, position.compacted);
        }
        let Some(rest) = rewind.rest() else {
            return Ok((id, rewind));
        };
        let (oldest, last) = rest.revisions.clone().into_inner();
        if !newest.is_empty() {
            self.await_end(source, last)?;
        }
        if source.is_partial {
            source.list()?;
        }
        // A later base already has some of the changes that are to be undone.
        source.catalog = source
            .catalog
            .without(|file| matches!(file.content, Content::Base(base) if base.at.revision > oldest));
        source.selector = name::directory(id);
        let restored = source.restore_until(Target::Revision(last), &rest.filter, &mut rest.completion());
        let restored = restored.map_err(|error| {
            CommandError::Failed(format!(
                "cannot read the keys as they were before revision {}: {error}",
                oldest + 1
            ))
        })?;
        rewind.merge = Some(restored.merge);
        Ok((id, rewind))
    }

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
            let newest = source.preferred().or(source.catalog.timelines.last().map(|listing| listing.id));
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
            self.list(source)?;
        }
    }

    /// Reads the archive backwards into `history`, until that has the whole of the last deletion.
    fn search(&self, source: &Source, history: &mut NamespaceHistory) -> Result<(), CommandError> {
        let _spinner = progress::spinner("searching");
        let timelines: Vec<_> = source.timelines().collect();
        let steps = timelines.iter().rev().flat_map(|listing| listing.links.rchunks(SEARCHED_SEGMENTS));
        for links in steps.filter(|links| self.overlaps(links[0].span.from, links[links.len() - 1].span.to)) {
            read(source, links.iter(), &mut progress::ignore, |record, kvs| {
                if self.undo.revisions.contains(&record.revision) && self.times.contains(&record.time_ms) {
                    kvs.iter().for_each(|kv| history.observe(record.revision, kv));
                }
            })?;
            if history.is_complete_from(links[0].span.from.time_ms) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the id of the timeline that has the selected changes, and their tally.
    fn tally(&self, source: &Source) -> Result<Option<(u64, Tally)>, CommandError> {
        let mut tallies = Vec::new();
        for listing in source.timelines() {
            self.refuse_gaps(listing)?;
            if let Some(first) =
                listing.links.iter().position(|link| self.overlaps(link.span.from, link.span.to))
            {
                tallies.push((listing, self.tally_from(source, listing, first)?));
            }
        }
        let preferred = source.preferred();
        if tallies.iter().any(|(listing, tally)| Some(listing.id) == preferred && tally.changes() > 0) {
            tallies.retain(|(listing, _)| Some(listing.id) == preferred);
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
            return Ok(None);
        };
        let start = listing.links[0].span.from;
        if start.revision > 1 && self.begins_by(start) {
            say(&format!(
                "warning: the timeline begins after revision {} ({}), so earlier changes are not undone\n",
                start.revision,
                time::format(start.time_ms)
            ));
        }
        Ok(Some((listing.id, tally)))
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
        let mut tally = self.undo.empty_tally();
        read(source, links.iter(), &mut bar, |record, kvs| {
            let commit = Commit {
                revision: record.revision,
                kvs,
                author: Some(&record.user),
                cause: Some(record.cause()),
            };
            self.undo.observe(&mut tally, &commit, self.times.contains(&record.time_ms));
        })?;
        Ok(tally)
    }
}

fn borrowed(kv: &mvccpb::KeyValue) -> KeyValue<'_> {
    let mvccpb::KeyValue { ref key, ref value, create_revision, mod_revision, version, lease } = *kv;
    KeyValue { key, value, create_revision, mod_revision, version, lease }
}

/// Returns the requests of those of `revisions` that the timeline `id` has.
fn authors_at(source: &mut Source, id: u64, revisions: &BTreeSet<u64>) -> Result<Requests, CommandError> {
    let start =
        source.timelines().find_map(|listing| listing.links.first()).map(|link| link.span.from.revision);
    if source.is_partial && revisions.first().copied() <= start {
        source.list()?;
    }
    let has_one = |link: &&Link| {
        revisions
            .range(link.span.from.revision + 1..)
            .next()
            .is_some_and(|revision| *revision <= link.span.to.revision)
    };
    let links = source.timelines().filter(|listing| listing.id == id).flat_map(|listing| &listing.links);
    let mut authors = HashMap::new();
    read(source, links.filter(has_one), &mut progress::ignore, |record, _| {
        authors.extend(
            revisions
                .contains(&record.revision)
                .then(|| (record.revision, (record.user.clone(), record.cause()))),
        );
    })?;
    Ok(authors)
}

/// Calls `visit` with each record in the segments `links` that changes keys, and `progress` with the bytes
/// that were fetched.
fn read<'a>(
    source: &Source,
    links: impl Iterator<Item = &'a Link>,
    progress: &mut dyn FnMut(u64),
    mut visit: impl FnMut(&Record, &[KeyValue<'_>]),
) -> Result<(), CommandError> {
    let files: Vec<_> = links.map(Link::file).collect();
    let reading = async {
        let (mut segments, mut fetched_bytes) = (std::pin::pin!(source.reader.segments(&files)), 0_u64);
        while let Some((file, records)) = segments.next().await {
            for record in records? {
                let record = record.map_err(|why| ReadError::of(file, why))?;
                if !record.kvs.is_empty() {
                    visit(
                        &record,
                        &record.kvs.iter().filter_map(|kv| KeyValue::decode(kv)).collect::<Vec<_>>(),
                    );
                }
            }
            fetched_bytes = fetched_bytes.saturating_add(file.bytes);
            progress(fetched_bytes);
        }
        Ok::<_, ReadError>(())
    };
    source.runtime.block_on(reading).map_err(|error| CommandError::Failed(error.to_string()))
}
