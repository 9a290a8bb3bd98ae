//! Keys and certificates as the `openssl` command makes them, with `openssl s_client` as the client.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use kelson_launcher::{PATIENCE, skip};
use tempfile::TempDir;
use tokio::process::Command;

use crate::daemon::pki::use_https;
use crate::daemon::process::{Daemon, Ports, healthy, replace, run_owned};

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P384: &str = "ec -pkeyopt ec_paramgen_curve:P-384";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";

/// A directory in which `openssl` runs. It holds `NAME.crt`, `NAME.key` and the CA `NAME.ca` for each name.
struct Workshop(TempDir);

impl Workshop {
    fn new() -> Option<Self> {
        // On macOS the command is LibreSSL, which lacks Ed25519 and some of the options.
        let version = std::process::Command::new("openssl").arg("version").output();
        if !version.is_ok_and(|version| version.stdout.starts_with(b"OpenSSL")) {
            skip("the openssl command of OpenSSL");
            return None;
        }
        let workshop = Self(tempfile::tempdir().expect("a scratch directory"));
        fs::write(workshop.path().join("names"), "subjectAltName=IP:127.0.0.1").expect("writable");
        fs::write(workshop.path().join("request"), "GET /version HTTP/1.0\r\n\r\n").expect("writable");
        Some(workshop)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    async fn output(&self, arguments: &str) -> std::process::Output {
        let request = fs::File::open(self.path().join("request")).expect("readable");
        let mut command = Command::new("openssl");
        command.args(arguments.split_whitespace()).current_dir(self.path());
        command.stdin(Stdio::from(request)).kill_on_drop(true);
        let output = tokio::time::timeout(PATIENCE, command.output()).await;
        output.expect("openssl to end").expect("openssl to start")
    }

    async fn run(&self, arguments: &str) {
        let output = self.output(arguments).await;
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Makes a CA, and a certificate that it signs with the options `signing`.
    async fn issue(&self, name: &str, ca_key: &str, key: &str, signing: &str) {
        for arguments in [
            format!("req -x509 -newkey {ca_key} -nodes -keyout ca.key -out {name}.ca -subj /CN={name}-ca"),
            format!("req -newkey {key} -nodes -keyout {name}.key -out csr -subj /CN={name}"),
            format!(
                "x509 -req -in csr -CA {name}.ca -CAkey ca.key -set_serial 1 -extfile names -out {name}.crt {signing}"
            ),
        ] {
            self.run(&arguments).await;
        }
    }

    /// Copies the files of `name` with these extensions to those that the member uses.
    fn install(&self, name: &str, extensions: &[&str]) {
        for extension in extensions {
            let contents = fs::read(self.path().join(format!("{name}.{extension}"))).expect("readable");
            replace(&self.path().join(format!("member.{extension}")), contents);
        }
    }

    /// The flags of a member that uses the installed files for clients and for peers.
    fn flags(&self, ports: Ports) -> Vec<String> {
        let mut flags = ports.flags(&self.path().join(format!("data-{}", ports.peer)));
        use_https(&mut flags, "client-urls=");
        use_https(&mut flags, "peer-urls=");
        let member = self.path().join("member").display().to_string();
        for prefix in ["", "peer-"] {
            flags.extend([
                format!("--{prefix}cert-file={member}.crt"),
                format!("--{prefix}key-file={member}.key"),
                format!("--{prefix}trusted-ca-file={member}.ca"),
            ]);
        }
        flags
    }

    /// Whether a client with the certificate `name`, which trusts the CA of `server`, gets a response.
    async fn is_served(&self, port: u16, name: &str, server: &str, options: &str) -> bool {
        let arguments = format!(
            "s_client -quiet -connect 127.0.0.1:{port} -cert {name}.crt -key {name}.key -CAfile {server}.ca \
             -verify_return_error -cipher DEFAULT:@SECLEVEL=0 {options}"
        );
        String::from_utf8_lossy(&self.output(&arguments).await.stdout).contains("etcdserver")
    }
}

const ALL: &[&str] = &["crt", "key", "ca"];

#[tokio::test]
async fn sound_keys_and_signatures_serve_members_and_clients() {
    let Some(workshop) = Workshop::new() else { return };
    let pss = "-sha384 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";
    let kinds = [
        ("p521", P521, P521, "-sha256"),
        ("p521-sha512", P521, P256, "-sha512"),
        ("p384-sha512", P384, P384, "-sha512"),
        ("p256-sha512", P256, P256, "-sha512"),
        ("ed25519", "ed25519", "ed25519", ""),
        ("rsa-pss", "rsa:2048", "rsa:2048", pss),
    ];
    for (name, ca_key, key, signing) in kinds {
        workshop.issue(name, ca_key, key, signing).await;
    }
    // The format of the keys that etcd's --auto-tls leaves in a data directory.
    workshop.run("ec -in p521.key -out sec1.key").await;
    fs::rename(workshop.path().join("sec1.key"), workshop.path().join("p521.key")).unwrap();
    workshop.install("p521", ALL);
    let ports = Ports::free();
    let mut flags = workshop.flags(ports);
    flags.push(
        "--cipher-suites=TLS_AES_128_GCM_SHA256,TLS_AES_256_GCM_SHA384,TLS_CHACHA20_POLY1305_SHA256,\
         TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
            .to_owned(),
    );
    let mut daemon = Daemon::start(&flags, &[]);
    daemon.line("ready to serve client requests").await;
    for (name, ..) in kinds {
        workshop.install(name, ALL);
        for version in ["-tls1_2", "-tls1_3"] {
            assert!(workshop.is_served(ports.client, name, name, version).await, "{name} {version}");
        }
    }
    let unlisted = "-tls1_2 -cipher ECDHE-RSA-AES256-GCM-SHA384";
    assert!(!workshop.is_served(ports.client, "rsa-pss", "rsa-pss", unlisted).await);
}

#[tokio::test]
async fn weak_keys_and_signatures_are_refused_by_name() {
    let Some(workshop) = Workshop::new() else { return };
    workshop.issue("sound", P256, P256, "").await;
    workshop.install("sound", ALL);
    let ports = Ports::free();
    let mut daemon = Daemon::start(&workshop.flags(ports), &[]);
    daemon.line("ready to serve client requests").await;
    for (name, ca_key, key, signing, cause) in [
        ("short", P256, "rsa:1024", "", r#""CN=short" has an RSA key of 1024 bits"#),
        ("weak", "rsa:1024", P256, "", r#""CN=weak-ca" has an RSA key of 1024 bits"#),
        ("p224", "ec -pkeyopt ec_paramgen_curve:P-224", P256, "", r#""CN=p224-ca" has a key on the curve"#),
        ("sha224", P256, P256, "-sha224", r#""CN=sha224" is signed with"#),
    ] {
        workshop.issue(name, ca_key, key, signing).await;
        workshop.install(name, &["ca"]);
        assert!(!workshop.is_served(ports.client, name, "sound", "").await, "{name}");
        let line = daemon.line("rejected connection on client endpoint").await;
        assert!(line["error"].as_str().unwrap().contains(cause), "{line}");
    }

    workshop.run("pkey -in sound.key -aes128 -passout pass:secret -out locked.key").await;
    for (certificate, key, cause) in
        [("short", "short", "an RSA key of 1024 bits"), ("sound", "locked", "is encrypted")]
    {
        workshop.install(certificate, &["crt"]);
        workshop.install(key, &["key"]);
        let ended = run_owned(&workshop.flags(Ports::free()), &[]).await;
        assert!(ended.code == Some(1) && ended.stderr.contains(cause), "{}", ended.stderr);
    }
}

#[tokio::test]
async fn one_self_signed_certificate_is_ca_server_client_and_peer() {
    let Some(workshop) = Workshop::new() else { return };
    let names = "-subj /CN=etcd -addext subjectAltName=IP:127.0.0.1";
    workshop.run(&format!("req -x509 -newkey {P256} -nodes -keyout all.key -out all.crt {names}")).await;
    workshop.run("x509 -in all.crt -out all.ca").await;
    workshop.install("all", ALL);
    let [a, b] = [Ports::free(), Ports::free()];
    let cluster = format!("--initial-cluster=a=https://127.0.0.1:{},b=https://127.0.0.1:{}", a.peer, b.peer);
    let _members = [("a", a), ("b", b)].map(|(name, ports)| {
        let more = vec![format!("--name={name}"), cluster.clone()];
        Daemon::start(&[workshop.flags(ports), more].concat(), &[])
    });
    healthy(a.metrics).await;
    assert!(workshop.is_served(a.client, "all", "all", "").await);
}

/// OpenSSL before 3.2 makes a version 1 certificate if it is given no extensions. `chains.rs` has them
/// regardless.
#[tokio::test]
async fn a_certificate_without_extensions_serves_member_and_client() {
    let Some(workshop) = Workshop::new() else { return };
    workshop.issue("plain", P256, P256, "").await;
    workshop.run("x509 -req -in csr -CA plain.ca -CAkey ca.key -set_serial 2 -out plain.crt").await;
    workshop.install("plain", ALL);
    let ports = Ports::free();
    let mut daemon = Daemon::start(&workshop.flags(ports), &[]);
    daemon.line("ready to serve client requests").await;
    for version in ["-tls1_2", "-tls1_3"] {
        assert!(workshop.is_served(ports.client, "plain", "plain", version).await, "{version}");
    }
}
