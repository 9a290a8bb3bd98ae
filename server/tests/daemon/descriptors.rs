//! Leaked connections must not take the file descriptors that the WAL, the peers and the probes need.

use std::path::Path;

use kelson_launcher::http::{get, metric};
use kelson_launcher::{PATIENCE, eventually};
use kelson_proto::etcdserverpb::PutRequest;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tonic::transport::Channel;

use crate::daemon::chains::{exchange, hello};
use crate::daemon::life::client;
use crate::daemon::pki::{Certificate, sound, tls_flags, use_https};
use crate::daemon::process::{Daemon, Ports, command, healthy, set_soft_limit};
use crate::daemon::secure::put;

/// The hard limit on open files of the members. Their soft limit starts at a quarter of it.
const LIMIT: u64 = 128;
/// Connections leaked to each listener: more than the limit.
const LEAKED: u64 = LIMIT + 8;

const SHED_MESSAGE: &str = "connection limit reached, closing connections; look for a connection leak or raise the limit on open files";

fn start_limited(flags: &[String], environment: &[(&str, String)]) -> Daemon {
    // The tests themselves hold more connections than a default soft limit allows.
    kelson_shared::base::descriptors::start(0);
    let mut command = command(flags);
    command.envs(environment.iter().cloned());
    let restrict = || {
        let limit = libc::rlimit { rlim_cur: LIMIT / 4, rlim_max: LIMIT };
        // SAFETY: the pointer is to a live value of the right type.
        match unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) } {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        }
    };
    // SAFETY: the closure makes one system call and allocates nothing.
    unsafe { command.pre_exec(restrict) };
    Daemon::spawn(command)
}

/// Opens [`LEAKED`] connections that never send anything.
async fn leak(port: u16) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for _ in 0..LEAKED {
        let connected = tokio::time::timeout(PATIENCE, TcpStream::connect(("127.0.0.1", port))).await;
        streams.push(connected.expect("room in the backlog").expect("listening"));
    }
    streams
}

/// Waits until the member has closed `stream`.
async fn closed(stream: &mut (impl AsyncReadExt + Unpin)) {
    let read = tokio::time::timeout(PATIENCE, stream.read_u8()).await;
    read.expect("the member closes the connection").expect_err("no data");
}

async fn listener_metric(ports: Ports, name: &str, listener: &str) -> u64 {
    metric(ports.metrics, &format!("kelson_listener_{name}{{listener=\"{listener}\"}}")).await
}

fn last_wal_segment(data_dir: &Path) -> std::ffi::OsString {
    let entries = std::fs::read_dir(data_dir.join("member/wal")).expect("a WAL directory");
    let names = entries.map(|entry| entry.expect("readable").file_name());
    let segments = names.filter(|name| name.as_encoded_bytes().starts_with(b"0"));
    segments.max().expect("a segment")
}

#[tokio::test]
async fn the_wal_grows_while_every_listener_has_leaked_connections() {
    let scratch = tempfile::tempdir().unwrap();
    let (data_dir, socket) = (scratch.path().join("data"), scratch.path().join("socket"));
    let (ports, spare) = (Ports::free(), Ports::free());
    let mut flags = ports.flags(&data_dir);
    let root = Certificate::root("root", sound);
    flags.extend(tls_flags(scratch.path(), "", &root.leaf(sound), &[root]));
    let listen = flags.iter_mut().find(|flag| flag.starts_with("--listen-client-urls"));
    *listen.unwrap() += &format!(",unix://{},https://127.0.0.1:{}", socket.display(), spare.client);
    flags.push(format!("--listen-client-http-urls=http://127.0.0.1:{}", spare.metrics));
    flags.push("--compression=false".to_owned());
    let mut daemon = start_limited(&flags, &[]);
    daemon.line("ready to serve client requests").await;
    assert_eq!(metric(ports.metrics, "process_max_fds").await, LIMIT);
    let channel = client(ports).await;
    put(&channel, "before".to_owned()).await.unwrap();

    let mut leaked = Vec::new();
    for port in [ports.client, spare.client, spare.metrics] {
        leaked.extend(leak(port).await);
        closed(leaked.last_mut().unwrap()).await;
    }
    closed(&mut UnixStream::connect(&socket).await.unwrap()).await;
    // The metrics listener has a pool of its own.
    let limit = listener_metric(ports, "connections_limit", "client").await;
    assert_eq!(listener_metric(ports, "connections", "client").await, limit);
    let shed = listener_metric(ports, "shed_connections_total", "client").await;
    assert_eq!(shed, 3 * LEAKED + 2 - limit);
    leaked.extend(leak(ports.metrics).await);
    closed(leaked.last_mut().unwrap()).await;
    leaked.extend(leak(ports.peer).await);

    let first = last_wal_segment(&data_dir);
    let request = PutRequest { key: "large".into(), value: vec![7; 1 << 20].into(), ..PutRequest::default() };
    for _ in 0..70 {
        KvClient::new(channel.clone()).put(request.clone()).await.unwrap();
    }
    assert_ne!(last_wal_segment(&data_dir), first);

    drop((leaked, channel));
    eventually("a new client is served", async || {
        let endpoint = Channel::from_shared(format!("http://127.0.0.1:{}", ports.client)).unwrap();
        put(&endpoint.connect_lazy(), "after".to_owned()).await.is_ok()
    })
    .await;
    let log = daemon.stop().await;
    let is_shed = |line: &&serde_json::Value| line["msg"] == SHED_MESSAGE && line["listener"] == "client";
    let lines = log.iter().filter(is_shed).count();
    assert!((1..20).contains(&lines), "{lines} lines for {shed} connections");
}

/// In a cluster of two, every write needs the connections between the members.
#[tokio::test]
async fn a_peer_joins_a_member_whose_listeners_have_leaked_connections() {
    for scheme in ["http", "https"] {
        let scratch = tempfile::tempdir().unwrap();
        let ports = [Ports::free(), Ports::free()];
        let root = Certificate::root("root", sound);
        let tls = tls_flags(scratch.path(), "peer-", &root.leaf(sound), std::slice::from_ref(&root));
        let flags = [0, 1].map(|index| {
            let mut flags = ports[index].flags(&scratch.path().join(index.to_string()));
            flags[0] = format!("--name=m{index}");
            // The hello timeout follows the election timeout. A long one keeps silent connections open.
            flags.push("--election-timeout=1000".to_owned());
            let [first, second] = ports.map(|ports| format!("{scheme}://127.0.0.1:{}", ports.peer));
            flags.push(format!("--initial-cluster=m0={first},m1={second}"));
            if scheme == "https" {
                use_https(&mut flags, "peer-urls=");
                flags.extend(tls.clone());
            }
            flags
        });
        let _first = start_limited(&flags[0], &[]);
        let second = Daemon::start(&flags[1], &[]);
        healthy(ports[0].metrics).await;
        let channel = client(ports[0]).await;
        put(&channel, "before".to_owned()).await.unwrap();
        second.stop().await;

        let mut leaked = leak(ports[0].client).await;
        closed(leaked.last_mut().unwrap()).await;
        leaked.extend(leak(ports[0].peer).await);
        // A connection behind all the silent ones gets its response, and it took evictions to get there.
        if scheme == "https" {
            let connector = root.leaf(sound).connector(&root);
            exchange(ports[0].peer, &connector, &hello()).await.unwrap();
        } else {
            let mut stream = TcpStream::connect(("127.0.0.1", ports[0].peer)).await.unwrap();
            stream.write_all(&hello()).await.unwrap();
            stream.read_u8().await.unwrap();
        }
        assert!(listener_metric(ports[0], "shed_connections_total", "peer").await > 0);

        let _second = Daemon::start(&flags[1], &[]);
        eventually("a write with both members", async || put(&channel, "after".to_owned()).await.is_ok())
            .await;
    }
}

#[tokio::test]
async fn listeners_survive_a_lack_of_descriptors() {
    let scratch = tempfile::tempdir().unwrap();
    let (ports, fail_points) = (Ports::free(), Ports::free().client);
    let environment = [("GOFAIL_HTTP", format!("127.0.0.1:{fail_points}"))];
    let mut daemon = start_limited(&ports.flags(scratch.path()), &environment);
    daemon.line("ready to serve client requests").await;

    set_soft_limit(daemon.pid(), libc::RLIMIT_NOFILE, 3);
    let mut waiting = Vec::new();
    if cfg!(debug_assertions) {
        waiting.push(TcpStream::connect(("127.0.0.1", fail_points)).await.unwrap());
    }
    for (listener, port) in [("client", ports.client), ("metrics", ports.metrics), ("peer", ports.peer)] {
        waiting.push(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
        let line = daemon.line("failed to accept a connection, trying again").await;
        assert_eq!(line["listener"], listener);
    }
    set_soft_limit(daemon.pid(), libc::RLIMIT_NOFILE, LIMIT);

    let peer = waiting.last_mut().unwrap();
    peer.write_all(&hello()).await.unwrap();
    peer.read_u8().await.unwrap();
    drop(waiting);
    assert_eq!(get(ports.client, "/version").await.0, 200);
    for listener in ["client", "metrics", "peer"] {
        assert!(listener_metric(ports, "accept_errors_total", listener).await > 0);
    }
    if cfg!(debug_assertions) {
        assert_eq!(get(fail_points, "/").await.0, 200);
    }
}
