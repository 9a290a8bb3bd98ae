//! `kelson archive delete`: deletes a timeline. Members prune only their own, so the others stay until this
//! is run.

use std::io::Write;

use clap::Args;
use kelson_archive::name::{File, IdFile};
use kelson_archive::{deletion, name, time};
use kelson_shared::status::units::bytes;

use super::source::{Archive, Source, now_ms};
use crate::common::output::CommandError;
use crate::common::progress;
use crate::common::secrets::Identity;
use crate::common::syntax::ignored;

/// Age of the newest segment below which a timeline may be a running cluster's, in milliseconds. An idle
/// cluster writes a segment each minute.
const LIVE_MS: u64 = 3 * 60_000;

/// Delete all files of one timeline, such as that of the cluster before a restore.
#[derive(Args)]
#[command(arg = ignored("identity"), override_usage = "kelson archive delete URL --timeline ID [flags]")]
pub struct Delete {
    #[command(flatten)]
    archive: Archive,
    /// Delete. Without it, only show what would be deleted.
    #[arg(long)]
    apply: bool,
    /// Delete it even if it is the newest, or was written to in the last 3 minutes.
    #[arg(long)]
    force: bool,
}

pub(super) fn run(arguments: &Delete, output: &mut dyn Write) -> Result<(), CommandError> {
    if arguments.archive.timeline.as_ref().is_none_or(|id| id.is_empty() || id.contains('/')) {
        return Err(CommandError::syntax("--timeline must name a whole timeline"));
    }
    let source = Source::open(&arguments.archive, &Identity::default(), std::env::temp_dir())?;
    let [listing] = source.timelines().collect::<Vec<_>>()[..] else {
        return Err(CommandError::Failed(
            "several timelines begin with that; give more of the id".to_owned(),
        ));
    };
    let id = name::directory(listing.id);
    let files = listing.files().collect::<Vec<_>>();
    let size = |files: &[File]| files.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
    let last_write_ms = listing.links.last().map(|link| link.span.to.time_ms);
    let until = last_write_ms.map(|last_write_ms| format!(", written until {}", time::format(last_write_ms)));
    let description =
        format!("timeline {id}: {} files, {}{}", files.len(), bytes(size(&files)), until.unwrap_or_default());
    let has_recent_write = last_write_ms.is_some_and(|time_ms| now_ms().saturating_sub(time_ms) < LIVE_MS);
    // The newest timeline is protected at any age, because the local clock may be ahead of the cluster's.
    let is_newest = source.catalog.timelines.last().is_some_and(|last| last.id == listing.id);
    let may_be_in_use = is_newest || has_recent_write;
    if may_be_in_use && !arguments.force {
        return Err(CommandError::Failed(format!(
            "a running cluster may be using {description}; --force deletes it anyway"
        )));
    }
    if !arguments.apply {
        return Ok(writeln!(output, "would delete {description}; repeat with --apply")?);
    }
    let mut bar = progress::bar("deleting", size(&files));
    let mut deleted_bytes = 0_u64;
    // The id files go first, because the command no longer finds a timeline that has nothing else.
    let id_files = source.catalog.id_files.iter().filter(|file| file.timeline == listing.id);
    let ids_deleted =
        source.runtime.block_on(source.reader.bucket.delete(id_files.map(IdFile::name).collect()));
    let deleting = deletion::delete(&*source.reader.bucket, &files, |batch| {
        deleted_bytes = deleted_bytes.saturating_add(size(batch));
        bar(deleted_bytes);
    });
    source.runtime.block_on(deleting).and(ids_deleted).map_err(|error| {
        let advice = match deletion::is_lock(&error.to_string()) {
            true => "; the bucket keeps some files immutable, so repeat the command once their policy or hold has ended",
            false => "",
        };
        CommandError::Failed(format!("cannot delete all of timeline {id}: {error}{advice}"))
    })?;
    drop(bar);
    Ok(writeln!(output, "deleted {description}")?)
}
