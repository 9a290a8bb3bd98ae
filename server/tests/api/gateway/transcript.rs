//! The differential test: sends the requests of `transcript.txt`, and expects the responses that etcd gave.
//!
//! CI runs it against Kelson and against etcd, so the file cannot drift from either. To record new responses,
//! run it against etcd with `KELSON_UPDATE_TRANSCRIPT=1`. The file begins with its format.

use std::collections::BTreeMap;

use serde_json::Value;

use super::client::{Connection, json};
use crate::api::differences::is_kelson;
use crate::api::harness::Cluster;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/api/gateway/transcript.txt");

/// The response headers that are compared.
const HEADERS: [&str; 6] =
    ["allow", "content-type", "location", "sec-websocket-version", "transfer-encoding", "www-authenticate"];
/// Fields whose values differ between any two clusters.
const ALWAYS_MASKED: [&str; 3] = ["cluster_id", "member_id", "raft_term"];

#[tokio::test]
async fn the_gateway_responds_as_etcd_does() {
    let transcript = std::fs::read_to_string(PATH).expect("the transcript is in the repository");
    let is_recording = std::env::var_os("KELSON_UPDATE_TRANSCRIPT").is_some();
    assert!(!(is_recording && is_kelson()), "only etcd's responses may be recorded");
    let cluster = Cluster::fresh(1, &["--bcrypt-cost=4"]).await;
    let (mut recorded, mut differences, mut variables) = (Vec::new(), Vec::new(), BTreeMap::new());
    for paragraph in transcript.trim_end().split("\n\n") {
        let request: Vec<&str> = paragraph.lines().filter(|line| !line.starts_with('<')).collect();
        let response = run(&cluster, &request, &mut variables).await;
        let found = [request.join("\n")].into_iter().chain(response).collect::<Vec<_>>().join("\n");
        if found != paragraph {
            differences.push(format!("etcd:\n{paragraph}\nthis server:\n{found}\n"));
        }
        recorded.push(found);
    }
    if is_recording {
        std::fs::write(PATH, recorded.join("\n\n") + "\n").expect("the transcript is writable");
    } else {
        assert!(differences.is_empty(), "{}", differences.join("\n"));
    }
}

/// Sends the request of one paragraph, if it has one, and returns the lines of its response.
async fn run(cluster: &Cluster, paragraph: &[&str], variables: &mut BTreeMap<String, String>) -> Vec<String> {
    let lines = |marker: &str| -> Vec<String> {
        let lines = paragraph.iter().filter_map(|line| line.strip_prefix(marker));
        let expand = |line: &str| {
            variables.iter().fold(line.to_owned(), |line, (name, value)| line.replace(name, value))
        };
        lines.map(expand).collect()
    };
    let (request, headers, masked, count, saved) =
        (lines("> "), lines("+ "), lines("~ ").join(" "), lines("* "), lines("= "));
    let ignored = lines("- ").join(" ");
    let Some(request) = request.first() else {
        return Vec::new();
    };
    let mut words = request.splitn(3, ' ');
    let target = words.by_ref().take(2).collect::<Vec<_>>().join(" ");
    let headers: Vec<&str> = headers.iter().map(String::as_str).collect();
    let mut connection = Connection::open(cluster).await;
    connection.send(&target, &headers, &words.next().unwrap_or_default().replace('⏎', "\n")).await;

    let ignored: Vec<&str> = ignored.split(' ').collect();
    let head = connection.head().await;
    let mut status = format!("< {}", head.status);
    for (name, value) in &head.headers {
        let is_compared = HEADERS.contains(&name.as_str()) && !ignored.contains(&name.as_str());
        if is_compared {
            status += &format!(" | {name}: {value}");
        }
    }
    let mut body = Vec::new();
    if let Some(count) = count.first() {
        for _ in 0..count.parse().expect("a number of lines") {
            body.push(connection.result().await.to_string());
        }
    } else if !target.starts_with("HEAD") {
        body.extend(connection.body(&head).await.lines().map(str::to_owned));
    }
    for (name, pointer) in saved.iter().filter_map(|line| line.split_once(' ')) {
        let value = json(&body[0]).pointer(pointer).and_then(Value::as_str).map(str::to_owned);
        variables.insert(format!("${name}"), value.unwrap_or_else(|| panic!("no {pointer} in {body:?}")));
    }
    let masked: Vec<&str> = masked.split(' ').chain(ALWAYS_MASKED).collect();
    let body = body.iter().map(|line| match serde_json::from_str(line) {
        // Go's protobuf library varies between a space and a no-break space from build to build.
        Ok(value) => {
            format!("< {}", mask(without_older_field(value), &masked, &ignored)).replace('\u{a0}', " ")
        }
        Err(_) => format!("< {line}"),
    });
    [status].into_iter().chain(body).collect()
}

/// Checks and removes the field `error`, which Kelson adds to a failure for the clients of etcd 3.5.
fn without_older_field(mut body: Value) -> Value {
    if is_kelson()
        && let Some(fields) = body.as_object_mut()
        && fields.contains_key("code")
    {
        assert_eq!(fields.remove("error").as_ref(), fields.get("message"));
    }
    body
}

/// Replaces the values of the fields `names` with their types, removes the fields `ignored`, and sorts the
/// rest.
fn mask(value: Value, names: &[&str], ignored: &[&str]) -> Value {
    fn kind(value: &Value) -> Value {
        match value {
            Value::String(text) if text.parse::<i128>().is_ok() => "(digits)".into(),
            Value::String(_) => "(string)".into(),
            Value::Number(_) => "(number)".into(),
            Value::Array(values) => values.iter().map(kind).collect(),
            other => other.clone(),
        }
    }
    match value {
        Value::Array(values) => values.into_iter().map(|value| mask(value, names, ignored)).collect(),
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(name, _)| !ignored.contains(&name.as_str())).map(
                |(name, value)| {
                    let value = if names.contains(&name.as_str()) {
                        kind(&value)
                    } else {
                        mask(value, names, ignored)
                    };
                    (name, value)
                },
            );
            fields.collect::<BTreeMap<_, _>>().into_iter().collect()
        }
        other => other,
    }
}
