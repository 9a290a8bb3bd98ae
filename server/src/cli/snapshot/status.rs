//! `kelson snapshot status`: verifies a snapshot and prints what `etcdutl snapshot status` prints.

use std::io::{self, Write};

use kelson_storage::etcd::Status;

use super::input::{self, Input};
use crate::cli::arguments::Arguments;
use crate::cli::command::{Command, Takes};
use crate::cli::flag::{KEYS, WRITE_OUT};
use crate::cli::output::CommandError;
use crate::cli::progress;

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
    let database = Input::open_verified(arguments)?;
    let bytes = database.bytes();
    let Status {
        hash, revision, keys, ..
    } = Status::of(&database, &mut progress::bar("reading", 2 * bytes))?;
    // The version has been validated: it consists of numbers and dots.
    let version = database.header().storage_version.clone().unwrap_or_default();
    let cells = [
        format!("{hash:x}"),
        revision.to_string(),
        keys.to_string(),
        si_bytes(bytes),
        version.clone(),
    ];
    match format {
        "json" => writeln!(
            output,
            r#"{{"hash":{hash},"revision":{revision},"totalKey":{keys},"totalSize":{bytes},"version":"{version}"}}"#
        )?,
        "fields" => writeln!(
            output,
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\"Size\" : {bytes}\n\"Version\" : {version}"
        )?,
        "table" => write_table(&cells, output)?,
        _ => writeln!(output, "{}", cells.join(", "))?,
    }
    Ok(())
}

fn write_table(cells: &[String; 5], output: &mut dyn Write) -> io::Result<()> {
    let titles = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];
    let row = |[left, between, right]: [&str; 3], cell: &dyn Fn(usize, usize) -> String| {
        let columns =
            (0..titles.len()).map(|column| cell(column, titles[column].len().max(cells[column].len())));
        format!("{left}{}{right}", columns.collect::<Vec<_>>().join(between))
    };
    let rule = |_, width| "─".repeat(width + 2);
    for line in [
        row(["┌", "┬", "┐"], &rule),
        row(["│"; 3], &|column, width| {
            format!(" {:^width$} ", titles[column])
        }),
        row(["├", "┼", "┤"], &rule),
        row(["│"; 3], &|column, width| {
            format!(" {:>width$} ", cells[column])
        }),
        row(["└", "┴", "┘"], &rule),
    ] {
        writeln!(output, "{line}")?;
    }
    Ok(())
}

/// Formats a size as etcdutl does: in powers of 1,000, with one decimal below 10.
fn si_bytes(bytes: u64) -> String {
    let power = bytes.max(1).ilog(1000);
    let value = (bytes as f64 / 1000_u64.pow(power) as f64 * 10.0).round() / 10.0;
    let unit = ["B", "kB", "MB", "GB", "TB", "PB", "EB"][power as usize];
    format!("{value:.*} {unit}", usize::from(value < 10.0))
}

#[cfg(test)]
mod tests {
    #[test]
    fn sizes_are_rounded_as_by_etcdutl() {
        let sizes = [20_480, 1_048_576, 9_960_000, 1_073_741_824].map(super::si_bytes);
        assert_eq!(sizes, ["20 kB", "1.0 MB", "10 MB", "1.1 GB"]);
    }
}
