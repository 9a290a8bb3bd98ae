//! `kelson archive verify`: reads every file of an archive, and checks that the files agree.
//!
//! A *base* is a full snapshot, and a *segment* holds consecutive changes. Replaying the changes onto one
//! base must produce the next base.

use std::io::Write;
use std::ops::RangeInclusive;

use clap::Args;
use futures::StreamExt;
use kelson_archive::catalog::{Catalog, Listing};
use kelson_archive::name::{Base, Content, File};
use kelson_archive::reader::{ReadError, Reader};
use kelson_archive::route::{Route, Target};
use kelson_archive::{name, time};
use kelson_shared::base::envelope::NO_MATCHING_KEY;
use kelson_storage::archive::Records;
use kelson_storage::etcd::{KeyFilter, Merge};

use super::list;
use super::source::{self, OwnArchive, Source};
use crate::common::output::CommandError;
use crate::common::progress;
use crate::common::secrets::Identity;

/// Read every file, and check that each base equals the one before it with the changes in between.
///
/// Exit 1 if a file is damaged, a base is missing or differs, or there is a gap. $TMPDIR needs room for 4
/// times the database.
#[derive(Args)]
pub struct Verify {
    #[command(flatten)]
    pub(super) archive: OwnArchive,
    #[command(flatten)]
    identity: Identity,
    /// Exit 0 despite a gap between these two times, such as the one that a crash of all members
    /// leaves. It may be repeated.
    #[arg(long, value_name = "FROM..TO", value_parser = parse_gap)]
    allow_gap: Vec<RangeInclusive<u64>>,
    /// Exit 0 despite any gap.
    #[arg(long)]
    allow_gaps: bool,
}

/// The verification of one timeline.
struct Check<'a> {
    reader: &'a Reader,
    all_keys: KeyFilter,
    /// The last base, with the later records replayed onto it. `None` until a base is loaded, and after an
    /// unreadable record.
    state: Option<Merge>,
    /// The number of bases that equal the replayed state.
    confirmed_bases: u64,
    /// The files that are unreadable or differ from the replayed state, each with its error message.
    damaged_files: Vec<(File, String)>,
}

pub(super) fn run(arguments: &Verify, output: &mut dyn Write) -> Result<(), CommandError> {
    let source = Source::open(&arguments.archive.named()?, &arguments.identity, std::env::temp_dir())?;
    let mut is_sound = true;
    for listing in source.timelines() {
        let mut check = Check {
            reader: &source.reader,
            all_keys: source::with_prefix(Vec::new()),
            state: None,
            confirmed_bases: 0,
            damaged_files: Vec::new(),
        };
        let result = source.runtime.block_on(check.verify_timeline(listing));
        result.map_err(|error| CommandError::Failed(error.to_string()))?;
        let id = name::directory(listing.id);
        let gap_count = list::gaps(listing).count();
        // A file that `--identity` cannot decrypt may be intact, so it does not count as damaged.
        let undecryptable_files: Vec<_> =
            check.damaged_files.extract_if(.., |(_, why)| why.ends_with(NO_MATCHING_KEY)).collect();
        writeln!(
            output,
            "timeline {id}: segments: {}, bases: {}, of which {} follow from their predecessors; damaged files: {}, gaps: {}",
            listing.links.len(),
            listing.bases.len(),
            check.confirmed_bases,
            check.damaged_files.len(),
            gap_count
        )?;
        write_damage(output, &source.catalog, listing, &check.damaged_files)?;
        if let Some((_, why)) = undecryptable_files.first() {
            writeln!(output, "  files that need another key: {}; {why}", undecryptable_files.len())?;
        }
        list::write_findings(output, listing)?;
        let is_readable = check.damaged_files.is_empty() && undecryptable_files.is_empty();
        is_sound &= is_readable && !listing.bases.is_empty();
        for (before, after) in (0..listing.links.len()).filter_map(|link| listing.gap_before(link)) {
            let is_known = |known: &RangeInclusive<u64>| {
                known.contains(&before.time_ms) && known.contains(&after.time_ms)
            };
            if !arguments.allow_gaps && !arguments.allow_gap.iter().any(is_known) {
                let times = [before.time_ms.min(after.time_ms), before.time_ms.max(after.time_ms)];
                let [from, to] = times.map(time::format);
                writeln!(
                    output,
                    "  once you know the cause of this gap, accept it with --allow-gap {from}..{to}"
                )?;
                is_sound = false;
            }
        }
    }
    output.flush()?;
    is_sound.then_some(()).ok_or_else(|| CommandError::Failed("some times cannot be restored".to_owned()))
}

/// Parses a value of `--allow-gap` into Unix milliseconds.
fn parse_gap(text: &str) -> Result<RangeInclusive<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected two times, as in FROM..TO")?;
    Ok(time::parse(from, source::now_ms())?..=time::parse(to, source::now_ms())?)
}

/// Writes a line for each of the `damaged_files` of `listing`. If the intact files cannot restore the moment
/// at which a damaged file ends, the line also explains that loss.
fn write_damage(
    output: &mut dyn Write,
    catalog: &Catalog,
    listing: &Listing,
    damaged_files: &[(File, String)],
) -> std::io::Result<()> {
    let id = name::directory(listing.id);
    let intact_catalog =
        catalog.without(|file| damaged_files.iter().any(|(damaged_file, _)| damaged_file == file));
    // The explanation describes what remains of the timeline, so it needs at least one remaining file.
    let has_intact_files = intact_catalog.timelines.iter().any(|other| other.id == listing.id);
    for (file, error) in damaged_files {
        let end_of_file = match file.content {
            Content::Base(base) => Target::Time(base.at.time_ms),
            Content::Segment(span) | Content::Tail(span) => Target::EndOf(span),
        };
        let why_unrestorable = Route::find(&intact_catalog, &id, end_of_file).err();
        match why_unrestorable {
            Some(why) if has_intact_files => writeln!(output, "  {error}; {why}")?,
            _ => writeln!(output, "  {error}")?,
        }
    }
    Ok(())
}

impl Check<'_> {
    /// Verifies every file of `listing`, and records the results in `self`.
    async fn verify_timeline(&mut self, listing: &Listing) -> Result<(), ReadError> {
        let total_bytes = listing.files().map(|file| file.bytes).fold(0, u64::saturating_add);
        let mut bar = progress::bar("verifying", total_bytes);
        let mut fetched_bytes = 0_u64;
        // A chain is a sequence of segments without a gap or a fork. It holds indexes into `listing.links`.
        for chain in listing.chains() {
            let files: Vec<_> = chain.iter().map(|index| listing.links[*index].file()).collect();
            let mut segments = std::pin::pin!(self.reader.segments(&files).enumerate());
            self.state = None;
            while let Some((position, (file, records))) = segments.next().await {
                let bases: Vec<_> = listing.bases_in(chain[position]).collect();
                let records = self.tolerate_damage(records)?;
                self.verify_segment(file, records, &bases).await?;
                let base_bytes = bases.iter().map(|(_, base)| base.bytes).fold(0, u64::saturating_add);
                fetched_bytes = fetched_bytes.saturating_add(file.bytes).saturating_add(base_bytes);
                bar(fetched_bytes);
            }
        }
        // A spare is a base whose segment is missing, or the encrypted copy of a plain file. It belongs to no
        // chain, so it is read but not compared.
        for spare in &listing.spares {
            self.state = None;
            if let Content::Base(_) = spare.content {
                self.verify_base(spare).await?;
                continue;
            }
            let mut segments = std::pin::pin!(self.reader.segments(std::slice::from_ref(spare)));
            if let Some((_, records)) = segments.next().await {
                let records = self.tolerate_damage(records)?;
                self.verify_segment(spare, records, &[]).await?;
            }
        }
        Ok(())
    }

    /// Replays the `records` of the segment `file`, and verifies the `bases` that were taken among them.
    /// `records` is `None` if the file is unreadable.
    async fn verify_segment(
        &mut self,
        file: &File,
        records: Option<Records>,
        bases: &[(Base, File)],
    ) -> Result<(), ReadError> {
        let mut bases = bases.iter().peekable();
        let mut is_segment_intact = records.is_some();
        for record in records.into_iter().flatten() {
            let Some(record) = self.tolerate_damage(record.map_err(|why| ReadError::of(file, why)))? else {
                is_segment_intact = false;
                break;
            };
            while let Some((_, base)) = bases.next_if(|(base, _)| base.at.index < record.index) {
                self.verify_base(base).await?;
            }
            if let Some(state) = &mut self.state {
                let result = state.apply(&record).map_err(|error| self.reader.merge_failed(file, error));
                self.tolerate_damage(result)?;
            }
        }
        for (_, base) in bases {
            self.verify_base(base).await?;
            // The unreadable records may include some after this base, so the replay cannot continue from it.
            if !is_segment_intact {
                self.state = None;
            }
        }
        Ok(())
    }

    /// Compares the base `file` with the replayed state. The replay then continues from this base.
    async fn verify_base(&mut self, file: &File) -> Result<(), ReadError> {
        let digest = |state: &Merge| state.digest().map_err(|error| self.reader.scratch_failed(&error));
        let replayed_state = self.state.take();
        let base_state = match self.reader.base(file, &self.all_keys, &mut progress::ignore).await {
            Ok(base_state) => base_state,
            Err(error) => {
                self.tolerate_damage::<()>(Err(error))?;
                // An unreadable base loses no record, so the replayed state is still valid for the next base.
                self.state = replayed_state;
                return Ok(());
            }
        };
        match replayed_state {
            Some(replayed_state) if digest(&replayed_state)? == digest(&base_state)? => {
                self.confirmed_bases += 1
            }
            Some(_) => {
                let why =
                    format!("{} differs from the base before it with the changes in between", file.name());
                self.damaged_files.push((*file, why));
            }
            None => {}
        }
        self.state = Some(base_state);
        Ok(())
    }

    /// Turns the error of a damaged file into `None`, records the file, and discards the replayed state. Any
    /// other error is returned.
    fn tolerate_damage<T>(&mut self, result: Result<T, ReadError>) -> Result<Option<T>, ReadError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(ref error @ ReadError::File { ref file, .. }) => {
                self.state = None;
                self.damaged_files.push((**file, error.to_string()));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
