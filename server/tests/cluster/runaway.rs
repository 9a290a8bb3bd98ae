//! A runaway Kubernetes controller is contained at the quota, without any setting.

use kelson_launcher::client::{delete_between, put, single};
use kelson_launcher::http::get;
use kelson_launcher::{Client, Member, command, eventually};
use kelson_proto::etcdserverpb as pb;
use tonic::{Code, Status};

use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson, scratch};

const QUOTA_BYTES: usize = 2_000_000;
/// The size of an object: 0.5% of the quota.
const OBJECT_BYTES: usize = QUOTA_BYTES / 200;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const REPORTS: &str = "/registry/example.com/reports/";
const MARK: &str = r#""deletionGracePeriodSeconds":0,"deletionTimestamp":"2027-01-01T00:00:00Z","#;

/// Starts a cluster that has each of `keys`.
async fn start(keys: &[&str], flags: &[&str]) -> Members {
    let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
    let cluster = Members::start_light(&kelson(), &[&[&*quota, "--unsafe-no-fsync"], flags].concat()).await;
    for key in keys {
        cluster.client(0).put(key, "").await;
    }
    cluster
}

async fn write(client: &Client, key: &str, bytes: usize) -> Result<(), Status> {
    client.put_request(put(key, &"v".repeat(bytes))).await.map(drop)
}

/// Creates objects below `prefix` that take `percent` of the quota.
async fn store(client: &Client, prefix: &str, percent: usize) {
    for number in 0..percent * 2 {
        write(client, &format!("{prefix}{number}"), OBJECT_BYTES).await.expect("the object fits");
    }
}

/// Writes what `object` returns for each number until that is refused. Returns the number and the error.
async fn run_away(client: &Client, object: impl Fn(usize) -> (String, usize)) -> (usize, String) {
    for number in 0..2000 {
        let (key, bytes) = object(number);
        if let Err(refusal) = write(client, &key, bytes).await {
            assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
            return (number, refusal.message().to_owned());
        }
    }
    panic!("the runaway was never refused");
}

async fn flood(client: &Client, prefix: &str) -> (usize, String) {
    run_away(client, |number| (format!("{prefix}{number}"), OBJECT_BYTES)).await
}

/// Checks that every member takes a lease, a Secret and a pod, and that there is no alarm.
async fn assert_others_work(cluster: &Members, root: &str, name: &str) {
    for member in 0..MEMBERS {
        let client = cluster.client(member);
        client.grant(60).await;
        for resource in ["leases", "secrets", "pods"] {
            write(&client, &format!("{root}{resource}/default/{name}-{member}"), 500)
                .await
                .expect("the write is accepted");
        }
        assert_eq!(client.status().await.expect("a status").errors, [""; 0]);
    }
}

async fn report(cluster: &Members, member: usize) -> String {
    get(cluster.endpoint(member), "/status/json").await.1
}

fn doctor(cluster: &Members) -> String {
    let output = command(kelson())
        .args(["doctor", "--endpoints", cluster.endpoint(0)])
        .output()
        .expect("the doctor starts");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[tokio::test]
async fn a_flood_is_refused_by_every_member_across_restarts_until_its_objects_are_deleted() {
    // The store is young, so kube-apiserver has not compacted it yet.
    let mut cluster = start(&["/registry/namespaces/kube-system"], &[]).await;
    store(&cluster.client(0), "/registry/secrets/default/", 80).await;
    let (created, error) = flood(&cluster.client(0), &format!("{REPORTS}shop/")).await;
    assert!(error.contains(&format!("{REPORTS} has filled the database")), "{error}");
    assert!((36..=41).contains(&created), "{created} objects are not the rest of the quota");

    for member in 0..MEMBERS {
        cluster.kill(member);
        cluster.spawn(member);
        cluster.wait_until_healthy().await;
        cluster.client(member).revision().await;
        let (more, error) = flood(&cluster.client(member), &format!("{REPORTS}shop/{member}-")).await;
        assert!(more <= 1 && error.contains(REPORTS), "{more} {error}");
        let series = format!(r#"kelson_runaway_resource{{resource="{REPORTS}",writes="refused"}}"#);
        assert_eq!(cluster[member].metric(&series).await, 1);
    }
    assert_others_work(&cluster, "/registry/", "during").await;
    let findings = doctor(&cluster);
    assert_eq!(
        findings.matches(&format!("FAULT   The resource {REPORTS} has grown")).count(),
        1,
        "{findings}"
    );
    assert!(findings.contains("namespace shop") && !findings.contains("secrets"), "{findings}");

    // The objects have finalizers. Their marks write twice as much history as the reserve holds.
    let client = cluster.client(1);
    for number in 0..created {
        write(&client, &format!("{REPORTS}shop/{number}"), OBJECT_BYTES + MARK.len()).await.unwrap();
    }
    client.delete_request(delete_between(REPORTS, "/registry/example.com0")).await.unwrap();
    for member in 0..MEMBERS {
        cluster.client(member).revision().await;
        assert!(!report(&cluster, member).await.contains(r#""kind":"runaway""#));
    }
    store(&client, &format!("{REPORTS}shop/"), 10).await;
}

#[tokio::test]
async fn concurrent_creations_that_together_exceed_the_reserve_raise_no_alarm() {
    let cluster = start(&["/registry/namespaces/kube-system"], &[]).await;
    let client = cluster.client(0);
    store(&client, "/registry/secrets/default/", 80).await;
    let writers = (0..64).map(|writer| {
        run_away(&client, move |number| (format!("{REPORTS}shop/{writer}-{number}"), 2 * OBJECT_BYTES))
    });
    for (_, error) in futures::future::join_all(writers).await {
        assert!(error.contains(REPORTS), "{error}");
    }
    assert_others_work(&cluster, "/registry/", "during").await;
}

#[tokio::test]
async fn two_runaways_of_one_tenant_spare_its_other_resources_and_namespaces_and_other_tenants() {
    let cluster =
        start(&["/clusters/a/namespaces/kube-system", "/clusters/b/namespaces/kube-system"], &[]).await;
    let client = cluster.client(0);
    for resource in ["/clusters/a/pods/", "/clusters/a/events/"] {
        let (_, error) = flood(&client, &format!("{resource}shop/")).await;
        assert!(error.contains(&format!(": {resource} has filled")), "{error}");
    }
    write(&client, "/clusters/a/events/default/started", 500).await.unwrap();
    assert_others_work(&cluster, "/clusters/a/", "during").await;
    assert_others_work(&cluster, "/clusters/b/", "during").await;
    assert_eq!(report(&cluster, 0).await.matches(r#""kind":"runaway""#).count(), 2);
}

#[tokio::test]
async fn objects_that_grow_in_small_steps_are_refused_and_can_still_be_deleted() {
    const OBJECTS: usize = 194;
    let cluster = start(&["compact_rev_key"], &[]).await;
    let client = cluster.client(0);
    let tiny_step = |number: usize| (format!("{REPORTS}shop/tiny-{}", number % 50), number / 50 * 250);
    for number in 0..50 {
        client.put(&tiny_step(number).0, "").await;
    }
    let key = |number: usize| format!("{REPORTS}shop/{}", number % OBJECTS);
    let (steps, error) =
        run_away(&client, |number| (key(number), OBJECT_BYTES + number / OBJECTS * 4000)).await;
    assert!(steps > OBJECTS && error.contains(REPORTS), "{steps} {error}");
    // An encrypted object shows nothing but its size.
    write(&client, &key(steps), OBJECT_BYTES + MARK.len()).await.unwrap();

    let (steps, error) = run_away(&client, tiny_step).await;
    assert!(error.contains(REPORTS), "{error}");
    let (key, bytes) = tiny_step(steps);
    client.put(&key, &format!("{MARK}{}", "v".repeat(bytes))).await;
    assert_others_work(&cluster, "/registry/", "during").await;
}

#[tokio::test]
async fn rewrites_in_a_loop_are_slowed_across_a_change_of_the_leader() {
    let mut cluster = start(&["compact_rev_key"], &[]).await;
    let leader = cluster.leader(0).await;
    let follower = (leader + 1) % MEMBERS;
    let client = cluster.client(follower);
    store(&client, "/registry/secrets/default/", 80).await;
    for number in 0..120 {
        write(&client, "/registry/configmaps/shop/hot", 2 * OBJECT_BYTES).await.unwrap();
        if number == 60 {
            cluster.kill(leader);
            cluster.spawn(leader);
            cluster.wait_until_healthy().await;
        }
        let in_use = client.status().await.unwrap().db_size_in_use;
        assert!(in_use < QUOTA_BYTES as i64 * 11 / 10, "{in_use}");
    }
    assert_others_work(&cluster, "/registry/", "during").await;
}

#[tokio::test]
async fn a_store_that_starts_with_history_beyond_the_reserve_takes_writes() {
    // kube-apiserver does not compact this store.
    let mut cluster = start(&["/registry/namespaces/kube-system"], &[]).await;
    for _ in 0..120 {
        write(&cluster.client(0), "/registry/configmaps/shop/hot", OBJECT_BYTES).await.unwrap();
    }
    for member in 0..MEMBERS {
        cluster.client(member).revision().await;
    }
    for member in 0..MEMBERS {
        cluster[member].stop().await;
        cluster.set_flag(member, "quota-backend-bytes", &(QUOTA_BYTES / 2).to_string());
    }
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    assert_others_work(&cluster, "/registry/", "after").await;
}

#[tokio::test]
async fn a_copy_near_its_quota_keeps_its_history_while_leases_expire_until_a_key_is_put() {
    let mut cluster = start(&["compact_rev_key"], &[]).await;
    let client = cluster.client(0);
    for _ in 0..85 {
        write(&client, "/registry/configmaps/shop/hot", OBJECT_BYTES).await.unwrap();
    }
    let lease = client.grant(8).await;
    client.put_request(pb::PutRequest { lease, ..put("/registry/masterleases/a", "") }).await.unwrap();
    for member in 0..MEMBERS {
        cluster.client(member).revision().await;
    }
    for member in 0..MEMBERS {
        // As in a copy of a volume, the start must replay the puts from the log.
        cluster.kill(member);
        cluster.set_flag(member, "quota-backend-bytes", &(QUOTA_BYTES / 2).to_string());
    }
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    let client = cluster.client(0);
    let oldest = async || client.range(pb::RangeRequest { revision: 2, ..single("a") }).await;
    // The last 10 s of history are kept in any case.
    tokio::time::sleep(std::time::Duration::from_secs(15)).await;
    assert_eq!(client.range(single("/registry/masterleases/a")).await.unwrap().count, 0);
    oldest().await.expect("the history is kept");
    client.put("/registry/masterleases/a", "").await;
    eventually("a compaction", async || oldest().await.is_err()).await;
}

#[tokio::test]
async fn a_single_member_under_the_alarm_keeps_its_history_until_a_put_is_refused() {
    let scratch = tempfile::tempdir_in(scratch()).unwrap();
    let mut member = Member::new(scratch.path(), "copy", &["--unsafe-no-fsync"]);
    member.start(&kelson(), &[]);
    member.ready().await;
    member.client().put("compact_rev_key", "").await;
    for _ in 0..220 {
        write(&member.client(), "/registry/configmaps/shop/hot", OBJECT_BYTES).await.unwrap();
    }
    member.stop().await;
    let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
    member.start(&kelson(), &[&quota, "--compact-near-quota=false"]);
    eventually("the alarm", async || {
        write(&member.client(), "a", 0).await.is_err_and(|refusal| refusal.message() == NO_SPACE)
    })
    .await;
    member.stop().await;

    member.start(&kelson(), &[&quota]);
    member.ready().await;
    let client = member.client();
    let oldest = async || client.range(pb::RangeRequest { revision: 2, ..single("a") }).await;
    // The last 10 s of history are kept in any case.
    tokio::time::sleep(std::time::Duration::from_secs(15)).await;
    oldest().await.expect("the history is kept");
    assert_eq!(write(&client, "a", 0).await.unwrap_err().message(), NO_SPACE);
    eventually("a write", async || write(&client, "a", 0).await.is_ok()).await;
}

#[tokio::test]
async fn a_cluster_that_is_simply_full_renews_its_leases_and_is_told_to_raise_the_quota() {
    const LEASE: &str = "/registry/leases/kube-node-lease/a";
    let cluster = start(&["compact_rev_key", LEASE], &[]).await;
    let client = cluster.client(0);
    let (created, error) =
        run_away(&client, |number| (format!("/registry/kind{}/a/{number}", number % 20), OBJECT_BYTES)).await;
    assert!(created > 200, "{created}");
    assert_eq!(error, NO_SPACE);
    client.put(LEASE, "renewed").await;
    assert_eq!(client.status().await.unwrap().errors, [""; 0]);
    let findings = eventually("the database's size", async || {
        Some(doctor(&cluster)).filter(|findings| findings.contains("The database uses 10"))
    })
    .await;
    assert!(
        findings.contains("Raise --quota-backend-bytes") && !findings.contains("The resource"),
        "{findings}"
    );
}

#[tokio::test]
async fn without_kubernetes_or_with_the_flag_off_the_quota_raises_the_alarm_and_keeps_the_history() {
    let behaves_as_etcd = async |keys: &[&str], flags: &[&str]| {
        let cluster = start(keys, flags).await;
        let client = cluster.client(0);
        let (written, error) = run_away(&client, |_| (format!("{REPORTS}shop/a"), OBJECT_BYTES)).await;
        assert!(written < 200 && error == NO_SPACE, "{written} {error}");
        assert_eq!(client.status().await.unwrap().errors.len(), 1);
        client.range(pb::RangeRequest { revision: 1, ..single("a") }).await.unwrap();
    };
    tokio::join!(
        behaves_as_etcd(&["/registry/namespaces/default"], &[]),
        behaves_as_etcd(&["compact_rev_key"], &["--compact-near-quota=false"])
    );
}

#[tokio::test]
async fn an_exempt_resource_fills_the_reserve_and_raises_the_alarm_which_clears_within_it() {
    let cluster = start(&["compact_rev_key"], &["--quota-prefix-bytes=/*/pods/=-1"]).await;
    let client = cluster.client(0);
    let (created, error) = flood(&client, "/registry/pods/shop/").await;
    assert!(created > 210 && error == NO_SPACE, "{created} {error}");
    assert_eq!(client.status().await.unwrap().errors.len(), 1);
    // These are 22 objects, so the others still take 98% of the quota.
    client.delete_request(delete_between("/registry/pods/shop/3", "/registry/pods/shop/5")).await.unwrap();
    eventually("a write", async || write(&client, "/registry/leases/a/b", 500).await.is_ok()).await;
}
