//! `kelson archive check`: tests the access to an archive.

use std::io::Write;

use clap::Args;
use kelson_archive::check::list_and_write;
use kelson_archive::client::User;
use kelson_archive::object_bucket::ObjectBucket;
use kelson_shared::base::runtime::Runtime;

use super::source;
use crate::common::output::CommandError;
use crate::common::syntax::ignored;

/// Test that a member with these variables could use the archive.
///
/// List the archive, write the small file kelson-check into it, and delete that file. The archive need not
/// exist yet. `kelson cluster apply` runs this command on the hosts before it deploys other settings for a
/// bucket.
#[derive(Args)]
#[command(arg = ignored("identity"))]
pub struct Check {
    url: String,
}

pub(super) fn run(arguments: &Check, output: &mut dyn Write) -> Result<(), CommandError> {
    let location = source::location(&arguments.url)?;
    let unusable = |error| CommandError::Failed(format!("cannot use {location}: {error}"));
    let bucket = ObjectBucket::open(&location, User::Member, Vec::new()).map_err(unusable)?;
    Runtime::new()?.block_on(list_and_write(&bucket)).map_err(unusable)?;
    Ok(writeln!(output, "{location} can be listed and written")?)
}
