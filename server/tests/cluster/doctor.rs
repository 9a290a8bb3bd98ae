//! `docs/monitoring.md`: the member and the cause that `kelson doctor` names, with the errors of real
//! connections.

use kelson_launcher::membership::unused_url;
use kelson_launcher::{Member, command, eventually};
use kelson_proto::etcdserverpb::downgrade_request::DowngradeAction::{Cancel, Enable};
use serde_json::Value;

use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

/// What a busy or nearly full machine adds.
const OF_THE_MACHINE: [&str; 4] = ["slow_disk", "stalled_disk", "full_disk", "elections"];

/// Returns the findings through member 0 that have `severity`.
fn findings(cluster: &Members, severity: &str) -> Vec<Value> {
    let mut doctor = command(kelson());
    doctor.args(["doctor", "-w", "json", "--endpoints", cluster.endpoint(0)]);
    let output = doctor.output().expect("the binary starts");
    let diagnosis: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let mut findings = diagnosis["findings"].as_array().expect("a list").clone();
    findings.retain(|found| {
        found["severity"] == severity && OF_THE_MACHINE.iter().all(|it| found["check"] != *it)
    });
    findings
}

/// Waits until the only fault is of `check`, names `member`, and has `words`.
async fn only_fault(cluster: &Members, check: &str, member: Option<u64>, words: &str) {
    let (member, last) = (member.map(|id| format!("{id:x}")), std::cell::Cell::new(Vec::new()));
    eventually(words, async || {
        let faults = findings(cluster, "fault");
        if last.replace(faults.clone()) != faults {
            println!("{faults:?}");
        }
        matches!(&faults[..], [fault] if fault["check"] == check
            && fault["member_id"].as_str() == member.as_deref()
            && fault["text"].as_str().is_some_and(|text| text.contains(words)))
    })
    .await;
}

/// Returns a new key with a self-signed certificate for 127.0.0.1.
fn self_signed() -> rcgen::CertifiedKey<rcgen::KeyPair> {
    let signing_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness");
    let parameters = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a valid name");
    let cert = parameters.self_signed(&signing_key).expect("valid parameters");
    rcgen::CertifiedKey { cert, signing_key }
}

/// Gives `member` a self-signed peer certificate, which is also its only CA. Members share one of the same
/// `name`.
fn certify(cluster: &mut Members, member: usize, name: &str) {
    let [certificate, key] =
        ["crt", "key"].map(|kind| cluster[member].scratch.join(format!("{name}.{kind}")));
    if !key.exists() {
        let made = self_signed();
        std::fs::write(&certificate, made.cert.pem()).expect("scratch space is writable");
        std::fs::write(&key, made.signing_key.serialize_pem()).expect("scratch space is writable");
    }
    for (flag, file) in [("cert", &certificate), ("trusted-ca", &certificate), ("key", &key)] {
        cluster.set_flag(member, &format!("peer-{flag}-file"), &file.display().to_string());
    }
}

#[tokio::test]
async fn a_member_with_a_certificate_of_another_ca_or_without_tls_is_the_only_one_named() {
    let mut cluster = Members::prepared(&kelson(), &[]);
    for member in 0..MEMBERS {
        cluster[member].peer_url = cluster[member].peer_url.replace("http:", "https:");
        certify(&mut cluster, member, "good");
    }
    Member::bootstrap(&mut cluster.members);
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    let id = Some(cluster.client(2).member_id().await);

    cluster.kill(2);
    only_fault(&cluster, "unreachable", id, "is unreachable: the connection is refused").await;
    certify(&mut cluster, 2, "other");
    cluster.spawn(2);
    only_fault(&cluster, "unreachable", id, "is cut off from m0, m1: a TLS certificate is rejected").await;

    cluster.kill(2);
    certify(&mut cluster, 2, "good");
    let plain = cluster[2].peer_url.replace("https:", "http:");
    cluster.set_flag(2, "listen-peer-urls", &plain);
    cluster.spawn(2);
    only_fault(&cluster, "one_way_link", id, "cannot be dialed by m0, m1").await;
}

#[tokio::test]
async fn a_wrong_port_another_cluster_and_a_name_that_does_not_resolve_are_told_apart() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let id = cluster.client(2).member_id().await;
    cluster.kill(2);
    cluster.set_flag(2, "listen-peer-urls", &unused_url());
    cluster.spawn(2);
    let words = "runs, but cannot be dialed by m0, m1: the connection is refused";
    only_fault(&cluster, "one_way_link", Some(id), words).await;

    cluster.kill(2);
    let mut foreign = Member::new(&cluster[2].scratch, "foreign", &["--initial-cluster-token=foreign"]);
    foreign.peer_url = cluster[2].peer_url.clone();
    Member::bootstrap(std::slice::from_mut(&mut foreign));
    foreign.start(&kelson(), &[]);
    only_fault(&cluster, "unreachable", Some(id), "leads to another cluster").await;

    // A label above 63 bytes fails without a query.
    let url = format!("http://{}.invalid:2380", "x".repeat(64));
    let client = cluster.client(0);
    eventually("the update", async || client.update_member(id, &[&url]).await.ok()).await;
    only_fault(&cluster, "unreachable", Some(id), "a DNS name does not resolve").await;
}

#[tokio::test]
async fn a_member_that_was_forced_apart_from_a_running_quorum_is_a_split() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    cluster.client(2).put("k", "v").await;
    // A member is not forced while it reaches a quorum.
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    // Its peers cannot reach it there, and so never learn that it has removed them.
    cluster[2].peer_url = unused_url();
    cluster[2].initial_cluster.clear();
    cluster.set_flag(2, "force-new-cluster", "true");
    cluster.spawn(2);
    cluster.wait_until_healthy().await;
    cluster.spawn(0);
    cluster.spawn(1);
    only_fault(&cluster, "split", None, "both parts take writes").await;
}

#[tokio::test]
async fn a_downgrade_and_settings_that_differ_or_are_unsafe_are_advice() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let advises = async |cluster: &Members, expected: &[&str]| {
        eventually(&format!("the advice {expected:?}"), async || {
            let mut advice = findings(cluster, "advice");
            advice.retain(|found| {
                ["downgrade", "unsafe_no_fsync", "quotas"].iter().any(|it| found["check"] == *it)
            });
            advice.iter().map(|found| &found["check"]).eq(expected)
        })
        .await;
    };
    advises(&cluster, &[]).await;
    let client = cluster.client(0);
    eventually("the downgrade", async || client.downgrade(Enable, "3.6").await.ok()).await;
    advises(&cluster, &["downgrade"]).await;
    client.downgrade(Cancel, "").await.unwrap();

    cluster.kill(2);
    cluster.set_flag(2, "unsafe-no-fsync", "true");
    cluster.set_flag(2, "quota-backend-bytes", "1000000000");
    cluster.spawn(2);
    advises(&cluster, &["unsafe_no_fsync", "quotas"]).await;
}

/// Starts a cluster whose members have certificate files of their own, from one CA. Returns it with that CA.
async fn start_with_peer_tls() -> (Members, rcgen::CertifiedIssuer<'static, rcgen::KeyPair>) {
    let mut parameters = rcgen::CertificateParams::default();
    parameters.distinguished_name.push(rcgen::DnType::CommonName, "ca");
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness");
    let ca = rcgen::CertifiedIssuer::self_signed(parameters, key).expect("valid parameters");
    let mut cluster = Members::prepared(&kelson(), &[]);
    for member in 0..MEMBERS {
        cluster[member].peer_url = cluster[member].peer_url.replace("http:", "https:");
        std::fs::write(peer_file(&cluster[member], "trusted-ca"), ca.pem())
            .expect("scratch space is writable");
        renew(&cluster[member], &ca, "127.0.0.1", &[]);
        for kind in ["cert", "key", "trusted-ca"] {
            let file = peer_file(&cluster[member], kind).display().to_string();
            cluster.set_flag(member, &format!("peer-{kind}-file"), &file);
        }
    }
    Member::bootstrap(&mut cluster.members);
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    (cluster, ca)
}

fn peer_file(member: &Member, kind: &str) -> std::path::PathBuf {
    member.scratch.join(format!("{}.{kind}", member.name))
}

/// Gives `member` a new certificate for `address`. Without `usages`, it is valid for any.
fn renew(
    member: &Member,
    ca: &rcgen::Issuer<'_, rcgen::KeyPair>,
    address: &str,
    usages: &[rcgen::ExtendedKeyUsagePurpose],
) {
    let mut parameters = rcgen::CertificateParams::new([address.to_owned()]).expect("a valid name");
    parameters.extended_key_usages = usages.to_vec();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness");
    let certificate = parameters.signed_by(&key, ca).expect("valid parameters");
    std::fs::write(peer_file(member, "cert"), certificate.pem()).expect("scratch space is writable");
    std::fs::write(peer_file(member, "key"), key.serialize_pem()).expect("scratch space is writable");
}

async fn no_fault(cluster: &Members) {
    eventually("no fault", async || findings(cluster, "fault").is_empty()).await;
}

/// Waits until every member has checked its certificates against the member list, which it does every 5 s.
async fn wait_for_a_check_of_the_certificates() {
    tokio::time::sleep(std::time::Duration::from_secs(6)).await;
}

#[tokio::test]
async fn a_renewal_that_would_break_the_next_restart_is_named_until_it_is_corrected() {
    let (cluster, ca) = start_with_peer_tls().await;
    let id = Some(cluster.client(2).member_id().await);
    wait_for_a_check_of_the_certificates().await;

    renew(&cluster[2], &ca, "127.0.0.77", &[]);
    only_fault(&cluster, "refused_certificate", id, "valid for 127.0.0.77, not 127.0.0.1").await;
    cluster[2].logs("peers will refuse this certificate").await;
    renew(&cluster[2], &ca, "127.0.0.1", &[rcgen::ExtendedKeyUsagePurpose::ServerAuth]);
    only_fault(&cluster, "refused_certificate", id, "InvalidPurpose").await;
    renew(&cluster[2], &ca, "127.0.0.1", &[]);
    no_fault(&cluster).await;

    let other_key = peer_file(&cluster[1], "key");
    std::fs::copy(other_key, peer_file(&cluster[2], "key")).expect("scratch space is writable");
    only_fault(&cluster, "unloadable_certificate", id, "private key does not match").await;
    renew(&cluster[2], &ca, "127.0.0.1", &[]);
    no_fault(&cluster).await;
}

#[tokio::test]
async fn a_certificate_from_a_ca_that_only_its_own_member_trusts_is_found_by_test_dials() {
    let (cluster, ca) = start_with_peer_tls().await;
    let id = Some(cluster.client(2).member_id().await);
    no_fault(&cluster).await;
    let made = self_signed();
    for (kind, content) in [
        ("trusted-ca", ca.pem() + &made.cert.pem()),
        ("cert", made.cert.pem()),
        ("key", made.signing_key.serialize_pem()),
    ] {
        std::fs::write(peer_file(&cluster[2], kind), content).expect("scratch space is writable");
    }
    only_fault(&cluster, "new_connections", id, "a TLS certificate is rejected").await;
}

#[tokio::test]
async fn a_member_that_has_left_its_peer_url_is_named_until_the_list_is_updated() {
    let mut cluster = Members::start_light(&kelson(), &[]).await;
    let (id, listed) = (cluster.client(2).member_id().await, cluster[2].peer_url.clone());
    cluster.kill(2);
    cluster[2].peer_url = unused_url();
    cluster.spawn(2);
    only_fault(&cluster, "peer_url", Some(id), &format!("the member list has {listed}")).await;

    let (client, url) = (cluster.client(0), cluster[2].peer_url.clone());
    eventually("the update", async || client.update_member(id, &[&url]).await.ok()).await;
    no_fault(&cluster).await;

    // The flag only matters at the first start, so another value is harmless while the listed URL works.
    cluster.kill(2);
    cluster[2].peer_url = unused_url();
    cluster.set_flag(2, "listen-peer-urls", &url);
    cluster.spawn(2);
    cluster.wait_until_healthy().await;
    no_fault(&cluster).await;
}

#[tokio::test]
async fn two_processes_with_one_member_id_are_a_fault_and_two_urls_of_one_member_are_not() {
    let mut cluster = Members::prepared(&kelson(), &[]);
    // The ids follow from the advertised peer URL, whose default is the same on every machine.
    let peer_url = cluster[0].peer_url.clone();
    for member in 0..2 {
        cluster[member].initial_cluster = format!("{}={peer_url}", cluster[member].name);
        cluster.set_flag(member, "initial-advertise-peer-urls", &peer_url);
        cluster.spawn(member);
    }
    cluster.wait_until_healthy().await;
    let alias = cluster.endpoint(0).replace("127.0.0.1", "localhost");
    for (second, is_split) in [(cluster.endpoint(1), true), (alias.as_str(), false)] {
        let endpoints = format!("--endpoints={},{second}", cluster.endpoint(0));
        let output = command(kelson()).args(["doctor", &endpoints]).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_eq!(printed.contains("the same member id"), is_split, "{printed}");
    }
}
