//! The status page, its JSON, and `kelson status`.

mod access;
mod browser;
mod data;
mod doctor;
mod faults;
mod page;
mod serve;

use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::auth_client::AuthClient;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use serde_json::Value;
use tonic::transport::Channel;

use crate::daemon::process::{Daemon, Ended, Ports, eventually, get, run};

/// A key with markup, a terminal escape sequence, and a byte that is not UTF-8; and the text that shows it.
const HOSTILE_KEY: &[u8] = b"<img src=x onerror=alert(1)>\x1b[2J\xff/k";
const HOSTILE_TEXT: &str = r"<img src=x onerror=alert(1)>\x1b[2J\xff/";

/// The value of every key, and the password of every user. Neither may ever be shown.
const VALUE: &str = "a-secret-value";
const PASSWORD: &str = "a-secret-password";

/// Makes every request slow. A process drops log lines that nobody reads, so they cannot block it.
const ALL_SLOW: &str = "--warning-unary-request-duration=1ns";

/// A member without TLS that is its whole cluster.
struct Member {
    ports: Ports,
    channel: Channel,
    daemon: Daemon,
    scratch: tempfile::TempDir,
}

impl Member {
    /// `SCRATCH` in a flag stands for a temporary directory.
    async fn start(flags: &[&str]) -> Self {
        let (scratch, ports) = (tempfile::tempdir().expect("scratch space"), Ports::free());
        let mut all = ports.flags(&scratch.path().join("data"));
        all.push("--bcrypt-cost=4".to_owned());
        all.extend(
            flags
                .iter()
                .map(|flag| flag.replace("SCRATCH", &scratch.path().to_string_lossy())),
        );
        let mut daemon = Daemon::start(&all, &[]);
        daemon.line("ready to serve client requests").await;
        Self {
            channel: connect(ports).await,
            ports,
            daemon,
            scratch,
        }
    }

    async fn put(&self, key: impl AsRef<[u8]>) {
        put(&self.channel, key.as_ref(), VALUE.into()).await;
    }

    /// Runs `kelson status` against this member.
    async fn command(&self, flags: &[&str]) -> Ended {
        let endpoint = format!("127.0.0.1:{}", self.ports.client);
        run(&[&["status", "--endpoints", &endpoint], flags].concat(), &[]).await
    }
}

async fn connect(ports: Ports) -> Channel {
    let endpoint = Channel::from_shared(format!("http://127.0.0.1:{}", ports.client));
    endpoint.expect("a URL").connect().await.expect("listening")
}

async fn put(channel: &Channel, key: &[u8], value: Vec<u8>) {
    let request = pb::PutRequest {
        key: key.to_vec().into(),
        value: value.into(),
        ..Default::default()
    };
    KvClient::new(channel.clone()).put(request).await.expect("a put");
}

/// Adds `root`, and `app` without any role, and enables auth.
async fn enable_auth(channel: &Channel) {
    let mut auth = AuthClient::new(channel.clone());
    for name in ["root", "app"] {
        let request = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: PASSWORD.to_owned(),
            ..Default::default()
        };
        auth.user_add(request).await.expect("add");
    }
    let (user, role) = ("root".to_owned(), "root".to_owned());
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role })
        .await
        .expect("grant");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("enable");
}

async fn report(ports: Ports, query: &str) -> Value {
    let (status, body) = get(ports.client, &format!("/status/json{query}")).await;
    assert_eq!(status, 200, "{body}");
    assert!(!body.contains("a-secret"), "{body}");
    serde_json::from_str(&body).expect("JSON")
}

/// Returns the first report that satisfies `condition`.
async fn report_when(ports: Ports, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let mut found = Value::Null;
    eventually(what, async || {
        found = report(ports, "").await;
        condition(&found)
    })
    .await;
    found
}

/// Returns `field` of each element of `list`.
fn column(list: &Value, field: &str) -> Value {
    list.as_array()
        .expect("a list")
        .iter()
        .map(|row| row[field].clone())
        .collect()
}
