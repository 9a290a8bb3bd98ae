//! `kelson get`, `put`, `del` and `watch`: the commands of etcdctl that read and write keys, with its
//! arguments and output.
//!
//! `printer.rs` writes the responses. This file reads what the command lines share.

pub mod get;
mod printer;
pub mod watch;
pub mod write;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use kelson_shared::config::flags::quantity;

use crate::common::output::CommandError;

/// `KEY [RANGE_END]`, and the flags that extend KEY to a range.
#[derive(Args)]
pub struct Range {
    key: OsString,
    range_end: Option<OsString>,
    /// All keys that begin with KEY.
    #[arg(long)]
    prefix: bool,
    /// KEY and all keys after it.
    #[arg(long)]
    from_key: bool,
}

impl Range {
    pub(crate) fn keys(&self) -> Result<KeyRange, CommandError> {
        KeyRange::new(self.typed_key(), self.range_end.clone().map(bytes), self.prefix, self.from_key)
    }

    /// Returns KEY as the user has written it.
    pub(crate) fn typed_key(&self) -> Bytes {
        bytes(self.key.clone())
    }
}

/// The flag of a read that may be stale.
#[derive(Args)]
pub struct ReadConsistency {
    /// l: linearizable. s: serializable, which needs no quorum and may be stale.
    #[arg(long, value_name = "l|s", default_value = "l", hide_possible_values = true)]
    consistency: Consistency,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Consistency {
    #[value(name = "l")]
    Linearizable,
    #[value(name = "s")]
    Serializable,
}

impl ReadConsistency {
    pub(crate) fn is_serializable(&self) -> bool {
        self.consistency == Consistency::Serializable
    }
}

/// The smallest key. As the end of a range, it means that the range has no end.
pub(crate) const ZERO: Bytes = Bytes::from_static(b"\0");

/// The keys that a command line selects, as the fields of a request.
#[derive(Debug, PartialEq)]
pub(crate) struct KeyRange {
    pub key: Bytes,
    /// Empty for a single key.
    pub range_end: Bytes,
}

impl KeyRange {
    fn new(
        key: Bytes,
        range_end: Option<Bytes>,
        is_prefix: bool,
        is_from_key: bool,
    ) -> Result<Self, CommandError> {
        let (key, range_end) = match (range_end, is_prefix, is_from_key) {
            (end, false, false) => (key, end.unwrap_or_default()),
            (None, true, true) => {
                return Err(CommandError::syntax("--prefix and --from-key exclude each other"));
            }
            (Some(_), ..) => {
                let flag = if is_prefix { "--prefix" } else { "--from-key" };
                return Err(CommandError::Syntax(format!("{flag} takes no RANGE_END")));
            }
            (None, ..) if key.is_empty() => (ZERO, ZERO),
            (None, true, false) => (key.clone(), end_of_prefix(&key)),
            (None, false, true) => (key, ZERO),
        };
        Ok(Self { key, range_end })
    }
}

/// Returns the first key after all that begin with `prefix`.
pub(crate) fn end_of_prefix(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat().into(),
        None => ZERO,
    }
}

/// Returns the bytes of an operand, because a key or a value need not be UTF-8.
fn bytes(operand: OsString) -> Bytes {
    operand.into_vec().into()
}

/// Parses a revision or a limit. As for etcdctl, a negative one is the same as 0.
fn number(text: &str) -> Result<i64, String> {
    Ok(quantity::integer(text)?.max(0))
}

/// Parses the id of a lease.
pub(crate) fn lease_id(text: &str) -> Result<i64, &'static str> {
    i64::from_str_radix(text, 16).map_err(|_| "expected a hexadecimal id, such as 694d77aa9e38260f")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_after_its_last_byte_that_can_grow() {
        for (prefix, key, range_end) in [
            (&b"a/"[..], &b"a/"[..], &b"a0"[..]),
            (b"a\xff\xff", b"a\xff\xff", b"b"),
            (b"\xff", b"\xff", b"\0"),
            (b"", b"\0", b"\0"),
        ] {
            let range = KeyRange::new(prefix.to_vec().into(), None, true, false).unwrap();
            assert_eq!((&range.key[..], &range.range_end[..]), (key, range_end));
        }
    }
}
