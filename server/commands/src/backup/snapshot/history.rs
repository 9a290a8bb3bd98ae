//! `kelson snapshot history`: lists the changes in a snapshot, to find the revision for `undo`, `put-back` or
//! `restore`.

use std::collections::HashMap;
use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use kelson_storage::etcd::Database;

use super::input::{Input, InputFlags};
use crate::backup::history::{Entry, HistoryFlags, Lister};
use crate::backup::kubernetes::deletions::Deletions;
use crate::common::output::{CommandError, say};
use crate::common::progress;

/// Most bytes of previous values that are kept in memory. A change without one shows its whole value.
const PREVIOUS_BYTES_MAX: usize = 512 * 1024 * 1024;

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
    #[command(flatten)]
    input: InputFlags,
}

pub(super) fn run(arguments: &ListHistory, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut lister = Lister::new(&arguments.history, output)?;
    let mut deletions = lister.flags.deletions.then(Deletions::default);
    let database = Input::open_verified(&arguments.file, &arguments.input)?;
    // The state before a change at or below this revision is gone.
    let oldest_revision = database.header().compacted.unwrap_or(0).max(1);
    lister.revisions = (*lister.revisions.start()).max(oldest_revision + 1)..=*lister.revisions.end();
    let needed_until =
        if lister.flags.values { last_overwrites(&database, &lister)? } else { HashMap::new() };
    let (mut values, mut value_bytes) = (HashMap::<&[u8], Vec<u8>>::new(), 0);
    let mut changes = database.changes();
    let mut bar = progress::bar_beside_output("reading", database.bytes());
    while let Some(change) = changes.next_change()? {
        bar(changes.bytes_read());
        let revision = change.revision.main;
        let kv = change.kv();
        let previous = values.remove(kv.key);
        value_bytes -= previous.as_ref().map_or(0, Vec::len);
        if let Some((key, last)) = needed_until.get_key_value(kv.key)
            && revision < *last
            && kv.version != 0
            && value_bytes < PREVIOUS_BYTES_MAX
        {
            value_bytes += kv.value.len();
            values.insert(key, kv.value.to_vec());
        }
        let is_selected =
            lister.has_key(kv.key) && deletions.as_mut().is_none_or(|deletions| deletions.observe(&kv));
        if is_selected && lister.revisions.contains(&revision) {
            lister.list(&Entry { revision, kv, previous: previous.as_deref(), request: None })?;
        }
    }
    drop(bar);
    let count = lister.finish()?;
    if let Some(warning) = deletions.as_ref().and_then(Deletions::warning) {
        say(&format!("{warning}\n"));
    }
    let newest_revision = changes.newest().max(oldest_revision);
    say(&format!(
        "{count}; the snapshot can be restored to revisions {oldest_revision} to {newest_revision}\n"
    ));
    Ok(())
}

/// Returns for each selected key the last selected revision that updates or deletes it.
fn last_overwrites(database: &Database, lister: &Lister<'_>) -> Result<HashMap<Vec<u8>, u64>, CommandError> {
    let (mut changes, mut revisions) = (database.changes(), HashMap::new());
    while let Some(change) = changes.next_change()? {
        let kv = change.kv();
        if kv.version != 1 && lister.revisions.contains(&change.revision.main) && lister.has_key(kv.key) {
            revisions.insert(kv.key.to_vec(), change.revision.main);
        }
    }
    Ok(revisions)
}
