//! `kelson snapshot export`: writes a snapshot from the data directory of a stopped member.

use std::io::Write;

use kelson_storage::etcd::ExportError;

use super::rescue::Rescue;
use super::{Arguments, Command};
use crate::cli::offline::ToolError;
use crate::cli::progress;
use crate::data::backup::file::SnapshotFile;

pub(super) const COMMAND: Command = Command {
    name: "export",
    usage: "Usage: kelson snapshot export FILE --data-dir D [flags]
  Write a snapshot of a stopped member to FILE, which must not exist. The data directory is not modified.
  The snapshot includes the member's whole log, because after a crash its last entries may have been acknowledged.
  A corrupt log is used up to the corruption, and a missing one is left out; a warning says so.
  Among the members of one cluster, choose the export with the highest term, and then the highest index.

  --data-dir ''     Data directory of the member, or a copy of its member/snap/db.
  --wal-dir ''      WAL directory, if it is outside the data directory.
  --encryption-key-file '', --encryption-key-command ''
                    Keys of an encrypted member, as for the server. FILE is not encrypted.
",
    operands: &["file"],
    valued: &["data-dir", "wal-dir"],
    boolean: &[],
    connects: false,
    run,
};

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), ToolError> {
    let data_dir = arguments.path("data-dir");
    let data_dir = data_dir.ok_or_else(|| ToolError::Syntax("--data-dir is required".to_owned()))?;
    if arguments.file.symlink_metadata().is_ok() {
        return Err(ToolError::Data(format!(
            "{} already exists",
            arguments.file.display()
        )));
    }
    let rescue = Rescue::open(&data_dir, arguments.path("wal-dir").as_deref(), &arguments.keys)?;
    let mut file = SnapshotFile::create(&arguments.file)?;
    let bytes = rescue.write(&mut file).map_err(|error| match error {
        ExportError::Read(fault) => fault,
        ExportError::Write(error) => file.write_failed(error),
    })?;
    file.commit(&mut progress::bar("verifying", 2 * bytes))?;
    writeln!(
        output,
        "exported revision {} to {} ({bytes} bytes)",
        rescue.revision(),
        arguments.file.display()
    )?;
    Ok(write!(output, "{}", rescue.report())?)
}
