//! The archive on a real S3 server: MinIO on loopback, with static credentials.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kelson_launcher::client::put_leased;
use kelson_launcher::{Member, Process, command_in, eventually, outcome};
use kelson_proto::etcdserverpb::RangeRequest;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use super::Archive;
use crate::backup::data::Client;
use crate::backup::member::{cluster, leader_first, start_all};
use crate::backup::tools::{etcd, kelson};

const KEY_ID: &str = "KELSONKEYID";
const SECRET: &str = "kelson-secret-key";

/// Starts MinIO with one bucket.
async fn minio(scratch: &Path) -> (Process, Archive) {
    let address = format!("127.0.0.1:{}", kelson_ports::free_ports(1).expect("a port")[0]);
    let mut server = command_in(&etcd("minio"), scratch);
    server.args(["server", "minio", "--certs-dir", "minio-certs", "--address", &address]);
    server.envs([
        ("MINIO_ROOT_USER", KEY_ID),
        ("MINIO_ROOT_PASSWORD", SECRET),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    let process = Process::spawn(&mut server, &scratch.join("minio.log"));
    let mut create = command_in(Path::new("curl"), scratch);
    create.args([
        "-fsS",
        "--noproxy",
        "*",
        "-X",
        "PUT",
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
        "-H",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD",
    ]);
    create.args(["--user", &format!("{KEY_ID}:{SECRET}"), &format!("http://{address}/bucket")]);
    eventually("the bucket", async || outcome(&mut create).ok()).await;
    let mut archive = Archive::in_directory(scratch);
    archive.url = "s3://bucket/clusters/prod".to_owned();
    archive.set(&[
        ("AWS_ENDPOINT_URL", &format!("http://{address}")),
        ("AWS_ACCESS_KEY_ID", KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
        ("NO_PROXY", "*"),
    ]);
    (process, archive)
}

/// Writes new keys through `member` for `time`, and returns when each was acknowledged.
async fn write(member: &Member, time: Duration) -> Vec<(String, Instant)> {
    let (mut kv, end, mut acknowledged) =
        (KvClient::new(member.channel().await), Instant::now() + time, Vec::new());
    for number in 0.. {
        let key = format!("load/{}/{number}", member.name);
        match tokio::time::timeout_at(end, kv.put(put_leased(&key, vec![7; 200], 0))).await {
            Ok(Ok(_)) => acknowledged.push((key, Instant::now())),
            Ok(Err(_)) => {}
            Err(_) => break,
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    acknowledged
}

#[tokio::test]
#[ignore = "needs etcd, and MinIO beside it"]
async fn a_cluster_whose_disks_are_lost_comes_back_from_s3() {
    let scratch = tempfile::tempdir().unwrap();
    let (_minio, archive) = minio(scratch.path()).await;
    let mut members = cluster::<3>(scratch.path(), "m");
    // The first base has several parts.
    start_all(&mut members, &kelson(), &[]).await;
    let (client, mut random, mut value) =
        (Client::of(&members[0]).await, rand::rngs::StdRng::seed_from_u64(1), vec![0; 1 << 20]);
    for number in 0..18 {
        random.fill_bytes(&mut value);
        client.put(&format!("large/{number}"), &value, 0).await;
    }
    for member in &mut members {
        member.stop().await;
        archive.start(std::slice::from_mut(member), &[]).await;
    }
    archive.reaches(19).await;

    leader_first(&mut members).await;
    let [leader, one, other] = &mut members;
    let kill_the_leader = async {
        tokio::time::sleep(Duration::from_secs(7)).await;
        leader.kill();
        tokio::time::sleep(Duration::from_secs(3)).await;
        archive.start(std::slice::from_mut(leader), &[]).await;
    };
    let time = Duration::from_secs(33);
    let (mut acknowledged, more, ()) = tokio::join!(write(one, time), write(other, time), kill_the_leader);
    acknowledged.extend(more);
    let killed = Instant::now();
    members.iter_mut().for_each(Member::kill);
    members.iter().for_each(Member::wipe);
    archive.refuses_bootstrap(&mut members[0]).await;

    assert!(archive.run("verify").unwrap().contains("damaged files: 0, gaps: 0"));
    archive.run("export --at latest latest.db").unwrap();
    for member in &members {
        member.restore(&kelson(), "latest.db --new-revision 1000000").unwrap();
    }
    archive.start(&mut members, &[]).await;
    let all = RangeRequest { key: "l".into(), range_end: "m".into(), keys_only: true, ..Default::default() };
    let keys = KvClient::new(members[0].channel().await).range(all).await.unwrap().into_inner().kvs;
    let keys: BTreeSet<Bytes> = keys.iter().filter_map(kelson_storage::key_value::key_of).collect();
    let lost = acknowledged.iter().filter(|(key, _)| !keys.contains(key.as_bytes()));
    let (count, oldest) = (lost.clone().count(), lost.map(|(_, at)| killed - *at).max().unwrap_or_default());
    println!(
        "{} writes were acknowledged; {count} are lost, the oldest from {oldest:.1?} before the kill",
        acknowledged.len()
    );
    assert!(
        oldest < Duration::from_secs(15)
            && acknowledged.len() > count + 100
            && keys.contains(&b"large/17"[..])
    );
    archive.reaches(1_000_000).await;
    assert_eq!(archive.json("list").len(), 2);
}

#[tokio::test]
#[ignore = "needs etcd, and MinIO beside it"]
async fn wrong_credentials_and_a_hung_s3_server_harm_no_member_and_reach_no_log() {
    let scratch = tempfile::tempdir().unwrap();
    let (minio, mut archive) = minio(scratch.path()).await;
    let mut members = cluster::<1>(scratch.path(), "m");
    archive.set(&[("AWS_SECRET_ACCESS_KEY", "wrong-secret"), ("AWS_SESSION_TOKEN", "a-session-token")]);
    archive.start(&mut members, &["--log-level=debug"]).await;
    members[0].logs("cannot use the archive").await;
    let status = outcome(archive.kelson().args(["status", "--endpoints", &members[0].client_url])).unwrap();
    assert!(status.contains("cannot be restored from the archive. Last failure"), "{status}");
    let texts = members[0].log() + &status + &archive.run("list").unwrap_err();
    assert!(
        [KEY_ID, "wrong-secret", "a-session-token"].iter().all(|secret| !texts.contains(secret)),
        "{texts}"
    );
    members[0].stop().await;

    archive.set(&[("AWS_SECRET_ACCESS_KEY", SECRET), ("AWS_SESSION_TOKEN", "")]);
    archive.start(&mut members, &[]).await;
    archive.reaches(1).await;
    minio.signal(libc::SIGSTOP);
    let client = Client::of(&members[0]).await;
    client.fill(30).await;
    members[0].stop().await;
    assert!(members[0].log().contains("stopping with changes that are not in the archive"));
}
