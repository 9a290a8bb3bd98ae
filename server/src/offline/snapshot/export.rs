//! `kelson snapshot export`: writes a snapshot from the data directory of a stopped member.

use std::io::{self, BufWriter, Write};

use kelson_storage::etcd::{DIGEST_BYTES, Export, ExportError};

use super::{Arguments, Command, progress};
use crate::backup::file::SnapshotFile;
use crate::offline::{Flags, Member, ToolError};

pub(super) const COMMAND: Command = Command {
    name: "export",
    usage: "Usage: kelson snapshot export FILE --data-dir D [flags]
  Write a snapshot of a stopped member to FILE, which must not exist. The data directory is not modified.
  The snapshot includes the member's whole log, because after a crash its last entries may have been acknowledged.

  --data-dir ''     Data directory of the member.
  --wal-dir ''      WAL directory, if it is outside the data directory.
",
    valued: &["data-dir", "wal-dir"],
    boolean: &[],
    run,
};

/// Size of the writes to the file, in bytes.
const BUFFER_BYTES: usize = 512 * 1024;

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), ToolError> {
    let data_dir = arguments.path("data-dir");
    let flags = Flags {
        data_dir: data_dir.ok_or_else(|| ToolError::Syntax("--data-dir is required".to_owned()))?,
        wal_dir: arguments.path("wal-dir"),
        ..Flags::default()
    };
    if arguments.file.symlink_metadata().is_ok() {
        return Err(ToolError::Data(format!(
            "{} already exists",
            arguments.file.display()
        )));
    }
    let member = Member::open(&flags)?;
    let store = member.log.replay_all(member.disk.clone(), &member.database)?;
    if store.applied().is_none() {
        return Err(ToolError::Data(
            "the member has not received any data yet; export another".to_owned(),
        ));
    }
    let tables = store.reader().tables();
    let row_bytes = tables.contents().row_bytes;
    let export = Export::pin(tables)?;
    let revision = export.revision();
    let mut file = SnapshotFile::create(&arguments.file)?;
    let bytes = write(export, row_bytes, &mut file).map_err(|error| match error {
        ExportError::Read(fault) => fault,
        ExportError::Write(error) => file.write_failed(error),
    })?;
    file.commit(&mut progress::bar("verifying", 2 * bytes))?;
    writeln!(
        output,
        "exported revision {revision} to {} ({bytes} bytes)",
        arguments.file.display()
    )?;
    Ok(())
}

/// Runs both passes of `export`, and returns the size of the file.
fn write(export: Export, row_bytes: u64, file: &mut SnapshotFile) -> Result<u64, ExportError> {
    let mut reading = progress::bar("reading", row_bytes);
    let export = export.measure(&mut move |bytes| {
        reading(bytes);
        Ok(())
    })?;
    let bytes = export.bytes() + DIGEST_BYTES;
    let counted = Counted {
        file,
        bytes: 0,
        progress: progress::bar("writing", bytes),
    };
    export.write(&mut BufWriter::with_capacity(BUFFER_BYTES, counted))?;
    Ok(bytes)
}

/// Reports the bytes written so far to `progress`.
struct Counted<'a, F> {
    file: &'a mut SnapshotFile,
    bytes: u64,
    progress: F,
}

impl<F: FnMut(u64)> Write for Counted<'_, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.bytes += written as u64;
        (self.progress)(self.bytes);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
