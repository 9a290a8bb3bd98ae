//! A client's certificate near its end and after it: the doctor's advice, the gauge, the log, and the error
//! of `kelson`.

use kelson_launcher::eventually;
use kelson_launcher::http::{get, metric};
use rcgen::CertificateParams;
use tempfile::TempDir;
use time::{Duration, OffsetDateTime};
use tonic::transport::Channel;

use crate::daemon::process::{Daemon, Ended, Ports, run};
use crate::daemon::secure::{Authority, Pair, channel, connector, put, secured};

const GAUGE: &str = "kelson_tls_client_certificate_expiry_timestamp_seconds";

/// A member under mutual TLS, with a CA that is not Kelson's.
struct Site {
    daemon: Daemon,
    ports: Ports,
    authority: Authority,
    operator: Pair,
    _scratch: TempDir,
}

/// Returns the change that makes a certificate valid between these days, counted from today. It ends half a
/// day early, so that the number of whole days that it has left does not depend on how long the test takes.
fn valid(from: i64, to: i64) -> impl FnOnce(&mut CertificateParams) {
    let now = OffsetDateTime::now_utc();
    move |params| {
        params.not_before = now + Duration::days(from);
        params.not_after = now + Duration::days(to) - Duration::hours(12);
    }
}

impl Site {
    async fn start() -> Self {
        let (scratch, ports) = (tempfile::tempdir().expect("a scratch directory"), Ports::free());
        let authority = Authority::new(scratch.path(), "ca");
        let mut daemon = Daemon::start(&secured(ports, &scratch.path().join("data"), &authority), &[]);
        daemon.line("serving client traffic securely").await;
        Self { daemon, ports, operator: authority.issue("operator"), authority, _scratch: scratch }
    }

    async fn connect(&self, pair: &Pair) -> Channel {
        let channel = channel(self.ports.client, connector(&self.authority, Some(pair))).await;
        let channel = channel.expect("a connection");
        put(&channel, "key".to_owned()).await.expect("a put");
        channel
    }

    async fn kelson(&self, command: &[&str], pair: &Pair) -> Ended {
        let flags = [
            format!("--endpoints=https://127.0.0.1:{}", self.ports.client),
            format!("--cacert={}", self.authority.certificate.display()),
            format!("--cert={}", pair.certificate.display()),
            format!("--key={}", pair.key.display()),
            "--command-timeout=30s".to_owned(),
        ];
        run(&[command, &flags.each_ref().map(String::as_str)].concat(), &[]).await
    }

    /// Returns the doctor's lines about the certificates of clients.
    async fn advice(&self) -> Vec<String> {
        let doctor = self.kelson(&["doctor"], &self.operator).await;
        assert!(doctor.stdout.contains("Checked "), "{}", doctor.stderr);
        let lines = doctor.stdout.lines().filter(|line| line.contains("certificate of client"));
        lines.map(str::to_owned).collect()
    }
}

#[tokio::test]
async fn a_certificate_near_its_end_is_named_until_its_client_reconnects_with_another() {
    let site = Site::start().await;
    let old = site.authority.issue_with("kube-apiserver-etcd-client", valid(-345, 20));
    let connections = [site.connect(&old).await, site.connect(&old).await];
    let _renewed_by_a_program = site.connect(&site.authority.issue_with("pod", valid(-80, 10))).await;
    let _far_from_its_end = site.connect(&site.authority.issue_with("new", valid(-1, 365))).await;

    let advice = site.advice().await;
    let start = "advice  The certificate of client \"kube-apiserver-etcd-client\" at 127.0.0.1 expires in 19 days (connected to ";
    assert!(advice.len() == 1 && advice[0].starts_with(start), "{advice:?}");
    let days_left = async || {
        let expiry = metric(site.ports.metrics, GAUGE).await.cast_signed();
        (expiry - OffsetDateTime::now_utc().unix_timestamp()) / 86_400
    };
    assert_eq!(days_left().await, 19);
    assert!(!get(site.ports.metrics, "/metrics").await.1.contains("kube-apiserver"));

    // A nightly job counts although it has left.
    drop(connections);
    eventually("the end of the connections", async || {
        site.advice().await.concat().ends_with("(connected within the last day).")
    })
    .await;

    let renewed = site.authority.issue_with("kube-apiserver-etcd-client", valid(-1, 400));
    let _connection = site.connect(&renewed).await;
    assert_eq!(site.advice().await, [""; 0]);
    assert_eq!(days_left().await, 364);
    site.daemon.stop().await;
}

#[tokio::test]
async fn a_certificate_outside_its_dates_is_named_by_the_log_and_by_the_command() {
    let mut site = Site::start().await;
    let in_year = |year| {
        move |params: &mut CertificateParams| {
            params.not_before = rcgen::date_time_ymd(year, 1, 1);
            params.not_after = rcgen::date_time_ymd(year, 12, 31);
        }
    };
    for (name, year, logged_name, logged, printed) in [
        ("old\x1b", 2020, r"old\x1b", "until 2020-12-31 00:00:00 UTC", "expired on 2020-12-31"),
        ("early", 2200, "early", "from 2200-01-01 00:00:00 UTC", "is not valid before 2200-01-01"),
    ] {
        let pair = site.authority.issue_with(name, in_year(year));
        let ended = site.kelson(&["get", "key"], &pair).await;
        assert!(ended.code == Some(1) && ended.stderr.contains(printed), "{}", ended.stderr);
        assert!(!ended.stderr.contains('\x1b'));
        // The command may have tried more than once.
        let line = loop {
            let line = site.daemon.line("rejected connection on client endpoint").await;
            if line["common-name"] == logged_name {
                break line;
            }
        };
        assert!(line["error"].as_str().unwrap().contains(logged), "{line}");
    }
    assert_eq!(site.kelson(&["get", "key"], &site.operator).await.stderr, "");

    site.authority.issue_with("server", in_year(2020));
    let error = site.kelson(&["get", "key"], &site.operator).await.stderr;
    assert!(error.contains("certificate expired: it was valid until 2020-12-31"), "{error}");
    site.daemon.stop().await;
}
