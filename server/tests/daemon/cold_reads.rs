//! No request makes the consensus thread or a worker wait for the database's disk.
//!
//! strace makes every page look uncached to these threads, and records the reads with which they would wait.

use std::fs;
use std::path::{Path, PathBuf};

use futures::StreamExt;
use kelson_launcher::client::{Client, between, delete, pair, put, request_op, single};
use kelson_launcher::watching::{events, on_range};
use kelson_launcher::{Member, eventually, skip};
use kelson_proto::etcdserverpb as pb;
use kelson_storage::disk::Disk;
use kelson_storage::disk::os::RealDisk;
use pb::request_op::Request as Op;
use tokio::process::{Child, Command};

use crate::KELSON;

fn key(number: usize) -> String {
    format!("k{number:04}")
}

/// Returns a value of 1 kB. Keys whose numbers are 100 apart share no page.
fn value(number: usize) -> String {
    key(number).repeat(200)
}

/// Traces the reads of `database` by the main thread and the workers of process `pid`. `None` if strace
/// cannot attach.
async fn trace(pid: i32, database: &Path, output: &Path) -> Option<Child> {
    let read = |task: &Path, file| fs::read_to_string(task.join(file)).unwrap_or_default();
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("the member runs");
    let is_shared =
        |task: &PathBuf| task.ends_with(pid.to_string()) || read(task, "comm").starts_with("kelson-worker");
    let tasks: Vec<_> = tasks.flatten().map(|entry| entry.path()).filter(is_shared).collect();
    let mut command = Command::new("strace");
    command.args(["-qq", "-e", "trace=pread64,preadv2", "-e", "inject=preadv2:error=EAGAIN"]);
    command.arg("-P").arg(database).arg("-o").arg(output);
    for task in &tasks {
        command.arg("-p").arg(task.file_name()?);
    }
    let mut tracer = command.kill_on_drop(true).spawn().ok()?;
    let is_traced = || tasks.iter().all(|task| !read(task, "status").contains("TracerPid:\t0\n"));
    eventually("strace", async || is_traced() || tracer.try_wait().expect("a child").is_some()).await;
    is_traced().then_some(tracer)
}

/// Reads old records in each way that the API offers, and checks the results.
async fn read_in_every_way(client: &Client) -> Result<(), tonic::Status> {
    let value_of = |encoded| pair(encoded).expect("a pair").value;
    let before = client.revision().await;
    assert_eq!(client.get(&key(0)).await.expect("it exists").value, value(0));
    let page = client.range(pb::RangeRequest { limit: 90, ..between(&key(100), "l") }).await?;
    assert_eq!(value_of(&page.kvs[89]), value(189));
    let mut stream = client.kv().range_stream(between(&key(200), &key(210))).await?.into_inner();
    while stream.next().await.transpose()?.is_some() {}
    client.run(vec![Op::RequestRange(single(&key(300)))]).await?;

    let replaced = client.put_request(pb::PutRequest { prev_kv: true, ..put(&key(400), "new") }).await?;
    assert_eq!(value_of(&replaced.prev_kv), value(400));
    let deleted =
        client.delete_request(pb::DeleteRangeRequest { prev_kv: true, ..delete(&key(500)) }).await?;
    assert_eq!(value_of(&deleted.prev_kvs[0]), value(500));
    client.put_request(pb::PutRequest { ignore_value: true, ..put(&key(600), "") }).await?;
    let has_value = pb::Compare {
        key: key(700).into(),
        target: pb::compare::CompareTarget::Value.into(),
        target_union: Some(pb::compare::TargetUnion::Value(value(700).into())),
        ..Default::default()
    };
    let success = [Op::RequestPut(put(&key(800), "new")), Op::RequestRange(single(&key(900)))];
    let txn = pb::TxnRequest {
        compare: vec![has_value],
        success: success.map(request_op).into(),
        failure: Vec::new(),
    };
    assert!(client.txn(txn).await?.succeeded);
    let old = client.range(pb::RangeRequest { revision: before, ..single(&key(800)) }).await?;
    assert_eq!(value_of(&old.kvs[0]), value(800));

    let mut watch = client.watch();
    watch.created(pb::WatchCreateRequest { prev_kv: true, ..on_range("k", "l") }).await;
    client.put(&key(1000), "new").await;
    let event = events(&watch.next().await).remove(0);
    assert_eq!(event.prev_kv.expect("it existed").value, value(1000));
    Ok(())
}

#[tokio::test]
async fn shared_threads_never_wait_for_a_page_of_the_database() {
    for workers in ["--worker-threads=0", "--worker-threads=2"] {
        let (scratch, kelson) = (tempfile::tempdir().unwrap(), Path::new(KELSON));
        let mut member = Member::new(scratch.path(), "m", &[workers, "--compression=false"]);
        member.start(kelson, &[]);
        member.ready().await;
        for first in (0..1200).step_by(100) {
            let puts = (first..first + 100).map(|number| Op::RequestPut(put(&key(number), &value(number))));
            member.client().run(puts.collect()).await.unwrap();
        }
        // A restart empties the member's own caches.
        member.stop().await;
        let (database, output) = (member.data_dir.join("member/snap/db"), scratch.path().join("reads"));
        if RealDisk::new().open(&database, false).unwrap().read_cached_at(&mut [0], 0).is_err() {
            return println!("skipped: this file system cannot tell whether a page is cached");
        }
        member.start(kelson, &[]);
        member.ready().await;
        let Some(mut tracer) = trace(member.process().unwrap().pid(), &database, &output).await else {
            return skip("strace and the right to trace a process");
        };
        read_in_every_way(&member.client()).await.unwrap();
        member.signal(libc::SIGKILL);
        tracer.wait().await.unwrap();
        let reads = fs::read_to_string(output).unwrap();
        assert!(reads.contains("preadv2(") && !reads.contains("pread64("), "{workers}: {reads}");
    }
}
