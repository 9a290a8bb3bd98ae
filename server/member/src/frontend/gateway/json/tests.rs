//! The conversions by themselves. `server/tests/api/gateway/` compares the spellings and error texts with
//! etcd's.

use kelson_proto::{etcdserverpb as pb, mvccpb};
use kelson_shared::rpc::errors::ClientError;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::schema::schema;
use super::{scalar, to_wire};
use crate::frontend::gateway::testing::{check_request, print, scan};
use crate::rpc::Rpc;

#[test]
fn integers_are_exact_in_every_notation() {
    for (token, value) in [
        ("9007199254740993", Some(9_007_199_254_740_993)),
        ("9.007199254740993e15", Some(9_007_199_254_740_993)),
        (r#""-9223372036854775808""#, Some(i64::MIN)),
        ("9223372036854775808", None),
        ("1500e-2", Some(15)),
        ("1501e-2", None),
        ("-0.0e99999999999", Some(0)),
        ("1e2147483647", None),
        (r#""\u0031E+2""#, Some(100)),
        (r#""01""#, None),
        (r#""+1""#, None),
        (r#""1 ""#, None),
        (r#""-""#, None),
        (r#""""#, None),
        ("true", None),
    ] {
        assert_eq!(scalar::integer::<i64>(token), value, "{token}");
    }
    assert_eq!(scalar::integer::<u64>("18446744073709551615"), Some(u64::MAX));
    assert_eq!(scalar::integer::<u64>("-1"), None);
}

#[test]
fn an_enum_name_counts_in_any_case_and_an_unknown_one_is_refused() {
    for (rpc, template, known, number) in [
        (Rpc::Txn, r#"{"compare":[{"result":@}]}"#, "Not_Equal", "3"),
        (Rpc::Txn, r#"{"compare":[{"target":@}]}"#, "value", "3"),
        (Rpc::Txn, r#"{"failure":[{"request_range":{"sort_order":@}}]}"#, "descend", "2"),
        (Rpc::Watch, r#"{"create_request":{"filters":["NOPUT",@]}}"#, "NoDelete", "1"),
        (Rpc::RoleGrantPermission, r#"{"perm":{"permType":@}}"#, "write", "1"),
        (Rpc::Alarm, r#"{"action":@,"unknown":"OTHER"}"#, "deactivate", "2"),
    ] {
        let request = schema().signature(rpc).unwrap().request();
        let convert = |value: &str| to_wire::convert(request, template.replace('@', value).as_bytes());
        assert_eq!(convert(&format!("{known:?}")), Ok(convert(number).unwrap()));
        let mut unknown_names = vec![format!("{known}S")];
        // A compare and an item of a list have no default for an empty name to stand for.
        match template.contains("compare") || template.contains("filters") {
            true => unknown_names.push(String::new()),
            false => assert_eq!(convert(r#""""#), convert("0")),
        }
        for unknown in unknown_names.iter().map(|name| format!("{name:?}")) {
            let error = convert(&unknown).unwrap_err();
            assert!(error.text().contains("invalid value for enum field"), "{error}");
            assert!(error.text().ends_with(&unknown), "{error}");
        }
    }
}

#[test]
fn an_event_prints_the_same_wherever_its_bytes_are_split() {
    let kv = mvccpb::KeyValue { key: "k".into(), mod_revision: 300, lease: -1, ..Default::default() };
    let event = |r#type| mvccpb::Event { r#type, kv: Some(kv.clone()), prev_kv: None }.encode_to_vec().into();
    let response = pb::WatchResponse {
        header: Some(pb::ResponseHeader::default()),
        cancel_reason: "\"\n".into(),
        events: vec![event(0), event(1)],
        ..Default::default()
    };
    let kv = r#""kv":{"key":"aw==","mod_revision":"300","lease":"-1"}"#;
    let expected =
        format!(r#"{{"header":{{}},"cancel_reason":"\"\n","events":[{{{kv}}},{{"type":"DELETE",{kv}}}]}}"#);
    let message_type = schema().signature(Rpc::Watch).unwrap().response();
    for step in 1..40 {
        let json = print(message_type, &response.encode_to_vec(), step);
        assert_eq!(String::from_utf8(json).unwrap(), expected);
    }
}

#[test]
fn deep_nesting_is_refused_without_deep_recursion() {
    let txn = schema().signature(Rpc::Txn).unwrap().request();
    let nested =
        |open: &str, close: &str, depth| [open.repeat(depth), "{}".into(), close.repeat(depth)].concat();
    let transactions = nested(r#"{"success":[{"request_txn":"#, "}]}", 3000);
    let json = scan(transactions.as_bytes(), 100).unwrap();
    assert_eq!(to_wire::convert(txn, json), Err(ClientError::TooManyOps));
    let unknown = nested(r#"{"x":"#, "}", 9999);
    assert_eq!(to_wire::convert(txn, scan(unknown.as_bytes(), 100).unwrap()), Ok(Vec::new()));
    let error = scan(nested("[", "]", 10_000).as_bytes(), 100).unwrap_err();
    assert_eq!(error.text(), "invalid character '{' exceeded max depth");
}

#[test]
fn mutated_requests_keep_the_properties() {
    let samples: [&[u8]; 3] = [
        br#"{"compare":[{"target":"MOD","key":"YQ==","modRevision":0}],"success":[{"request_put":{"key":"-_8","lease":"1e3"}}]}"#,
        br#"{"create_request":{"key":"YQ","filters":["NOPUT",1],"prev_kv":true},"x":[null,-1.5e+3,{}]}"#,
        br#"{"name":"\u00e9\n","options":{"no_password":false},"limit":12,"sort_order":2}"#,
    ];
    let alphabet = b"{}[]\",:\\ 019eE.-+tn\xff";
    let mut random = StdRng::seed_from_u64(1);
    for round in 0..900 {
        let mut body = samples[round % samples.len()].to_vec();
        for _ in 0..random.random_range(0..3) {
            let (at, byte) =
                (random.random_range(0..body.len()), alphabet[random.random_range(0..alphabet.len())]);
            match random.random_range(0..3) {
                0 => body[at] = byte,
                1 => body.insert(at, byte),
                _ => drop(body.remove(at)),
            }
        }
        check_request(&body);
    }
}
