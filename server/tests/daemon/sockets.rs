//! What a member listens on: both IP versions, two schemes on one address, and Unix sockets for peers.

use std::net::Ipv6Addr;

use kelson_launcher::PATIENCE;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use crate::daemon::chains::{exchange, hello};
use crate::daemon::pki::{Certificate, sound, tls_flags, use_https};
use crate::daemon::process::{Daemon, Ports, healthy};

const REQUEST: &[u8] = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";

async fn assert_served(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    stream.write_all(REQUEST).await.expect("writable");
    let mut status = [0; 12];
    let read = tokio::time::timeout(PATIENCE, stream.read_exact(&mut status)).await;
    read.expect("in time").expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");
}

#[tokio::test]
async fn an_unspecified_address_serves_ipv4_and_ipv6() {
    if std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        return kelson_launcher::skip("IPv6");
    }
    let scratch = tempfile::tempdir().unwrap();
    let (ports, split) = (Ports::free(), Ports::free().client);
    let Ports { client, peer, metrics } = ports;
    let root = Certificate::root("root", sound);
    let mut flags = ports.flags(&scratch.path().join("data"));
    use_https(&mut flags, "peer-urls=");
    flags.extend(tls_flags(scratch.path(), "peer-", &root.leaf(sound), std::slice::from_ref(&root)));
    flags.extend([
        // On `split`, 0.0.0.0 must leave IPv6 to the other listener.
        format!("--listen-client-urls=http://0.0.0.0:{client},http://0.0.0.0:{split},http://[::1]:{split}"),
        format!("--listen-peer-urls=https://0.0.0.0:{peer}"),
        format!("--listen-metrics-urls=http://[::]:{metrics}"),
    ]);
    let mut daemon = Daemon::start(&flags, &[]);
    daemon.line("ready to serve client requests").await;
    healthy(metrics).await;
    for host in ["127.0.0.1", "::1"] {
        for port in [client, split, metrics] {
            assert_served(TcpStream::connect((host, port)).await.unwrap()).await;
        }
        TcpStream::connect((host, peer)).await.unwrap();
    }
    // The listener sees ::ffff:127.0.0.1, and the certificate has 127.0.0.1.
    exchange(peer, &root.leaf(sound).connector(&root), &hello()).await.unwrap();
}

#[tokio::test]
async fn an_address_that_is_listed_with_and_without_tls_serves_both() {
    let scratch = tempfile::tempdir().unwrap();
    let (ports, root) = (Ports::free(), Certificate::root("root", sound));
    let socket = scratch.path().join("socket");
    let mut flags = ports.flags(&scratch.path().join("data"));
    flags.extend(tls_flags(scratch.path(), "", &root.leaf(sound), std::slice::from_ref(&root)));
    let (port, path) = (ports.client, socket.display());
    flags.push(format!(
        "--listen-client-urls=http://127.0.0.1:{port},https://127.0.0.1:{port},unix:{path},unixs://{path}"
    ));
    let mut daemon = Daemon::start(&flags, &[]);
    daemon.line("serving client traffic securely").await;
    daemon.line("serving client traffic insecurely; this is strongly discouraged!").await;
    healthy(ports.metrics).await;

    let tcp = async || TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let unix = async || UnixStream::connect(&socket).await.unwrap();
    // A client that has not chosen yet delays no other.
    let _silent = tcp().await;
    let (connector, name) = (root.leaf(sound).connector(&root), ServerName::try_from("127.0.0.1").unwrap());
    assert_served(tcp().await).await;
    assert_served(unix().await).await;
    assert_served(connector.connect(name.clone(), tcp().await).await.unwrap()).await;
    assert_served(connector.connect(name, unix().await).await.unwrap()).await;
    let stranger = Certificate::root("other", sound).leaf(sound).connector(&root);
    assert!(exchange(port, &stranger, REQUEST).await.is_err());
}

#[tokio::test]
async fn members_talk_over_unix_sockets_with_and_without_tls() {
    let scratch = tempfile::tempdir().unwrap();
    let root = Certificate::root("root", sound);
    let own = root.leaf(|params| {
        params.subject_alt_names = vec![rcgen::SanType::DnsName("localhost".try_into().unwrap())];
    });
    let tls = tls_flags(scratch.path(), "peer-", &own, std::slice::from_ref(&root));
    for scheme in ["unix", "unixs"] {
        // etcd's form, which is a file in the working directory, and a path.
        let files = ["localhost:2380", "b.sock"].map(|name| scratch.path().join(name));
        let urls = [format!("{scheme}://localhost:2380"), format!("{scheme}://{}", files[1].display())];
        let mut members = [("a", &urls[0]), ("b", &urls[1])].map(|(name, url)| {
            let own = vec![
                format!("--name={name}"),
                format!("--listen-peer-urls={url}"),
                format!("--initial-advertise-peer-urls={url}"),
                format!("--initial-cluster=a={},b={}", urls[0], urls[1]),
            ];
            let flags = Ports::free().flags(&scratch.path().join(format!("{scheme}-{name}")));
            let mut command = crate::daemon::process::command(&[flags, tls.clone(), own].concat());
            command.current_dir(scratch.path());
            Daemon::spawn(command)
        });
        for member in &mut members {
            member.line("ready to serve client requests").await;
        }
        let mut probe = UnixStream::connect(&files[1]).await.unwrap();
        probe.write_all(&hello()).await.unwrap();
        if scheme == "unixs" {
            members[1].line("rejected connection on peer endpoint").await;
        } else {
            probe.read_u8().await.unwrap();
        }
        futures::future::join_all(members.map(Daemon::stop)).await;
        assert!(!files.iter().any(|file| file.exists()));
    }
}
