//! Examines a transaction without decoding it: counts its operations, and chooses the error for one that is
//! nested more deeply than the protobuf decoder allows.
//!
//! Up to the depth that Go's decoder accepts, the request is well-formed and has too many operations; beyond
//! that it is malformed. No input can overflow the stack.
//!
//! In a request above 8 KiB, this error precedes those of single operations, such as `key is not provided`.
//! etcd reports whichever comes first.

use bytes::{Buf, Bytes};
use kelson_shared::rpc::errors::ClientError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use crate::rpc::grpc::decode::{MALFORMED, malformed};

/// Deepest nesting of messages that Go's protobuf decoder follows. Source: `protowire.DefaultRecursionLimit`.
const GO_RECURSION_LIMIT: usize = 10_000;

/// Deepest nesting of messages that prost follows. Source: prost `RECURSION_LIMIT`.
const PROST_RECURSION_LIMIT: usize = 100;

/// Fields of a `TxnRequest` that hold operations: `success` and `failure`.
const TXN_BRANCHES: [u32; 2] = [2, 3];
/// The field of a `RequestOp` that holds a nested transaction.
const OP_TXN: u32 = 4;

/// The field of a `TxnRequest` that holds its compares.
const TXN_COMPARES: u32 = 1;

/// Returns the number of compares and operations in `wire`, or `None` as soon as one list exceeds `max_ops`
/// as [`convert::txn`](kelson_shared::rpc::convert::txn) counts it. Decoding an empty operation takes a
/// hundred times its size.
///
/// What is malformed or nested too deeply is left uncounted, because the decoder stops there too.
pub(crate) fn count_operations(wire: &Bytes, max_ops: usize) -> Option<usize> {
    count_within(wire, max_ops, 0)
}

fn count_within(txn: &Bytes, max_ops: usize, depth: usize) -> Option<usize> {
    let mut lists = [0; 3];
    for (field, _) in fields(txn).filter(|(field, _)| *field == TXN_COMPARES || TXN_BRANCHES.contains(field))
    {
        let list = &mut lists[field as usize - 1];
        *list += 1;
        if *list > max_ops {
            return None;
        }
    }
    let (mut count, left) = (lists.iter().sum(), max_ops - lists.into_iter().max().unwrap_or(0));
    let operations =
        fields(txn).filter(|(field, _)| depth < PROST_RECURSION_LIMIT && TXN_BRANCHES.contains(field));
    for (_, operation) in operations {
        for (_, nested) in fields(&operation).filter(|(field, _)| *field == OP_TXN) {
            count += count_within(&nested, left, depth + 2)?;
        }
    }
    Some(count)
}

/// Returns the length-delimited fields of `message`, up to the first malformed byte.
fn fields(message: &Bytes) -> impl Iterator<Item = (u32, Bytes)> + use<> {
    let mut rest = message.clone();
    let all = std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (field, wire_type) = decode_key(&mut rest).ok()?;
        if wire_type == WireType::StartGroup {
            // The decoder skips an unknown group, so one must not hide what follows it.
            skip_field(wire_type, field, &mut rest, DecodeContext::default()).ok()?;
            return Some(None);
        }
        Some(take_field(&mut rest, wire_type)?.map(|content| (field, content)))
    });
    all.flatten()
}

/// What the client is told about a transaction that did not decode.
pub(crate) fn explain_undecodable_txn(wire: &Bytes) -> ClientError {
    match nesting(wire) {
        Some(depth) if depth >= GO_RECURSION_LIMIT => malformed("proto: exceeded maximum recursion depth"),
        Some(depth) if depth >= PROST_RECURSION_LIMIT => ClientError::TooManyOps,
        _ => malformed(MALFORMED),
    }
}

/// How many messages deep the transaction in `wire` goes; none if it is malformed.
fn nesting(wire: &Bytes) -> Option<usize> {
    let mut deepest = 0;
    // What is left to read of each message that contains the one being read. Transactions and operations
    // alternate.
    let mut open = vec![wire.clone()];
    while let Some(message) = open.last_mut() {
        if !message.has_remaining() {
            open.pop();
            continue;
        }
        let (field, wire_type) = decode_key(message).ok()?;
        let content = take_field(message, wire_type)?;
        let in_txn = open.len() % 2 == 1;
        let nests = if in_txn { TXN_BRANCHES.contains(&field) } else { field == OP_TXN };
        if nests && let Some(content) = content {
            deepest = deepest.max(open.len());
            open.push(content);
        }
    }
    Some(deepest)
}

/// Takes one field off `message`; its content if it is length-delimited.
fn take_field(message: &mut Bytes, wire_type: WireType) -> Option<Option<Bytes>> {
    let skipped = match wire_type {
        WireType::Varint => {
            decode_varint(message).ok()?;
            0
        }
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(message).ok()?).ok()?;
            let fits = length <= message.len();
            return fits.then(|| Some(message.split_to(length)));
        }
        // etcd's messages have none.
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    (skipped <= message.len()).then(|| {
        message.advance(skipped);
        None
    })
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use kelson_proto::etcdserverpb::TxnRequest;
    use kelson_shared::rpc::errors::Code;
    use prost::Message;
    use prost::encoding::{encode_key, encode_varint};

    use super::*;

    /// A transaction that holds `levels - 1` others, one in the other, encoded without recursion.
    fn nested(levels: usize) -> Bytes {
        let wrap = |field, inner: Vec<u8>| {
            let mut outer = Vec::with_capacity(inner.len() + 8);
            encode_key(field, WireType::LengthDelimited, &mut outer);
            encode_varint(inner.len() as u64, &mut outer);
            outer.put_slice(&inner);
            outer
        };
        let wire = (1..levels).fold(Vec::new(), |inner, _| wrap(2, wrap(OP_TXN, inner)));
        wire.into()
    }

    fn decode(wire: &Bytes) -> Result<TxnRequest, ClientError> {
        TxnRequest::decode(wire.clone()).map_err(|_| explain_undecodable_txn(wire))
    }

    #[test]
    fn depth_decides_between_answer_refusal_and_malformed() {
        assert!(decode(&nested(40)).is_ok());
        assert_eq!(decode(&nested(140)), Err(ClientError::TooManyOps));
        let error = decode(&nested(20_000)).expect_err("deeper than Go goes");
        assert_eq!(error.code(), Code::Internal);
    }

    #[test]
    fn every_depth_either_decodes_or_has_too_many_operations() {
        for levels in 45..60 {
            let decoded = decode(&nested(levels));
            assert!(matches!(decoded, Ok(_) | Err(ClientError::TooManyOps)), "{levels} levels: {decoded:?}");
        }
    }

    #[test]
    fn counting_refuses_what_the_conversion_refuses() {
        for (levels, max_ops) in (1..8).flat_map(|levels| (0..8).map(move |max_ops| (levels, max_ops))) {
            let converted = kelson_shared::rpc::convert::txn(decode(&nested(levels)).unwrap(), max_ops);
            let counted = count_operations(&nested(levels), max_ops);
            assert_eq!(counted, converted.ok().map(|_| levels - 1));
        }
        for (start, item) in [(&b""[..], b"\x0a\0"), (b"\x7b\x7c", b"\x12\0"), (b"\x78\x01", b"\x1a\0")] {
            let count = |items| count_operations(&[start, &item.repeat(items)].concat().into(), 128);
            assert_eq!([128, 129].map(count), [Some(128), None]);
        }
        assert!(count_operations(&nested(20_000), usize::MAX).is_some());
    }

    #[test]
    fn garbage_is_malformed() {
        for wire in [&b"\xff"[..], b"\x12\x05ab", b"\x12\x02\x22\x7f", b"\x0b\x0b"] {
            let error = decode(&Bytes::copy_from_slice(wire)).expect_err("garbage");
            assert_eq!(error.code(), Code::Internal);
        }
    }
}
