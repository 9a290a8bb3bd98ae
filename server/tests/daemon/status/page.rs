//! The page in a browser.

use serde_json::json;

use super::browser::Browser;
use super::*;

async fn log_in(browser: &mut Browser, user: &str, password: &str) {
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
    for key in [
        &b"/app/a/1"[..],
        b"/app/a/2",
        b"/app/b/1",
        &[b'k'; 300],
        HOSTILE_KEY,
    ] {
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
    browser
        .call("Page.navigate", json!({ "url": format!("{origin}/status") }))
        .await;
    browser.wait_for("#login", "Log in").await;
    browser.incidents.clear();
    log_in(&mut browser, "root", "wrong").await;
    browser.wait_for("#login-error", "Wrong user or password").await;
    log_in(&mut browser, "app", PASSWORD).await;
    browser
        .wait_for("#login-error", "does not have the root role")
        .await;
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
        browser
            .wait_until("document.documentElement.scrollWidth <= innerWidth")
            .await;
        backgrounds.push(
            browser
                .evaluate("getComputedStyle(document.body).backgroundColor")
                .await,
        );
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

    browser
        .evaluate("document.getElementById('logout').click()")
        .await;
    browser.wait_for("#login", "Log in").await;
    assert_eq!(
        browser
            .evaluate("document.body.innerHTML.includes('onerror') || sessionStorage.length")
            .await,
        0
    );
    log_in(&mut browser, "root", PASSWORD).await;
    browser.wait_for("#keys h2", "1 key,").await;
    drop(member);
    browser.wait_for("#notice", "does not respond").await;
    assert_eq!(browser.incidents, Vec::<Value>::new());
    browser.close().await;
}
