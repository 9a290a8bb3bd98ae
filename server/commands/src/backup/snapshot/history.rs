//! `kelson snapshot history`: lists the changes in a snapshot, to find the revision for `undo`, `put-back` or
//! `restore`.

use std::io::Write;
use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use kelson_shared::config::flags::quantity;
use serde_json::json;

use super::input::{Input, InputFlags};
use crate::backup::diff;
use crate::backup::history_flags::HistoryFlags;
use crate::backup::kubernetes::deletions::Deletions;
use crate::common::output::{CommandError, say};
use crate::common::progress;
use crate::common::values::Format;

/// List the changes after the snapshot's compact revision, oldest first: revision, CREATE, UPDATE or DELETE,
/// and key.
///
/// `snapshot undo` takes changes back in a running cluster, and `restore --to-revision` discards all changes
/// after a revision.
///
/// Compressed or piped input is unpacked in $TMPDIR.
#[derive(Args)]
pub struct ListHistory {
    file: PathBuf,
    #[command(flatten)]
    history: HistoryFlags,
    /// First revision to list.
    #[arg(long, value_name = "N", default_value = "0", value_parser = quantity::unsigned)]
    from_revision: u64,
    /// Last revision to list.
    #[arg(long, value_name = "N", value_parser = quantity::unsigned)]
    to_revision: Option<u64>,
    #[command(flatten)]
    input: InputFlags,
}

pub(super) fn run(arguments: &ListHistory, output: &mut dyn Write) -> Result<(), CommandError> {
    let flags = &arguments.history;
    let prefix = flags.prefix.as_deref().unwrap_or_default();
    let mut deletions = flags.deletions.then(Deletions::default);
    let database = Input::open_verified(&arguments.file, &arguments.input)?;
    // The state before a change at or below this revision is gone.
    let oldest_revision = database.header().compacted.unwrap_or(0).max(1);
    let revisions =
        arguments.from_revision.max(oldest_revision + 1)..=arguments.to_revision.unwrap_or(u64::MAX);
    let mut changes = database.changes();
    let mut listed_count = 0_u64;
    let mut bar = progress::bar_beside_output("reading", database.bytes());
    while let Some(change) = changes.next_change()? {
        bar(changes.bytes_read());
        let revision = change.revision.main;
        let kv = change.kv();
        let is_selected =
            kv.key.starts_with(prefix) && deletions.as_mut().is_none_or(|deletions| deletions.observe(&kv));
        if !is_selected || !revisions.contains(&revision) {
            continue;
        }
        let kind = match kv.version {
            0 => "DELETE",
            1 => "CREATE",
            _ => "UPDATE",
        };
        if flags.write_out == Format::Json {
            let key = BASE64_STANDARD.encode(kv.key);
            let value = BASE64_STANDARD.encode(kv.value);
            let (version, lease) = (kv.version, kv.lease);
            let line = json!({
                "revision": revision, "type": kind, "key": key, "value": value, "version": version, "lease": lease,
            });
            writeln!(output, "{line}")?;
        } else {
            // Escaped, so that no key can forge a line or control the terminal.
            writeln!(output, "{revision}\t{kind}\t{}", kv.key.escape_ascii())?;
            if flags.values && kv.version != 0 {
                write!(output, "{}", diff::render(None, Some(kv.value)))?;
            }
        }
        listed_count += 1;
    }
    drop(bar);
    output.flush()?;
    if let Some(warning) = deletions.as_ref().and_then(Deletions::warning) {
        say(&format!("{warning}\n"));
    }
    let newest_revision = changes.newest().max(oldest_revision);
    say(&format!(
        "changes listed: {listed_count}; the snapshot can be restored to revisions {oldest_revision} to {newest_revision}\n"
    ));
    Ok(())
}
