//! `kelson put` and `kelson del`. Neither sends its request twice, because a request that has failed may
//! still take effect.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};

use clap::Args;
use kelson_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use kelson_shared::base::key_text::bounded;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::rpc::client::Client;

use super::printer::{Output, Printer};
use super::{KeyRange, Range, bytes, lease_id};
use crate::common::connection::Connection;
use crate::common::output::{CommandError, say};
use crate::common::session::Session;

/// Most bytes that are read as a value. By default, a member accepts 1.5 MiB.
const VALUE_BYTES_MAX: usize = 128 << 20;

/// Set KEY to VALUE, or to all of standard input, as etcdctl does.
///
/// Put -- before a key or value that begins with a dash.
#[derive(Args)]
pub struct Put {
    key: OsString,
    value: Option<OsString>,
    /// Attach the key to the lease with this hexadecimal id.
    #[arg(long, default_value = "0", value_name = "ID", value_parser = lease_id)]
    lease: i64,
    /// Also print the previous value.
    #[arg(long)]
    prev_kv: bool,
    /// Keep the key's value.
    #[arg(long)]
    ignore_value: bool,
    /// Keep the key's lease.
    #[arg(long)]
    ignore_lease: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    connection: Connection,
}

/// Delete KEY, or with --range all keys from KEY up to but not including RANGE_END, and print their number.
#[derive(Args)]
pub struct Delete {
    #[command(flatten)]
    keys: Range,
    /// Also print the deleted keys and values.
    #[arg(long)]
    prev_kv: bool,
    /// All keys from KEY up to RANGE_END. Without this flag, a RANGE_END is refused.
    #[arg(long)]
    range: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    connection: Connection,
}

pub fn put(arguments: &Put, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(&arguments.output, output);
    let request = PutRequest {
        key: bytes(arguments.key.clone()),
        lease: arguments.lease,
        prev_kv: arguments.prev_kv,
        ignore_value: arguments.ignore_value,
        ignore_lease: arguments.ignore_lease,
        value: match (arguments.value.clone(), arguments.ignore_value) {
            (Some(_), true) => return Err(CommandError::syntax("--ignore-value takes no value")),
            (None, false) => read_value(&arguments.connection)?.into(),
            (value, _) => bytes(value.unwrap_or_default()),
        },
    };
    let access = arguments.connection.access()?;
    let response = Runtime::new()?.block_on(async {
        let put = async |client: &Client| client.kv().put(client.request(request)).await;
        Ok::<_, CommandError>(Session::open(&access).await?.change(put).await?)
    })?;
    printer.put(&response)
}

fn read_value(connection: &Connection) -> Result<Vec<u8>, CommandError> {
    if io::stdin().is_terminal() {
        say("Type the value, and end it with Ctrl-D.\n");
    } else if connection.reads_password() {
        return Err(CommandError::syntax(
            "standard input cannot hold both the value and the password; set ETCDCTL_PASSWORD",
        ));
    }
    let mut value = Vec::new();
    let read = io::stdin().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value);
    match read.map_err(|error| format!("cannot read the value: {error}"))? {
        // A command before the pipe that has failed must not empty the key.
        0 => Err(CommandError::syntax(
            "there is no value, and standard input is empty; write '' for an empty value",
        )),
        1..=VALUE_BYTES_MAX => Ok(value),
        _ => Err(format!("the value has more than {} MiB", VALUE_BYTES_MAX >> 20).into()),
    }
}

pub fn delete(arguments: &Delete, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(&arguments.output, output);
    let KeyRange { key, range_end } = arguments.keys.keys()?;
    let request = DeleteRangeRequest { key, range_end, prev_kv: arguments.prev_kv };
    // A script or xargs writes two keys in the same way.
    if !arguments.range && arguments.keys.range_end.is_some() && !request.range_end.is_empty() {
        return Err(CommandError::Syntax(format!(
            "this would delete every key from \"{}\" up to \"{}\". If you mean that, add --range; to delete two keys, run the \
             command for each",
            bounded(&request.key),
            bounded(&request.range_end)
        )));
    }
    let access = arguments.connection.access()?;
    let response = Runtime::new()?.block_on(async {
        let delete = async |client: &Client| client.kv().delete_range(client.request(request)).await;
        Ok::<_, CommandError>(Session::open(&access).await?.change(delete).await?)
    })?;
    printer.delete(&response)
}
