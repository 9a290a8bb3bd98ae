//! `kelson snapshot put-back` when a call fails: an unread key is not absent, and no write is sent twice.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kelson_launcher::{Member, command_in};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::backup::data::{Client, save};
use crate::backup::member::cluster;
use crate::backup::objects::json;
use crate::backup::tools::{kelson, run};

const CRD: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
const WIDGET: &str = "/registry/example.com/widgets/shop/w";

/// A part of the value of [`WIDGET`], which no request but its put contains.
const WIDGET_VERSION: &str = "example.com/v1";

/// A TCP proxy that closes a connection when the client sends a certain text.
struct CuttingProxy {
    url: String,
    /// The number of connections that the proxy has closed.
    cuts: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl CuttingProxy {
    /// Serves one connection at a time, and forwards it to `member` until it contains `trigger`.
    async fn start(member: &Member, trigger: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let target = member.client_url.replace("http://", "");
        let (cuts, mut task) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
        let counter = cuts.clone();
        task.spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut server = TcpStream::connect(&target).await.expect("the member listens");
                if forward_until(trigger, &mut client, &mut server).await {
                    counter.fetch_add(1, Ordering::SeqCst);
                }
            }
        });
        Self { url, cuts, _task: task }
    }
}

/// Copies both ways. Returns `true` when `client` sends `trigger`, and `false` when a connection ends.
async fn forward_until(trigger: &str, client: &mut TcpStream, server: &mut TcpStream) -> bool {
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let requests = async {
        let mut sent = Vec::new();
        while let Ok(length @ 1..) = from_client.read_buf(&mut sent).await {
            if String::from_utf8_lossy(&sent).contains(trigger) {
                return true;
            }
            if to_server.write_all(&sent[sent.len() - length..]).await.is_err() {
                break;
            }
        }
        false
    };
    tokio::select! {
        biased;
        is_triggered = requests => is_triggered,
        _ = tokio::io::copy(&mut from_server, &mut to_client) => false,
    }
}

/// Starts a member that has lost [`WIDGET`] since the snapshot `s.db`.
async fn member_without_widget(scratch: &Path) -> Member {
    let [mut member] = cluster(scratch, "m");
    member.start(&kelson(), &["--bcrypt-cost=4"]);
    member.ready().await;
    let client = Client::of(&member).await;
    client.put(CRD, &json("apiextensions.k8s.io/v1", "widgets", false), 0).await;
    client.put(WIDGET, &json(WIDGET_VERSION, "w", false), 0).await;
    save(&member, "s.db").await;
    member.client().delete(WIDGET).await;
    member
}

/// Puts [`WIDGET`] back through `url`. Both results hold the command's standard error.
async fn put_widget_back(scratch: &Path, url: &str, flags: &str) -> Result<String, String> {
    let line = format!("snapshot put-back s.db --exact {WIDGET} --apply --endpoints {url} {flags}");
    let mut command = tokio::process::Command::from(command_in(&kelson(), scratch));
    let output = command.args(line.split_whitespace()).output().await.expect("it starts");
    let messages = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(messages) } else { Err(messages) }
}

#[tokio::test]
async fn an_object_whose_crd_could_not_be_read_needs_force() {
    let scratch = tempfile::tempdir().unwrap();
    let member = member_without_widget(scratch.path()).await;
    let revision = member.client().revision().await;
    let proxy = CuttingProxy::start(&member, CRD).await;
    let refusal = put_widget_back(scratch.path(), &proxy.url, "").await.unwrap_err();
    assert!(refusal.contains("cannot check the versions"), "{refusal}");
    assert_eq!(member.client().revision().await, revision);

    put_widget_back(scratch.path(), &proxy.url, "--force").await.unwrap();
    assert_eq!(member.client().revision().await, revision + 1);
}

#[tokio::test]
async fn a_user_who_may_not_read_the_crd_is_only_warned() {
    let scratch = tempfile::tempdir().unwrap();
    let member = member_without_widget(scratch.path()).await;
    for line in [
        "role add shop",
        "role grant-permission shop readwrite /registry/example.com/ --prefix",
        "user add shop:secret",
        "user grant-role shop shop",
        "user add root:secret",
        "auth enable",
    ] {
        run(&kelson(), scratch.path(), &format!("{line} --endpoints {}", member.client_url)).unwrap();
    }
    let warnings = put_widget_back(scratch.path(), &member.client_url, "--user shop:secret").await.unwrap();
    assert!(warnings.contains("cannot check the versions"), "{warnings}");
}

#[tokio::test]
async fn a_write_without_a_response_is_not_sent_again() {
    let scratch = tempfile::tempdir().unwrap();
    let member = member_without_widget(scratch.path()).await;
    let proxy = CuttingProxy::start(&member, WIDGET_VERSION).await;
    let failure = put_widget_back(scratch.path(), &proxy.url, "").await.unwrap_err();
    assert!(failure.contains("after 0 of 1 keys"), "{failure}");
    assert_eq!(proxy.cuts.load(Ordering::SeqCst), 1);
}
