//! What a change of the CA bundle or the revocation list does to a connection between members that is already
//! open.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kelson_launcher::eventually;
use kelson_raft::network::transport::{Reader, Transport, Writer};
use kelson_shared::config::tls::{KeyPairFiles, PolicySettings, TlsSettings, TlsVersion};
use kelson_shared::config::tls_policy::Policy;
use kelson_shared::tls::peers::PeerTransport;
use rustls_pki_types::UnixTime;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::daemon::pki::{Certificate, Change, pem_bundle, sound, tls_flags};
use crate::daemon::process::{Ports, replace};

const SERIAL: u64 = 7;
const ISSUER_SERIAL: u64 = 9;

/// Both ends of a connection, which have the same certificate and files.
struct Open {
    ends: [(Reader, Writer); 2],
    root: Certificate,
    /// The intermediate CA that is in the bundle, and is not presented.
    issuer: Certificate,
    scratch: TempDir,
}

impl Open {
    /// Returns `None` if the handshake fails.
    async fn new(change: impl Change) -> Option<Self> {
        let (scratch, root) = (tempfile::tempdir().expect("a directory"), Certificate::root("root", sound));
        let issuer = root.intermediate("issuer", |params| params.serial_number = Some(ISSUER_SERIAL.into()));
        let leaf = issuer.leaf(|params| {
            params.serial_number = Some(SERIAL.into());
            change(params);
        });
        tls_flags(scratch.path(), "", &leaf, std::slice::from_ref(&issuer));
        let file = |name: &str| scratch.path().join(name);
        root.revoke(&[1], &file("crl"));
        let settings = TlsSettings {
            key_pair: Some(KeyPairFiles { certificate: file("cert-file"), key: file("key-file") }),
            trusted_ca_file: Some(file("trusted-ca-file")),
            revoked_file: Some(file("crl")),
            ..TlsSettings::default()
        };
        let policy = PolicySettings { min: TlsVersion::Tls12, max: None, cipher_suites: Vec::new() };
        let (policy, _) = Policy::new(&policy).expect("the defaults");
        let address = format!("127.0.0.1:{}", Ports::free().peer);
        let transport = PeerTransport::new(&settings, &policy, Arc::default(), [address.clone()].into());
        let (transport, url) = (transport.expect("usable files"), format!("https://{address}"));
        let mut listener = transport.listen(&address).await.expect("a free port");
        let ends = async { tokio::try_join!(transport.connect(&url), listener.accept()) };
        let (dialed, (accepted, _)) = tokio::time::timeout(Duration::from_secs(20), ends).await.ok()?.ok()?;
        Some(Self { ends: [dialed, accepted], root, issuer, scratch })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    /// Lets the files be checked, and returns what the dialer and the listener receive from each other.
    async fn exchange(&mut self) -> [io::Result<u8>; 2] {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(5)).await;
        tokio::time::resume();
        for (_, writer) in &mut self.ends {
            writer.write_u8(1).await.expect("open");
            writer.flush().await.expect("open");
        }
        [self.ends[0].0.read_u8().await, self.ends[1].0.read_u8().await]
    }
}

#[tokio::test]
async fn a_revocation_and_the_removal_of_a_ca_reach_an_open_connection() {
    let mut open = Open::new(sound).await.unwrap();
    assert!(open.exchange().await.iter().all(Result::is_ok));
    open.root.revoke(&[1, SERIAL], &open.file("crl"));
    for received in open.exchange().await {
        assert_eq!(received.unwrap_err().to_string(), "transport: certificate serial 07 revoked");
    }

    let mut open = Open::new(sound).await.unwrap();
    replace(&open.file("trusted-ca-file"), pem_bundle(&[Certificate::root("next", sound)]));
    assert!(open.exchange().await.iter().all(Result::is_err));
}

#[tokio::test]
async fn expiry_and_harmless_or_unfinished_changes_leave_a_connection_open() {
    // On a busy machine a short-lived certificate may expire before the handshake.
    let mut lifetimes = [2, 8, 32].into_iter();
    let mut open = loop {
        let last_second = UnixTime::now().as_secs() + lifetimes.next().unwrap();
        let not_after = time::OffsetDateTime::UNIX_EPOCH + Duration::from_secs(last_second);
        if let Some(open) = Open::new(move |params| params.not_after = not_after).await {
            eventually("the expiry", async || UnixTime::now().as_secs() > last_second).await;
            break open;
        }
    };
    let both = pem_bundle(&[Certificate::root("next", sound), open.issuer.clone()]);
    let now = time::OffsetDateTime::UNIX_EPOCH + Duration::from_secs(UnixTime::now().as_secs());
    let renewed = pem_bundle(&[open.root.reissue(&open.issuer, |params| params.not_before = now)]);
    let changes = [
        ("crl", open.root.list(&[1, 2]).der().to_vec()),
        ("crl", b"half a list".to_vec()),
        ("crl", open.root.list(&[3]).der().to_vec()),
        ("trusted-ca-file", Vec::new()),
        ("trusted-ca-file", both.into_bytes()),
        ("trusted-ca-file", renewed.into_bytes()),
    ];
    for (at, (file, content)) in changes.into_iter().enumerate() {
        replace(&open.file(file), content);
        let received = open.exchange().await;
        assert!(received.iter().all(Result::is_ok), "change {at}: {received:?}");
    }
    open.root.revoke(&[ISSUER_SERIAL], &open.file("crl"));
    assert!(open.exchange().await.iter().all(Result::is_err));
}
