//! Users, roles and passwords on their way from etcd to Kelson and back, and auth as etcd's own programs meet
//! it.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Child;

use futures::{StreamExt, stream};
use kelson_launcher::{Member, command_in, eventually};
use kelson_proto::etcdserverpb as pb;
use tonic::transport::Channel;

use crate::backup::member::{cluster, start_all};
use crate::backup::tools::{etcd, etcdutl, kelson, run};

pub fn etcdctl(member: &Member, line: &str) -> Result<String, String> {
    let flags = format!("--endpoints {} --dial-timeout 30s --command-timeout 30s", member.client_url);
    run(&etcd("etcdctl"), &member.scratch, &format!("{flags} {line}"))
}

/// Enables auth with the users root and app, which may use the keys below `app/`.
pub fn enable(member: &Member) {
    for line in [
        "user add root:r00t",
        "user add app:s3cret",
        "user add certified --no-password",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user grant-role app app",
        "auth enable",
    ] {
        etcdctl(member, line).expect(line);
    }
}

/// Checks what the users of [`enable`] may do, and returns what root sees of them.
fn check(member: &Member) -> Vec<String> {
    etcdctl(member, "--user app:s3cret put app/k v").expect("its own key");
    for (line, error) in [
        ("--user app:s3cret put other v", "permission denied"),
        ("--user app:wrong get app/k", "invalid user ID or password"),
        ("--user certified:any get app/k", "no password user"),
        ("get app/k", "user name is empty"),
    ] {
        let refusal = etcdctl(member, line).expect_err(line);
        assert!(refusal.contains(error), "{line}: {refusal}");
    }
    let lines = ["user list", "role list", "user get app", "role get app", "auth status"];
    Vec::from(lines.map(|line| etcdctl(member, &format!("--user root:r00t {line}")).expect(line)))
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn users_of_an_adopted_cluster_log_in_with_their_passwords() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), &[]).await;
    enable(&members[0]);
    let expected = check(&members[0]);
    for member in &mut members {
        member.stop().await;
    }
    start_all(&mut members, &kelson(), &[]).await;
    for member in &members {
        assert_eq!(check(member), expected);
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_tail_of_etcds_log_is_applied_with_the_permissions_of_its_time() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    member.start(&etcd("etcd"), &["--backend-batch-interval=1h", "--bcrypt-cost=4"]);
    member.ready().await;
    // Each auth change makes etcd commit, so only its WAL has what follows.
    enable(&member);
    for (line, is_permitted) in [
        ("--user app:s3cret put app/own v", true),
        ("--user app:s3cret put foreign v", false),
        ("put anonymous v", false),
        ("--user root:r00t put roots v", true),
        ("--user app:s3cret del roots", false),
        ("--user app:s3cret user add intruder:x", false),
    ] {
        assert_eq!(etcdctl(&member, line).is_ok(), is_permitted, "{line}");
    }
    member.kill();
    member.start(&kelson(), &[]);
    member.ready().await;
    assert!(crate::backup::adoption::tail_length(&member) >= 6);
    let words = |line| {
        let output = etcdctl(&member, line).unwrap();
        output.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(words("--user root:r00t get a --from-key --keys-only"), "app/own roots");
    assert_eq!(words("--user root:r00t user list"), "app certified root");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn passwords_survive_snapshots_in_both_directions() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut first] = cluster(scratch.path(), "first");
    first.start(&kelson(), &["--bcrypt-cost=4"]);
    first.ready().await;
    enable(&first);
    let expected = check(&first);
    let mut source = first;
    for (name, tool, server) in [("etcd", etcdutl(), etcd("etcd")), ("kelson", kelson(), kelson())] {
        etcdctl(&source, &format!("--user root:r00t snapshot save {name}.db")).unwrap();
        let [mut restored] = cluster(scratch.path(), name);
        restored.restore_unchanged(&tool, &format!("{name}.db")).unwrap();
        restored.start(&server, &[]);
        restored.ready().await;
        assert_eq!(check(&restored), expected, "{name}");
        source = restored;
    }
}

/// One of etcd's programs in the background, killed when it is dropped.
struct Background {
    child: Child,
    output: PathBuf,
}

impl Background {
    /// Runs `program` with the words of `line`. Its output goes to the file `name`.
    fn start(member: &Member, name: &str, program: &str, line: &str) -> Self {
        let output = member.scratch.join(name);
        let file = File::create(&output).expect("writable");
        let mut command = command_in(&etcd(program), &member.scratch);
        command.args(line.split_whitespace());
        command.stdout(file.try_clone().expect("a file")).stderr(file);
        let child = command.spawn().expect("the program starts");
        Self { child, output }
    }

    /// Runs `etcdctl watch` on the keys below `app/`, with `flags`.
    fn watch(member: &Member, name: &str, endpoint: &str, flags: &str) -> Self {
        let line = format!("--endpoints {endpoint} --dial-timeout 30s {flags} watch --prefix app/");
        Self::start(member, name, "etcdctl", &line)
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).expect("text")
    }

    /// Puts `value` until this watch prints it, and returns true; or false if the watch ends first.
    async fn receives(&mut self, member: &Member, value: &str) -> bool {
        let outcome = eventually("an event or an error", async || {
            etcdctl(member, &format!("--user root:r00t put app/k {value}")).expect("a put");
            let has_ended = self.child.try_wait().expect("our own child").is_some();
            let has_value = self.output().contains(value);
            (has_value || has_ended).then_some(has_value)
        });
        outcome.await
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Watches the keys below `app/` as the user app, like a client that does not cancel a watcher that has
/// ended.
async fn watch_without_cancelling(address: &str) -> tonic::Streaming<pb::WatchResponse> {
    let endpoint = Channel::from_shared(format!("http://{address}")).expect("a URL");
    let channel = endpoint.connect().await.expect("listening");
    let (name, password) = ("app".into(), "s3cret".into());
    let mut auth = pb::auth_client::AuthClient::new(channel.clone());
    let login = auth.authenticate(pb::AuthenticateRequest { name, password }).await;
    let create =
        pb::WatchCreateRequest { key: "app/".into(), range_end: "app0".into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let mut request =
        tonic::Request::new(stream::iter([pb::WatchRequest { request_union }]).chain(stream::pending()));
    let token = login.expect("a login").into_inner().token;
    request.metadata_mut().insert("token", token.parse().expect("ASCII"));
    let responses = pb::watch_client::WatchClient::new(channel).watch(request).await;
    responses.expect("a stream").into_inner()
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_watch_through_the_proxy_gets_events_or_an_error_after_another_users_deletion() {
    for server in [etcd("etcd"), kelson()] {
        let scratch = tempfile::tempdir().unwrap();
        let [mut member] = cluster(scratch.path(), "m");
        member.start(&server, &["--bcrypt-cost=4"]);
        member.ready().await;
        enable(&member);
        for line in ["user add old:pw", "user grant-role old app"] {
            etcdctl(&member, &format!("--user root:r00t {line}")).unwrap();
        }
        let address = format!("127.0.0.1:{}", kelson_ports::free_ports(1).unwrap()[0]);
        let line = format!("grpc-proxy start --endpoints {} --listen-addr {address}", member.client_url);
        let _proxy = Background::start(&member, "proxy", "etcd", &line);
        let mut old = Background::watch(&member, "old", &address, "--user old:pw");
        assert!(old.receives(&member, "first").await);
        let mut app = Background::watch(&member, "app", &address, "--user app:s3cret");
        assert!(app.receives(&member, "second").await);

        let _lingering = watch_without_cancelling(&address).await;
        assert!(app.receives(&member, "coalesced").await);

        etcdctl(&member, "--user root:r00t user delete old").unwrap();
        // etcd goes on delivering, also to the deleted user.
        for watch in [&mut old, &mut app] {
            assert_eq!(watch.receives(&member, "third").await, server != kelson());
        }
        // With etcd this watch never begins, because the proxy keeps the deleted user's token.
        if server == kelson() {
            let mut again = Background::watch(&member, "again", &address, "--user app:s3cret");
            for value in ["fourth", "fifth", "sixth"] {
                assert!(again.receives(&member, value).await, "{}", again.output());
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn enabling_auth_keeps_the_watch_of_a_permitted_user() {
    for server in [etcd("etcd"), kelson()] {
        let scratch = tempfile::tempdir().unwrap();
        let [mut member] = cluster(scratch.path(), "m");
        member.start(&server, &["--bcrypt-cost=4"]);
        member.ready().await;
        let address = format!("127.0.0.1:{}", kelson_ports::free_ports(1).unwrap()[0]);
        let line = format!("grpc-proxy start --endpoints {} --listen-addr {address}", member.client_url);
        let _proxy = Background::start(&member, "proxy", "etcd", &line);
        let mut watches = [
            ("app", &member.client_url, "--user app:s3cret"),
            ("anonymous", &member.client_url, ""),
            ("proxied", &address, "--user app:s3cret"),
        ]
        .map(|(name, endpoint, flags)| Background::watch(&member, name, endpoint, flags));
        for watch in &mut watches {
            assert!(watch.receives(&member, "before").await);
        }
        enable(&member);
        etcdctl(&member, "--user root:r00t put app/k once").unwrap();
        let [app, others @ ..] = &mut watches;
        assert!(app.receives(&member, "after").await, "{}", app.output());
        assert_eq!(app.output().matches("once").count(), 1);
        // etcd goes on delivering, also to an anonymous client.
        for watch in others {
            assert_eq!(watch.receives(&member, "after").await, server != kelson());
        }
    }
}
