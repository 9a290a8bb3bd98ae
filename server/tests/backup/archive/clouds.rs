//! The loss and restore of a cluster whose archive is on Azure, which Microsoft's emulator Azurite stands in
//! for, or on the mock of Google Cloud Storage.

use std::path::Path;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_launcher::{Member, Process, command_in, outcome, within};
use url::form_urlencoded;

use super::bucket::identity::{ACCOUNT_KEY, Identity};
use super::bucket::{Bucket, Provider};
use super::isolation::isolated;
use super::{Archive, noise, text};
use crate::backup::data::{Client, state};
use crate::backup::member::start_all;
use crate::backup::tools::{etcd, kelson};

/// The longest wait for the start of Azurite or for a large base. Both take seconds of CPU time, which a busy
/// machine stretches.
const LONG_PATIENCE: Duration = Duration::from_secs(600);

/// Azurite on loopback, with the container `bucket`.
struct Azurite {
    _process: Process,
    endpoint: String,
}

impl Azurite {
    async fn start(scratch: &Path) -> Self {
        let port = kelson_ports::free_ports(1).expect("a port")[0].to_string();
        let mut server = command_in(&etcd("azurite-blob"), scratch);
        server.args([
            "--disableTelemetry",
            "--inMemoryPersistence",
            "--blobHost",
            "127.0.0.1",
            "--blobPort",
            &port,
        ]);
        server.env("AZURITE_ACCOUNTS", format!("account:{ACCOUNT_KEY}"));
        let azurite = Self {
            _process: Process::spawn(&mut server, &scratch.join("azurite.log")),
            endpoint: format!("http://127.0.0.1:{port}/account"),
        };
        within(LONG_PATIENCE, "the container", async || {
            tokio::time::sleep(Duration::from_millis(200)).await;
            azurite.put("bucket?restype=container&").ok()
        })
        .await;
        azurite
    }

    /// Creates a container or an empty blob. `target` ends with the beginning of a query.
    fn put(&self, target: &str) -> Result<String, String> {
        let mut curl = command_in(Path::new("curl"), Path::new("/"));
        curl.args([
            "-fsS",
            "--noproxy",
            "*",
            "-X",
            "PUT",
            "-H",
            "x-ms-blob-type: BlockBlob",
            "-H",
            "content-length: 0",
        ]);
        outcome(curl.arg(format!("{}/{target}{}", self.endpoint, account_sas())))
    }
}

/// Returns a shared access signature for the whole account, as Azure's page "Create an account SAS" specifies
/// it.
fn account_sas() -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &STANDARD.decode(ACCOUNT_KEY).expect("base64"));
    let signature = STANDARD
        .encode(hmac::sign(&key, b"account\nrwdlac\nb\nsco\n\n2999-01-01T00:00:00Z\n\n\n2019-12-12\n"));
    let signature = String::from_iter(form_urlencoded::byte_serialize(signature.as_bytes()));
    format!("sv=2019-12-12&ss=b&srt=sco&sp=rwdlac&se=2999-01-01T00:00:00Z&sig={signature}")
}

async fn archived_a_base(members: &[Member]) {
    let has_base = |member: &Member| member.log().contains("archived a base");
    within(LONG_PATIENCE, "a base", async || members.iter().any(has_base)).await;
}

/// Archives a cluster of three, destroys it, and restores it. Returns the lost cluster's timeline.
async fn lose_and_restore(archive: &Archive) -> String {
    // With the suite's short timers, a busy machine would hold elections during the large writes.
    let mut members =
        ["m0", "m1", "m2"].map(|name| Member::new(&archive.scratch, name, &["--election-timeout=3000"]));
    Member::bootstrap(&mut members);
    // The first base has two parts.
    start_all(&mut members, &kelson(), &[]).await;
    let client = Client::of(&members[0]).await;
    for (number, value) in noise(9 << 20).chunks(1 << 20).enumerate() {
        client.put(&format!("large/{number}"), value, 0).await;
    }
    for member in &mut members {
        member.stop().await;
    }
    archive.start(&mut members, &[]).await;
    archived_a_base(&members).await;
    let mut revision = 0;
    for member in &members {
        revision = Client::of(member).await.put(&member.name, b"in a segment", 0).await;
    }
    let expected = state(&members[0]).await.keys;
    let timeline = archive.reaches(revision).await;
    members.iter_mut().for_each(Member::kill);
    members.iter().for_each(Member::wipe);
    archive.refuses_bootstrap(&mut members[0]).await;

    assert!(archive.run("verify").expect("a sound archive").contains("damaged files: 0, gaps: 0"));
    assert!(archive.run("history --prefix m2").expect("a history").contains("\tm2\t"));
    archive.run("export --at latest latest.db").expect("an export");
    for member in &members {
        member.restore(&kelson(), "latest.db --new-revision 1000000").expect("a restore");
    }
    archive.start(&mut members, &[]).await;
    assert_eq!(state(&members[0]).await.keys, expected);
    archived_a_base(&members).await;
    archive.reaches(1_000_000).await;
    text(&timeline["timeline"]).to_owned()
}

fn delete_one_of_two(archive: &Archive, timeline: &str) {
    assert_eq!(archive.json("list").len(), 2);
    archive.run(&format!("delete --force --apply --timeline {timeline}")).expect("a deletion");
    assert_eq!(archive.json("list").len(), 1);
}

#[test]
#[ignore = "needs etcd, and Azurite beside it"]
fn a_cluster_whose_disks_are_lost_comes_back_from_azurite() {
    isolated(async || {
        let (scratch, others) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::Azure));
        let azurite = Azurite::start(scratch.path()).await;
        azurite.put("bucket/cluster//foreign?").unwrap();
        // All other endpoints are the mock's.
        let mut archive = others.archive(scratch.path());
        archive.set(&[("AZURE_STORAGE_ENDPOINT", &format!("{}/", azurite.endpoint))]);
        let timeline = lose_and_restore(&archive).await;
        delete_one_of_two(&archive, &timeline);

        archive.set(&[("AZURE_STORAGE_ACCOUNT_KEY", "d3Jvbmc=")]);
        assert!(archive.run("list").unwrap_err().contains("403"));
        archive.set(&[("AZURE_STORAGE_ACCOUNT_KEY", ""), ("AZURE_STORAGE_SAS_TOKEN", &account_sas())]);
        archive.run("verify").unwrap();
        archive.url = "az://missing/cluster".to_owned();
        assert!(archive.run("list").unwrap_err().contains("ContainerNotFound"));
    });
}

#[test]
fn a_cluster_whose_disks_are_lost_comes_back_from_google_cloud() {
    isolated(async || {
        let scratch = tempfile::tempdir().unwrap();
        let (_bucket, archive) = Identity::GoogleKeyFile.start(scratch.path());
        let timeline = lose_and_restore(&archive).await;
        delete_one_of_two(&archive, &timeline);
    });
}

#[test]
fn a_base_whose_blocks_another_upload_has_discarded_is_taken_again() {
    isolated(async || {
        let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::Azure));
        let archive = bucket.archive(scratch.path());
        bucket.store.lock().lost_races = 1;
        let (member, _) = archive.single("m", &[]).await;
        assert!(member.log().contains("InvalidBlockList"));
        archive.run("verify").unwrap();
    });
}
