//! `kelson snapshot status`: verifies a snapshot and prints what `etcdutl snapshot status` prints.

use std::io::Write;

use kelson_storage::etcd::Status;

use super::input::{self, Input};
use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::flag::{KEYS, WRITE_OUT};
use crate::common::output::CommandError;
use crate::common::render::table::table;
use crate::common::render::text::si_bytes;

const TITLES: [&str; 5] = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];

#[rustfmt::skip]
pub(super) const COMMAND: Command = Command {
    name: "snapshot status",
    synopsis: "FILE [flags]",
    summary: "Verify a snapshot, and print its hash, revision, keys and size.",
    about: "Verify the digest and the rows of a snapshot. Print its hash, revision, live keys, size and storage version. \
            Compressed or piped input is unpacked in $TMPDIR.",
    takes: Takes::Operands(&["file"]),
    flags: &[&[
        WRITE_OUT.help("Output format: simple, json, table or fields."),
    ], input::FLAGS, KEYS],
    run,
};

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let format = arguments.choice("write-out", &["simple", "json", "table", "fields"])?;
    let input = Input::open_with_warnings(arguments)?;
    let bytes = input.database.bytes();
    // The version has been validated: it consists of numbers and dots.
    let version = input.database.header().storage_version.clone().unwrap_or_default();
    let Status { hash, revision, keys, .. } =
        input.read_verified(|database, progress| Ok(Status::of(database, progress)?))?;
    let cells =
        [format!("{hash:x}"), revision.to_string(), keys.to_string(), si_bytes(bytes), version.clone()];
    match format {
        "json" => writeln!(
            output,
            r#"{{"hash":{hash},"revision":{revision},"totalKey":{keys},"totalSize":{bytes},"version":"{version}"}}"#
        )?,
        "fields" => writeln!(
            output,
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\"Size\" : {bytes}\n\"Version\" : {version}"
        )?,
        "table" => write!(output, "{}", table(TITLES, &[cells]))?,
        _ => writeln!(output, "{}", cells.join(", "))?,
    }
    Ok(())
}
