//! The commands of etcdctl that administer a cluster, with its arguments and output. They work against Kelson
//! and etcd.
//!
//! There is a file for each group of commands. `printer.rs` writes their results, `roster.rs` finds the
//! member that a word names, and `targets.rs` lists the endpoints of a command that calls each of them. This
//! file has what their declarations and calls share.

pub mod alarm;
pub mod auth;
pub mod downgrade;
pub mod endpoint;
pub mod lease;
pub mod member;
pub mod move_leader;
mod printer;
pub mod role;
mod roster;
pub mod space;
mod targets;
pub mod user;

use futures::FutureExt;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::rpc::client::{Access, Client};
use tonic::{Response, Status};

use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::flag::{ETCDCTL, Flag, WRITE_OUT};
use crate::common::output::CommandError;
use crate::common::session::{KEEPALIVE_INTERVAL, Session};

/// `--write-out` of a command with neither fields nor a table.
const OUTPUT: &[Flag] = &Flag::with_variables(ETCDCTL, [WRITE_OUT]);

/// `--write-out` of a command with fields.
#[rustfmt::skip]
const FIELDS_OUTPUT: &[Flag] = &Flag::with_variables(ETCDCTL, [WRITE_OUT.help("Output format: simple, json or fields.")]);

/// `--write-out` of a command with fields and a table.
#[rustfmt::skip]
const TABLE_OUTPUT: &[Flag] = &Flag::with_variables(ETCDCTL, [WRITE_OUT.help("Output format: simple, json, fields or table.")]);

/// The start of the declaration of a command without operands and without flags of its own.
const PLAIN: Command = Command {
    synopsis: "[flags]",
    takes: Takes::Operands(&[]),
    flags: &[OUTPUT, connection::FLAGS],
    ..Command::GROUP
};

/// As [`PLAIN`], for a command that etcdctl also prints as fields.
const WITH_FIELDS: Command = Command { flags: &[FIELDS_OUTPUT, connection::FLAGS], ..PLAIN };

/// The start of the declaration of a group.
const GROUP: Command = Command { synopsis: "COMMAND [flags]", ..Command::GROUP };

/// Runs `work` to its end.
fn block_on<T>(work: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    Runtime::new()?.block_on(work.boxed_local())
}

/// Connects to the cluster that `arguments` name, and runs `work` with that session.
fn with_session<T>(
    arguments: &Arguments,
    work: impl AsyncFnOnce(&mut Session) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let access = connection::access(arguments)?;
    block_on(async { work(&mut Session::open(&access).await?).await })
}

/// Connects, and makes a `call` that changes nothing. See [`Session::read`].
fn read<T>(
    arguments: &Arguments,
    call: impl AsyncFn(&Client) -> Result<Response<T>, Status>,
) -> Result<T, CommandError> {
    with_session(arguments, async |session| Ok(session.read(call).await?))
}

/// Connects, and makes a `call` that changes something. See [`Session::change`].
fn change<T>(
    arguments: &Arguments,
    call: impl AsyncFnOnce(&Client) -> Result<Response<T>, Status> + Clone,
) -> Result<T, CommandError> {
    with_session(arguments, async |session| Ok(session.change(call).await?))
}

/// Reads the connection flags for calls whose time grows with the data. Those have no time limit. They fail
/// instead once the member has left a ping unacknowledged for `--command-timeout`.
fn access_for_long_calls(arguments: &Arguments) -> Result<Access, CommandError> {
    let mut access = connection::access(arguments)?;
    access.keepalive = access.keepalive.or(Some((KEEPALIVE_INTERVAL, access.timeout)));
    Ok(access)
}

/// Returns the first operand as `parse` reads it. The error says that `what` was expected.
fn operand<T>(
    arguments: &Arguments,
    what: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<T, CommandError> {
    let word = &arguments.operands[0];
    parse(word).ok_or_else(|| CommandError::Syntax(format!("expected {what}, not {word:?}")))
}
