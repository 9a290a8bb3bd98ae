//! Members whose peers have host names. They run in network and mount namespaces of their own, with their own
//! `/etc/hosts` and name server, so no lookup leaves the test.

use std::fs;
use std::process::Stdio;

use kelson_launcher::{eventually, skip};
use rcgen::SanType;
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use crate::KELSON;
use crate::daemon::pki::{Certificate, sound, tls_flags};
use crate::daemon::process::{Daemon, Ports};

const READY: &str = "ready to serve client requests";

/// A host with the addresses 127.0.0.0/8 and 10.0.0.0/24, all on its loopback interface.
struct Host {
    /// Keeps the namespaces until its standard input is closed.
    holder: Child,
    scratch: TempDir,
}

/// Anyone but root needs a user namespace to make the others.
fn is_root() -> bool {
    // SAFETY: the call has no arguments and cannot fail.
    unsafe { libc::geteuid() == 0 }
}

impl Host {
    async fn new(hosts: &str) -> Option<Self> {
        let scratch = tempfile::tempdir().expect("a scratch directory");
        fs::write(scratch.path().join("hosts"), hosts).expect("writable");
        fs::write(scratch.path().join("resolv.conf"), "nameserver 127.0.0.1\nsearch test\n")
            .expect("writable");
        let script = "mount --bind hosts /etc/hosts && mount --bind resolv.conf /etc/resolv.conf && ip link set lo up && ip address add 10.0.0.1/24 dev lo \
                      && nsenter --version > /dev/null && echo && exec cat";
        let mut command = Command::new("unshare");
        command.args([if is_root() { "-nm" } else { "-rnm" }, "sh", "-c", script]);
        command.current_dir(scratch.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        if let Ok(mut holder) = command.kill_on_drop(true).spawn()
            && holder.stdout.as_mut().expect("piped").read_u8().await.is_ok()
        {
            return Some(Self { holder, scratch });
        }
        skip("unshare, nsenter, ip and the right to make namespaces");
        None
    }

    /// Writes in place, because the mount holds the file and not its name.
    fn add_hosts(&self, lines: &str) {
        let file = fs::OpenOptions::new().append(true).open(self.scratch.path().join("hosts"));
        std::io::Write::write_all(&mut file.expect("writable"), lines.as_bytes()).expect("writable");
    }

    /// Returns a command that runs `program` on this host.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", self.holder.id().expect("running")));
        if !is_root() {
            command.args(["--user", "--preserve-credentials"]);
        }
        command.args(["--net", "--mount", program]);
        command
    }

    /// Starts member `m<number>`, whose peer port is 238<number>.
    fn start(&self, number: u16, more: &[String]) -> Daemon {
        let ports = Ports { client: 2370 + number, peer: 2380 + number, metrics: 2390 + number };
        let mut command = self.command(KELSON);
        command.args(ports.flags(&self.scratch.path().join(format!("m{number}"))));
        command.arg(format!("--name=m{number}")).args(more);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD_")) {
            command.env_remove(name);
        }
        command.kill_on_drop(true).stdin(Stdio::null());
        Daemon::spawn(command)
    }

    /// Starts two members under mutual TLS at these hosts, each with a certificate for one name, and waits
    /// until they have formed a cluster.
    async fn form_cluster(&self, hosts: [&str; 2], names: [SanType; 2], more: &[&str]) {
        let root = Certificate::root("root", sound);
        let url = |number: u16| format!("https://{}:238{number}", hosts[usize::from(number)]);
        let mut members = Vec::new();
        for (number, name) in (0..).zip(names) {
            let directory = self.scratch.path().join(format!("tls{number}"));
            fs::create_dir(&directory).expect("writable");
            let own = root.leaf(|params| params.subject_alt_names = vec![name]);
            let mut flags = tls_flags(&directory, "peer-", &own, std::slice::from_ref(&root));
            flags.extend([
                format!("--listen-peer-urls=https://0.0.0.0:238{number}"),
                format!("--initial-advertise-peer-urls={}", url(number)),
                format!("--initial-cluster=m0={},m1={}", url(0), url(1)),
            ]);
            flags.extend(more.iter().map(|flag| (*flag).to_owned()));
            members.push(self.start(number, &flags));
        }
        for member in &mut members {
            member.line(READY).await;
        }
    }
}

#[tokio::test]
async fn a_founding_member_waits_for_its_own_name() {
    let Some(host) = Host::new("127.0.0.1 pod\n").await else {
        return;
    };
    let flags = [
        "--initial-advertise-peer-urls=http://pod:2380",
        "--initial-cluster=m0=http://pod.service.test:2380",
    ];
    let mut member = host.start(0, &flags.map(str::to_owned));
    let line = member.line("failed to resolve URL Host").await;
    assert_eq!(line["url"], "http://pod.service.test:2380");
    // The service's name has an address more than the pod's.
    host.add_hosts("127.0.0.1 pod.service.test\n::1 pod.service.test\n");
    member.line(READY).await;
}

#[tokio::test]
async fn a_joiner_waits_for_the_name_under_which_the_cluster_knows_it() {
    let Some(host) = Host::new("127.0.0.1 pod\n").await else {
        return;
    };
    let cluster = |own: &str| format!("--initial-cluster=m0=http://127.0.0.1:2380,m1=http://{own}:2381");
    let mut founder = host.start(0, &[cluster("pod.service.test")]);
    founder.line("starting local member").await;
    let mut joiner = host.start(1, &[cluster("pod"), "--initial-cluster-state=existing".to_owned()]);
    loop {
        let line = joiner.line("waiting to join the cluster").await;
        if line["reason"].as_str().unwrap().contains("failed to resolve") {
            break;
        }
    }
    host.add_hosts("127.0.0.1 pod.service.test\n");
    joiner.line(READY).await;
}

#[tokio::test]
async fn a_wildcard_certificate_matches_any_reverse_name_of_the_peer() {
    let hosts = "127.0.0.1 127-0-0-1.clients.test\n127.0.0.1 m0.peers.test\n127.0.0.1 m1.peers.test\n";
    let Some(host) = Host::new(hosts).await else {
        return;
    };
    let names = [(); 2].map(|()| SanType::DnsName("*.peers.test".try_into().unwrap()));
    host.form_cluster(["m0.peers.test", "m1.peers.test"], names, &[]).await;
}

/// Without the gate, a connection to a local address comes from an address that the certificates do not name.
#[tokio::test]
async fn set_member_local_addr_dials_from_the_advertised_address() {
    let Some(host) = Host::new("").await else { return };
    let names = [2, 3].map(|last| SanType::IpAddress([10, 0, 0, last].into()));
    let gate = "--feature-gates=SetMemberLocalAddr=true";
    host.form_cluster(["10.0.0.2", "10.0.0.3"], names, &[gate]).await;
}

#[tokio::test]
async fn members_find_each_other_in_the_srv_records_of_a_real_name_server() {
    if Command::new("dnsmasq").arg("--version").output().await.is_err() {
        return skip("dnsmasq");
    }
    let Some(host) = Host::new("127.0.0.1 localhost\n").await else {
        return;
    };
    let root = Certificate::root("root", sound);
    let own = root
        .leaf(|params| params.subject_alt_names = vec![SanType::DnsName("*.etcd.test".try_into().unwrap())]);
    let tls = tls_flags(host.scratch.path(), "peer-", &own, &[root]);
    let start = |number: u16, scheme: &str| {
        let flags = [
            format!("--listen-peer-urls={scheme}://10.0.0.1{number}:238{number}"),
            // A member is recognized by its address.
            format!("--initial-advertise-peer-urls={scheme}://10.0.0.1{number}:238{number}"),
            "--peer-skip-client-san-verification".to_owned(),
            "--initial-cluster=".to_owned(),
            // The search list completes the domain.
            "--discovery-srv=etcd".to_owned(),
            "--discovery-srv-name=blue".to_owned(),
        ];
        host.start(number, &[&flags[..], &tls].concat())
    };
    let mut early = start(0, "https");
    early.line("failed to resolve during SRV discovery").await;

    let mut dnsmasq = host.command("dnsmasq");
    dnsmasq.args([
        "--no-daemon",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--no-hosts",
        "--local=/test/",
        "--srv-host=_etcd-client-blue._tcp.etcd.test,localhost,2371",
    ]);
    // Member 2 has no address yet, and counts nevertheless.
    for (number, service) in
        [(0, "server-ssl-blue"), (1, "server-blue"), (2, "server-blue"), (3, "server-green")]
    {
        dnsmasq.arg(format!("--srv-host=_etcd-{service}._tcp.etcd.test,m{number}.etcd.test,238{number}"));
        dnsmasq.args((number != 2).then(|| format!("--host-record=m{number}.etcd.test,10.0.0.1{number}")));
    }
    let _server = dnsmasq.stderr(Stdio::null()).kill_on_drop(true).spawn().expect("a name server");
    let mut second = start(1, "http");
    let found = early.line("discovery joined cluster successfully").await;
    let found = found["cluster"].as_str().expect("a list");
    assert!(found.starts_with("m0=https://m0.etcd.test:2380,") && found.split(',').count() == 3, "{found}");
    early.line(READY).await;
    second.line(READY).await;
    for (more, succeeds) in [("--insecure-discovery=true", true), ("--insecure-discovery=false", false)] {
        let mut status = host.command(KELSON);
        status.args(["status", "-d", "etcd.test", "--discovery-srv-name=blue", more]);
        assert_eq!(status.output().await.unwrap().status.success(), succeeds);
    }
    let stranger = start(3, "http").line("failed to resolve during SRV discovery").await;
    assert!(
        stranger["error"]
            .as_str()
            .expect("a text")
            .starts_with("cannot find local etcd member \"m3\" in SRV records")
    );
    host.add_hosts("10.0.0.12 m2.etcd.test\n");
    start(2, "http").line(READY).await;
}

#[tokio::test]
async fn members_dial_and_listen_on_link_local_addresses() {
    let Some(host) = Host::new("").await else { return };
    for address in ["fe80::1/64", "fe80::2/64"] {
        let added = host.command("ip").args(["address", "add", address, "dev", "lo", "nodad"]).status().await;
        if !added.unwrap().success() {
            return skip("IPv6");
        }
    }
    // A zone is the name or the index of an interface.
    let names = ["fe80::1", "fe80::2"].map(|address| SanType::IpAddress(address.parse().unwrap()));
    // On one host, a connection comes from the address that it goes to.
    let flags = ["--peer-skip-client-san-verification"];
    host.form_cluster(["[fe80::1%25lo]", "[fe80::2%251]"], names, &flags).await;

    let flags = ["--listen-peer-urls=https://[fe80::1%25lo]:2382", "--peer-auto-tls"];
    host.start(2, &flags.map(String::from)).line(READY).await;
}

const BY_SOURCE: &str =
    "reached remote peer at the address from which it has connected, because its URL failed or was slow";

/// Two members with the same peer port, like pods. The hosts file stands for a DNS cache, which keeps the
/// first address of `m1.test`.
struct Pods {
    host: Host,
    /// The authority of the members' certificates, if they use TLS.
    root: Option<Certificate>,
}

impl Pods {
    /// Forms the cluster, and stops m1. Returns m0.
    async fn without_m1(root: Option<Certificate>) -> Option<(Self, Daemon)> {
        let host = Host::new("10.0.0.10 m0.test\n10.0.0.11 m1.test\n").await?;
        let pods = Self { host, root };
        let (mut m0, mut m1) = (pods.start(0, "10.0.0.10", "m0.test"), pods.start(1, "10.0.0.11", "m1.test"));
        m0.line(READY).await;
        m1.line(READY).await;
        m1.stop().await;
        Some((pods, m0))
    }

    /// Starts a member that listens at `address`, and has a certificate for `name`.
    fn start(&self, number: u16, address: &str, name: &str) -> Daemon {
        let scheme = if self.root.is_some() { "https" } else { "http" };
        let url = |host: &str| format!("{scheme}://{host}:2380");
        let mut flags = vec![
            format!("--listen-peer-urls={}", url(address)),
            format!("--initial-advertise-peer-urls={}", url(&format!("m{number}.test"))),
            format!("--initial-cluster=m0={},m1={}", url("m0.test"), url("m1.test")),
            "--peer-skip-client-san-verification".to_owned(),
            // A URL counts as slow after half of this time.
            "--election-timeout=2000".to_owned(),
        ];
        if let Some(root) = &self.root {
            let directory = self.host.scratch.path().join(format!("tls{number}"));
            fs::create_dir_all(&directory).expect("writable");
            let name = SanType::DnsName(name.try_into().expect("a name"));
            let own = root.leaf(|params| params.subject_alt_names = vec![name]);
            flags.extend(tls_flags(&directory, "peer-", &own, std::slice::from_ref(root)));
        }
        self.host.start(number, &flags)
    }

    /// Makes new connections to m0 come from `address`.
    async fn dial_m0_from(&self, address: &str) {
        let script = format!(
            "ip address replace {address}/32 dev lo && ip route replace local 10.0.0.10 dev lo table local src {address}"
        );
        let status = self.host.command("sh").args(["-c", &script]).status().await;
        assert!(status.expect("a shell").success());
    }

    /// Whether a put through m0, which needs both members, succeeds within `timeout`.
    async fn takes_writes(&self, timeout: &str) -> bool {
        let mut put = self.host.command(KELSON);
        put.args(["put", "k", "v", "--endpoints=127.0.0.1:2370", "--command-timeout", timeout]);
        put.output().await.expect("to run").status.success()
    }
}

#[tokio::test]
async fn a_member_at_a_new_address_is_reached_although_its_name_is_outdated() {
    for root in [None, Some(Certificate::root("root", sound))] {
        let Some((pods, mut m0)) = Pods::without_m1(root).await else {
            return;
        };
        // The second move shows that the first new address is not kept.
        for address in ["10.0.0.21", "10.0.0.31"] {
            pods.dial_m0_from(address).await;
            let m1 = pods.start(1, address, "m1.test");
            while m0.line(BY_SOURCE).await["address"] != address {}
            eventually("a write", async || pods.takes_writes("5s").await).await;
            m1.stop().await;
        }
    }
}

#[tokio::test]
async fn a_source_address_needs_the_certificate_of_the_peers_name() {
    let Some((pods, m0)) = Pods::without_m1(Some(Certificate::root("root", sound))).await else {
        return;
    };
    pods.dial_m0_from("10.0.0.21").await;
    let mut m1 = pods.start(1, "10.0.0.21", "other.test");
    m1.line("rejected connection on peer endpoint").await;
    assert!(!pods.takes_writes("2s").await);
    assert!(m0.stop().await.iter().all(|line| line["msg"] != BY_SOURCE || line["address"] != "10.0.0.21"));
}

/// Behind a sidecar proxy, every connection seems to come from the member's own address.
#[tokio::test]
async fn a_source_address_that_leads_to_another_member_changes_nothing() {
    let Some((pods, m0)) = Pods::without_m1(None).await else {
        return;
    };
    pods.dial_m0_from("10.0.0.10").await;
    let mut m1 = pods.start(1, "10.0.0.21", "m1.test");
    m1.line("established TCP streaming connection with remote peer").await;
    assert!(!pods.takes_writes("2s").await);
    pods.host.add_hosts("10.0.0.21 m1.test\n");
    eventually("a write", async || pods.takes_writes("5s").await).await;
    let log = m0.stop().await;
    let is_about_guess = |line: &&serde_json::Value| line.to_string().contains("mismatch");
    assert_eq!(log.iter().find(is_about_guess), None);
}

#[tokio::test]
async fn a_restart_at_the_same_address_needs_no_source_address() {
    let Some((pods, m0)) = Pods::without_m1(None).await else {
        return;
    };
    pods.dial_m0_from("10.0.0.11").await;
    for _ in 0..3 {
        let mut m1 = pods.start(1, "10.0.0.11", "m1.test");
        m1.line(READY).await;
        m1.stop().await;
    }
    assert!(m0.stop().await.iter().all(|line| line["msg"] != BY_SOURCE));
}
