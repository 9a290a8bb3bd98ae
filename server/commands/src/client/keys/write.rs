//! `kelson put` and `kelson del`. Neither sends its request twice, because a request that has failed may
//! still take effect.

use std::io::{self, IsTerminal, Read, Write};

use kelson_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use kelson_shared::base::key_text::bounded;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::rpc::client::Client;

use super::printer::Printer;
use super::{FROM_KEY, KeyRange, OUTPUT_FLAGS, PREFIX};
use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::flag::Flag;
use crate::common::output::{CommandError, say};
use crate::common::session::Session;

/// Most bytes that are read as a value. By default, a member accepts 1.5 MiB.
const VALUE_BYTES_MAX: usize = 128 << 20;

#[rustfmt::skip]
pub const PUT: Command = Command {
    name: "put",
    synopsis: "KEY [VALUE] [flags]",
    summary: "Write a key.",
    about: "Set KEY to VALUE, or to all of standard input, as etcdctl does. Put -- before a key or value that begins with a dash.",
    takes: Takes::Between(1, 2, "a key, and at most one value"),
    flags: &[&[
        Flag::value("lease", "0", "Attach the key to the lease with this hexadecimal id."),
        Flag::switch("prev-kv", "false", "Also print the previous value."),
        Flag::switch("ignore-value", "false", "Keep the key's value."),
        Flag::switch("ignore-lease", "false", "Keep the key's lease."),
    ], OUTPUT_FLAGS, connection::FLAGS],
    run: put,
};

#[rustfmt::skip]
pub const DELETE: Command = Command {
    name: "del",
    synopsis: "KEY [RANGE_END] [flags]",
    summary: "Delete a key, or a range of keys.",
    about: "Delete KEY, or with --range all keys from KEY up to but not including RANGE_END, and print their number.",
    takes: Takes::Between(1, 2, "a key, and at most the end of a range"),
    flags: &[&[
        PREFIX,
        FROM_KEY,
        Flag::switch("prev-kv", "false", "Also print the deleted keys and values."),
        Flag::switch("range", "false", "All keys from KEY up to RANGE_END. Without this flag, a RANGE_END is refused."),
    ], OUTPUT_FLAGS, connection::FLAGS],
    run: delete,
};

fn put(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(arguments, output)?;
    let mut operands = arguments.operand_bytes().into_iter();
    let ignore_value = arguments.is_set("ignore-value")?;
    let request = PutRequest {
        key: operands.next().unwrap_or_default().into(),
        lease: arguments.required("lease", |text| {
            i64::from_str_radix(text, 16)
                .map_err(|_| "expected a hexadecimal id, such as 694d77aa9e38260f".to_owned())
        })?,
        prev_kv: arguments.is_set("prev-kv")?,
        ignore_value,
        ignore_lease: arguments.is_set("ignore-lease")?,
        value: match (operands.next(), ignore_value) {
            (Some(_), true) => return Err(CommandError::syntax("--ignore-value takes no value")),
            (None, false) => read_value(arguments)?.into(),
            (value, _) => value.unwrap_or_default().into(),
        },
    };
    let access = connection::access(arguments)?;
    let response = Runtime::new()?.block_on(async {
        let put = async |client: &Client| client.kv().put(client.request(request)).await;
        Ok::<_, CommandError>(Session::open(&access).await?.change(put).await?)
    })?;
    printer.put(&response)
}

fn read_value(arguments: &Arguments) -> Result<Vec<u8>, CommandError> {
    if io::stdin().is_terminal() {
        say("Type the value, and end it with Ctrl-D.\n");
    } else if connection::reads_password(arguments) {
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

fn delete(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(arguments, output)?;
    let KeyRange { key, range_end } = KeyRange::of(arguments)?;
    let request = DeleteRangeRequest { key, range_end, prev_kv: arguments.is_set("prev-kv")? };
    // A script or xargs writes two keys in the same way.
    if !arguments.is_set("range")? && arguments.operands.len() == 2 && !request.range_end.is_empty() {
        return Err(CommandError::Syntax(format!(
            "this would delete every key from \"{}\" up to \"{}\". If you mean that, add --range; to delete two keys, run the \
             command for each",
            bounded(&request.key),
            bounded(&request.range_end)
        )));
    }
    let access = connection::access(arguments)?;
    let response = Runtime::new()?.block_on(async {
        let delete = async |client: &Client| client.kv().delete_range(client.request(request)).await;
        Ok::<_, CommandError>(Session::open(&access).await?.change(delete).await?)
    })?;
    printer.delete(&response)
}
