//! `kelson archive`: the subcommands that read an archive, and put keys from it back into a running cluster.

mod check;
mod delete;
mod export;
mod history;
mod list;
mod put_back;
pub(super) mod source;
mod undo;
mod verify;

use crate::common::command::{Command, Takes};

pub const GROUP: Command = Command {
    name: "archive",
    synopsis: "COMMAND URL [flags]",
    summary: "Read the continuous archive, and restore a moment or some keys from it.",
    about: "URL is the members' --archive-url: s3://bucket/path, az://container/path, gs://bucket/path or file:///path. \
            S3 is configured by AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL; Azure by \
            AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY; Google Cloud by GOOGLE_APPLICATION_CREDENTIALS.\n\
            A time is in RFC 3339, such as 2026-03-08T09:02:10Z, or relative, such as '10m ago'.",
    takes: Takes::Subcommand(&[
        list::COMMAND,
        history::COMMAND,
        export::COMMAND,
        undo::COMMAND,
        put_back::COMMAND,
        verify::COMMAND,
        check::COMMAND,
        delete::COMMAND,
    ]),
    ..Command::GROUP
};
