//! The status page, its JSON, and `kelson status`.

mod access;
mod advice;
pub mod browser;
mod data;
mod doctor;
#[cfg(target_os = "linux")]
mod faults;
mod load;
mod names;
mod outages;
mod page;
mod serve;

use kelson_launcher::http::get;
use kelson_launcher::{Client, eventually};
use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::daemon::life::client;
use crate::daemon::process::{Daemon, Ended, Ports, run};

/// A key with markup, a terminal escape sequence, and a byte that is not UTF-8; and the text that shows it.
const HOSTILE_KEY: &[u8] = b"<img src=x onerror=alert(1)>\x1b[2J\xff/k";
const HOSTILE_TEXT: &str = r"<img src=x onerror=alert(1)>\x1b[2J\xff/";

/// The value of every key, and the password of every user. Neither may ever be shown.
const VALUE: &str = "a-secret-value";
const PASSWORD: &str = "a-secret-password";

/// Makes every request slow. A process drops log lines that nobody reads, so they cannot block it.
const ALL_SLOW: &str = "--warning-unary-request-duration=1ns";

const READY: &str = "ready to serve client requests";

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
        all.extend(flags.iter().map(|flag| flag.replace("SCRATCH", &scratch.path().to_string_lossy())));
        let mut daemon = Daemon::start(&all, &[]);
        daemon.line(READY).await;
        Self { channel: client(ports).await, ports, daemon, scratch }
    }

    async fn put(&self, key: impl AsRef<[u8]>) {
        put(&self.channel, key.as_ref(), VALUE.into()).await;
    }

    /// Kills the member, and starts it on its data with these `flags` alone.
    async fn restart(&mut self, flags: &[&str]) {
        self.daemon.signal(libc::SIGKILL);
        self.daemon.end().await;
        let mut all = self.ports.flags(&self.scratch.path().join("data"));
        all.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self.daemon = Daemon::start(&all, &[]);
    }

    /// Runs `kelson status` against this member.
    async fn command(&self, flags: &[&str]) -> Ended {
        let endpoint = format!("127.0.0.1:{}", self.ports.client);
        run(&[&["status", "--endpoints", &endpoint], flags].concat(), &[]).await
    }
}

/// The members `m0`, `m1` and `m2`.
struct Cluster {
    ports: [Ports; 3],
    daemons: [Daemon; 3],
    _scratch: tempfile::TempDir,
}

impl Cluster {
    async fn start() -> Self {
        let ports = [(); 3].map(|()| Ports::free());
        Self::start_with(ports, ports.map(|ports| ports.peer), |_, _| {}).await
    }

    /// Peers dial each member at its port in `advertised`. `change` gets the index and the flags of each
    /// member.
    async fn start_with(
        ports: [Ports; 3],
        advertised: [u16; 3],
        change: impl Fn(usize, &mut Vec<String>),
    ) -> Self {
        let scratch = tempfile::tempdir().expect("scratch space");
        let url = |at: usize| format!("http://127.0.0.1:{}", advertised[at]);
        let peers = [0, 1, 2].map(|at| format!("m{at}={}", url(at)));
        let mut daemons = [0, 1, 2].map(|at| {
            let mut flags = ports[at].flags(&scratch.path().join(at.to_string()));
            flags.extend([
                format!("--name=m{at}"),
                format!("--initial-advertise-peer-urls={}", url(at)),
                format!("--initial-cluster={}", peers.join(",")),
                "--election-timeout=1000".to_owned(),
            ]);
            change(at, &mut flags);
            Daemon::start(&flags, &[])
        });
        for daemon in &mut daemons {
            daemon.line(READY).await;
        }
        Self { ports, daemons, _scratch: scratch }
    }

    /// Returns the index of the leader, and a report in which all members have started.
    async fn leader(&self) -> (usize, Value) {
        let leader = |it: &Value| {
            let members = it["members"].as_array().expect("a list");
            members.iter().position(|member| member["role"] == "leader")
        };
        let found = report_when(self.ports[0], "a leader", |it| {
            column(&it["members"], "name") == json!(["m0", "m1", "m2"]) && leader(it).is_some()
        })
        .await;
        (leader(&found).expect("a leader"), found)
    }
}

async fn put(channel: &Channel, key: &[u8], value: Vec<u8>) {
    let request = pb::PutRequest { key: key.to_vec().into(), value: value.into(), ..Default::default() };
    KvClient::new(channel.clone()).put(request).await.expect("a put");
}

/// Adds `root`, and `app` without any role, and enables auth.
async fn enable_auth(channel: &Channel) {
    let client = Client::from(channel.clone());
    let request = pb::AuthUserAddRequest {
        name: "app".to_owned(),
        password: PASSWORD.to_owned(),
        ..Default::default()
    };
    client.auth().user_add(request).await.expect("add");
    client.enable_auth(PASSWORD).await;
}

/// Returns the URL of the page of the member at `ports`.
fn page_url(ports: Ports) -> String {
    format!("http://127.0.0.1:{}/status", ports.client)
}

async fn report(ports: Ports, query: &str) -> Value {
    let (status, body) = get(ports.client, &format!("/status/json{query}")).await;
    assert_eq!(status, 200, "{body}");
    assert!(!body.contains("a-secret"), "{body}");
    serde_json::from_str(&body).expect("JSON")
}

/// Returns the first report that satisfies `condition`.
async fn report_when(ports: Ports, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(what, async || Some(report(ports, "").await).filter(&condition)).await
}

/// Returns `field` of each element of `list`.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().expect("a list").iter().map(|row| row[field].clone()).collect()
}
