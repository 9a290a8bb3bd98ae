//! `kelson snapshot put-back`: restores some keys as of one revision of a snapshot into a running cluster.

use std::io::Write;
use std::path::Path;

use clap::Args;
use kelson_shared::base::key_text::printable;
use kelson_shared::config::flags::quantity;
use kelson_storage::etcd::{Database, KeyFilter, Merge, MergeError};

use super::input::{CompleteInput, Input};
use crate::backup::put_back::moment::{PutBack, PutBackFlags};
use crate::backup::put_back::{Cluster, Origin};
use crate::common::blocking::Blocking;
use crate::common::cluster_directory::Pause;
use crate::common::connection::Connection;
use crate::common::output::CommandError;

/// Restore keys from a snapshot into a running cluster of Kelson or etcd, through the first endpoint that
/// knows a leader.
///
/// No other key is changed, none is deleted, and keys with a lease are skipped. It is safe to repeat. For
/// several of Kubernetes' objects, stop kube-controller-manager and all operators first. The command refuses
/// a write that would make Kubernetes delete an object in use.
///
/// The selected values are kept in $TMPDIR, and compressed or piped input is unpacked there.
#[derive(Args)]
#[command(override_usage = "kelson snapshot put-back FILE \
    (--exact KEY | --prefix P | --namespace N | --crd NAME) [flags]")]
pub struct PutKeysBack {
    /// Take the keys as of this revision; by default as of the snapshot's newest.
    #[arg(long, value_name = "N", value_parser = quantity::unsigned)]
    revision: Option<u64>,
    #[command(flatten)]
    put_back: PutBackFlags,
    #[command(flatten)]
    input: CompleteInput,
    #[command(flatten)]
    connection: Connection,
}

pub(super) fn run(arguments: &PutKeysBack, pause: Pause, output: &mut dyn Write) -> Result<(), CommandError> {
    let put_back = PutBack::of(&arguments.put_back, Origin::Snapshot, pause)?;
    let (input, client) = connect(&arguments.input, &arguments.connection)?;
    let merge = input.read_verified(|database, progress| {
        let revision = match arguments.revision {
            Some(revision) => revision,
            None => {
                let (newest_revision, _) = database.newest()?;
                newest_revision
            }
        };
        merge(database, revision, put_back.filter(), progress)
    })?;
    let moment = format!("revision {} of {}", merge.revision(), name_of(&arguments.input.file));
    put_back.run(&merge, &moment, &mut Cluster::new(client), output)
}

/// Opens the snapshot, and connects to the cluster.
pub(super) fn connect(
    snapshot: &CompleteInput,
    connection: &Connection,
) -> Result<(Input, Blocking), CommandError> {
    if snapshot.file == Path::new("-") && connection.reads_password() {
        return Err(CommandError::syntax(
            "standard input cannot hold both the snapshot and the password; set ETCDCTL_PASSWORD",
        ));
    }
    let access = connection.access()?;
    let input = Input::open_complete(snapshot)?;
    // Before the long read, so that a wrong endpoint shows immediately.
    Ok((input, Blocking::connect(&access)?))
}

/// Returns the name of the snapshot in messages.
pub(super) fn name_of(file: &Path) -> String {
    match file {
        file if file == Path::new("-") => "standard input".to_owned(),
        file => printable(&file.to_string_lossy()),
    }
}

/// Returns the keys that `filter` selects, as of `revision`.
pub(super) fn merge(
    database: &Database,
    revision: u64,
    filter: KeyFilter,
    progress: &mut dyn FnMut(u64),
) -> Result<Merge, CommandError> {
    let scratch = tempfile::tempfile().map_err(scratch_failed)?;
    Merge::at_revision(database, revision, scratch, filter, progress).map_err(|error| match error {
        MergeError::Io(error) => scratch_failed(error),
        error => CommandError::Failed(error.to_string()),
    })
}

fn scratch_failed(error: std::io::Error) -> CommandError {
    let directory = std::env::temp_dir();
    CommandError::Failed(format!("cannot use a temporary file in {}: {error}", directory.display()))
}
