//! Real programs that reach a member under a name that it does not advertise. The name is not `localhost`,
//! to which browsers and Node send other headers.

use kelson_launcher::{PATIENCE, Process, skip};
use tokio::net::TcpStream;

use super::browser::Browser;
use super::page::log_in;
use super::*;

const NAME: &str = "kelson.test";

/// nginx in front of a member.
struct Proxy {
    /// The URL of the status page.
    url: String,
    _process: Process,
    _scratch: tempfile::TempDir,
}

impl Proxy {
    /// Starts nginx with `directives` beside its `proxy_pass`. Returns `None` if nginx is missing.
    async fn start(member: &Member, directives: &str) -> Option<Self> {
        if std::process::Command::new("nginx").arg("-v").output().is_err() {
            skip("nginx");
            return None;
        }
        let scratch = tempfile::tempdir().expect("scratch space");
        let (port, upstream) = (Ports::free().client, member.ports.client);
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {kind};"))
            .concat();
        let settings = format!(
            "daemon off; master_process off; pid pid; events {{}}
             http {{ access_log off; {paths}
               server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://127.0.0.1:{upstream}; {directives} }} }}
             }}"
        );
        std::fs::write(scratch.path().join("nginx.conf"), settings).expect("writable");
        let mut command = std::process::Command::new("nginx");
        command.args(["-e", "error.log", "-c", "nginx.conf", "-p"]).arg(scratch.path());
        let (process, _) = Process::spawn_piped(&mut command);
        eventually("nginx listens", async || TcpStream::connect(("127.0.0.1", port)).await.is_ok()).await;
        Some(Self { url: format!("http://{NAME}:{port}/status"), _process: process, _scratch: scratch })
    }
}

#[tokio::test]
async fn the_page_and_its_login_work_behind_nginx_or_name_the_flag() {
    const PASSES_THE_NAME: &str = "proxy_set_header Host $host;";
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let whitelist = format!("--host-whitelist={NAME}");
    for (flags, directives, is_served) in
        [(&[][..], "", true), (&[], PASSES_THE_NAME, false), (&[whitelist.as_str()], PASSES_THE_NAME, true)]
    {
        let member = Member::start(flags).await;
        enable_auth(&member.channel).await;
        let Some(proxy) = Proxy::start(&member, directives).await else {
            break;
        };
        browser.open(&proxy.url).await;
        if is_served {
            log_in(&mut browser, "root", PASSWORD).await;
            browser.wait_for("#members", "leader").await;
        } else {
            browser.wait_for("body", "--host-whitelist").await;
        }
    }
    browser.close().await;
}

#[tokio::test]
async fn the_login_works_behind_basic_auth_and_a_refusal_by_the_proxy_is_named() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let member = Member::start(&[]).await;
    enable_auth(&member.channel).await;
    let users = member.scratch.path().join("users");
    std::fs::write(&users, "ops:{PLAIN}other\n").unwrap();
    let basic = format!("auth_basic proxy; auth_basic_user_file {};", users.display());
    let Some(proxy) = Proxy::start(&member, &basic).await else {
        return;
    };
    browser.open(&proxy.url.replace("//", "//ops:other@")).await;
    log_in(&mut browser, "root", PASSWORD).await;
    browser.wait_for("#members", "leader").await;

    let refusing = Proxy::start(&member, "location /status/json { return 401; }").await.unwrap();
    browser.open(&refusing.url).await;
    browser.wait_for("#notice", "A proxy in front of the member asks for a login").await;
    browser.close().await;
}

#[tokio::test]
async fn node_is_served_under_any_name() {
    const PROGRAM: &str = r#"
        import dns from "node:dns";
        dns.lookup = (name, options, done) => done(null, [{ address: "127.0.0.1", family: 4 }]);
        const authority = process.argv[1];
        const body = JSON.stringify({ key: btoa("key") });
        const watch = await new Promise((resolve) => {
          const socket = new WebSocket(`ws://${authority}/v3/watch`);
          socket.onopen = () => socket.send(`{"create_request": ${body}}`);
          socket.onmessage = () => resolve("created");
          socket.onerror = () => resolve("refused");
        });
        const status = async (path, options) => (await fetch(`http://${authority}${path}`, options)).status;
        console.log(watch, await status("/v3/kv/put", { method: "POST", body }), await status("/metrics"),
                    await status("/status/json"));
        process.exit(0);
    "#;
    let mut node = tokio::process::Command::new("node");
    let has_websocket = std::process::Command::new("node").args(["-e", "WebSocket"]).output();
    if !has_websocket.is_ok_and(|output| output.status.success()) {
        return skip("Node.js 26");
    }
    let member = Member::start(&[]).await;
    node.args(["--input-type=module", "-e", PROGRAM, &format!("{NAME}:{}", member.ports.client)]);
    let output = tokio::time::timeout(PATIENCE, node.kill_on_drop(true).output()).await.unwrap().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "created 200 200 200\n", "{errors}");
}
