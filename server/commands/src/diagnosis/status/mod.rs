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

use clap::Args;
use kelson_shared::base::escape::json_for_terminal;
use kelson_shared::base::runtime::Runtime;

use self::client::{Reports, parse};
use crate::common::connection::Connection;
use crate::common::output::CommandError;
use crate::common::values::{Format, port};

/// Print the status page's data of the first endpoint that responds, with the heaviest clients and reads of
/// all members.
///
/// With auth enabled, this needs the root role.
///
/// The exit status is 0 even if the report lists problems. A member with --listen-client-http-urls serves the
/// report only on those URLs.
#[derive(Args)]
pub struct Status {
    /// Break down the keys, writes and reads below this prefix. \xNN stands for any byte.
    #[arg(long, env = "ETCDCTL_PREFIX")]
    prefix: Option<String>,
    /// Output format. table is the same as simple.
    #[arg(short, long, env = "ETCDCTL_WRITE_OUT", value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Format::among(&[Format::Simple, Format::Json, Format::Table]))]
    write_out: Format,
    /// Serve the page on 127.0.0.1 with these credentials, until Ctrl-C.
    #[arg(long)]
    serve: bool,
    /// The port for --serve; 0: a free one.
    #[arg(long, value_name = "N", default_value = "0", value_parser = port)]
    port: u16,
    #[command(flatten)]
    connection: Connection,
}

/// Succeeds if it has printed a report, whatever that says.
pub fn run(arguments: &Status, output: &mut dyn Write) -> Result<(), CommandError> {
    if arguments.port != 0 && !arguments.serve {
        return Err(CommandError::syntax("--port needs --serve"));
    }
    let reports = Reports::new(&arguments.connection.access()?)?;
    let runtime = Runtime::new()?;
    if arguments.serve {
        return runtime.block_on(serve::serve(reports, arguments.port));
    }
    let prefix = arguments.prefix.as_deref().unwrap_or_default();
    let json = runtime.block_on(reports.first(prefix))?;
    let report = parse(&json)?;
    let loads = runtime.block_on(load::of_all(&reports, &report, prefix));
    let printed = match arguments.write_out == Format::Json {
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
