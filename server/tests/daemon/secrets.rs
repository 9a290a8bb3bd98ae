//! Keys and passwords: their files as people save them, key commands, and what the log shows of them.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::FromRawFd;
use std::path::Path;
use std::ptr::null_mut;

use kelson_launcher::{Member, command_in, eventually, outcome};
use kelson_proto::etcdserverpb::{AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest};

use crate::KELSON;
use crate::daemon::process::run;

const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

async fn log_in(member: &Member, name: &str, password: &str) -> Option<String> {
    let (name, password) = (name.to_owned(), password.to_owned());
    let response = member.client().auth().authenticate(AuthenticateRequest { name, password }).await;
    Some(response.ok()?.into_inner().token)
}

#[tokio::test]
async fn a_secret_in_place_of_its_path_is_refused_and_not_shown() {
    let scratch = tempfile::tempdir().unwrap();
    for (flag, secret) in [
        ("encryption-key-file", KEY),
        ("encryption-key-command", KEY),
        ("key-file", "-----BEGIN PRIVATE KEY-----"),
        ("auth-root-password-file", "hunter/2"),
        ("auth-token", "jwt,sign-method=ES256,priv-key=-----BEGIN PRIVATE KEY-----"),
        ("encryption-key-command", &format!("# keys\n{KEY}")),
    ] {
        let mut member = Member::new(scratch.path(), "m", &[&format!("--{flag}={secret}")]);
        let log = member.refusal(Path::new(KELSON)).await;
        assert!(log.contains(" itself") && !log.contains(secret) && !log.contains(KEY), "{log}");
    }
    let export = ["snapshot", "export", "f", "--data-dir=d"];
    let ended = run(&export, &[("ETCD_ENCRYPTION_KEY_FILE", KEY)]).await;
    assert!(ended.stderr.contains("not the key itself") && !ended.stderr.contains(KEY), "{}", ended.stderr);
}

#[tokio::test]
async fn a_password_file_has_one_line_without_invisible_ends_unless_root_exists() {
    let scratch = tempfile::tempdir().unwrap();
    let save = |text: &[u8]| fs::write(scratch.path().join("password"), text).unwrap();
    let mut member = Member::new(scratch.path(), "m", &["--auth-root-password-file=password"]);
    for (text, words) in [
        (&b"secret\nsecret\n"[..], "a second line"),
        (b"\xff\xfes\0", "UTF-16"),
        (b"the secret \n", "ends with a space"),
        (b"\tthe secret\n", "ends with a space"),
        ("the secret\u{a0}".as_bytes(), "invisible character"),
        ("the secret\u{200b}\n".as_bytes(), "invisible character"),
    ] {
        save(text);
        assert!(member.refusal(Path::new(KELSON)).await.contains(words), "{}", member.log());
    }
    for text in ["\u{feff}the secret\r\n", "ignored\nignored\n", "ignored \n"] {
        save(text.as_bytes());
        member.start(Path::new(KELSON), &[]);
        member.ready().await;
        let token = log_in(&member, "root", "the secret").await.expect(text);
        let line = ["snapshot", "save", "f", "--endpoints", member.endpoint()];
        let save_as =
            |flag: &str| outcome(command_in(Path::new(KELSON), scratch.path()).args(line).arg(flag));
        save_as(&format!("--auth-jwt-token={token}")).unwrap();
        save_as("--auth-jwt-token=forged").unwrap_err();
        member.stop().await;
    }
}

#[tokio::test]
async fn a_password_with_a_byte_order_mark_logs_in_whether_the_mark_was_set_or_not() {
    let scratch = tempfile::tempdir().unwrap();
    // The second sets the password that release 0.3.0 takes from the first.
    for (name, text) in [("a", "\u{feff}secret"), ("b", "\u{feff}\u{feff}\u{feff}secret")] {
        fs::write(scratch.path().join("password"), text).unwrap();
        let mut member = Member::new(scratch.path(), name, &["--auth-root-password-file=password"]);
        member.start(Path::new(KELSON), &[]);
        member.ready().await;
        for line in [&["status"][..], &["snapshot", "save", "f"]] {
            let mut command = command_in(Path::new(KELSON), scratch.path());
            outcome(command.args(line).args([
                "--user=root:\u{feff}secret",
                "--endpoints",
                member.endpoint(),
            ]))
            .unwrap();
        }
    }
}

#[tokio::test]
async fn a_user_name_cannot_control_the_terminal_that_shows_the_log() {
    let scratch = tempfile::tempdir().unwrap();
    fs::write(scratch.path().join("password"), "secret").unwrap();
    let (mut member, name) = (Member::new(scratch.path(), "m", &[]), "eve\u{9b}2J\u{202e}");
    member.start(Path::new(KELSON), &[]);
    member.ready().await;
    let user = AuthUserAddRequest { name: name.into(), password: "right".into(), ..Default::default() };
    member.client().auth().user_add(user).await.unwrap();
    member.stop().await;
    member.start(Path::new(KELSON), &["--auth-root-password-file=password"]);
    member.ready().await;
    assert_eq!(log_in(&member, name, "wrong").await, None);
    member.logs("invalid password").await;
    assert!(member.log().contains("eve") && member.log().is_ascii(), "{}", member.log());
}

#[tokio::test]
async fn a_name_cannot_control_the_terminal_that_shows_json() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut member, name) = (Member::new(scratch.path(), "m", &[]), "é\u{9b}2J\u{202e}");
    member.start(Path::new(KELSON), &[]);
    member.ready().await;
    let variables = [("ETCDCTL_ENDPOINTS", member.endpoint())];
    assert_eq!(run(&["role", "add", name], &variables).await.code, Some(0));
    let listed = run(&["role", "list", "-w", "json"], &variables).await.stdout;
    assert!(listed.contains(r#"["é\u009b2J\u202e"]"#), "{listed}");
}

#[tokio::test]
async fn no_field_of_the_log_can_control_a_terminal() {
    let scratch = tempfile::tempdir().unwrap();
    fs::write(scratch.path().join("file"), r#""é\u009b\u202e": 1"#).unwrap();
    for format in ["json", "console"] {
        let flag = format!("--log-format={format}");
        let mut member = Member::new(scratch.path(), format, &["--config-file=file", &flag]);
        member.start(Path::new(KELSON), &[]);
        member.logs(r#""key":"é\u009b\u202e""#).await;
    }
}

#[tokio::test]
async fn a_password_change_that_cannot_work_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = Member::new(scratch.path(), "m", &["--bcrypt-cost=4"]);
    member.start(Path::new(KELSON), &[]);
    member.ready().await;
    let variables = [("ETCDCTL_ENDPOINTS", member.endpoint())];
    let change = async |password: &str, hashed_password: &str| {
        let request = AuthUserChangePasswordRequest {
            name: "app".into(),
            password: password.into(),
            hashed_password: hashed_password.into(),
        };
        member.client().auth().user_change_password(request).await
    };
    run(&["user", "add", "app", "--no-password"], &variables).await;
    for (password, hashed) in [("new", ""), ("", "aGFzaA==")] {
        let refusal = change(password, hashed).await.unwrap_err();
        assert!(refusal.message().contains("add it again"), "{refusal}");
    }
    run(&["user", "delete", "app"], &variables).await;
    run(&["user", "add", "app:old"], &variables).await;
    let refusal = change("", "").await.unwrap_err();
    assert!(refusal.message().contains("is empty"), "{refusal}");
    change("new", "").await.unwrap();
}

#[tokio::test]
async fn a_restore_encrypts_with_the_key_in_the_members_variable() {
    let scratch = tempfile::tempdir().unwrap();
    fs::write(scratch.path().join("keys"), format!("\u{feff}{KEY}\r\n")).unwrap();
    let kelson = |line: &str, keys: &str| {
        let mut command = command_in(Path::new(KELSON), scratch.path());
        outcome(command.args(line.split(' ')).env("ETCD_ENCRYPTION_KEY_FILE", keys))
    };
    let mut member = Member::new(scratch.path(), "m", &[]);
    member.start(Path::new(KELSON), &[]);
    member.ready().await;
    // None of these needs a key, so one that cannot be read is harmless.
    kelson(&format!("--endpoints {} snapshot save f", member.endpoint()), "missing").unwrap();
    kelson("snapshot status f", "missing").unwrap();
    member.stop().await;
    kelson("db-hash --data-dir m", "missing").unwrap();
    kelson("snapshot restore f --data-dir d", "missing").unwrap_err();
    assert!(kelson("snapshot restore f --data-dir d", "keys").unwrap().contains("encrypted with key"));
    kelson("db-hash --data-dir d", "keys").unwrap();
    assert!(kelson("db-hash --data-dir d", "").unwrap_err().contains("key"));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_key_command_ends_with_the_member() {
    let scratch = tempfile::tempdir().unwrap();
    let command = "--encryption-key-command=sh -c 'echo $$ > pid; exec sleep 600' | cat";
    let (mut member, file) = (Member::new(scratch.path(), "m", &[command]), scratch.path().join("pid"));
    for signal in [libc::SIGTERM, libc::SIGKILL] {
        fs::write(&file, "").unwrap();
        member.start(Path::new(KELSON), &[]);
        let pid: u32 =
            eventually("the command", async || fs::read_to_string(&file).ok()?.trim().parse().ok()).await;
        member.signal(signal);
        member.ended().await;
        // A zombie has no command line.
        let has_ended = async || fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty();
        eventually("the end of the command", has_ended).await;
    }
}

#[tokio::test]
async fn a_key_command_can_ask_at_the_terminal() {
    let (mut keyboard, mut terminal) = (0, 0);
    // SAFETY: the two pointers are to live integers, which become descriptors that nothing else owns.
    let (mut keyboard, terminal) = unsafe {
        assert_eq!(
            libc::openpty(&raw mut keyboard, &raw mut terminal, null_mut(), null_mut(), null_mut()),
            0
        );
        (File::from_raw_fd(keyboard), File::from_raw_fd(terminal))
    };
    let scratch = tempfile::tempdir().unwrap();
    let command = "--encryption-key-command=read -r first; read -r rest < /dev/tty; echo $first$rest";
    let mut member = Member::new(scratch.path(), "m", &[command]);
    member.start_with(member.command(Path::new("setsid")).args(["--ctty", KELSON]).stdin(terminal));
    writeln!(keyboard, "{}\n{}", &KEY[..9], &KEY[9..]).unwrap();
    member.ready().await;
}
