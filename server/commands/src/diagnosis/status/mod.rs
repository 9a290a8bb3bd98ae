//! `kelson status`: prints the data of a running member's status page, or serves that page on loopback.
//!
//! `client.rs` fetches the report, `text.rs` formats it, and `serve.rs` shows it to a browser. `members.rs`
//! finds the other members, and `load.rs` asks them for their clients.
//! `client_certificates.rs` merges one table of several reports, for the doctor and for the rotation of the
//! CAs.

pub mod client;
pub mod client_certificates;
mod load;
pub(crate) mod members;
mod serve;
mod text;

use std::io::Write;

use kelson_shared::base::escape::json_for_terminal;
use kelson_shared::base::runtime::Runtime;

use self::client::{Reports, parse};
use crate::common::arguments::{Arguments, plain};
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::flag::{ETCDCTL, Flag, PREFIX, WRITE_OUT};
use crate::common::output::CommandError;

#[rustfmt::skip]
pub const COMMAND: Command = Command {
    name: "status",
    synopsis: "[flags]",
    summary: "Show the status of a running member, or serve its status page on loopback.",
    about: "Print the status page's data of the first endpoint that responds, with the heaviest clients and reads of all members. With auth enabled, this needs the root role.\n\
         The exit status is 0 even if the report lists problems. A member with --listen-client-http-urls \
         serves the report only on those URLs.",
    takes: Takes::Operands(&[]),
    flags: &[&Flag::with_variables(ETCDCTL, [
        PREFIX.help(r"Break down the keys, writes and reads below this prefix. \xNN stands for any byte."),
        WRITE_OUT,
    ]), &[
        Flag::switch("serve", "false", "Serve the page on 127.0.0.1 with these credentials, until Ctrl-C."),
        Flag::value("port", "0", "The port for --serve; 0: a free one."),
    ], connection::FLAGS],
    run,
};

/// Succeeds if it has printed a report, whatever that says.
fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let is_json = arguments.choice("write-out", &["simple", "json", "table"])? == "json";
    let serves = arguments.is_set("serve")?;
    let port = arguments.required("port", plain)?;
    if port != 0 && !serves {
        return Err(CommandError::syntax("--port needs --serve"));
    }
    let reports = Reports::new(&connection::access(arguments)?)?;
    let runtime = Runtime::new()?;
    if serves {
        return runtime.block_on(serve::serve(reports, port));
    }
    let prefix = arguments.text("prefix").unwrap_or_default();
    let json = runtime.block_on(reports.first(prefix))?;
    let report = parse(&json)?;
    let loads = runtime.block_on(load::of_all(&reports, &report, prefix));
    let printed = match is_json {
        true => json_with_loads(&json, &loads)?,
        false => text::render(&report, &loads),
    };
    output.write_all(printed.as_bytes())?;
    Ok(())
}

/// Adds `loads` to the member's own `report`, whose other fields are kept even if this release does not know
/// them.
fn json_with_loads(report: &[u8], loads: &[load::Load]) -> anyhow::Result<String> {
    let mut document: serde_json::Map<_, _> = serde_json::from_slice(report)?;
    document.insert("loads".to_owned(), serde_json::to_value(loads)?);
    Ok(format!("{}\n", json_for_terminal(&serde_json::to_string(&document)?)))
}
