//! The page in a browser.

use kelson_launcher::client::{single, with_metadata};
use serde_json::json;

use super::browser::Browser;
use super::*;

pub(super) async fn log_in(browser: &mut Browser, user: &str, password: &str) {
    browser.wait_for("#login", "Log in").await;
    let fill = format!("form.elements.user.value = '{user}'; form.elements.password.value = '{password}';");
    let script =
        format!("{{ const form = document.forms.login; {fill} form.querySelector('button').click(); }}");
    browser.evaluate(&script).await;
}

async fn click_link(browser: &mut Browser, section: &str, text: &str) {
    let links = format!("[...document.querySelectorAll('{section} a')]");
    let link = format!("{links}.find((link) => link.textContent === {})", json!(text));
    browser.wait_until(&format!("{link}.click() === undefined")).await;
}

#[tokio::test]
async fn an_operator_logs_in_and_drills_down_at_desktop_and_phone_width() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let member = Member::start(&["--enable-grpc-gateway=false", ALL_SLOW]).await;
    for key in [&b"/app/a/1"[..], b"/app/a/2", b"/app/b/1", &[b'k'; 300], HOSTILE_KEY] {
        member.put(key).await;
    }
    let origin = format!("http://127.0.0.1:{}", member.ports.client);

    // The metrics listener is another origin. A page there can read nothing.
    let elsewhere = format!("http://127.0.0.1:{}/health", member.ports.metrics);
    browser.call("Page.navigate", json!({ "url": elsewhere })).await;
    browser.wait_for("body", "health").await;
    for (path, outcome) in [("/version", "blocked"), ("/status/json", "blocked")] {
        let fetch = format!("fetch('{origin}{path}').then(() => 'read', () => 'blocked')");
        assert_eq!(browser.evaluate(&fetch).await, outcome, "{path}");
    }

    enable_auth(&member.channel).await;
    browser.call("Page.navigate", json!({ "url": format!("{origin}/status") })).await;
    browser.wait_for("#login", "Log in").await;
    browser.incidents.clear();
    log_in(&mut browser, "root", "wrong").await;
    browser.wait_for("#login-error", "Wrong user or password").await;
    log_in(&mut browser, "app", PASSWORD).await;
    browser.wait_for("#login-error", "does not have the root role").await;
    browser.screenshot("login").await;
    log_in(&mut browser, "root", PASSWORD).await;
    for (section, text) in [
        ("#health", "Healthy"),
        ("#members", "leader"),
        ("#keys", HOSTILE_TEXT),
        ("#slow", HOSTILE_TEXT),
        ("#rate .legend", "Writes"),
    ] {
        browser.wait_for(section, text).await;
    }
    let is_clean = "!document.querySelector('main img') && !document.body.innerHTML.includes('a-secret')";
    assert_eq!(browser.evaluate(is_clean).await, true);

    let mut backgrounds = Vec::new();
    for (name, width, scheme) in [("desktop", 1280, "light"), ("phone", 360, "dark")] {
        browser.emulate(width, scheme).await;
        browser.wait_until("document.documentElement.scrollWidth <= innerWidth").await;
        backgrounds.push(browser.evaluate("getComputedStyle(document.body).backgroundColor").await);
        browser.screenshot(name).await;
    }
    assert_ne!(backgrounds[0], backgrounds[1]);

    click_link(&mut browser, "#keys", "/app/").await;
    browser.wait_for("#keys h2", "3 keys").await;
    click_link(&mut browser, "#keys", "a/").await;
    browser.wait_for("#keys h2", "2 keys").await;
    click_link(&mut browser, "#crumbs", "All keys").await;
    click_link(&mut browser, "#keys", HOSTILE_TEXT).await;
    browser.wait_for("#keys h2", "1 key,").await;

    browser.evaluate("document.getElementById('logout').click()").await;
    browser.wait_for("#login", "Log in").await;
    assert_eq!(
        browser.evaluate("document.body.innerHTML.includes('onerror') || sessionStorage.length").await,
        0
    );
    log_in(&mut browser, "root", PASSWORD).await;
    browser.wait_for("#keys h2", "1 key,").await;
    drop(member);
    browser.wait_for("#notice", "does not respond").await;
    browser.close().await;
}

/// Types `prefix` into the field, and presses Enter.
async fn enter_prefix(browser: &mut Browser, prefix: &str) {
    browser
        .evaluate("document.forms.jump.elements.prefix.select(); document.forms.jump.elements.prefix.focus()")
        .await;
    browser.call("Input.insertText", json!({ "text": prefix })).await;
    browser.press_enter().await;
}

#[tokio::test]
async fn a_refused_prefix_is_explained_beside_the_field_and_the_updates_go_on() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let cluster = Cluster::start().await;
    let channel = client(cluster.ports[0]).await;
    put(&channel, &[b'k'; 1400], Vec::new()).await;
    // A bookmark can hold such a prefix too.
    browser.open(&format!("{}#prefix=%5C", page_url(cluster.ports[0]))).await;
    browser.wait_for("#jump", "a backslash must begin").await;
    browser.wait_for("#keys h2", "1 key,").await;

    // The first click opens the key's first 768 bytes, and the second passes the limit.
    let (click, beginning) = ("document.querySelector('#keys a').click()", "k".repeat(768));
    browser.evaluate(click).await;
    browser.wait_for("#crumbs", &beginning).await;
    browser.wait_until("document.forms.jump.innerText.trim() === ''").await;
    browser.evaluate(click).await;
    browser.wait_for("#jump", "at most 1024 bytes").await;
    click_link(&mut browser, "#jump", "Go back").await;
    browser.wait_until("document.forms.jump.innerText.trim() === ''").await;
    browser.wait_for("#crumbs", &beginning).await;

    enter_prefix(&mut browser, r"C:\data").await;
    browser.wait_for("#jump", "a backslash must begin").await;
    assert_eq!(browser.evaluate("document.forms.jump.elements.prefix.value").await, r"C:\data");
    browser.screenshot("refused-prefix").await;
    for daemon in &cluster.daemons[1..] {
        daemon.signal(libc::SIGKILL);
    }
    browser.wait_for("#health .banner.critical:first-child", "No quorum").await;
    browser.wait_for("#jump", "a backslash must begin").await;
    enter_prefix(&mut browser, r"C:\\data").await;
    browser.wait_for("#crumbs", r"C:\\data").await;
    browser.wait_until("document.forms.jump.innerText.trim() === ''").await;
    browser.close().await;
}

#[tokio::test]
async fn the_focus_stays_in_the_list_when_a_prefix_is_opened_by_keyboard() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let member = Member::start(&[]).await;
    for key in ["/app/a/1", "/app/a/2", "/app/b/1", "/other/1", "/other/2"] {
        member.put(key).await;
    }
    browser.open(&page_url(member.ports)).await;
    browser.wait_for("#keys", "/app/").await;
    browser.evaluate("document.querySelector('#keys a').focus()").await;
    // The first list has links again, and the second has only keys.
    for heading in ["3 keys", "2 keys"] {
        browser.press_enter().await;
        browser.wait_for("#keys h2", heading).await;
        assert_eq!(
            browser.evaluate("document.activeElement.closest('#keys') !== null").await,
            true,
            "{heading}"
        );
    }
    browser.close().await;
}

#[tokio::test]
async fn a_focused_link_keeps_its_target_when_the_rows_change() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let member = Member::start(&[]).await;
    put(&member.channel, b"/a/k", vec![0; 1000]).await;
    put(&member.channel, b"/b/k", vec![0; 500]).await;
    browser.open(&page_url(member.ports)).await;
    browser.wait_for("#keys a", "/a/").await;
    browser.evaluate("document.querySelector('#keys a').focus()").await;
    put(&member.channel, b"/b/k", vec![0; 2000]).await;
    browser.wait_for("#keys a", "/b/").await;
    assert_eq!(browser.evaluate("document.activeElement.textContent").await, "/a/");
    Client::from(member.channel.clone()).delete("/a/k").await;
    browser.wait_for("#keys h2", "1 key,").await;
    assert_eq!(browser.evaluate("document.activeElement.id").await, "keys");
    browser.close().await;
}

#[tokio::test]
async fn an_opened_prefix_is_shown_from_its_top_and_an_update_keeps_the_position() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let member = Member::start(&[]).await;
    for number in 0..25 {
        put(&member.channel, format!("/large-{number}/k").as_bytes(), vec![0; 5000]).await;
        member.put(format!("/small/{number}")).await;
    }
    browser.open(&page_url(member.ports)).await;
    browser.wait_for("#keys h2", "50 keys").await;
    let position = "document.querySelector('#keys .scroll').scrollTop";
    browser.evaluate(&format!("{position} = 10000")).await;
    member.put("/small/more").await;
    browser.wait_for("#keys h2", "51 keys").await;
    assert!(browser.evaluate(position).await.as_f64() > Some(0.0));
    click_link(&mut browser, "#keys", "/small/").await;
    browser.wait_for("#keys h2", "26 keys").await;
    assert_eq!(browser.evaluate(position).await, 0);
    browser.close().await;
}

#[tokio::test]
async fn the_name_of_a_client_is_readable_and_stays_within_its_card() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let member = Member::start(&[ALL_SLOW]).await;
    let (admin, long_name) = (Client::from(member.channel.clone()), "n".repeat(67));
    let names = ["josé", "<b>\u{202e}", &long_name];
    for name in names {
        let request = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: PASSWORD.to_owned(),
            ..Default::default()
        };
        admin.auth().user_add(request).await.expect("a new user");
    }
    admin.enable_auth(PASSWORD).await;
    for name in names {
        let token = admin.log_in(name, PASSWORD).await.expect("a token");
        let denied = admin.kv().range(with_metadata(single("k"), Some(("token", &token)))).await;
        assert_eq!(denied.unwrap_err().code(), tonic::Code::PermissionDenied);
    }
    browser.open(&page_url(member.ports)).await;
    log_in(&mut browser, "root", PASSWORD).await;
    for section in ["#clients", "#slow"] {
        for shown in ["josé", r"<b>\xe2\x80\xae", &long_name] {
            browser.wait_for(section, shown).await;
        }
    }
    for width in [1280, 1041, 360, 320] {
        browser.emulate(width, "light").await;
        browser.wait_until_fitting().await;
        browser.screenshot(&format!("names-{width}")).await;
    }
    let printed = member.command(&[&format!("--user=root:{PASSWORD}")]).await.stdout;
    assert!(printed.contains("josé@127.0.0.1\n"), "{printed}");
    browser.close().await;
}
