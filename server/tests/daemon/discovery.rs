//! v3 discovery. `names.rs` tests SRV discovery, and `cargo xtask etcd-tests` runs etcd's own tests with TLS.

use kelson_proto::etcdserverpb::PutRequest;
use kelson_proto::etcdserverpb::kv_client::KvClient;

use crate::daemon::embedded::{read, write};
use crate::daemon::process::{Daemon, Ports, run_owned};

const READY: &str = "ready to serve client requests";

#[tokio::test]
async fn members_found_a_cluster_through_another_and_a_used_token_admits_no_more() {
    let scratch = tempfile::tempdir().unwrap();
    let [service, dead, ports @ ..] = [(); 5].map(|()| Ports::free());
    let url = |ports: Ports| format!("http://127.0.0.1:{}", ports.client);
    let registry = Daemon::serving(service, &scratch.path().join("service")).await;
    let flags = |index: usize| {
        let mut flags = ports[index].flags(&scratch.path().join(index.to_string()));
        flags.retain(|flag| !flag.starts_with("--initial-cluster="));
        flags.extend([
            format!("--name=m{index}"),
            format!("--discovery-endpoints={},127.0.0.1:{}", url(dead), service.client),
            "--discovery-token=secret-token".to_owned(),
        ]);
        flags
    };
    let refusal = async |index, words| {
        let ended = run_owned(&flags(index), &[]).await;
        assert!(ended.code == Some(1) && ended.stderr.contains(words), "{}", ended.stderr);
    };
    refusal(0, "discovery: size key not found").await;
    let mut kv = KvClient::connect(url(service)).await.unwrap();
    let mut put = async |key: &str, value: &'static str| {
        let key = format!("/_etcd/registry/secret-token/{key}").into();
        kv.put(PutRequest { key, value: value.into(), ..PutRequest::default() }).await.unwrap();
    };
    put("_config/size", "0").await;
    refusal(0, "discovery: size key is bad").await;
    put("_config/size", "2").await;
    put("members/junk", "no member").await;

    // A member that restarts while it waits keeps its one place.
    let mut first = Daemon::start(&flags(0), &[]);
    first.line("waiting for peers from discovery service").await;
    first.stop().await;
    let mut members = [0, 1].map(|index| Daemon::start(&flags(index), &[]));
    for member in &mut members {
        member.line(READY).await;
    }
    write(&url(ports[0]), "discovered").await;
    refusal(2, "discovery: cluster is full").await;

    registry.stop().await;
    let [_first, second] = members;
    assert!(!format!("{:?}", second.stop().await).contains("secret-token"));
    let mut second = Daemon::start(&flags(1), &[]);
    second.line(READY).await;
    assert_eq!(read(&url(ports[1])).await.as_deref(), Some("discovered"));
}
