//! `kelson archive check`: tests the access to an archive.

use std::io::Write;

use kelson_archive::check::list_and_write;
use kelson_archive::client::User;
use kelson_archive::object_bucket::ObjectBucket;
use kelson_shared::base::runtime::Runtime;

use super::source;
use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::flag::IDENTITY;
use crate::common::output::CommandError;

#[rustfmt::skip]
pub(super) const COMMAND: Command = Command {
    name: "archive check",
    synopsis: "URL",
    summary: "Test that a member with these variables could use the archive.",
    about: "List the archive, write the small file kelson-check into it, and delete that file. The archive need not exist yet. \
            `kelson cluster apply` runs this command on the hosts before it deploys other settings for a bucket.",
    takes: Takes::Operands(&["URL"]),
    flags: &[&[IDENTITY.ignored()]],
    run,
};

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let location = source::location(arguments)?;
    let unusable = |error| CommandError::Failed(format!("cannot use {location}: {error}"));
    let bucket = ObjectBucket::open(&location, User::Member, Vec::new()).map_err(unusable)?;
    Runtime::new()?.block_on(list_and_write(&bucket)).map_err(unusable)?;
    Ok(writeln!(output, "{location} can be listed and written")?)
}
