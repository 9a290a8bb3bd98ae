//! `kelson get`, `put`, `del` and `watch`: the commands of etcdctl that read and write keys, with its
//! arguments and output.
//!
//! `printer.rs` writes the responses. This file reads what the command lines share.

pub mod get;
mod printer;
pub mod watch;
pub mod write;

use bytes::Bytes;
use kelson_shared::config::flags::quantity;

use crate::common::arguments::Arguments;
use crate::common::flag::{ETCDCTL, Flag, WRITE_OUT};
use crate::common::output::CommandError;

#[rustfmt::skip]
const OUTPUT_FLAGS: &[Flag] = &Flag::with_variables(ETCDCTL, [
    WRITE_OUT.help("Output format: simple, json, fields or protobuf."),
    Flag::switch("hex", "false", r"Print each byte of a key or value as \xNN."),
]);

pub(crate) const PREFIX: Flag = Flag::switch("prefix", "false", "All keys that begin with KEY.");
pub(crate) const FROM_KEY: Flag = Flag::switch("from-key", "false", "KEY and all keys after it.");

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
    /// Reads `KEY [RANGE_END]`, `--prefix` and `--from-key`.
    fn of(arguments: &Arguments) -> Result<Self, CommandError> {
        let is_prefix = arguments.is_set("prefix")?;
        let is_from_key = arguments.is_set("from-key")?;
        Self::new(arguments.operand_bytes(), is_prefix, is_from_key)
    }

    /// Returns the range of `operands`, which are `KEY [RANGE_END]`.
    pub(crate) fn new(
        operands: Vec<Vec<u8>>,
        is_prefix: bool,
        is_from_key: bool,
    ) -> Result<Self, CommandError> {
        let mut operands = operands.into_iter().map(Bytes::from);
        let key = operands.next().unwrap_or_default();
        let (key, range_end) = match (operands.next(), is_prefix, is_from_key) {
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

/// Returns the value of a flag that is a revision or a limit. As for etcdctl, a negative one is the same
/// as 0.
fn number(arguments: &Arguments, name: &str) -> Result<i64, CommandError> {
    Ok(arguments.required(name, quantity::integer)?.max(0))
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
            let range = KeyRange::new(vec![prefix.to_vec()], true, false).unwrap();
            assert_eq!((&range.key[..], &range.range_end[..]), (key, range_end));
        }
    }
}
