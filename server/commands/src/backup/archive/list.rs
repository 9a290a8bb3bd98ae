//! `kelson archive list`: shows the times that can be restored. It reads only the names of the files.

use std::io::Write;

use clap::Args;
use kelson_archive::catalog::{Listing, Range};
use kelson_archive::name::{Content, File};
use kelson_archive::route::describe_gap;
use kelson_archive::{name, time};
use kelson_shared::status::units::bytes;
use serde_json::json;

use super::source::{OwnArchive, Source};
use crate::common::output::CommandError;
use crate::common::secrets::Identity;
use crate::common::syntax::ignored;
use crate::common::values::Format;

/// Show each timeline, the one with the newest changes last, and its ranges of restorable times and
/// revisions.
///
/// A restored, cloned or empty cluster has a timeline of its own.
#[derive(Args)]
#[command(arg = ignored("identity"))]
pub struct List {
    #[command(flatten)]
    pub(super) archive: OwnArchive,
    /// Output format. json has one object per timeline and line.
    #[arg(short, long, value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Format::among(&[Format::Simple, Format::Json]))]
    write_out: Format,
}

pub(super) fn run(arguments: &List, output: &mut dyn Write) -> Result<(), CommandError> {
    let source = Source::open(&arguments.archive.named()?, &Identity::default(), std::env::temp_dir())?;
    for listing in source.timelines() {
        let id = name::directory(listing.id);
        let ranges = listing.ranges();
        let bases = listing.bases.len();
        let segments = listing.links.len();
        let size = listing.files().map(|file| file.bytes).fold(0, u64::saturating_add);
        if arguments.write_out == Format::Json {
            let ranges: Vec<_> = ranges.iter().map(|range| {
                let (from, to) = times(range).unzip();
                json!({"timeline": range.id, "from": from, "to": to, "from_revision": range.first.revision, "to_revision": range.last.revision})
            }).collect();
            let gaps = gaps(listing).count();
            let line = json!({"timeline": id, "bases": bases, "segments": segments, "bytes": size, "gaps": gaps, "ranges": ranges});
            writeln!(output, "{line}")?;
            continue;
        }
        writeln!(output, "timeline {id}: bases: {bases}, segments: {segments}, {}", bytes(size))?;
        for range in &ranges {
            let times =
                times(range).map_or("by revision only".to_owned(), |(from, to)| format!("{from} to {to}"));
            let fork = listing.is_forked.then(|| format!(", --timeline {}", range.id));
            let (first, last) = (range.first.revision, range.last.revision);
            writeln!(output, "  {times}, revisions {first} to {last}{}", fork.unwrap_or_default())?;
        }
        write_findings(output, listing)?;
    }
    Ok(())
}

/// Writes a line for each fault of `listing` that its names show.
pub(super) fn write_findings(output: &mut dyn Write, listing: &Listing) -> std::io::Result<()> {
    for gap in gaps(listing) {
        writeln!(output, "  gap: {gap}")?;
    }
    if listing.bases.is_empty() {
        let is_base = |file: &&File| matches!(file.content, Content::Base(_));
        match listing.spares.iter().rfind(is_base) {
            None => writeln!(output, "  nothing can be restored: it has no base")?,
            Some(base) => writeln!(
                output,
                "  nothing can be exported: the segment of {} is missing; unpacked, that base is still a snapshot",
                base.name()
            )?,
        }
    }
    let plain = || listing.files().filter(|file| !file.is_encrypted);
    if listing.files().any(|file| file.is_encrypted)
        && let Some(newest) = plain().last()
    {
        let count = plain().count();
        let name = newest.name();
        writeln!(output, "  files that are not encrypted: {count}, the last is {name}")?;
    }
    Ok(())
}

/// Returns the first and the last time that can be restored.
fn times(range: &Range) -> Option<(String, String)> {
    let times = Some(&range.times).filter(|times| !times.is_empty())?;
    Some((time::format(times.start), time::format(times.end - 1)))
}

/// Describes each gap of `listing`.
pub(super) fn gaps(listing: &Listing) -> impl Iterator<Item = String> {
    let gaps = (0..listing.links.len()).filter_map(|link| listing.gap_before(link));
    gaps.map(|gap| describe_gap(listing.id, gap))
}
