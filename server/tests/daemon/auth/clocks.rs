//! Simple tokens on members whose wall clocks differ and jump. libfaketime shifts the clock of a process.

use std::time::Duration;

use kelson_launcher::{command, skip};

use super::*;

/// Starts three members with auth, of which the last is 10 minutes ahead. Returns `None` without libfaketime.
async fn skewed(scratch: &Path, flag: &str) -> Option<[Member; 3]> {
    let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    if !Path::new(&library).exists() {
        skip("libfaketime");
        return None;
    }
    let mut members = cluster::<3>(scratch, "m");
    members.iter_mut().for_each(|member| member.flags.push(flag.to_owned()));
    set_clock(scratch, "+600");
    members[2].environment.extend([
        ("LD_PRELOAD", library),
        ("FAKETIME_TIMESTAMP_FILE", scratch.join("clock").display().to_string()),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]);
    start_all(&mut members, KELSON, NEWEST_LEVEL).await;
    for member in &members {
        member.logs("prober found high clock drift").await;
    }
    members[0].client().enable_auth(FIRST).await;
    Some(members)
}

/// Sets the offset of the last member's clock, in seconds.
fn set_clock(scratch: &Path, offset: &str) {
    crate::daemon::process::replace(&scratch.join("clock"), offset);
}

/// Waits until the doctor's report has `words`, or until it lacks them.
async fn doctor_reports(member: &Member, words: &str, is_expected: bool) {
    eventually(words, async || {
        let mut doctor = command(KELSON);
        doctor.args(["doctor", "--endpoints", member.endpoint(), "--user", &format!("root:{FIRST}")]);
        let report = String::from_utf8(doctor.output().expect("it starts").stdout).expect("text");
        report.contains("Checked m0, m1, m2") && report.contains(words) == is_expected
    })
    .await;
}

#[tokio::test]
async fn tokens_and_a_keepalive_stream_survive_skew_steps_and_a_restart() {
    let scratch = tempfile::tempdir().unwrap();
    let Some(mut members) = skewed(scratch.path(), "--worker-threads=2").await else {
        return;
    };
    let mut tokens = vec![members[2].log_in(FIRST).await.unwrap()];
    members[2].must(&tokens[0], "Lease/LeaseGrant", pb::LeaseGrantRequest { ttl: 600, id: 7 }).await;
    let (renewals, requests) = tokio::sync::mpsc::channel(2);
    renewals.send(pb::LeaseKeepAliveRequest { id: 7 }).await.unwrap();
    let requests =
        with_metadata(tokio_stream::wrappers::ReceiverStream::new(requests), Some(("token", &tokens[0])));
    let mut responses = members[2].client().lease().lease_keep_alive(requests).await.unwrap().into_inner();
    responses.message().await.unwrap();

    for (offset, words) in
        [("+7200", "ahead of that of"), ("-7200", "behind that of"), ("+0", "The clock of")]
    {
        set_clock(scratch.path(), offset);
        doctor_reports(&members[0], words, offset != "+0").await;
        renewals.send(pb::LeaseKeepAliveRequest { id: 7 }).await.unwrap();
        assert_eq!(responses.message().await.unwrap().unwrap().ttl, 600);
        for member in &members {
            tokens.push(member.log_in(FIRST).await.unwrap());
        }
        for member in &members {
            for token in &tokens {
                eventually(offset, async || member.put(token).await.is_ok()).await;
            }
        }
    }

    members[2].kill();
    set_clock(scratch.path(), "+90000");
    members[2].start(KELSON, &[]).await;
    doctor_reports(&members[0], "The clock of member m2 ", true).await;
    for token in &tokens {
        members[2].put(token).await.unwrap();
    }
}

#[tokio::test]
async fn no_token_outlives_its_ttl_because_of_a_clock() {
    let scratch = tempfile::tempdir().unwrap();
    let Some(members) = skewed(scratch.path(), "--auth-token-ttl=3").await else {
        return;
    };
    let mut tokens = Vec::new();
    for member in &members {
        tokens.push(member.log_in(FIRST).await.unwrap());
    }
    set_clock(scratch.path(), "-600");
    // Polling would extend the tokens.
    tokio::time::sleep(Duration::from_secs(6)).await;
    for member in &members {
        for token in &tokens {
            assert_invalid(member.put(token).await);
        }
    }
}
