//! Properties of the gateway's JSON conversion, for unit tests and the fuzzer. Each function panics on a
//! violation.

use bytes::BytesMut;
use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::errors::ClientError;
use prost::Message;

use super::json::scan::Scanner;
use super::json::schema::{MessageType, schema};
use super::json::to_json::Printer;
use super::json::to_wire;
use crate::rpc::Rpc;

/// Checks any bytes as the body of a request to every route.
///
/// The scanner must agree with serde_json, however the bytes are split. A converted request must survive the
/// round trip through JSON, and the generated types must decode it.
pub fn check_request(body: &[u8]) {
    let scanned = scan(body, usize::MAX);
    assert_eq!(scan(body, 1), scanned);
    let is_whole = scanned.as_ref().is_ok_and(|json| json.trim_ascii() == body.trim_ascii());
    // serde_json also refuses deep nesting, huge numbers and invalid Unicode, which is not a matter of
    // syntax.
    match serde_json::from_slice::<serde_json::Value>(body) {
        Ok(_) => assert!(is_whole, "valid JSON is refused"),
        Err(error) if error.is_eof() => assert!(scanned.is_err(), "incomplete JSON is accepted"),
        Err(error) if error.to_string().starts_with("expected") => assert!(scanned.is_err(), "{error}"),
        Err(_) => {}
    }
    let Ok(json) = scanned else { return };
    for &rpc in Rpc::ALL.iter().filter(|rpc| !rpc.gateway_routes().is_empty()) {
        let message_type = schema().signature(rpc).expect("a route has an RPC").request();
        let Ok(wire) = to_wire::convert(message_type, json) else {
            continue;
        };
        let printed = print(message_type, &wire, usize::MAX);
        assert_eq!(print(message_type, &wire, 1), printed);
        assert_eq!(scan(&printed, usize::MAX), Ok(&printed[..]));
        let again = to_wire::convert(message_type, &printed).expect("printed JSON converts");
        assert_eq!(print(message_type, &again, usize::MAX), printed);
        match rpc {
            Rpc::Txn => {
                assert_eq!(pb::TxnRequest::decode(&*wire).ok(), pb::TxnRequest::decode(&*again).ok())
            }
            Rpc::Range => assert_same::<pb::RangeRequest>(&wire, &again),
            Rpc::Watch => assert_same::<pb::WatchRequest>(&wire, &again),
            Rpc::UserAdd => assert_same::<pb::AuthUserAddRequest>(&wire, &again),
            _ => {}
        }
    }
}

fn assert_same<M: Message + Default + PartialEq + std::fmt::Debug>(wire: &[u8], again: &[u8]) {
    let decode = |wire| M::decode(wire).expect("a converted request decodes");
    assert_eq!(decode(wire), decode(again));
}

/// Returns the first JSON value of `body`, which is read `step` bytes at a time.
pub(super) fn scan(body: &[u8], step: usize) -> Result<&[u8], ClientError> {
    let mut scanner = Scanner::default();
    for (index, chunk) in body.chunks(step).enumerate() {
        if let Some(end) = scanner.push(chunk)? {
            return Ok(&body[..index * step + end]);
        }
    }
    scanner.finish().map(|()| body)
}

/// Returns the JSON of `wire`, which is read `step` bytes at a time.
pub(super) fn print(message_type: &'static MessageType, wire: &[u8], step: usize) -> Vec<u8> {
    let (mut json, mut buffer, mut chunks) = (Vec::new(), BytesMut::new(), wire.chunks(step));
    let mut printer = Printer::new(message_type, wire.len(), &mut json);
    while !printer.print(&mut buffer, &mut json).expect("the message is well-formed") {
        buffer.extend_from_slice(chunks.next().expect("the message ends with its bytes"));
    }
    json
}
