//! A member on a real file system that is much smaller than its quota: "When space runs short" in
//! `docs/reference/guarantees.md`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kelson_launcher::client::put_leased;
use kelson_launcher::{Client, Member, command, eventually, skip};
use kelson_proto::etcdserverpb as pb;
use kelson_storage::testing::Random;
use tonic::{Code, Status};

use crate::cluster::settings::kelson;

/// A member whose data directory is on a file system of its own.
struct Fixture {
    member: Member,
    /// Keeps the file system mounted in a namespace of its own, until its input is closed.
    mounter: Child,
    /// Whether that is a user namespace too.
    is_rootless: bool,
    scratch: tempfile::TempDir,
}

impl Fixture {
    /// Starts a member on a tmpfs of 128 MiB with 200 inodes.
    async fn new() -> Option<Self> {
        let mut fixture = Self::mount(true, r#"mount -t tmpfs -o size=128m,nr_inodes=200 none "$0""#)?;
        fixture.start().await;
        Some(fixture)
    }

    /// Runs the shell command `mount`, which gets the mount point as `$0`.
    fn mount(is_rootless: bool, mount: &str) -> Option<Self> {
        let scratch = tempfile::tempdir().expect("scratch space");
        let volume = scratch.path().join("volume");
        fs::create_dir(&volume).expect("scratch space");
        let script = format!("{mount} && echo && exec cat");
        let mut unshare = Command::new("unshare");
        unshare.args([if is_rootless { "-rm" } else { "-m" }, "sh", "-c", &script]).arg(&volume);
        let mut mounter = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?;
        mounter.stdout.take()?.read_exact(&mut [0]).ok()?;
        let mut member = Member::new(scratch.path(), "m", &[]);
        member.data_dir = volume.join("data");
        Some(Self { member, mounter, is_rootless, scratch })
    }

    async fn start(&mut self) {
        let mut enter = command("nsenter");
        if self.is_rootless {
            enter.args(["-U", "--preserve-credentials"]);
        }
        enter.args(["-m", "-t", &self.mounter.id().to_string()]);
        self.member.start_with(enter.arg(kelson()));
        self.member.ready().await;
    }

    /// Returns the path by which this process reaches the file `name` on the volume.
    fn path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/root{}/volume/{name}", self.mounter.id(), self.scratch.path().display()).into()
    }
}

const NEEDS: &str = "unshare and the right to make namespaces";

/// Writes 1 MiB that does not compress to one of 12 keys, and returns the revision.
async fn write(client: &Client, number: u64) -> Result<i64, Status> {
    let mut random = Random::new(number);
    let value: Vec<u8> = (0..1 << 17).flat_map(|_| random.number().to_le_bytes()).collect();
    let response = client.put_request(put_leased(&format!("k{}", number % 12), value, 0)).await?;
    Ok(response.header.unwrap_or_default().revision)
}

#[tokio::test]
async fn a_backup_that_is_not_read_is_given_up_with_its_reason_and_the_next_one_works() {
    let Some(fixture) = Fixture::new().await else {
        return skip(NEEDS);
    };
    let client = fixture.member.client();
    for number in 0..12 {
        write(&client, number).await.unwrap();
    }
    let mut maintenance = Client::of(fixture.member.endpoint()).maintenance();
    let mut unread = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    unread.message().await.unwrap();
    for number in (0..200).take_while(|_| !fixture.member.log().contains("giving up a snapshot")) {
        client.compact(write(&client, number).await.unwrap()).await.unwrap();
    }
    let error = loop {
        match unread.message().await {
            Ok(message) => assert!(message.is_some()),
            Err(error) => break error,
        }
    };
    assert_eq!(error.code(), Code::ResourceExhausted);
    assert!(error.message().contains("short of disk space"), "{error}");
    let mut next = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    while next.message().await.unwrap().is_some() {}
}

#[tokio::test]
async fn a_backup_outlasts_a_compaction_that_takes_no_space() {
    let Some(fixture) = Fixture::new().await else {
        return skip(NEEDS);
    };
    let (client, mut revision) = (fixture.member.client(), 0);
    for number in 0..72 {
        revision = write(&client, number).await.unwrap();
    }
    let mut maintenance = Client::of(fixture.member.endpoint()).maintenance();
    let mut backup = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    backup.message().await.unwrap();
    // It pins 60 MiB that the compaction deletes, which is more than what is free.
    let compaction = pb::CompactionRequest { revision, physical: true };
    client.kv().compact(compaction).await.unwrap();
    // The member decides at least once in this time.
    tokio::time::sleep(Duration::from_secs(3)).await;
    while backup.message().await.unwrap().is_some() {}
}

#[tokio::test]
async fn a_member_starts_on_a_volume_without_a_free_byte_and_takes_writes() {
    let Some(mut fixture) = Fixture::new().await else {
        return skip(NEEDS);
    };
    let mut revision = 0;
    for number in 0..30 {
        revision = write(&fixture.member.client(), number).await.unwrap();
    }
    fixture.member.kill();
    let mut filler = File::create(fixture.path("filler")).unwrap();
    let full = io::copy(&mut io::repeat(1), &mut filler).unwrap_err();
    assert_eq!(full.kind(), io::ErrorKind::StorageFull);

    fixture.start().await;
    let client = fixture.member.client();
    eventually("the member", async || client.compact(revision).await.is_ok()).await;
    for number in 0..12 {
        eventually("a write", async || write(&client, number).await.is_ok()).await;
    }
    assert_eq!(fixture.member.exit_status(), None);
}

#[tokio::test]
async fn a_compaction_of_rows_that_share_leaves_with_live_ones_ends_the_alarm() {
    let Some(mut fixture) = Fixture::mount(true, r#"mount -t tmpfs -o size=48m none "$0""#) else {
        return skip(NEEDS);
    };
    fixture.start().await;
    let (client, mut random) = (fixture.member.client(), Random::new(1));
    let mut put = |number: u32| {
        let key =
            if number.is_multiple_of(4) { format!("kept/{number}") } else { format!("{}", number % 100) };
        let value: Vec<u8> = (0..110).flat_map(|_| random.number().to_le_bytes()).collect();
        pb::request_op::Request::RequestPut(put_leased(&key, value, 0))
    };
    for first in (0..).step_by(100) {
        if let Err(error) = client.run((first..first + 100).map(&mut put).collect()).await {
            assert_eq!(error.code(), Code::ResourceExhausted, "{error}");
            break;
        }
    }
    let full_bytes = client.status().await.unwrap().db_size_in_use;
    client.compact(client.revision().await).await.unwrap();
    // The compaction may take any time, as long as it advances.
    for percent in [90, 80, 70, 60, 50, 40] {
        eventually("deleted rows", async || {
            client.status().await.unwrap().db_size_in_use < full_bytes * percent / 100
        })
        .await;
    }
    eventually("a put", async || write(&client, 0).await.is_ok()).await;
}

#[tokio::test]
async fn deletions_in_quick_succession_stop_no_member_whose_volume_is_full() {
    let Some(mut fixture) = Fixture::mount(true, r#"mount -t tmpfs -o size=40m none "$0""#) else {
        return skip(NEEDS);
    };
    fixture.start().await;
    let (client, mut random) = (fixture.member.client(), Random::new(1));
    let mut put = |number: u32| {
        let noise = [(); 4].map(|()| format!("{:016x}", random.number())).concat();
        pb::request_op::Request::RequestPut(put_leased(&format!("j/{number:05}/{noise}"), "v", 0))
    };
    for first in (0..60_000).step_by(125) {
        client.run((first..first + 125).map(&mut put).collect()).await.unwrap();
    }
    let mut refusals = 0;
    for number in 0.. {
        refusals += u32::from(write(&client, number).await.is_err());
        if refusals == 4 {
            break;
        }
    }
    let delete = async |part: u32| {
        let [key, range_end] = [part, part + 1].map(|part| format!("j/{:05}", part * 3000).into());
        client.kv().delete_range(pb::DeleteRangeRequest { key, range_end, prev_kv: false }).await
    };
    for part in 0..20 {
        if let Err(error) = delete(part).await {
            assert_eq!(error.code(), Code::ResourceExhausted, "{error}");
        }
    }
    // The manual's advice gets every part through.
    for part in 0..20 {
        eventually("the deletion", async || {
            let revision = client.revision().await;
            // The revision may be compacted already.
            let _ = client.kv().compact(pb::CompactionRequest { revision, physical: true }).await;
            delete(part).await.is_ok()
        })
        .await;
    }
    assert_eq!(fixture.member.exit_status(), None);
}

#[tokio::test]
async fn puts_are_refused_while_another_program_leaves_no_space_for_them() {
    let Some(mut fixture) = Fixture::mount(true, r#"mount -t tmpfs -o size=512m none "$0""#) else {
        return skip(NEEDS);
    };
    fixture.start().await;
    let (member, filler) = (&fixture.member, File::create(fixture.path("filler")).unwrap());
    let put = async || member.client().put_request(put_leased("k", vec![1; 100], 0)).await;
    // The member releases its spare segments, and the other program takes those too.
    eventually("the alarm and its cause", async || {
        let space = rustix::fs::fstatvfs(&filler).unwrap();
        let surplus = (space.f_bavail * space.f_frsize).saturating_sub(4 << 20);
        let end = filler.metadata().unwrap().len();
        // It takes half at a time, because the member may allocate a segment meanwhile.
        rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), end, surplus / 2).ok();
        let doctor = || {
            let output = command(kelson()).args(["doctor", "--endpoints", member.endpoint()]).output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };
        member.metric("kelson_disk_space_pressure").await == 3
            && doctor().contains("puts are refused, and a disk is full")
    })
    .await;
    assert_eq!(put().await.unwrap_err().code(), Code::ResourceExhausted);
    assert!(member.metric("kelson_disk_write_limit_bytes_per_second").await > 0);
    filler.set_len(0).unwrap();
    eventually("a put", async || put().await.is_ok()).await;
}

#[tokio::test]
async fn the_log_and_the_doctor_warn_of_the_size_and_of_the_last_inodes() {
    let Some(fixture) = Fixture::new().await else {
        return skip(NEEDS);
    };
    for number in 0..120 {
        File::create(fixture.path(&number.to_string())).unwrap();
    }
    for warning in ["has 128 MiB, but a quota of 2048 MiB needs 4608 MiB", "free inodes"] {
        fixture.member.logs(warning).await;
        eventually(warning, async || {
            let doctor =
                command(kelson()).args(["doctor", "--endpoints", fixture.member.endpoint()]).output();
            String::from_utf8_lossy(&doctor.unwrap().stdout).contains(warning)
        })
        .await;
    }
}

#[tokio::test]
async fn root_takes_puts_while_only_the_blocks_that_ext4_reserves_for_it_are_free() {
    // With `bigalloc`, a cluster has 16 blocks here.
    for (options, clusters) in [("", 8192), ("-O bigalloc -C 65536", 512)] {
        let mount = &format!(
            r#"mkfs.ext4 -q -b 4096 -m 40 {options} "$0.img" 512M >&2 && mount -o loop,noinit_itable "$0.img" "$0" &&
        echo {clusters} > "/sys/fs/ext4/$(basename "$(findmnt -n -o SOURCE "$0")")/reserved_clusters""#
        );
        let Some(mut fixture) = Fixture::mount(false, mount) else {
            // Not `skip`, because the ordinary checks do not run as root.
            return eprintln!("not run: this needs root, mkfs.ext4 and a loop device");
        };
        let filler = File::create(fixture.path("filler")).unwrap();
        let space = || rustix::fs::fstatvfs(&filler).unwrap();
        let unreserved = space().f_bavail * space().f_frsize;
        rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, unreserved).unwrap();
        fixture.start().await;
        assert_eq!(space().f_bavail, 0);
        eventually("the reserved blocks in the metric", async || {
            let free = fixture.member.metric("kelson_disk_free_bytes").await;
            // Not even root can use the 8,192 blocks for metadata.
            (64 << 20..=(space().f_bfree - 8192) * space().f_frsize).contains(&free)
        })
        .await;
        for number in 0..12 {
            write(&fixture.member.client(), number).await.unwrap();
        }
    }
}
