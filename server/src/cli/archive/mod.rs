//! `kelson archive`: the subcommands that read an archive, and put keys from it back into a running cluster.

mod delete;
mod export;
mod history;
mod list;
mod put_back;
mod source;
mod verify;

use super::arguments::Arguments;
use super::group::{Command, Group};

pub(super) const GROUP: Group = Group {
    name: "archive",
    usage: "Usage: kelson archive COMMAND URL [flags]

  list       Show the times that can be restored.
  history    Show when each key changed, and by whom.
  export     Write an etcd snapshot of one moment.
  put-back   Restore the keys of a prefix or of a Kubernetes namespace into a running cluster.
  verify     Read every file, and check each base against the changes before it.
  delete     Delete a timeline.

URL is the members' --archive-url: s3://bucket/path or file:///path. S3 is configured by AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.
A time is in RFC 3339, such as 2026-03-08T09:02:10Z, or relative, such as '10m ago'.
Run `kelson archive COMMAND --help` for the flags.
",
    shared: &["timeline", "identity"],
    commands: &[
        list::COMMAND,
        history::COMMAND,
        export::COMMAND,
        put_back::COMMAND,
        verify::COMMAND,
        delete::COMMAND,
    ],
};
