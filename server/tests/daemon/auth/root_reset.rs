//! `kelson reset-root-password`, run as `docs/by-hand.md` has it.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use kelson_launcher::Page;

use super::*;

const DONE: &str = "reset the root password";
const REFUSED: &str = "refused the request to reset the root password";

impl Member {
    /// Runs the manual's shell block with `input`. The error is what it prints if it fails.
    fn request_reset(&self, input: &[u8]) -> Result<(), String> {
        let page = Page::new(include_str!("../../../../docs/by-hand.md"), "sh");
        let block = page.block("Reset the root password 1");
        let mut shell = Command::new("/bin/sh");
        shell.args(["-euc", block]).env("DATA_DIR", &self.data_dir);
        shell.env("PATH", Path::new(KELSON).parent().expect("a file"));
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = shell.spawn().expect("a shell");
        // It may have ended without reading.
        let _ = child.stdin.take().expect("piped").write_all(input);
        let output = child.wait_with_output().expect("our own child");
        match output.status.code() {
            Some(0) => Ok(()),
            Some(1) => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
            _ => panic!("{output:?}"),
        }
    }

    fn request_file(&self) -> PathBuf {
        self.data_dir.join("member/root-reset")
    }

    /// Starts this stopped member with the request `content`, and returns the log line `outcome`.
    async fn start_with_request(&mut self, content: &[u8], outcome: &str) -> serde_json::Value {
        std::fs::write(self.request_file(), content).expect("writable");
        self.spawn(KELSON, &[]);
        let line = self.line(outcome).await;
        self.line("ready to serve client requests").await;
        assert!(!self.request_file().exists());
        line
    }
}

/// Resets the password through `members[2]`, and checks it on all of them.
async fn reset_through_one_member(members: &mut [Member; 3], old: &str, new: &str) {
    let token = members[2].log_in(old).await.expect("a login");
    members[2].kill();
    members[2].request_reset(format!("{new}\n").as_bytes()).expect("a request");
    members[2].spawn(KELSON, &[]);
    members[2].line(DONE).await;
    members[2].line("ready to serve client requests").await;
    assert!(!members[2].request_file().exists());
    for member in members {
        member.put(&member.log_in(new).await.expect("a login")).await.expect("a put");
        member.log_in(old).await.expect_err("the old password");
        assert_invalid(member.put(&token).await);
    }
}

#[tokio::test]
async fn a_reset_through_one_member_holds_on_all() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, KELSON, NEWEST_LEVEL).await;
    members[0].client().enable_auth(FIRST).await;
    reset_through_one_member(&mut members, FIRST, "new").await;
    assert_same_state(&mut members, "new").await;
}

#[tokio::test]
async fn a_request_applies_at_most_once_and_only_to_its_member() {
    let scratch = tempfile::tempdir().unwrap();
    let ([mut member], [mut other]) = (cluster(scratch.path(), "m"), cluster(scratch.path(), "other"));
    for member in [&mut member, &mut other] {
        member.start(KELSON, &[]).await;
        member.client().enable_auth(FIRST).await;
        member.stop().await;
    }
    member.request_reset(b"mistyped\n").unwrap();
    member.request_reset(b"the new one").unwrap();
    let request = std::fs::read(member.request_file()).unwrap();
    assert!(!String::from_utf8_lossy(&request).contains("the new one"));
    assert_eq!(member.request_file().metadata().unwrap().permissions().mode() & 0o777, 0o600);
    member.start_with_request(&request, DONE).await;
    let token = member.log_in("the new one").await.unwrap();

    // As after a crash between the change and the deletion of the request.
    member.kill();
    member.start_with_request(&request, DONE).await;
    member.put(&token).await.unwrap();

    member.change_password("the new one", FIRST).await;
    for (member, request, cause) in [
        (&mut member, &request[..], "the password has changed"),
        (&mut other, &request[..], "another member"),
    ] {
        for (request, cause) in [(request, cause), (&request[1..], "corrupt")] {
            if member.process().is_some() {
                member.stop().await;
            }
            let line = member.start_with_request(request, REFUSED).await;
            assert!(line["error"].as_str().unwrap().contains(cause), "{line}");
            member.log_in(FIRST).await.unwrap();
        }
    }
}

#[tokio::test]
async fn root_without_a_password_is_given_one() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<1>(scratch.path(), "m");
    start_all(&mut members, KELSON, NEWEST_LEVEL).await;
    let [mut member] = members;
    member.client().enable_auth("").await;
    member.stop().await;
    member.request_reset(b"new\n").unwrap();
    member.start(KELSON, &[]).await;
    member.put(&member.log_in("new").await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn the_command_refuses_without_leaving_a_request() {
    let scratch = tempfile::tempdir().unwrap();
    let [mut member] = cluster(scratch.path(), "m");
    let refuses = |member: &Member, input: &[u8], cause: &str| {
        let error = member.request_reset(input).unwrap_err();
        assert!(error.contains(cause) && !member.request_file().exists(), "{error}");
    };
    refuses(&member, b"new\n", "not a member's data directory");
    member.start(KELSON, &[]).await;
    member.stop().await;
    refuses(&member, b"new\n", "auth is not enabled");
    member.start(KELSON, &[]).await;
    member.client().enable_auth(FIRST).await;
    refuses(&member, b"new\n", "another process");
    member.stop().await;
    refuses(&member, b"", "empty");
    refuses(&member, &[b'p'; 73], "72 bytes");
    refuses(&member, b"\xff\n", "UTF-8");
    // A member that is starting holds this lock before it opens its WAL.
    let lock = std::fs::File::open(member.data_dir.join("member/lock")).unwrap();
    lock.try_lock().unwrap();
    refuses(&member, b"new\n", "stop the member first");
}
