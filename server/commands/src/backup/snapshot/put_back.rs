//! `kelson snapshot put-back`: restores some keys as of one revision of a snapshot into a running cluster.

use std::io::Write;
use std::path::Path;

use kelson_storage::etcd::{Merge, MergeError};

use super::input::{self, Input};
use crate::backup::put_back::{self, Origin, PutBack};
use crate::common::arguments::Arguments;
use crate::common::blocking::Blocking;
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::flag::{Flag, KEYS};
use crate::common::output::CommandError;
use kelson_member::base::key_text::printable;

#[rustfmt::skip]
pub(super) const COMMAND: Command = Command {
    name: "snapshot put-back",
    synopsis: "FILE (--exact KEY | --prefix P | --namespace N | --crd NAME) [flags]",
    summary: "Restore a key, a prefix, a namespace or a CRD into a running cluster.",
    about: "Restore keys from a snapshot into a running cluster of Kelson or etcd, through the first endpoint that knows a \
            leader. No other key is changed, none is deleted, and keys with a lease are skipped. It is safe to repeat. For \
            Kubernetes, stop kube-controller-manager and all operators first. The command refuses a write that would make \
            Kubernetes delete an object in use.\n\
            The selected values are kept in $TMPDIR, and compressed or piped input is unpacked there.",
    takes: Takes::Operands(&["file"]),
    flags: &[put_back::FLAGS, &[
        Flag::value("revision", "", "Take the keys as of this revision; by default as of the snapshot's newest."),
        input::SKIP_HASH_CHECK,
    ], input::FLAGS, KEYS, connection::FLAGS],
    run,
};

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let revision = arguments.number("revision")?;
    let put_back = PutBack::of(arguments, Origin::Snapshot)?;
    let file = arguments.file();
    let is_stdin = file == Path::new("-");
    if is_stdin && connection::reads_password(arguments) {
        return Err(CommandError::syntax(
            "standard input cannot hold both the snapshot and the password; set ETCDCTL_PASSWORD",
        ));
    }
    let access = connection::access(arguments)?;
    let input = Input::open_complete(arguments)?;
    // Before the long read, so that a wrong endpoint shows immediately.
    let client = Blocking::connect(&access)?;
    let merge = input.read_verified(|database, progress| {
        let revision = match revision {
            Some(revision) => revision,
            None => {
                let (newest_revision, _) = database.newest()?;
                newest_revision
            }
        };
        let scratch = tempfile::tempfile().map_err(scratch_failed)?;
        Merge::at_revision(database, revision, scratch, put_back.filter(), progress).map_err(|error| {
            match error {
                MergeError::Io(error) => scratch_failed(error),
                error => CommandError::Failed(error.to_string()),
            }
        })
    })?;
    let name = match is_stdin {
        true => "standard input".to_owned(),
        false => printable(&file.to_string_lossy()),
    };
    put_back.run(
        &merge,
        &format!("revision {} of {name}", merge.revision()),
        client,
        output,
    )
}

fn scratch_failed(error: std::io::Error) -> CommandError {
    let directory = std::env::temp_dir();
    CommandError::Failed(format!(
        "cannot use a temporary file in {}: {error}",
        directory.display()
    ))
}
