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

use clap::Args;
use futures::FutureExt;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::rpc::client::{Access, Client};
use tonic::{Response, Status};

use crate::common::connection::Connection;
use crate::common::output::CommandError;
use crate::common::session::{KEEPALIVE_INTERVAL, Session};
use crate::common::values::Format;

/// The output formats. Each command has the first [`PLAIN`], [`WITH_FIELDS`] or [`WITH_TABLE`] of them, as in
/// etcdctl.
const FORMATS: [Format; 4] = [Format::Simple, Format::Json, Format::Fields, Format::Table];
const PLAIN: usize = 2;
const WITH_FIELDS: usize = 3;
const WITH_TABLE: usize = 4;

/// The flags of a command that prints a member's response in one of `FORMAT_COUNT` [`FORMATS`].
#[derive(Args)]
pub struct Call<const FORMAT_COUNT: usize> {
    /// Output format.
    #[arg(short, long, env = "ETCDCTL_WRITE_OUT", value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Format::among(&FORMATS[..FORMAT_COUNT]))]
    write_out: Format,
    /// Print ids as hexadecimal in fields, and in the JSON of `kelson member`.
    #[arg(long, env = "ETCDCTL_HEX")]
    hex: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `work` to its end.
fn block_on<T>(work: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    Runtime::new()?.block_on(work.boxed_local())
}

/// Connects to the cluster that `connection` names, and runs `work` with that session.
fn with_session<T>(
    connection: &Connection,
    work: impl AsyncFnOnce(&mut Session) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let access = connection.access()?;
    block_on(async { work(&mut Session::open(&access).await?).await })
}

/// Connects, and makes a `call` that changes nothing. See [`Session::read`].
fn read<T>(
    connection: &Connection,
    call: impl AsyncFn(&Client) -> Result<Response<T>, Status>,
) -> Result<T, CommandError> {
    with_session(connection, async |session| Ok(session.read(call).await?))
}

/// Connects, and makes a `call` that changes something. See [`Session::change`].
fn change<T>(
    connection: &Connection,
    call: impl AsyncFnOnce(&Client) -> Result<Response<T>, Status> + Clone,
) -> Result<T, CommandError> {
    with_session(connection, async |session| Ok(session.change(call).await?))
}

/// Reads the connection flags for calls whose time grows with the data. Those have no time limit. They fail
/// instead once the member has left a ping unacknowledged for `--command-timeout`.
fn access_for_long_calls(connection: &Connection) -> Result<Access, CommandError> {
    let mut access = connection.access()?;
    access.keepalive = access.keepalive.or(Some((KEEPALIVE_INTERVAL, access.timeout)));
    Ok(access)
}
