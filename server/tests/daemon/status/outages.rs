//! The page in a browser, while its own member is stopped, frozen or waiting.

use http_body_util::BodyExt;
use kelson_member::testing::answer_waiting;
use kelson_shared::status::wait::{Reason, Wait};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::browser::Browser;
use super::page::log_in;
use super::*;
use crate::daemon::pki::use_https;

/// Waits until the page shows the name and the remedy of `reason`.
async fn shows_wait(browser: &mut Browser, reason: Reason) {
    let [name, _, remedy] = reason.texts();
    browser.wait_for("#notice", &format!("does not serve yet ({name}): ")).await;
    browser.wait_for("#notice .remedy", &remedy.replace('`', "")).await;
    browser.wait_for("#notice .remedy", "docs/reference/problems.md").await;
    browser.assert_not_healthy().await;
}

#[tokio::test]
async fn the_page_of_a_stopped_member_says_what_to_do_and_leads_to_the_others() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let cluster = Cluster::start().await;
    cluster.leader().await;
    browser.open(&page_url(cluster.ports[0])).await;
    browser.wait_until_healthy().await;
    cluster.daemons[0].signal(libc::SIGKILL);
    browser.wait_for("#notice", "does not respond").await;
    browser.wait_for("#notice .remedy", "read the end of its log").await;
    browser.wait_for("#notice .remedy code", "kelson doctor").await;
    assert_eq!(browser.evaluate("document.body.innerText.includes('`')").await, false);
    browser.wait_for("#health", "The data is").await;
    browser.assert_not_healthy().await;
    browser.screenshot("stopped").await;
    let links =
        browser.evaluate("[...document.querySelectorAll('.others a')].map((link) => link.href)").await;
    assert_eq!(links, json!([page_url(cluster.ports[1]), page_url(cluster.ports[2])]));
    browser.evaluate("document.querySelector('.others a').click()").await;
    browser.wait_for("#identity h1", "m1").await;
    browser.wait_for("#health", "Member m0 is unreachable").await;
    browser.close().await;
}

#[tokio::test]
async fn the_links_to_the_others_lead_to_their_http_listeners() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let [ports, http] = [(); 2].map(|()| [(); 3].map(|()| Ports::free()));
    let cluster = Cluster::start_with(ports, ports.map(|ports| ports.peer), |at, flags| {
        flags.push(format!("--listen-client-http-urls=http://127.0.0.1:{}", http[at].client));
    })
    .await;
    report_when(http[0], "all URLs", |it| (0..3).all(|at| it["members"][at]["http_url"].is_string())).await;
    browser.open(&page_url(http[0])).await;
    browser.wait_until_healthy().await;
    cluster.daemons[0].signal(libc::SIGKILL);
    browser.wait_for("#notice .others", "m2").await;
    let links = "[...document.querySelectorAll('.others a')].map((link) => link.href)";
    assert_eq!(browser.evaluate(links).await, json!([page_url(http[1]), page_url(http[2])]));
    browser.close().await;
}

#[tokio::test]
async fn a_restarted_follower_shows_the_time_of_the_election_and_not_that_of_its_start() {
    let (ports, flags) = ([(); 3].map(|()| Ports::free()), std::cell::RefCell::new(Vec::new()));
    let keep_flags = |_, own: &mut Vec<String>| flags.borrow_mut().push(own.clone());
    let mut cluster = Cluster::start_with(ports, ports.map(|ports| ports.peer), keep_flags).await;
    let (leader, before) = cluster.leader().await;
    let follower = (leader + 1) % 3;
    cluster.daemons[follower].signal(libc::SIGKILL);
    cluster.daemons[follower].end().await;
    let killed_ms = report(ports[leader], "").await["time_ms"].as_u64();
    cluster.daemons[follower] = Daemon::start(&flags.take()[follower], &[]);
    cluster.daemons[follower].line(READY).await;
    report_when(ports[follower], "the time of the election", |it| {
        let elected_ms = it["elections"][0]["time_ms"].as_u64();
        // A busy machine can cause another election.
        elected_ms.is_some() && elected_ms <= killed_ms || it["term"] != before["term"]
    })
    .await;
}

#[tokio::test]
async fn a_paused_page_and_that_of_a_frozen_member_show_the_age_of_the_data() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let member = Member::start(&[]).await;
    let is_older = |seconds| {
        format!(
            r"/The data is (\d+)\ss old/.exec(document.getElementById('health').innerText)[1] > {seconds}"
        )
    };
    let toggle = "document.getElementById('pause').click()";
    browser.open(&page_url(member.ports)).await;
    browser.wait_until_healthy().await;

    browser.evaluate(toggle).await;
    browser.wait_for("#health", "Paused").await;
    browser.wait_until(&is_older(2)).await;
    browser.assert_not_healthy().await;
    browser.evaluate(toggle).await;
    browser.wait_until_healthy().await;

    member.daemon.signal(libc::SIGSTOP);
    browser.wait_for("#health", "Not current").await;
    browser.wait_for("#notice", "does not respond").await;
    browser.wait_until(&is_older(5)).await;
    browser.assert_not_healthy().await;
    browser.wait_until("document.title.startsWith('(not current)')").await;
    member.daemon.signal(libc::SIGCONT);
    browser.wait_until_healthy().await;
    browser.wait_until("document.getElementById('notice').hidden").await;
    browser.close().await;
}

#[tokio::test]
async fn a_restart_under_auth_shows_the_reason_and_the_remedy_until_the_member_serves() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let mut member = Member::start(&[]).await;
    enable_auth(&member.channel).await;
    browser.open(&page_url(member.ports)).await;
    log_in(&mut browser, "root", PASSWORD).await;
    browser.wait_until_healthy().await;

    // The member is starting for as long as this command runs.
    member.restart(&["--encryption-key-command=sleep 600"]).await;
    shows_wait(&mut browser, Reason::Starting).await;
    browser.wait_for("#notice", "it is starting.").await;
    let printed = member.command(&[]).await.stderr;
    assert!(printed.contains("(starting). Wait; its log shows"), "{printed}");

    member.restart(&[]).await;
    browser.wait_until("document.getElementById('notice').hidden").await;
    browser.close().await;
}

#[tokio::test]
async fn a_member_that_waits_for_its_peers_serves_the_page() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    browser.call("Security.setIgnoreCertificateErrors", json!({ "ignore": true })).await;
    let (password, running) = (tempfile::NamedTempFile::new().unwrap(), Member::start(&[]).await);
    std::fs::write(&password, PASSWORD).unwrap();
    let with_auth = format!("--auth-root-password-file={}", password.path().display());
    let (absent, joining) = (Ports::free().peer, ["--initial-cluster-state=existing", "--self-heal"]);
    for (peer, flags, reason, finding) in [
        (absent, &[][..], Reason::NoQuorum, "Connection refused"),
        (absent, &[&*with_auth], Reason::NoQuorum, "it needs a quorum."),
        // Over TLS, the browser uses HTTP/2.
        (absent, &["--strict-bootstrap", "--auto-tls"], Reason::NoPeer, "needs every member"),
        (running.ports.peer, &joining, Reason::NotAMember, "Peer http://127.0.0.1:"),
    ] {
        let (scratch, ports) = (tempfile::tempdir().unwrap(), Ports::free());
        let (mut all, mut url) = (ports.flags(scratch.path()), page_url(ports));
        let peers = format!("m=http://127.0.0.1:{peer},new=http://127.0.0.1:{}", ports.peer);
        all.extend(["--name=new".to_owned(), format!("--initial-cluster={peers}")]);
        all.extend(flags.iter().map(|flag| (*flag).to_owned()));
        if flags.contains(&"--auto-tls") {
            use_https(&mut all, "client-urls");
            url = url.replace("http:", "https:");
        }
        let _daemon = Daemon::start(&all, &[]);
        browser.open(&url).await;
        shows_wait(&mut browser, reason).await;
        browser.wait_for("#notice", finding).await;
        browser.screenshot(reason.texts()[0]).await;
    }
    browser.close().await;
}

/// Responds to one request as a member does that waits for `reason`, and withholds the details.
async fn respond_waiting(stream: TcpStream, reason: Reason) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let path = request.split([' ', '?']).nth(1).unwrap_or_default();
    let (head, body) = answer_waiting(&http::Method::GET, path, Wait::named(reason)).into_parts();
    let Ok(body) = body.collect().await;
    let mut response = format!("HTTP/1.1 {}\r\nconnection: close\r\n", head.status).into_bytes();
    for (name, value) in &head.headers {
        response.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }
    response.extend([&b"\r\n"[..], &body.to_bytes()].concat());
    lines.into_inner().write_all(&response).await
}

/// A member passes some of these states in an instant, so the test gives the reason to the member's handler.
#[tokio::test]
async fn every_reason_to_wait_is_shown_with_its_meaning_and_its_remedy() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    browser.emulate(320, "light").await;
    for &reason in Reason::ALL {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/status", listener.local_addr().unwrap());
        let mut server = JoinSet::new();
        server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(respond_waiting(stream, reason));
            }
        });
        browser.open(&url).await;
        shows_wait(&mut browser, reason).await;
        browser.wait_for("#notice", reason.texts()[1]).await;
        browser.wait_until_fitting().await;
    }
    browser.close().await;
}
