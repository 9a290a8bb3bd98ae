//! The flags that `archive history` and `snapshot history` share.

use clap::Args;

use crate::common::values::{Format, KeyBytes, key};

/// The flags that choose the changes to list, and how to print them.
#[derive(Args)]
pub(super) struct HistoryFlags {
    /// Only keys with this prefix. \xNN stands for any byte, and \\ for a backslash.
    #[arg(long, value_parser = key)]
    pub prefix: Option<KeyBytes>,
    /// List only deletions, and the first change that marks a Kubernetes object for deletion.
    #[arg(long)]
    pub deletions: bool,
    /// Show the value below each change: text as text, and the size of any other value.
    #[arg(long)]
    pub values: bool,
    /// Output format. json has one object per line, with keys and values in base64.
    #[arg(short, long, value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Format::among(&[Format::Simple, Format::Json]))]
    pub write_out: Format,
}
