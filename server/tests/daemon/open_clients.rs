//! What a change of the CA bundle or the revocation list does to the open connection of a client, and which
//! origins such a connection may name.

use std::fs;
use std::path::PathBuf;

use kelson_launcher::watching::{Watching, on_key};
use kelson_launcher::{Client, eventually};
use tempfile::TempDir;
use time::{Duration, OffsetDateTime};

use crate::daemon::process::{Daemon, Ports, replace};
use crate::daemon::secure::{Authority, Pair, channel, connector, put, secured, shake_hands};

/// A member that trusts the clients of two CAs, and has a revocation list.
struct Site {
    daemon: Daemon,
    ports: Ports,
    authority: Authority,
    other: Authority,
    bundle: PathBuf,
    list: PathBuf,
    _scratch: TempDir,
}

fn pem(authorities: &[&Authority]) -> Vec<u8> {
    let read = |authority: &&Authority| fs::read(&authority.certificate).expect("a CA");
    authorities.iter().flat_map(read).collect()
}

impl Site {
    async fn start() -> Self {
        let (scratch, ports) = (tempfile::tempdir().expect("a directory"), Ports::free());
        let [authority, other] = ["ca", "other"].map(|name| Authority::new(scratch.path(), name));
        let (bundle, list) = (scratch.path().join("bundle"), authority.revoke(1));
        replace(&bundle, pem(&[&authority, &other]));
        let mut flags = secured(ports, &scratch.path().join("data"), &authority);
        flags.retain(|flag| !flag.starts_with("--trusted-ca-file"));
        flags.push(format!("--trusted-ca-file={}", bundle.display()));
        flags.push(format!("--client-crl-file={}", list.display()));
        let mut daemon = Daemon::start(&flags, &[]);
        daemon.line("serving client traffic securely").await;
        Self { daemon, ports, authority, other, bundle, list, _scratch: scratch }
    }

    fn issue(&self, serial: u64) -> Pair {
        let name = format!("client {serial}");
        self.authority.issue_with(&name, |params| params.serial_number = Some(serial.into()))
    }

    /// Opens a connection with a watch of `k`. Returns `None` if the certificate is refused.
    async fn watch(&self, pair: &Pair) -> Option<(Client, Watching)> {
        let channel = channel(self.ports.client, connector(&self.authority, Some(pair))).await.ok()?;
        put(&channel, "other".to_owned()).await.ok()?;
        let client = Client::from(channel);
        let mut watch = Watching::open(&client);
        watch.created(on_key("k")).await;
        Some((client, watch))
    }
}

/// Checks that the watch of a connection still gets events.
async fn assert_open((client, watch): &mut (Client, Watching)) {
    put(&client.channel(), "k".to_owned()).await.expect("open");
    assert_eq!(watch.next().await.events.len(), 1);
}

async fn assert_closed((client, mut watch): (Client, Watching)) {
    // The watch may first get the events of the connections that stay open.
    while watch.next_or_end().await.expect("an error").is_ok() {}
    put(&client.channel(), "k".to_owned()).await.expect_err("refused");
}

#[tokio::test]
async fn a_revocation_and_the_removal_of_a_ca_close_only_the_connections_that_they_reject() {
    let mut site = Site::start().await;
    let revoked = site.watch(&site.issue(7)).await.unwrap();
    let of_other = site.watch(&site.other.issue("of the other CA")).await.unwrap();
    let mut spared = site.watch(&site.issue(8)).await.unwrap();
    site.authority.revoke(7);
    assert_closed(revoked).await;
    let line = site.daemon.line("closing a client connection whose certificate is no longer trusted").await;
    assert_eq!(line["common-name"], "client 7");
    replace(&site.bundle, pem(&[&site.authority]));
    assert_closed(of_other).await;
    assert_open(&mut spared).await;
}

#[tokio::test]
async fn expiry_and_unusable_files_close_nothing_and_hide_no_other_change() {
    let site = Site::start().await;
    // On a busy machine a short-lived certificate may expire before the handshake.
    let mut lifetimes = [2, 8, 32].into_iter();
    let mut expired = loop {
        let end = OffsetDateTime::now_utc() + Duration::seconds(lifetimes.next().unwrap());
        let pair = site.authority.issue_with("expiring", |params| params.not_after = end);
        if let Some(open) = site.watch(&pair).await {
            eventually("the expiry", async || OffsetDateTime::now_utc() > end + Duration::SECOND).await;
            break open;
        }
    };
    let revoked = site.watch(&site.issue(7)).await.unwrap();
    let of_other = site.watch(&site.other.issue("of the other CA")).await.unwrap();

    // Each closed connection shows that the member has verified all of them with the unusable file in place.
    replace(&site.bundle, "");
    site.authority.revoke(7);
    assert_closed(revoked).await;
    assert_open(&mut expired).await;
    fs::remove_file(&site.list).unwrap();
    replace(&site.bundle, pem(&[&site.authority]));
    assert_closed(of_other).await;
    assert_open(&mut expired).await;
}

#[tokio::test]
async fn over_http2_only_the_members_own_origin_is_served() {
    let site = Site::start().await;
    let stream = shake_hands(site.ports.client, &connector(&site.authority, Some(&site.issue(7)))).await;
    let (sender, connection) = h2::client::handshake(stream.unwrap()).await.unwrap();
    let _connection = tokio::task::JoinSet::from_iter([connection]);
    let own = format!("https://127.0.0.1:{}", site.ports.client);
    for (origin, fetch_site, status) in [
        (&*own, None, 200),
        ("https://forwarded.example", Some("same-origin"), 200),
        ("https://127.0.0.1:1", None, 403),
        ("https://news.example", Some("cross-site"), 403),
    ] {
        let mut request =
            http::Request::post(format!("{own}/v3/maintenance/status")).header("origin", origin);
        if let Some(fetch_site) = fetch_site {
            request = request.header("sec-fetch-site", fetch_site);
        }
        let mut sender = sender.clone().ready().await.unwrap();
        let (response, _) = sender.send_request(request.body(()).unwrap(), true).unwrap();
        assert_eq!(response.await.unwrap().status(), status, "{origin}");
    }
}
