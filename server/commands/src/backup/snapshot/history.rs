//! `kelson snapshot history`: lists the changes in a snapshot, to find the revision for `undo`, `put-back` or
//! `restore`.

use std::io::Write;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use super::input::{self, Input};
use crate::backup::diff::{self, VALUES};
use crate::backup::kubernetes::deletions::{DELETIONS, Deletions};
use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::flag::{Flag, KEYS, PREFIX, WRITE_OUT};
use crate::common::output::{CommandError, say};
use crate::common::progress;

#[rustfmt::skip]
pub(super) const COMMAND: Command = Command {
    name: "snapshot history",
    synopsis: "FILE [flags]",
    summary: "List the changes in a snapshot.",
    about: "List the changes after the snapshot's compact revision, oldest first: revision, CREATE, UPDATE or DELETE, and \
            key. `snapshot undo` takes changes back in a running cluster, and `restore --to-revision` discards \
            all changes after a revision.\n\
            Compressed or piped input is unpacked in $TMPDIR.",
    takes: Takes::Operands(&["file"]),
    flags: &[&[
        PREFIX,
        DELETIONS,
        VALUES,
        Flag::value("from-revision", "0", "First revision to list."),
        Flag::value("to-revision", "", "Last revision to list."),
        WRITE_OUT.help("Output format: simple, or json for one object per line with key and value in base64."),
    ], input::FLAGS, KEYS],
    run,
};

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let format = arguments.choice("write-out", &["simple", "json"])?;
    let prefix = arguments.key("prefix")?.unwrap_or_default();
    let from = arguments.number("from-revision")?;
    let to = arguments.number("to-revision")?;
    let shows_values = arguments.is_set("values")?;
    let mut deletions = arguments.is_set("deletions")?.then(Deletions::default);
    let database = Input::open_verified(arguments)?;
    // The state before a change at or below this revision is gone.
    let oldest_revision = database.header().compacted.unwrap_or(0).max(1);
    let revisions = from.unwrap_or(0).max(oldest_revision + 1)..=to.unwrap_or(u64::MAX);
    let mut changes = database.changes();
    let mut listed_count = 0_u64;
    let mut bar = progress::bar_beside_output("reading", database.bytes());
    while let Some(change) = changes.next_change()? {
        bar(changes.bytes_read());
        let revision = change.revision.main;
        let kv = change.kv();
        let is_selected =
            kv.key.starts_with(&prefix) && deletions.as_mut().is_none_or(|deletions| deletions.observe(&kv));
        if !is_selected || !revisions.contains(&revision) {
            continue;
        }
        let kind = match kv.version {
            0 => "DELETE",
            1 => "CREATE",
            _ => "UPDATE",
        };
        if format == "json" {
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
            if shows_values && kv.version != 0 {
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
