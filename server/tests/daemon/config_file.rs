//! A member that starts from a configuration file.

use std::fs;

use kelson_launcher::eventually;
use tokio::net::TcpSocket;

use crate::daemon::process::{Daemon, Ports};

/// The file has the idle keys that etcd's sample leaves in most files, and what k3s adds.
#[tokio::test]
async fn a_file_written_for_etcd_starts_a_member_and_rotates_its_log() {
    let scratch = tempfile::tempdir().unwrap();
    let (directory, Ports { client, peer, .. }) = (scratch.path().display(), Ports::free());
    let text = format!(
        "---\nname:\t007\ndata-dir: {directory}/of-the-file\nwal-dir:\ncors:\nheartbeat-interval: 50\n\
         election-timeout: 250\nquota-backend-bytes: 8.589934592e+09\npre-vote: yes\n\
         listen-client-urls: http://127.0.0.1:{client}\nlisten-peer-urls: &peer http://127.0.0.1:{peer}\n\
         initial-advertise-peer-urls: *peer\ndiscovery:\ndiscovery-fallback: 'proxy'\nproxy: 'off'\n\
         client-transport-security: &tls\n  cert-file:\n  client-cert-auth: false\npeer-transport-security:\n  <<: *tls\n\
         socket-options:\n  reuse-address: true\n  reuse-port: true\nexperimental-initial-corrupt-check: true\n\
         experimental-watch-progress-notify-interval: 5000000000\nlog-outputs:\n- stderr\n- {directory}/member.log\n\
         enable-log-rotation: true\nlog-rotation-config-json: '{{\"maxsize\": 1, \"compress\": true}}'\n---\n"
    );
    fs::write(scratch.path().join("member.yml"), text).unwrap();
    fs::write(scratch.path().join("member.log"), "\n".repeat(1 << 20)).unwrap();
    // A predecessor that still holds the peer port.
    let predecessor = TcpSocket::new_v4().unwrap();
    predecessor.set_reuseport(true).unwrap();
    predecessor.bind(([127, 0, 0, 1], peer).into()).unwrap();
    let _predecessor = predecessor.listen(1).unwrap();

    let environment = [("ETCD_DATA_DIR", scratch.path().join("of-the-unit"))];
    let mut daemon = Daemon::start(&[format!("--config-file={directory}/member.yml")], &environment);
    let started = daemon.line("starting an etcd server").await;
    assert_eq!(started["name"], "007");
    assert_eq!(started["quota-backend-bytes"], 8_u64 << 30);
    let overridden = format!("data-dir: {directory}/of-the-file (configuration file)");
    assert!(daemon.seen.iter().any(|line| line["level"] == "warn" && line["setting"] == overridden));
    daemon.line("ready to serve client requests").await;
    assert!(scratch.path().join("of-the-unit/member").exists());

    eventually("one old log, compressed", async || {
        let names = fs::read_dir(scratch.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let old: Vec<_> = names.filter(|name| name.to_string_lossy().starts_with("member-")).collect();
        matches!(&old[..], [name] if name.to_string_lossy().ends_with(".log.gz"))
    })
    .await;
    eventually("the new log", async || {
        fs::read_to_string(scratch.path().join("member.log"))
            .is_ok_and(|log| log.starts_with('{') && log.contains("ready to serve client requests"))
    })
    .await;
    daemon.stop().await;
}

/// A member reports readiness only once it has joined, and a snapshot transfer that systemd kills starts
/// over.
#[test]
fn the_systemd_unit_does_not_limit_the_time_to_join() {
    let unit = include_str!("../../../deploy/systemd/kelson.service");
    let limits: Vec<_> = unit
        .lines()
        .filter(|line| line.starts_with("TimeoutStartSec=") || line.starts_with("TimeoutSec="))
        .collect();
    assert_eq!(limits, ["TimeoutStartSec=infinity"]);
}

#[test]
fn the_systemd_units_name_and_data_directory_yield_to_a_configuration_file() {
    let deployed = |name: &str| format!("{}/../deploy/systemd/{name}", env!("CARGO_MANIFEST_DIR"));
    let unit = std::fs::read_to_string(deployed("kelson.service")).unwrap();
    let settings = |arguments: &[String]| {
        let variables = unit.lines().filter_map(|line| line.strip_prefix("Environment=")?.split_once('='));
        let environment: Vec<_> =
            variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let config = kelson_shared::config::Config::load(arguments, &environment, || None).unwrap().0;
        format!("{} {}", config.name, config.data_dir.display())
    };
    assert_eq!(settings(&[]), "%m /var/lib/kelson");
    assert_eq!(settings(&[format!("--config-file={}", deployed("kelson.yaml"))]), "%m /var/lib/kelson");

    let packaged = [format!("--config-file={}", deployed("kelson.yaml"))];
    let (config, _) = kelson_shared::config::Config::load(&packaged, &[], || None).unwrap();
    assert!(config.membership.strict_bootstrap);

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "name: a\ndata-dir: /srv/a\n").unwrap();
    assert_eq!(settings(&[format!("--config-file={}", file.path().display())]), "a /srv/a");
}
