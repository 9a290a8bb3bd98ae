//! `kelson status`: prints the data of a running member's status page, or serves that page on loopback.
//!
//! `client.rs` fetches the report, `text.rs` formats it, and `serve.rs` shows it to a browser.
//! `client_certificates.rs` merges one table of several reports, for the doctor and for the rotation of the
//! CAs.

pub mod client;
pub mod client_certificates;
mod serve;
mod text;

use std::io::Write;

use self::client::{Reports, parse};
use crate::common::arguments::{Arguments, plain};
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::flag::{ETCDCTL, Flag, PREFIX, WRITE_OUT};
use crate::common::output::CommandError;
use kelson_member::base::escape::json_for_terminal;
use kelson_member::base::runtime::Runtime;

#[rustfmt::skip]
pub const COMMAND: Command = Command {
    name: "status",
    synopsis: "[flags]",
    summary: "Show the status of a running member, or serve its status page on loopback.",
    about: "Print the status page's data of the first endpoint that responds. With auth enabled, this needs the root role.",
    takes: Takes::Operands(&[]),
    flags: &[&Flag::with_variables(ETCDCTL, [
        PREFIX.help(r"Break down the keys and writes below this prefix. \xNN stands for any byte."),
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
    let json = runtime.block_on(reports.first(arguments.text("prefix").unwrap_or_default()))?;
    let report = parse(&json)?;
    match is_json {
        true => output.write_all(json_for_terminal(&String::from_utf8_lossy(&json)).as_bytes())?,
        false => output.write_all(text::render(&report).as_bytes())?,
    }
    Ok(())
}
