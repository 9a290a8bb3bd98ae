//! A client certificate's common name as the user name.

use kelson_launcher::watching::{Watching, on_key};
use kelson_launcher::{Client, eventually};
use kelson_proto::etcdserverpb::auth_client::AuthClient;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::{self as pb};
use rcgen::{DnType, DnValue};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::Channel;

use crate::daemon::process::{Daemon, Ports};
use crate::daemon::secure::{Authority, channel, connector, put, secured, shake_hands};

/// A member under mutual TLS with auth enabled, whose only user is root.
struct Member {
    authority: Authority,
    ports: Ports,
    _daemon: Daemon,
    _scratch: tempfile::TempDir,
}

impl Member {
    async fn start(flags: &[&str]) -> Self {
        let scratch = tempfile::tempdir().expect("scratch space");
        let (authority, ports) = (Authority::new(scratch.path(), "ca"), Ports::free());
        let mut all = secured(ports, &scratch.path().join("data"), &authority);
        all.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let mut daemon = Daemon::start(&all, &[]);
        daemon.line("serving client traffic securely").await;
        let member = Self { authority, ports, _daemon: daemon, _scratch: scratch };
        Client::from(member.connect("anybody").await).enable_auth("").await;
        member
    }

    async fn connect(&self, common_name: &str) -> Channel {
        let pair = self.authority.issue(common_name);
        let connected = channel(self.ports.client, connector(&self.authority, Some(&pair))).await;
        connected.expect("the certificate is trusted")
    }
}

#[tokio::test]
async fn the_common_name_is_the_user_unless_a_token_or_a_gateway_speaks() {
    let member = Member::start(&[]).await;
    let root = member.connect("root").await;
    put(&root, "k".into()).await.unwrap();
    let stranger = put(&member.connect("stranger").await, "k".into()).await;
    assert_eq!(stranger.unwrap_err().message(), "etcdserver: permission denied");
    for (header, error) in [
        ("token", "etcdserver: invalid auth token"),
        ("grpcgateway-accept", "etcdserver: user name is empty"),
    ] {
        let mut request = tonic::Request::new(pb::RangeRequest { key: "k".into(), ..Default::default() });
        request.metadata_mut().insert(header, "any".parse().unwrap());
        let refusal = KvClient::new(root.clone()).range(request).await.unwrap_err();
        assert_eq!(refusal.message(), error);
    }
}

#[tokio::test]
async fn a_new_password_leaves_the_watchers_of_a_certificate_alone() {
    let member = Member::start(&[]).await;
    let root = member.connect("root").await;
    let mut auth = AuthClient::new(root.clone());
    let (name, password) = ("apiserver".to_owned(), "old".to_owned());
    let add = pb::AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
    auth.user_add(add).await.unwrap();
    let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: "root".to_owned() };
    auth.user_grant_role(grant).await.unwrap();
    let mut watch = Watching::open(&Client::from(member.connect(&name).await));
    watch.created(on_key("k")).await;
    let change = pb::AuthUserChangePasswordRequest { name, password: "new".to_owned(), ..Default::default() };
    auth.user_change_password(change).await.unwrap();
    put(&root, "k".into()).await.unwrap();
    assert_eq!(watch.next().await.events.len(), 1);
}

#[tokio::test]
async fn a_bmp_string_is_the_name_that_it_spells() {
    let scratch = tempfile::tempdir().unwrap();
    let audit = scratch.path().join("audit");
    let member = Member::start(&[&format!("--audit-log={}", audit.display())]).await;
    let connect = async |name: &str| {
        let name = DnValue::BmpString(name.try_into().unwrap());
        let change =
            |params: &mut rcgen::CertificateParams| params.distinguished_name.push(DnType::CommonName, name);
        let pair = member.authority.issue_with("bmp", change);
        channel(member.ports.client, connector(&member.authority, Some(&pair))).await.unwrap()
    };
    put(&connect("root").await, "k".into()).await.unwrap();
    // Its bytes are those of "root" in ASCII.
    let lookalike = connect("\u{726f}\u{6f74}").await;
    let refusal = put(&lookalike, "k".into()).await.unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: permission denied");

    let request = pb::AuthUserGetRequest { name: "root".into() };
    let refusal = AuthClient::new(lookalike).user_get(request).await.unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: user name not found");
    eventually("that refusal as a denial in the audit log", async || {
        let log = std::fs::read_to_string(&audit).unwrap();
        log.lines().any(|line| line.contains("UserGet") && line.contains(r#""decision":"denied""#))
    })
    .await;
}

#[tokio::test]
async fn the_common_name_means_nothing_without_client_cert_auth() {
    let member = Member::start(&["--client-cert-auth=false"]).await;
    let refusal = put(&member.connect("root").await, "k".into()).await.unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: user name is empty");
}

#[tokio::test]
async fn cve_2018_16886_the_gateway_never_acts_under_a_certificates_name() {
    let member = Member::start(&[]).await;
    // The server's own certificate is named "server".
    let mut auth = AuthClient::new(member.connect("root").await);
    let (name, password) = ("server".to_owned(), "password".to_owned());
    let (user, role) = (name.clone(), "root".to_owned());
    auth.user_add(pb::AuthUserAddRequest { name, password, ..Default::default() }).await.unwrap();
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role }).await.unwrap();

    let pair = member.authority.issue("root");
    let mut config = (**connector(&member.authority, Some(&pair)).config()).clone();
    config.alpn_protocols.clear();
    let mut stream = shake_hands(member.ports.client, &std::sync::Arc::new(config).into()).await.unwrap();
    let request = "POST /v3/kv/put HTTP/1.1\r\nhost: m\r\nconnection: close\r\ncontent-length: 14\r\n\r\n{\"key\":\"aw==\"}";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("etcdserver: user name is empty"), "{response}");
}
