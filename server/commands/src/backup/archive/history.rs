//! `kelson archive history`: lists the changes of keys, with their times and authors.

use std::io::Write;
use std::ops::RangeInclusive;
use std::sync::Arc;

use clap::Args;
use futures::StreamExt;
use kelson_archive::catalog::Listing;
use kelson_archive::name::File;
use kelson_archive::reader::ReadError;
use kelson_archive::route::describe_gap;
use kelson_archive::{name, time};
use kelson_storage::archive::{Boundary, Cause, Record, Records};
use kelson_storage::etcd::{KeyFilter, Merge};
use kelson_storage::key_value::KeyValue;

use super::source::{OwnArchive, Period, Source};
use crate::backup::authors::Authors;
use crate::backup::history::{Entry, HistoryFlags, Lister, Request};
use crate::backup::kubernetes::deletions::Deletions;
use crate::backup::kubernetes::value::Phase;
use crate::common::output::{CommandError, say};
use crate::common::progress;
use crate::common::secrets::Identity;
use crate::common::values::Format;

/// Show when each key changed, and by whom.
///
/// List the changes of keys, oldest first: time, revision, CREATE, UPDATE or DELETE, key, user, the member
/// that received the request, and its kind. `archive undo` takes changes back.
///
/// --deletions, --values and -w json need the previous values, and unpack a base in $TMPDIR for them.
///
/// The user is the authenticated one, or else the common name of the client's certificate. The last line, on
/// standard error, says where the archive ends.
#[derive(Args)]
pub struct ListHistory {
    #[command(flatten)]
    pub(super) archive: OwnArchive,
    #[command(flatten)]
    period: Period,
    #[command(flatten)]
    authors: Authors,
    #[command(flatten)]
    history: HistoryFlags,
    #[command(flatten)]
    identity: Identity,
}

/// A listing of changes in progress.
struct History<'a> {
    source: &'a Source,
    lister: Lister<'a>,
    filter: KeyFilter,
    times: RangeInclusive<u64>,
    authors: Authors,
    /// Selects the changes to list, with `--deletions`.
    deletions: Option<Deletions>,
    /// The last base, with the later records replayed onto it. `None` if previous values are unknown or not
    /// needed.
    state: Option<Merge>,
    unreadable_files: u64,
}

pub(super) fn run(arguments: &ListHistory, output: &mut dyn Write) -> Result<(), CommandError> {
    let flags = &arguments.history;
    let times = arguments.period.times()?;
    let lister = Lister::new(flags, output)?;
    let (selection, root) = (lister.selection.clone(), lister.root.clone());
    let source = &Source::open(&arguments.archive.named()?, &arguments.identity, std::env::temp_dir())?;
    let mut history = History {
        source,
        lister,
        filter: Arc::new(move |key, _| selection.has(&root, key)),
        times,
        authors: arguments.authors.clone(),
        deletions: flags.deletions.then(Deletions::default),
        state: None,
        unreadable_files: 0,
    };
    for listing in source.timelines() {
        let chains = listing.chains();
        for chain in &chains {
            let needs_heading = source.timelines().count() > 1 || listing.is_forked;
            source.runtime.block_on(history.list_chain(listing, chain, needs_heading))?;
        }
    }
    let count = history.lister.finish()?;
    if let Some(warning) = history.deletions.as_ref().and_then(Deletions::warning) {
        history.print_to_stderr(warning)?;
    }
    // The newest changes reach the archive a few seconds late, so an empty list must not pass for proof that
    // nothing has happened.
    let ends = source.timelines().flat_map(Listing::ends);
    let coverage = match ends.max_by_key(|end| end.time_ms) {
        Some(end)
            if end.time_ms > *history.times.end() || end.revision >= *history.lister.revisions.end() =>
        {
            String::new()
        }
        Some(end) => format!(
            "; the archive ends at revision {} ({}), and later changes are not in it yet",
            end.revision,
            time::format(end.time_ms)
        ),
        None => "; the archive holds no changes yet".to_owned(),
    };
    history.print_to_stderr(&format!("{count}{coverage}"))?;
    match history.unreadable_files {
        0 => Ok(()),
        files => {
            Err(CommandError::Failed(format!("the list is incomplete; files that cannot be read: {files}")))
        }
    }
}

/// Returns the segments that lead up to `link`, starting with the newest earlier one that has a base. The
/// result is empty if no earlier segment has a base.
fn segments_since_base(listing: &Listing, mut link: usize) -> Vec<usize> {
    let mut segments = Vec::new();
    while let Some(parent) = listing.links[link].parent {
        segments.push(parent);
        if listing.bases_in(parent).next().is_some() {
            segments.reverse();
            return segments;
        }
        link = parent;
    }
    Vec::new()
}

impl History<'_> {
    /// Lists the changes of `chain` that the times and the revisions select.
    ///
    /// `chain` holds consecutive segments, oldest first, as indexes into `listing.links`.
    async fn list_chain(
        &mut self,
        listing: &Listing,
        chain: &[usize],
        needs_heading: bool,
    ) -> Result<(), CommandError> {
        if let Some((before, after)) = listing.gap_before(chain[0])
            && self.overlaps(before, after)
        {
            self.print_to_stderr(&format!("warning: {}", describe_gap(listing.id, (before, after))))?;
        }
        let is_wanted = |link: &usize| {
            let span = &listing.links[*link].span;
            self.overlaps(span.from, span.to)
        };
        let first = chain.iter().position(is_wanted);
        let last = chain.iter().rposition(is_wanted);
        let Some((first, last)) = first.zip(last) else {
            return Ok(());
        };
        if needs_heading {
            self.print_to_stderr(&format!("timeline {}:", name::directory(listing.id)))?;
        }
        // Previous values come from a base, with all later changes applied to it.
        let replayed_segments = if self.needs_previous_values() {
            segments_since_base(listing, chain[first])
        } else {
            Vec::new()
        };
        self.read_segments(listing, &replayed_segments, &chain[first..=last]).await
    }

    /// JSON and `--values` show previous values, and `--deletions` reads in them whether an object was marked
    /// already.
    fn needs_previous_values(&self) -> bool {
        let flags = self.lister.flags;
        (flags.write_out == Format::Json && !flags.summary) || flags.values || flags.deletions
    }

    /// Discards what is known about previous values, because the next record does not continue the earlier
    /// ones.
    fn discard_state(&mut self) {
        self.state = None;
        self.deletions.iter_mut().for_each(Deletions::restart);
    }

    /// Whether a change between the boundaries `from` and `to` can be listed.
    fn overlaps(&self, from: Boundary, to: Boundary) -> bool {
        let (times, revisions) = (&self.times, &self.lister.revisions);
        from.time_ms <= *times.end()
            && *times.start() <= to.time_ms
            && from.revision < *revisions.end()
            && *revisions.start() <= to.revision
    }

    /// Applies the segments at `replayed_segments` without printing them, and then lists the segments at
    /// `listed_segments`.
    async fn read_segments(
        &mut self,
        listing: &Listing,
        replayed_segments: &[usize],
        listed_segments: &[usize],
    ) -> Result<(), CommandError> {
        let links = [replayed_segments, listed_segments].concat();
        let files: Vec<_> = links.iter().map(|link| listing.links[*link].file()).collect();
        let mut bar = progress::bar_beside_output(
            "reading",
            files.iter().map(|file| file.bytes).fold(0, u64::saturating_add),
        );
        let reader = &self.source.reader;
        let mut segments = std::pin::pin!(reader.segments(&files).enumerate());
        let mut fetched_bytes = 0_u64;
        self.discard_state();
        while let Some((position, (file, records))) = segments.next().await {
            // Previous values are unknown at first and after an unreadable file, until the next base.
            if self.needs_previous_values()
                && self.state.is_none()
                && let Some((_, base)) = listing.bases_in(links[position]).next()
            {
                let base_state = reader.base(&base, &self.filter, &mut progress::ignore).await;
                self.state = self.tolerate_damage(base_state)?;
            }
            if let Some(records) = self.tolerate_damage(records)? {
                let is_listed = position >= replayed_segments.len();
                self.replay_segment(file, records, is_listed)?;
            }
            fetched_bytes = fetched_bytes.saturating_add(file.bytes);
            bar(fetched_bytes);
        }
        Ok(())
    }

    /// Applies the `records` of the segment `file` to the state. If `is_listed`, it also prints the selected
    /// changes.
    fn replay_segment(&mut self, file: &File, records: Records, is_listed: bool) -> Result<(), CommandError> {
        let mut header = Record::default();
        for record in records {
            let Some(record) = self.tolerate_damage(record.map_err(|why| ReadError::of(file, why)))? else {
                break;
            };
            let is_listed = is_listed
                && self.times.contains(&record.time_ms)
                && self.lister.revisions.contains(&record.revision)
                && self.authors.has(&record.user);
            for kv in record.kvs.iter().filter_map(|kv| KeyValue::decode(kv)) {
                if self.selects(&record, &kv)? && is_listed {
                    self.print(file, &header, &record, &kv)?;
                }
            }
            if let Some(state) = &mut self.state {
                let result =
                    state.apply(&record).map_err(|error| self.source.reader.merge_failed(file, error));
                self.tolerate_damage(result)?;
            }
            if record.cause() == Cause::Header {
                header = record;
            }
        }
        Ok(())
    }

    /// Whether the flags for keys and `--deletions` select the change `kv` of `record`. It must be called
    /// with every change, in order.
    fn selects(&mut self, record: &Record, kv: &KeyValue<'_>) -> Result<bool, CommandError> {
        if !(self.filter)(kv.key, record.revision) {
            return Ok(false);
        }
        let Some(deletions) = &mut self.deletions else {
            return Ok(true);
        };
        let is_selected = deletions.observe(kv);
        let is_deletion = kv.version == 0;
        if !is_selected || is_deletion {
            return Ok(is_selected);
        }
        // The object may have been marked before the first segment that is read.
        let previous = self.previous_value(record, kv.key)?;
        Ok(previous.is_none_or(|value| Phase::of(&value) != Phase::Terminating))
    }

    /// Returns the value of `key` before `record`, or `None` if the key did not exist or its value is
    /// unknown.
    fn previous_value(&self, record: &Record, key: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        let state = self.state.as_ref().filter(|state| record.index > state.base_index());
        let previous = state.map(|state| state.get(key)).transpose();
        let previous = previous
            .map_err(|error| CommandError::Failed(self.source.reader.scratch_failed(&error).to_string()))?;
        Ok(previous.flatten().and_then(|previous| Some(KeyValue::decode(&previous)?.value.to_vec())))
    }

    fn print(
        &mut self,
        file: &File,
        header: &Record,
        record: &Record,
        kv: &KeyValue<'_>,
    ) -> Result<(), CommandError> {
        let member =
            header.member_name(record.origin).map_or_else(|| format!("{:x}", record.origin), str::to_owned);
        let cause = match record.cause() {
            Cause::Put => "put",
            Cause::Delete => "delete",
            Cause::LeaseRevoke => "lease-revoke",
            Cause::LeaseExpiry => "lease-expiry",
            _ => "txn",
        };
        let previous = self.previous_value(record, kv.key)?;
        let request = Request {
            timeline: file.content.timeline(),
            time_ms: record.time_ms,
            user: &record.user,
            member: &member,
            cause,
        };
        let entry = Entry {
            revision: record.revision,
            kv: *kv,
            previous: previous.as_deref(),
            request: Some(request),
        };
        Ok(self.lister.list(&entry)?)
    }

    /// Reports a damaged file and goes on without it, and without previous values until the next base.
    fn tolerate_damage<T>(&mut self, result: Result<T, ReadError>) -> Result<Option<T>, CommandError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error @ ReadError::File { .. }) => {
                self.discard_state();
                self.unreadable_files += 1;
                self.print_to_stderr(&format!("warning: {error}")).map(|()| None)
            }
            Err(error) => Err(CommandError::Failed(error.to_string())),
        }
    }

    /// Prints a line to standard error, in order with the output.
    fn print_to_stderr(&mut self, line: &str) -> Result<(), CommandError> {
        self.lister.output.flush()?;
        say(&format!("{line}\n"));
        Ok(())
    }
}
