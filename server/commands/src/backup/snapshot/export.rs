//! `kelson snapshot export`: writes a snapshot from the data directory of a stopped member.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use kelson_shared::data::snapshot_file::SnapshotFile;
use kelson_storage::etcd::ExportError;

use super::rescue::Rescue;
use crate::backup::destination;
use crate::common::output::CommandError;
use crate::common::progress;
use crate::common::secrets::Keys;
use crate::common::syntax::ignored;

/// Write a snapshot of a stopped member to FILE, which must not exist and is not encrypted.
///
/// The data directory is not modified.
///
/// The snapshot includes the member's whole log, because after a crash its last entries may have been
/// acknowledged. With --allow-stale, a corrupt log is used up to the corruption, and a missing one is left
/// out.
///
/// Among the members of one cluster, choose the export with the highest term, and then the highest index.
#[derive(Args)]
#[command(arg = ignored("identity"))]
pub struct Export {
    file: PathBuf,
    /// Data directory of the member, a kept one such as member.replaced, or a copy of its member/snap/db.
    #[arg(long, value_name = "PATH")]
    data_dir: PathBuf,
    /// WAL directory, if it is outside the data directory.
    #[arg(long, value_name = "PATH")]
    wal_dir: Option<PathBuf>,
    /// Accept a data directory whose WAL is missing or corrupt. It may lack acknowledged writes.
    #[arg(long)]
    allow_stale: bool,
    #[command(flatten)]
    keys: Keys,
}

pub(super) fn run(arguments: &Export, output: &mut dyn Write) -> Result<(), CommandError> {
    let path = &arguments.file;
    destination::check_new(path)?;
    let rescue =
        Rescue::open(&arguments.data_dir, arguments.wal_dir.as_deref(), arguments.keys.load_for_reading()?)?;
    if let Some(refusal) = rescue.staleness().filter(|_| !arguments.allow_stale) {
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
