//! The audit log.

use kelson_launcher::client::put;
use kelson_launcher::soon;
use kelson_launcher::watching::on_range;
use kelson_proto::etcdserverpb as pb;
use serde_json::{Value, json};

use super::session::{Session, start};
use crate::api::differences::Difference;

#[tokio::test]
async fn each_request_has_one_line_that_its_key_cannot_forge() {
    if !Difference::AuditLog.applies() {
        return;
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    let (_cluster, root, user) = start(1, &[&format!("--audit-log={}", file.path().display())]).await;
    let forging = b"a\"}\n{\"user\":\"root\"}\xff\xe2\x80\xa8";
    user.send("KV/Put", pb::PutRequest { key: forging[..].into(), ..put("", "the-value") }).await.unwrap();
    user.put("x").await.unwrap_err();
    Session::anonymous(root.client.clone()).put("a").await.unwrap_err();
    user.watch().create(on_range("a", "z")).await;
    user.try_login("root", "wrong").await.map(drop).unwrap_err();
    root.grant_role("user", "root").await.unwrap();
    let text = soon("the last line", || async {
        let text = std::fs::read_to_string(&file).unwrap();
        (text.ends_with('\n') && text.contains(r#""role":"root","user":"user""#)).then_some(text)
    });
    let text = text.await;
    assert!(text.is_ascii() && !text.contains("the-value"), "{text}");
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let summary = |line: &Value| {
        assert!(line["remote"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
        let method = line["rpc"].as_str().unwrap().rsplit('/').next();
        json!([line["user"], method, line["decision"], line["targets"]])
    };
    let put_of = |key: &str| json!([{ "op": "put", "key": key }]);
    assert_eq!(
        lines[lines.len() - 6..].iter().map(summary).collect::<Vec<_>>(),
        [
            json!(["user", "Put", "allowed", put_of(&forging.escape_ascii().to_string())]),
            json!(["user", "Put", "denied", put_of("x")]),
            json!([null, "Put", "denied", put_of("a")]),
            json!(["user", "Watch", "denied", [{ "op": "watch", "key": "a", "range_end": "z" }]]),
            json!([null, "Authenticate", "denied", [{ "user": "root" }]]),
            json!(["root", "UserGrantRole", "allowed", [{ "user": "user", "role": "root" }]]),
        ]
    );
}
