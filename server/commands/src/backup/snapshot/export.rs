//! `kelson snapshot export`: writes a snapshot from the data directory of a stopped member.

use std::io::Write;
use std::path::PathBuf;

use kelson_shared::data::snapshot_file::SnapshotFile;
use kelson_storage::etcd::ExportError;

use super::rescue::{ALLOW_STALE, Rescue};
use crate::backup::destination;
use crate::common::arguments::{Arguments, plain};
use crate::common::command::{Command, Takes};
use crate::common::flag::{Flag, IDENTITY, KEYS};
use crate::common::output::CommandError;
use crate::common::progress;

#[rustfmt::skip]
pub(super) const COMMAND: Command = Command {
    name: "snapshot export",
    synopsis: "FILE --data-dir D [flags]",
    summary: "Write a snapshot from the data directory of a stopped member.",
    about: "Write a snapshot of a stopped member to FILE, which must not exist and is not encrypted. The data directory \
            is not modified.\n\
            The snapshot includes the member's whole log, because after a crash its last entries may have been \
            acknowledged. With --allow-stale, a corrupt log is used up to the corruption, and a missing one is left out.\n\
            Among the members of one cluster, choose the export with the highest term, and then the highest index.",
    takes: Takes::Operands(&["file"]),
    flags: &[&[
        Flag::value("data-dir", "", "Data directory of the member, a kept one such as member.replaced, or a copy of its \
            member/snap/db."),
        Flag::value("wal-dir", "", "WAL directory, if it is outside the data directory."),
        ALLOW_STALE,
        IDENTITY.ignored(),
    ], KEYS],
    run,
};

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let data_dir = arguments.required("data-dir", plain::<PathBuf>)?;
    let path = &arguments.file();
    let allows_stale = arguments.is_set(ALLOW_STALE.name)?;
    destination::check_new(path)?;
    let rescue =
        Rescue::open(&data_dir, arguments.path("wal-dir").as_deref(), arguments.keys_for_reading()?)?;
    if let Some(refusal) = rescue.staleness().filter(|_| !allows_stale) {
        return Err(CommandError::Failed(refusal));
    }
    let mut file = SnapshotFile::create(path)?;
    let bytes = rescue.write(&mut file).map_err(|error| match error {
        ExportError::Read(fault) => fault,
        ExportError::Write(error) => file.write_failed(error),
    })?;
    file.commit(&mut progress::bar("verifying", 2 * bytes))?;
    writeln!(output, "exported revision {} to {} ({bytes} bytes)", rescue.revision(), path.display())?;
    Ok(write!(output, "{}", rescue.report())?)
}
