//! `kelson snapshot undo`: takes back the changes of some revisions in a running cluster.

use std::collections::HashMap;
use std::io::Write;

use clap::Args;
use kelson_storage::etcd::{Change, Database};
use kelson_storage::key_value::KeyValue;

use super::input::CompleteInput;
use super::put_back;
use crate::backup::authors::Authors;
use crate::backup::put_back::undo::{Commit, Undo, UndoFlags};
use crate::backup::put_back::{Cluster, Origin};
use crate::common::cluster_directory::Pause;
use crate::common::connection::Connection;
use crate::common::output::{CommandError, say};

/// Revert the changes of some revisions in a running cluster.
///
/// As `archive undo`, with a snapshot that was taken after the changes and before their compaction. The
/// cluster may be Kelson or etcd. A snapshot has neither the times nor the authors of its changes, so it
/// restores a key with a lease only with --exact.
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

pub(super) fn run(arguments: &UndoChanges, pause: Pause, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut undo = Undo::of(&arguments.undo, Origin::Snapshot, Authors::default(), false, pause)?;
    let (input, client) = put_back::connect(&arguments.input, &arguments.connection)?;
    let (rewind, newest) = input.read_verified(|database, progress| {
        if let Some(mut history) = undo.namespace_to_find() {
            for_each_revision(database, progress, |revision, kvs| {
                if undo.revisions.contains(&revision) {
                    kvs.iter().for_each(|kv| history.observe(revision, kv));
                }
            })?;
            undo.select_deletion(&history)?;
        }
        check_revisions(database, &undo)?;
        let mut tally = undo.empty_tally();
        for_each_revision(database, progress, |revision, kvs| {
            undo.observe(&mut tally, &Commit { revision, kvs, author: None, cause: None }, true);
        })?;
        let mut rewind = undo.rewind(tally)?;
        if let Some(rest) = rewind.rest() {
            rewind.merge = Some(put_back::merge(database, *rest.revisions.end(), rest.filter, progress)?);
        }
        Ok((rewind, database.newest()?.0))
    })?;
    let mut cluster = Cluster::new(client);
    if *undo.revisions.end() == u64::MAX && cluster.revision()? > newest {
        say(&format!(
            "warning: the snapshot ends at revision {newest}, so the cluster's later changes are not undone\n"
        ));
    }
    undo.run(
        &rewind,
        &put_back::name_of(&arguments.input.file),
        &mut |_| Ok(HashMap::new()),
        &mut cluster,
        output,
    )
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

/// Calls `visit` with each main revision and the results of its changes.
fn for_each_revision(
    database: &Database,
    progress: &mut dyn FnMut(u64),
    mut visit: impl FnMut(u64, &[KeyValue<'_>]),
) -> Result<(), CommandError> {
    let (mut changes, mut commit) = (database.changes(), Vec::<Change>::new());
    loop {
        let next = changes.next_change()?;
        if let Some(revision) = commit.first().map(|change| change.revision.main)
            && next.as_ref().is_none_or(|next| next.revision.main != revision)
        {
            visit(revision, &commit.iter().map(Change::kv).collect::<Vec<_>>());
            commit.clear();
            progress(changes.bytes_read());
        }
        let Some(next) = next else { return Ok(()) };
        commit.push(next);
    }
}
