//! The archive on stores and links that are less kind than MinIO on loopback.

use std::time::Duration;

use kelson_launcher::http::get;
use kelson_launcher::{eventually, outcome};

use super::bucket::{Bucket, Provider};
use super::isolation::on_each_provider;
use super::{noise, text};
use crate::backup::data::{Client, state};
use crate::backup::member::{cluster, start_all};

on_each_provider!(a_self_signed_certificate_is_trusted_once_a_variable_names_it);
async fn a_self_signed_certificate_is_trusted_once_a_variable_names_it(provider: Provider) {
    let scratch = tempfile::tempdir().unwrap();
    let (bucket, directory) = (Bucket::start_with_tls(provider), scratch.path().join("certificates"));
    std::fs::create_dir(&directory).unwrap();
    let file = directory.join("store.pem");
    std::fs::write(&file, &bucket.certificate).unwrap();
    let untrusted = bucket.archive(scratch.path()).run("list").unwrap_err();
    assert!(untrusted.contains("certificate") && !untrusted.contains("trying again"), "{untrusted}");
    for (name, path) in
        [(&*provider.variable("CA_BUNDLE"), &file), ("SSL_CERT_FILE", &file), ("SSL_CERT_DIR", &directory)]
    {
        let mut archive = bucket.archive(scratch.path());
        archive.set(&[(name, &path.display().to_string())]);
        let listed = archive.run("list").unwrap_err();
        assert!(listed.contains("there is no archive at"), "{name}: {listed}");
    }
}

on_each_provider!(a_transfer_outlasts_the_time_limit_and_resumes_where_it_broke);
async fn a_transfer_outlasts_the_time_limit_and_resumes_where_it_broke(provider: Provider) {
    const BYTES: usize = 1_200_000;
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let mut archive = bucket.archive(scratch.path());
    archive.set(&[(&provider.variable("TIMEOUT"), "2s")]);
    let (mut member, client) = archive.single("m", &[]).await;
    archive.reaches(1).await;
    // The value then takes 3.7 s in each direction.
    bucket.store.lock().step_time = Duration::from_millis(50);
    client.put("k", &noise(BYTES), 0).await;
    let expected = state(&member).await.keys;
    member.stop().await;
    assert!(!member.log().contains("not in the archive"));
    assert_eq!(state(&archive.restored("slow", "--at latest").await).await.keys, expected);

    {
        let store = &mut *bucket.store.lock();
        (store.step_time, store.breaks_after, store.bytes_sent) = (Duration::ZERO, Some(BYTES / 4), 0);
    }
    assert_eq!(state(&archive.restored("broken", "--at latest").await).await.keys, expected);
    assert!(bucket.store.lock().bytes_sent < 2 * BYTES);
}

on_each_provider!(a_tool_says_that_it_retries_and_gives_up_at_once_when_it_is_denied);
async fn a_tool_says_that_it_retries_and_gives_up_at_once_when_it_is_denied(provider: Provider) {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let archive = bucket.archive(scratch.path());
    archive.single("m", &[]).await.0.stop().await;
    for (refused, status, succeeds) in
        [(provider.listing(), 503, true), ("/base/", 429, true), ("/base/", 403, false)]
    {
        bucket.store.lock().refusal = Some((refused, status, 4));
        let file = format!("{status}.db");
        let mut export = archive.kelson();
        let output = export.args(["archive", "export", &archive.url, "--at=latest", &file]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.success(), said.contains("trying again")), (succeeds, succeeds), "{said}");
    }
}

on_each_provider!(a_member_repeats_an_upload_that_has_failed_and_takes_the_librarys_durations);
/// A repeated upload first looks whether its file exists, and the 404 to that has no content.
async fn a_member_repeats_an_upload_that_has_failed_and_takes_the_librarys_durations(provider: Provider) {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let mut archive = bucket.archive(scratch.path());
    archive.set(&[
        (&provider.variable("TIMEOUT"), "2min"),
        (&provider.variable("CONNECT_TIMEOUT"), "10 seconds"),
    ]);
    let (mut member, client) = archive.single("m", &[]).await;
    archive.reaches(1).await;
    for refusal in [("PUT ", 403, 2), (" /bucket/", 302, 8)] {
        bucket.store.lock().refusal = Some(refusal);
        let revision = client.put("k", b"v", 0).await;
        eventually("the refusals", async || matches!(bucket.store.lock().refusal, Some((.., 0)))).await;
        archive.reaches(revision).await;
    }
    archive.run("verify").unwrap();
    assert!(member.stop().await.success());
}

on_each_provider!(a_start_that_is_denied_keeps_the_timeline);
async fn a_start_that_is_denied_keeps_the_timeline(provider: Provider) {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let archive = bucket.archive(scratch.path());
    let (mut member, _) = archive.single("m", &[]).await;
    let before = archive.reaches(1).await;
    let mut revision = 0;
    for refusal in [Some(("", 403, usize::MAX)), None] {
        member.stop().await;
        bucket.store.lock().refusal = refusal;
        archive.start(std::slice::from_mut(&mut member), &[]).await;
        revision = Client::of(&member).await.put("k", b"v", 0).await;
    }
    assert_eq!(archive.reaches(revision).await["timeline"], before["timeline"]);
}

on_each_provider!(
    #[ignore = "waits for the listing of the archive, once a minute; .ci/run release runs it"]
    failing_upkeep_is_reported_and_latest_does_not_skip_a_timeline_without_a_base
);
async fn failing_upkeep_is_reported_and_latest_does_not_skip_a_timeline_without_a_base(provider: Provider) {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let archive = bucket.archive(scratch.path());
    archive.single("old", &[]).await.0.stop().await;
    let old = archive.reaches(1).await;

    bucket.store.lock().refusal = Some(("/base/", 403, usize::MAX));
    let mut members = cluster::<1>(scratch.path(), "new");
    archive.start(&mut members, &["--archive-retention=1m"]).await;
    let is_failing = async |task| {
        let series = format!("kelson_archive_upkeep_failing{{task=\"{task}\"}}");
        members[0].metric(&series).await == 1
    };
    eventually("failing bases", async || is_failing("base").await).await;
    let refusal = archive.run("export --at latest skipped.db").unwrap_err();
    assert!(refusal.contains("but no base for this moment"), "{refusal}");

    bucket.store.lock().refusal = None;
    let chosen = format!("export --at latest --timeline {} old.db", text(&old["timeline"]));
    archive.run(&chosen).unwrap();
    let report = async || get(members[0].endpoint(), "/status/json").await.1;
    eventually("a base", async || !report().await.contains("\"newest_time_ms\":null")).await;
    assert!(!is_failing("base").await);
    // Segments go on, so the archive stays fresh.
    bucket.store.lock().refusal = Some((provider.listing(), 403, usize::MAX));
    eventually("failing listings", async || is_failing("list").await).await;
    let mut status = archive.kelson();
    let status = outcome(status.args(["status", "--endpoints", &members[0].client_url])).unwrap();
    assert!(status.contains("gets no new base: cannot list the archive"), "{status}");
}

on_each_provider!(a_hung_server_delays_no_write_and_does_not_prevent_a_shutdown);
async fn a_hung_server_delays_no_write_and_does_not_prevent_a_shutdown(provider: Provider) {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let mut archive = bucket.archive(scratch.path());
    // A write or a shutdown that waited for a request would outlast the test's patience.
    archive.set(&[(&provider.variable("TIMEOUT"), "1h")]);
    let (mut member, client) = archive.single("m", &[]).await;
    archive.reaches(1).await;
    bucket.store.lock().hangs_on = Some("");
    client.fill(3).await;
    assert!(member.stop().await.success());
    assert!(member.log().contains("stopping with changes that are not in the archive"));
}

on_each_provider!(an_undo_does_not_choose_between_timelines_that_share_a_revision);
async fn an_undo_does_not_choose_between_timelines_that_share_a_revision(provider: Provider) {
    let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(provider));
    let archive = bucket.archive(scratch.path());
    let (mut lost, client) = archive.single("a", &[]).await;
    client.put("k", b"1", 0).await;
    let revision = client.put("k", b"2", 0).await;
    archive.reaches(revision).await;
    lost.stop().await;

    // A client writes to the empty store before its timeline begins.
    let mut members = cluster::<1>(scratch.path(), "b");
    start_all(&mut members, &crate::backup::tools::kelson(), &[]).await;
    members[0].client().put("early", "1").await;
    members[0].stop().await;
    archive.start(&mut members, &[]).await;
    members[0].logs("archived a base").await;
    assert_eq!(members[0].client().put("k", "3").await, revision);
    let undo = format!("undo --endpoints {} --from-revision {revision} --apply", members[0].client_url);
    let error = archive.run(&undo).unwrap_err();
    assert!(error.contains("several timelines have such changes"), "{error}");
}
