//! `kelson snapshot status`: verifies a snapshot and prints what `etcdutl snapshot status` prints.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use kelson_storage::etcd::Status;

use super::input::{Input, InputFlags};
use crate::common::output::CommandError;
use crate::common::render::table::table;
use crate::common::render::text::si_bytes;
use crate::common::values::Format;

const TITLES: [&str; 5] = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];

/// Verify a snapshot's digest and rows, and print its hash, revision, live keys, size and storage version.
///
/// Compressed or piped input is unpacked in $TMPDIR.
#[derive(Args)]
pub struct ShowStatus {
    file: PathBuf,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT", default_value = "simple")]
    write_out: Format,
    #[command(flatten)]
    input: InputFlags,
}

pub(super) fn run(arguments: &ShowStatus, output: &mut dyn Write) -> Result<(), CommandError> {
    let input = Input::open_with_warnings(&arguments.file, &arguments.input)?;
    let bytes = input.database.bytes();
    // The version has been validated: it consists of numbers and dots.
    let version = input.database.header().storage_version.clone().unwrap_or_default();
    let Status { hash, revision, keys, .. } =
        input.read_verified(|database, progress| Ok(Status::of(database, progress)?))?;
    let cells =
        [format!("{hash:x}"), revision.to_string(), keys.to_string(), si_bytes(bytes), version.clone()];
    match arguments.write_out {
        Format::Json => writeln!(
            output,
            r#"{{"hash":{hash},"revision":{revision},"totalKey":{keys},"totalSize":{bytes},"version":"{version}"}}"#
        )?,
        Format::Fields => writeln!(
            output,
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\"Size\" : {bytes}\n\"Version\" : {version}"
        )?,
        Format::Table => write!(output, "{}", table(TITLES, &[cells]))?,
        Format::Simple => writeln!(output, "{}", cells.join(", "))?,
    }
    Ok(())
}
