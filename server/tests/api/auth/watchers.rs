//! Watchers, locks and observers that lose their permission or their password while they wait.

use kelson_launcher::client::between;
use kelson_launcher::watching::{Watching, on_key};
use kelson_launcher::{Client, in_time, soon};
use kelson_proto::authpb::permission::Type;
use kelson_proto::etcdserverpb::WatchCreateRequest;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::v3electionpb::LeaderResponse;
use kelson_proto::v3lockpb::LockResponse;

use super::session::{LOW_COST, Session, assert_invalid_token, start};
use crate::api::differences::Difference;
use crate::api::harness::Cluster;

async fn assert_cancelled(watch: &mut Watching, id: i64) {
    let response = watch.next().await;
    assert_eq!((response.watch_id, response.canceled, response.events.len()), (id, true, 0));
    assert!(response.cancel_reason.ends_with("permission denied"), "{response:?}");
}

#[tokio::test]
async fn only_the_watcher_that_loses_its_permission_is_cancelled() {
    if !Difference::WatchersFollowPermissions.applies() {
        return;
    }
    let (_cluster, root, user) = start(1, &[]).await;
    let mut watch = user.watch();
    let (lost, kept) = (watch.created(on_key("r")).await, watch.created(on_key("a")).await);
    root.revoke("user", "r", "").await.unwrap();
    assert_cancelled(&mut watch, lost).await;
    root.put("r").await.unwrap();
    root.put("a").await.unwrap();
    let response = watch.next().await;
    assert_eq!((response.watch_id, response.events.len()), (kept, 1));
    root.auth("UserDelete", "user".to_owned()).await.unwrap();
    assert_cancelled(&mut watch, kept).await;
}

#[tokio::test]
async fn enabling_auth_cancels_anonymous_watchers() {
    if !Difference::WatchersFollowPermissions.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &[LOW_COST]).await;
    let anonymous = Session::anonymous(cluster.client(0));
    let mut watch = anonymous.watch();
    let id = watch.created(on_key("k")).await;
    anonymous.add_user_with_role("root").await;
    anonymous.auth("AuthEnable", ()).await.unwrap();
    assert_cancelled(&mut watch, id).await;
}

/// The user agent of etcd's Go client and of its proxy. `tests/backup/auth.rs` runs those programs
/// themselves.
const GO: &str = "grpc-go/1.0.0";

#[tokio::test]
async fn enabling_auth_makes_etcds_client_open_a_new_stream() {
    if !Difference::WatchersFollowPermissions.applies() {
        return;
    }
    let cluster = Cluster::fresh(1, &[LOW_COST]).await;
    let client = Client::with_user_agent(cluster.endpoint(0), GO);
    let open = || Watching::open_with(&client, Some(("client-api-version", "3.7")));
    let mut watch = open();
    watch.created(on_key("k")).await;
    let anonymous = Session::anonymous(cluster.client(0));
    anonymous.add_user_with_role("root").await;
    anonymous.auth("AuthEnable", ()).await.unwrap();
    let status = watch.next_or_end().await.unwrap().unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
    // Without a password, the client is refused for good.
    let response = open().create(on_key("k")).await;
    assert!(response.cancel_reason.ends_with("user name is empty"), "{response:?}");
}

#[tokio::test]
async fn the_proxys_stream_ends_when_a_password_change_has_ended_its_token() {
    if !Difference::WatchersFollowPermissions.applies() {
        return;
    }
    let (cluster, root, user) = start(1, &[]).await;
    let as_proxy = WatchCreateRequest { prev_kv: true, progress_notify: true, ..on_key("r") };
    let mut proxy = user.on(Client::with_user_agent(cluster.endpoint(0), GO)).watch();
    proxy.created(as_proxy.clone()).await;
    root.change_password("user", "new").await.unwrap();
    let status = proxy.next_or_end().await.unwrap().unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);

    // Enabling auth again ends the token too, but the stream only once it needs that token.
    let user = user.try_login("user", "new").await.unwrap();
    let mut proxy = user.on(Client::with_user_agent(cluster.endpoint(0), GO)).watch();
    proxy.created(as_proxy.clone()).await;
    root.auth("AuthDisable", ()).await.unwrap();
    root.auth("AuthEnable", ()).await.unwrap();
    proxy.send(RequestUnion::CreateRequest(as_proxy)).await;
    let status = proxy.next_or_end().await.unwrap().unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
}

#[tokio::test]
async fn a_stream_keeps_its_user_while_auth_is_disabled() {
    let (_cluster, root, user) = start(1, &[]).await;
    let mut watch = user.watch();
    watch.created(on_key("a")).await;
    root.auth("AuthDisable", ()).await.unwrap();
    watch.created(on_key("b")).await;
    root.auth("AuthEnable", ()).await.unwrap();
    let root = root.login("root").await;
    for key in ["a", "b"] {
        root.put(key).await.unwrap();
        assert_eq!(watch.next().await.events.len(), 1, "{key}");
    }
}

#[tokio::test]
async fn only_a_watcher_of_the_proxy_is_denied_with_a_compact_revision() {
    if !Difference::WatchersFollowPermissions.applies() {
        return;
    }
    let (cluster, root, user) = start(1, &[]).await;
    let as_proxy = WatchCreateRequest { prev_kv: true, progress_notify: true, ..on_key("r") };
    let mut direct = user.watch();
    let mut go = user.on(Client::with_user_agent(cluster.endpoint(0), GO)).watch();
    direct.created(as_proxy.clone()).await;
    go.created(on_key("r")).await;
    let created = go.create(as_proxy.clone()).await;
    let next_revision = created.header.unwrap().revision + 1;
    root.revoke("user", "r", "").await.unwrap();
    let cancelled = async |watch: &mut Watching| {
        let response = watch.next().await;
        assert!(response.canceled && response.cancel_reason.ends_with("permission denied"), "{response:?}");
        (response.watch_id, response.compact_revision)
    };
    assert_eq!(cancelled(&mut direct).await, (0, 0));
    assert_eq!(cancelled(&mut go).await, (0, 0));
    assert_eq!(cancelled(&mut go).await, (created.watch_id, next_revision));

    assert!(direct.create(as_proxy.clone()).await.canceled);
    let named = WatchCreateRequest { watch_id: 42, ..as_proxy.clone() };
    let refusal = go.create(named).await;
    assert_eq!((refusal.canceled, refusal.watch_id), (true, -1), "the proxy names no id");
    let id = go.created(as_proxy).await;
    assert_eq!(cancelled(&mut go).await, (id, next_revision));
}

#[tokio::test]
async fn locks_and_observers_act_as_their_caller() {
    if !Difference::WatchersFollowPermissions.applies() {
        return;
    }
    let (_cluster, root, user) = start(1, &[]).await;
    let lock =
        async |session: &Session| session.call::<LockResponse>("/v3lockpb.Lock/Lock", "b".to_owned()).await;
    let waiters = async |count| {
        let listed =
            || root.call::<kelson_proto::etcdserverpb::RangeResponse>("KV/Range", between("b/", "b0"));
        soon("the queue", || async { (listed().await.unwrap().count == count).then_some(()) }).await;
    };
    lock(&root).await.unwrap();
    // A waiter that goes away deletes its key with its own permissions.
    tokio::select! {
        _ = lock(&user) => panic!("root holds the lock"),
        () = waiters(2) => {}
    }
    waiters(1).await;

    let observing = user.open::<LeaderResponse>("/v3electionpb.Election/Observe", "b".to_owned());
    let mut leaders = observing.await.unwrap();
    leaders.message().await.unwrap().unwrap();
    let losing_read = async {
        waiters(2).await;
        root.grant("user", Type::Write, "a", "c").await.unwrap();
    };
    let (waited, ()) = tokio::join!(lock(&user), losing_read);
    let observed = in_time("the observer's end", leaders.message()).await;
    for error in [waited.unwrap_err(), observed.unwrap_err()] {
        assert_eq!(error.message(), "etcdserver: permission denied");
    }
}

#[tokio::test]
async fn a_new_password_ends_the_streams_and_the_waits_of_the_old_one() {
    if !Difference::WatchersFollowPermissions.applies() {
        return;
    }
    let (cluster, root, user) = start(3, &[]).await;
    let lock =
        async |session: &Session| session.call::<LockResponse>("/v3lockpb.Lock/Lock", "b".to_owned()).await;
    let waiters = async |count| {
        let listed =
            || root.call::<kelson_proto::etcdserverpb::RangeResponse>("KV/Range", between("b/", "b0"));
        soon("the queue", || async { (listed().await.unwrap().count == count).then_some(()) }).await;
    };
    lock(&root).await.unwrap();
    let (mut old, mut unrelated) = (user.on(cluster.client(1)).watch(), root.watch());
    old.created(on_key("a")).await;
    unrelated.created(on_key("a")).await;
    let observing = user.open::<LeaderResponse>("/v3electionpb.Election/Observe", "b".to_owned());
    let mut leaders = observing.await.unwrap();
    leaders.message().await.unwrap().unwrap();
    let change = async {
        waiters(2).await;
        root.change_password("user", "another").await.unwrap();
        root.put("a").await.unwrap();
    };
    let (waited, ()) = tokio::join!(in_time("the lock's end", lock(&user)), change);
    waited.unwrap_err();
    waiters(1).await;
    assert_invalid_token(old.next_or_end().await.unwrap());
    let observed = in_time("the observer's end", leaders.message()).await;
    assert_eq!(observed.unwrap_err().message(), "etcdserver: invalid auth token");
    assert_eq!(unrelated.next().await.events.len(), 1);

    let mut new = user.try_login("user", "another").await.unwrap().watch();
    new.created(on_key("a")).await;
    // A playbook sets the same password in every run.
    root.change_password("user", "another").await.unwrap();
    root.put("a").await.unwrap();
    assert_eq!(new.next().await.events.len(), 1);
}

#[tokio::test]
async fn a_watcher_outlasts_the_expiry_of_its_token() {
    let (_cluster, root, user) = start(1, &["--auth-token-ttl=3"]).await;
    let mut watch = user.login("user").await.watch();
    watch.created(on_key("a")).await;
    // Any use of the token would extend its life.
    tokio::time::sleep(std::time::Duration::from_secs(4)).await;
    let root = root.login("root").await;
    root.add_user("other").await.unwrap();
    root.put("a").await.unwrap();
    assert_eq!(watch.next().await.events.len(), 1);
}

#[tokio::test]
async fn a_snapshot_that_is_requested_after_a_new_password_is_refused() {
    if !Difference::WatchersFollowPermissions.applies() {
        return;
    }
    let (_cluster, root, _) = start(1, &[]).await;
    let (sender, pending) = tokio::sync::mpsc::channel(1);
    let requests = tokio_stream::wrappers::ReceiverStream::new(pending);
    let request =
        kelson_launcher::client::with_metadata(requests, root.token.as_deref().map(|token| ("token", token)));
    let mut grpc = tonic::client::Grpc::new(root.client.channel());
    grpc.ready().await.unwrap();
    let snapshot = async {
        let path = "/etcdserverpb.Maintenance/Snapshot".parse().unwrap();
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        grpc.streaming(request, path, codec).await?.into_inner().message().await
    };
    let change = async {
        // Meanwhile, the member admits the call by its headers.
        root.put("a").await.unwrap();
        root.change_password("root", "new").await.unwrap();
        sender.send(()).await.unwrap();
        drop(sender);
    };
    tokio::join!(snapshot, change).0.unwrap_err();
}
