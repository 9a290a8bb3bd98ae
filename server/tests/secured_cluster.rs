//! One cluster with mutual TLS, auth and encryption at rest, from its first write to a restore.
//!
//! This is the first tier's only test of those features together. It uses nothing but the `kelson` program.

use std::fs;
use std::path::Path;

use kelson_launcher::{Cluster, Member, command_in, eventually, outcome};
use serde_json::Value;

use crate::KELSON;

/// The flags of a member. Their files are those that `kelson init` writes for one machine, which all members
/// share.
const SECURED: &[&str] = &[
    "--cert-file=files/local/server.crt",
    "--key-file=files/local/server.key",
    "--trusted-ca-file=files/client-ca.crt",
    "--client-cert-auth",
    "--peer-cert-file=files/local/peer.crt",
    "--peer-key-file=files/local/peer.key",
    "--peer-trusted-ca-file=files/peer-ca.crt",
    "--peer-client-cert-auth",
    "--encryption-key-file=files/data.keys",
];

/// A part of every value. The values are too short to be compressed, so only encryption keeps it out of the
/// files.
const SECRET: &str = "Rt5+Yb8Lc3_hG6sD";

/// Three members, and an operator who works in their scratch directory.
struct Site(Cluster);

extends!(Site, 0: Cluster);

impl Site {
    /// Creates the certificates and the data key, and starts the members.
    async fn start() -> Self {
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let mut site = Self(Cluster::new(Path::new(KELSON), scratch, 3, SECURED));
        for member in &mut site.members {
            member.client_url = member.client_url.replace("http:", "https:");
            member.peer_url = member.peer_url.replace("http:", "https:");
        }
        Member::bootstrap(&mut site.members);
        site.as_root("init files local=127.0.0.1");
        site.as_root("certs client files app");
        site.start_members().await;
        site
    }

    /// Starts all members, and waits until each serves a linearizable read.
    async fn start_members(&mut self) {
        for member in &mut self.members {
            member.start(Path::new(KELSON), &[]);
        }
        for member in &self.members {
            let read = format!("get any --endpoints {}", member.client_url);
            eventually("a member to serve", async || self.attempt("root", &read).is_ok()).await;
        }
    }

    /// Runs `kelson` with the words of `line` and the certificate of `user`, against the members that run.
    fn attempt(&self, user: &str, line: &str) -> Result<String, String> {
        let running = self.members.iter().filter(|member| member.process().is_some());
        let endpoints = Vec::from_iter(running.map(|member| member.client_url.as_str()));
        let mut kelson = command_in(Path::new(KELSON), &self[0].scratch);
        kelson.env("ETCDCTL_ENDPOINTS", endpoints.join(","));
        kelson.env("ETCDCTL_COMMAND_TIMEOUT", "30s");
        kelson.env("ETCDCTL_DIAL_TIMEOUT", "30s");
        kelson.env("ETCDCTL_CACERT", "files/client-ca.crt");
        kelson.env("ETCDCTL_CERT", format!("files/{user}.crt"));
        kelson.env("ETCDCTL_KEY", format!("files/{user}.key"));
        outcome(kelson.args(line.split_whitespace()))
    }

    fn as_root(&self, line: &str) -> String {
        self.attempt("root", line).expect(line)
    }

    /// Writes the keys with these numbers as the user `app`. Returns what `kelson get` prints for them.
    async fn write(&self, numbers: std::ops::Range<u32>) -> String {
        let mut listing = String::new();
        for number in numbers {
            let (key, value) = (format!("/app/{number:02}"), format!("{SECRET}{number}"));
            let put = format!("put {key} {value}");
            eventually(&put, async || self.attempt("app", &put).is_ok()).await;
            listing.push_str(&format!("{key}\n{value}\n"));
        }
        listing
    }

    /// Returns the index of the member that reports itself as the leader. All members must run.
    async fn find_leader(&self) -> usize {
        eventually("a leader", async || {
            let printed = self.attempt("root", "endpoint status -w json").ok()?;
            let reports: Vec<Value> = serde_json::from_str(&printed).expect("JSON");
            let leads =
                |report: &&Value| report["Status"]["leader"] == report["Status"]["header"]["member_id"];
            let url = &reports.iter().find(leads)?["Endpoint"];
            self.members.iter().position(|member| *url == member.client_url)
        })
        .await
    }

    /// Checks that the user `app` reads exactly `listing` from every member, and may write nowhere else.
    fn assert_serves(&self, listing: &str) {
        for member in self.members.iter().filter(|member| member.process().is_some()) {
            let get = format!("get /app/ --prefix --endpoints {}", member.client_url);
            assert_eq!(self.attempt("app", &get).expect(&get), listing);
        }
        let refusal = self.attempt("app", "put /other value").expect_err("a refusal");
        assert!(refusal.contains("permission denied"), "{refusal}");
    }

    /// Checks that no file of any member has a value in plaintext. No member may run.
    fn assert_encrypted(&self) {
        let mut paths = Vec::from_iter(self.members.iter().map(|member| member.data_dir.clone()));
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                let entries = path.read_dir().expect("a readable directory");
                paths.extend(entries.map(|entry| entry.expect("an entry").path()));
            } else {
                assert!(!has_secret(&path), "{} is not encrypted", path.display());
            }
        }
    }
}

fn has_secret(file: &Path) -> bool {
    String::from_utf8_lossy(&fs::read(file).expect("a readable file")).contains(SECRET)
}

#[tokio::test]
async fn every_key_survives_the_leaders_death_and_a_restore() {
    let mut site = Site::start().await;
    for line in [
        "user add root --no-password",
        "user grant-role root root",
        "role add app",
        "role grant-permission app readwrite /app/ --prefix",
        "user add app --no-password",
        "user grant-role app app",
        "auth enable",
    ] {
        site.as_root(line);
    }
    let mut listing = site.write(0..10).await;

    let leader = site.find_leader().await;
    site.kill(leader);
    listing += &site.write(10..20).await;
    site.assert_serves(&listing);

    let survivor = &site[(leader + 1) % 3].client_url;
    site.as_root(&format!("snapshot save backup.db --endpoints {survivor}"));
    site.members.iter_mut().for_each(Member::kill);
    site.assert_encrypted();
    // A snapshot is in etcd's format, which has no encryption. So the search can find a value.
    assert!(has_secret(&site[0].scratch.join("backup.db")));

    for member in &site.members {
        member.wipe();
        let line = "backup.db --encryption-key-file=files/data.keys";
        member.restore_unchanged(Path::new(KELSON), line).unwrap();
    }
    site.start_members().await;
    site.assert_serves(&listing);
    site.members.iter_mut().for_each(Member::kill);
    site.assert_encrypted();
}
