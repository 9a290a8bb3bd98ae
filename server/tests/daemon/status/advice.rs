//! The doctor, `kelson status` and the page give the same advice.

use kelson_launcher::client::{delete_between, put as put_request};

use super::browser::Browser;
use super::*;

/// Waits until the member at `ports` reports a problem of `kind`, and checks that all three show it with
/// `severity` and with the same remedy and link. Returns the problem.
async fn assert_agreement(browser: &mut Browser, ports: Ports, kind: &str, severity: &str) -> Value {
    let endpoint = format!("--endpoints=127.0.0.1:{}", ports.client);
    let find = |list: &Value, field: &str| list.as_array()?.iter().find(|it| it[field] == kind).cloned();
    let (problem, doctor, status) = eventually(kind, async || {
        let problem = find(&report(ports, "").await["problems"], "kind")?;
        let diagnosis = run(&["doctor", &endpoint, "-w", "json"], &[]).await.stdout;
        let finding = find(&serde_json::from_str::<Value>(&diagnosis).expect("JSON")["findings"], "check")?;
        // The first error of a connection can differ from those of the dials that follow it.
        (finding["remedy"] == problem["parts"]["remedy"]).then_some(())?;
        assert_eq!([&finding["severity"], &problem["severity"]], [severity; 2]);
        assert_eq!(finding["link"], problem["link"]);
        let (doctor, status) =
            (run(&["doctor", &endpoint], &[]).await, run(&["status", &endpoint], &[]).await);
        Some((problem, doctor.stdout, status.stdout))
    })
    .await;
    let [remedy, link] =
        [&problem["parts"]["remedy"], &problem["link"]].map(|it| it.as_str().expect("a text"));
    // A build that knows the manual's address prints it before each path.
    let (words, _) = remedy.split_once(" docs/").unwrap_or((remedy, ""));
    for printed in [doctor, status] {
        let lines: Vec<_> = printed.lines().collect();
        let shown = lines.windows(3).find(|lines| lines[1].contains(words)).expect(&printed);
        assert!(shown[0].to_lowercase().starts_with(severity) && shown[2].ends_with(link), "{printed}");
    }
    let banners = "[...document.querySelectorAll('#health .banner')].map((banner) => banner.innerText)";
    let (severity, advice) = (json!(severity), json!(format!("{remedy} See {link}").replace('`', "")));
    browser
        .wait_until(&format!(
            "{banners}.some((it) => it.toLowerCase().startsWith({severity}) && it.endsWith({advice}))"
        ))
        .await;
    problem
}

#[tokio::test]
async fn an_unreachable_member_has_one_severity_one_remedy_and_one_link() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let cluster = Cluster::start().await;
    cluster.leader().await;
    browser.open(&page_url(cluster.ports[0])).await;
    cluster.daemons[2].signal(libc::SIGKILL);
    report_when(cluster.ports[0], "a refused dial", |it| {
        it["members"][2]["dial_error"].to_string().contains("refused")
    })
    .await;
    assert_agreement(&mut browser, cluster.ports[0], "unreachable", "fault").await;
    browser.screenshot("unreachable").await;

    let links = "[...document.querySelectorAll('#health a')].map((link) => link.href)";
    let set_address =
        |address: &str| format!("document.querySelector('meta[name=manual]').content = '{address}'");
    browser.evaluate(&set_address("https://manual.example/")).await;
    browser
        .wait_until(&format!("{links}.includes('https://manual.example/docs/recovery/member-down.md')"))
        .await;
    browser.evaluate(&set_address("")).await;
    browser.wait_until(&format!("{links}.length === 0")).await;
    browser.close().await;
}

#[tokio::test]
async fn a_full_prefix_and_a_full_quota_have_one_severity_one_remedy_and_one_link() {
    let Some(mut browser) = Browser::start().await else {
        return;
    };
    let member = Member::start(&["--quota-backend-bytes=2000000", "--quota-prefix-bytes=/small/=1000"]).await;
    let (client, value) = (Client::from(member.channel.clone()), "v".repeat(50_000));
    browser.open(&page_url(member.ports)).await;
    client.put("/small/1", &value[..900]).await;
    client.put_request(put_request("/small/2", &value)).await.unwrap_err();
    assert_agreement(&mut browser, member.ports, "prefix_quota", "fault").await;

    // The name of a prefix is neither markup nor a path of the manual.
    const LARGEST: &str = "The largest prefix is <img src=x> docs/,";
    let mut keys = (0..).map(|number| format!("<img src=x> docs/{number}.md"));
    // The first puts fill 85% of the quota.
    for (puts, kind, severity) in [(34, "quota", "advice"), (usize::MAX, "alarm", "fault")] {
        for key in keys.by_ref().take(puts) {
            if client.put_request(put_request(&key, &value)).await.is_err() {
                break;
            }
        }
        let problem = assert_agreement(&mut browser, member.ports, kind, severity).await;
        assert!(problem["text"].to_string().contains(LARGEST), "{problem}");
    }
    let endpoint = format!("--endpoints=127.0.0.1:{}", member.ports.client);
    assert_eq!(run(&["doctor", &endpoint], &[]).await.stdout.matches(LARGEST).count(), 1);
    assert_eq!(browser.evaluate("document.querySelector('main img') === null").await, true);
    let elsewhere = report(member.ports, "?prefix=/small/").await;
    assert_eq!(elsewhere["database"]["largest_prefix"]["name"], "<img src=x> docs/");
    browser.screenshot("quota").await;

    // Following the remedy ends the alarm.
    client.delete_request(delete_between("<", "=")).await.unwrap();
    assert_eq!(run(&["compact", "latest", &endpoint], &[]).await.code, Some(0));
    report_when(member.ports, "no alarm", |it| it["alarms"] == json!([])).await;
    browser.close().await;
}
