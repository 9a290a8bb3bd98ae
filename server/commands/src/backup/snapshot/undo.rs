//! `kelson snapshot undo`: takes back the changes of some revisions in a running cluster.

use std::io::Write;

use clap::Args;
use kelson_storage::etcd::Database;
use kelson_storage::key_value::KeyValue;

use super::input::CompleteInput;
use super::put_back;
use crate::backup::authors::Authors;
use crate::backup::put_back::undo::{Change, Tally, Undo, UndoFlags};
use crate::backup::put_back::{Cluster, Origin};
use crate::common::connection::Connection;
use crate::common::output::{CommandError, say};

/// Revert the changes of some revisions in a running cluster.
///
/// As `archive undo`, with a snapshot that was taken after the changes and before their compaction. The
/// cluster may be Kelson or etcd. A snapshot has neither the times nor the authors of its changes.
///
/// The old values are kept in $TMPDIR, and compressed or piped input is unpacked there.
#[derive(Args)]
#[command(override_usage = "kelson snapshot undo FILE (--from-revision N | --namespace N) [flags]")]
pub struct UndoChanges {
    #[command(flatten)]
    undo: UndoFlags,
    #[command(flatten)]
    input: CompleteInput,
    #[command(flatten)]
    connection: Connection,
}

pub(super) fn run(arguments: &UndoChanges, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut undo = Undo::of(&arguments.undo, Origin::Snapshot, Authors::default(), false)?;
    let (input, client) = put_back::connect(&arguments.input, &arguments.connection)?;
    let (rewind, merge, newest) = input.read_verified(|database, progress| {
        if let Some(mut history) = undo.namespace_to_find() {
            for_each_change(database, progress, |revision, kv| {
                if undo.revisions.contains(&revision) {
                    history.observe(revision, &kv);
                }
            })?;
            undo.select_deletion(&history)?;
        }
        check_revisions(database, &undo)?;
        let mut tally = Tally::default();
        for_each_change(database, progress, |revision, kv| {
            undo.observe(&mut tally, &Change { revision, kv, author: None }, true);
        })?;
        let rewind = undo.rewind(tally)?;
        let merge = put_back::merge(database, *rewind.revisions.end(), rewind.filter.clone(), progress)?;
        Ok((rewind, merge, database.newest()?.0))
    })?;
    let mut cluster = Cluster::new(client);
    if *undo.revisions.end() == u64::MAX && cluster.revision()? > newest {
        say(&format!(
            "warning: the snapshot ends at revision {newest}, so the cluster's later changes are not undone\n"
        ));
    }
    undo.run(&rewind, &merge, &put_back::name_of(&arguments.input.file), &mut cluster, output)
}

/// Fails unless the snapshot has all selected revisions, and the state before them.
fn check_revisions(database: &Database, undo: &Undo) -> Result<(), CommandError> {
    let (first, last) = undo.revisions.clone().into_inner();
    let (newest, _) = database.newest()?;
    match database.header().compacted {
        Some(compacted) if compacted > 1 && first <= compacted => Err(CommandError::Failed(format!(
            "the snapshot is compacted at revision {compacted}, so it lacks the state before revision {first}; use the archive, \
             or `put-back` with an older snapshot"
        ))),
        _ if first > newest || (newest + 1..u64::MAX).contains(&last) => Err(CommandError::Failed(format!(
            "the snapshot ends at revision {newest}; save a new one, which has the changes to undo"
        ))),
        _ => Ok(()),
    }
}

/// Calls `visit` with the main revision and the result of each change.
fn for_each_change(
    database: &Database,
    progress: &mut dyn FnMut(u64),
    mut visit: impl FnMut(u64, KeyValue<'_>),
) -> Result<(), CommandError> {
    let mut changes = database.changes();
    while let Some(change) = changes.next_change()? {
        visit(change.revision.main, change.kv());
        progress(changes.bytes_read());
    }
    Ok(())
}
