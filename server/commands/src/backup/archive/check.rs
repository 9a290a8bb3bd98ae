//! `kelson archive check`: tests the access to an archive.

use std::io::Write;

use clap::Args;
use kelson_archive::check::try_requests;
use kelson_archive::client::User;
use kelson_archive::object_bucket::ObjectBucket;
use kelson_shared::base::key_text::printable;
use kelson_shared::base::runtime::Runtime;

use super::source;
use crate::common::output::{CommandError, say};
use crate::common::syntax::ignored;

/// Test that a member with these variables could use the archive.
///
/// List the archive, write two small files named kelson-check-* into it, one of them with a multipart upload,
/// read that one back, and delete both. A failed read or deletion is only a warning, because members can
/// archive without them. The archive need not exist yet. `kelson cluster apply` runs this command on the
/// hosts before it deploys other settings for a bucket.
#[derive(Args)]
#[command(arg = ignored("identity"))]
pub struct Check {
    url: String,
}

pub(super) fn run(arguments: &Check, output: &mut dyn Write) -> Result<(), CommandError> {
    let location = source::location(&arguments.url)?;
    let unusable = |error| CommandError::Failed(format!("cannot use {location}: {error}"));
    let bucket = ObjectBucket::open(&location, User::Member, Vec::new()).map_err(unusable)?;
    for warning in Runtime::new()?.block_on(try_requests(&bucket)).map_err(unusable)? {
        say(&format!("warning: {location}: {}\n", printable(&warning)));
    }
    Ok(writeln!(output, "{location} can be listed and written")?)
}
