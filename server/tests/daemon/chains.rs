//! Which certificate chains a member accepts: from clients, from peers, and from the peers that it dials.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyUsagePurpose, date_time_ymd,
};
use rustls_pki_types::{ServerName, UnixTime};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::pki::{Certificate, Change, LEAF_NAME, sound, tls_flags, use_https};
use crate::process::{Daemon, PATIENCE, Ports, eventually, healthy};

/// The serial numbers on the CRL. The high bit of the first makes DER pad it with a zero byte.
const REVOKED: [u64; 3] = [0x81, 2, 3];

/// The three places where a member verifies a chain.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    ClientListener,
    PeerListener,
    Dialling,
}

fn expired(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2020, 1, 1);
}

fn not_yet_valid(params: &mut CertificateParams) {
    params.not_before = date_time_ymd(3000, 1, 1);
}

fn no_cert_sign(params: &mut CertificateParams) {
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
}

fn serial(number: u64) -> impl Change {
    move |params: &mut CertificateParams| params.serial_number = Some(number.into())
}

fn purpose(purpose: ExtendedKeyUsagePurpose) -> impl Change {
    move |params: &mut CertificateParams| params.extended_key_usages = vec![purpose]
}

fn path_length(length: u8) -> impl Change {
    move |params: &mut CertificateParams| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(length))
}

fn unknown_extension(critical: bool) -> impl Change {
    let mut extension = CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 32473, 1], vec![5, 0]);
    extension.set_criticality(critical);
    move |params: &mut CertificateParams| params.custom_extensions.push(extension)
}

/// A CA bundle and the chains to try against it.
struct Cases {
    /// Issues the member's own certificate and the CRL.
    root: Certificate,
    bundle: Vec<Certificate>,
    /// The name of each case, its leaf, and whether it must be accepted.
    chains: Vec<(&'static str, Certificate, bool)>,
}

impl Cases {
    fn none() -> Self {
        let root = Certificate::root("root", sound);
        Self {
            bundle: vec![root.clone()],
            root,
            chains: Vec::new(),
        }
    }

    fn all(place: Place) -> Self {
        let mut cases = Self::none();
        cases.add_roots(place);
        cases.add_intermediates();
        cases.add_leaves(place);
        cases
    }

    /// Adds a root to the bundle, and a case with a leaf that it has issued.
    fn add_root(&mut self, name: &'static str, change: impl Change, accepted: bool) -> Certificate {
        let root = Certificate::root(name, change);
        self.bundle.push(root.clone());
        self.chains.push((name, root.leaf(sound), accepted));
        root
    }

    fn add_roots(&mut self, place: Place) {
        use ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
        self.add_root("sound root", sound, true);
        self.add_root("expired root", expired, false);
        self.add_root("root not yet valid", not_yet_valid, false);
        let old = self.add_root("expired root, then its renewal", expired, true);
        self.bundle
            .push(old.reissued(|params| params.not_after = date_time_ymd(4000, 1, 1)));
        let new = self.add_root("renewed root, then its expired copy", sound, true);
        self.bundle.push(new.reissued(expired));
        let name = "expired root whose name a valid root has";
        self.add_root(name, expired, false);
        self.bundle.push(Certificate::root(name, sound));

        self.add_root(
            "root with CA:FALSE",
            |params| params.is_ca = IsCa::ExplicitNoCa,
            false,
        );
        self.add_root(
            "root without basic constraints",
            |params| params.is_ca = IsCa::NoCa,
            false,
        );
        self.add_root("root without keyCertSign", no_cert_sign, false);
        self.add_root("root without key usage", |params| params.key_usages.clear(), true);
        self.add_root("root for any purpose", purpose(Any), true);
        self.add_root("root for clients", purpose(ClientAuth), place != Place::Dialling);
        self.add_root("root for servers", purpose(ServerAuth), place == Place::Dialling);
        self.add_root("root with an unknown extension", unknown_extension(false), true);
        self.add_root(
            "root with an unknown critical extension",
            unknown_extension(true),
            false,
        );
        self.add_root(
            "root with a serial number that another CA revoked",
            serial(REVOKED[1]),
            true,
        );

        let one = self.add_root("root with path length 1", path_length(1), true);
        let first = one.intermediate("first", sound);
        let second = first.intermediate("second", sound);
        self.chains
            .push(("within the path length", first.leaf(sound), true));
        self.chains
            .push(("beyond the path length", second.leaf(sound), false));
    }

    fn add_intermediates(&mut self) {
        let root = &self.root;
        let revoked = root.intermediate("revoked", serial(REVOKED[0]));
        let trusted = root.intermediate("trusted", sound);
        let trusted_revoked = root.intermediate("trusted and revoked", serial(REVOKED[1]));
        let issuers = [
            ("sound intermediate", root.intermediate("sound", sound), true),
            (
                "expired intermediate",
                root.intermediate("expired", expired),
                false,
            ),
            (
                "intermediate without keyCertSign",
                root.intermediate("no signing", no_cert_sign),
                false,
            ),
            (
                "intermediate below a revoked one",
                revoked.intermediate("below", sound),
                false,
            ),
            ("revoked intermediate", revoked, false),
        ];
        self.chains
            .extend(issuers.map(|(name, issuer, accepted)| (name, issuer.leaf(sound), accepted)));
        self.chains.extend([
            ("intermediate in the bundle", trusted.leaf(sound).alone(), true),
            (
                "revoked intermediate in the bundle",
                trusted_revoked.leaf(sound).alone(),
                false,
            ),
        ]);
        self.bundle.extend([trusted, trusted_revoked]);
    }

    fn add_leaves(&mut self, place: Place) {
        let root = &self.root;
        let pinned = Certificate::self_signed_leaf();
        let other_name = root.leaf(|params| params.distinguished_name.push(DnType::CommonName, "other"));
        let common_name = DnType::CustomDnType(vec![2, 5, 4, 3]);
        let two_names = root.leaf(|params| params.distinguished_name.push(common_name, "other"));
        let elsewhere = root.leaf(|params| {
            params.subject_alt_names = vec![rcgen::SanType::IpAddress([127, 0, 0, 2].into())];
        });
        // Only peers are checked for their names.
        let is_client = place == Place::ClientListener;
        self.chains.extend([
            ("expired leaf", root.leaf(expired), false),
            ("revoked leaf", root.leaf(serial(REVOKED[2])), false),
            (
                "unknown root",
                Certificate::root("unknown", sound).leaf(sound),
                false,
            ),
            ("self-signed leaf in the bundle", pinned.clone(), true),
            ("common name not allowed", other_name, is_client),
            ("last common name not allowed", two_names, is_client),
            ("leaf for another address", elsewhere, is_client),
        ]);
        self.bundle.push(pinned);
    }
}

/// A member under mutual TLS, and one place at which chains are presented to it.
struct Member {
    daemon: Daemon,
    ports: Ports,
    place: Place,
    root: Certificate,
    crl: PathBuf,
    /// The peer port of the member's only peer, for [`Place::Dialling`].
    peer: TcpListener,
    _scratch: TempDir,
}

/// Both ends of TLS for one chain. They keep their sessions.
struct Presenter(TlsConnector, TlsAcceptor);

impl Member {
    async fn start(cases: &Cases, place: Place) -> Self {
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let ports = Ports::free();
        let crl = scratch.path().join("crl");
        cases.root.revoke(&REVOKED, &crl);
        let mut flags = ports.flags(&scratch.path().join("data"));
        use_https(&mut flags, "client-urls=");
        use_https(&mut flags, "peer-urls=");
        for prefix in ["", "peer-"] {
            flags.extend(tls_flags(
                scratch.path(),
                prefix,
                &cases.root.leaf(sound),
                &cases.bundle,
            ));
        }
        let peer = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let mut cluster = format!("--initial-cluster=m=https://127.0.0.1:{}", ports.peer);
        if place == Place::Dialling {
            cluster += &format!(",other=https://{}", peer.local_addr().expect("bound"));
        }
        flags.extend([
            cluster,
            format!("--client-crl-file={}", crl.display()),
            format!("--peer-crl-file={}", crl.display()),
            format!("--peer-cert-allowed-cn={LEAF_NAME}"),
        ]);
        let daemon = Daemon::start(&flags, &[]);
        if place != Place::Dialling {
            healthy(ports.metrics).await;
        }
        Self {
            daemon,
            ports,
            place,
            root: cases.root.clone(),
            crl,
            peer,
            _scratch: scratch,
        }
    }

    fn presenter(&self, leaf: &Certificate) -> Presenter {
        Presenter(leaf.connector(&self.root), leaf.acceptor())
    }

    /// Whether the member sends application data on a connection on which it was shown the chain.
    async fn accepts(&self, Presenter(connector, acceptor): &Presenter) -> bool {
        let verdict = async {
            match self.place {
                Place::ClientListener => {
                    let request = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n";
                    exchange(self.ports.client, connector, request).await.is_ok()
                }
                Place::PeerListener => exchange(self.ports.peer, connector, &hello()).await.is_ok(),
                Place::Dialling => self.accepts_when_dialling(acceptor).await,
            }
        };
        tokio::time::timeout(PATIENCE, verdict).await.expect("a verdict")
    }

    async fn accepts_when_dialling(&self, acceptor: &TlsAcceptor) -> bool {
        loop {
            let (stream, _) = self.peer.accept().await.expect("a connection");
            let greeted = async {
                let mut stream = acceptor.accept(stream).await?;
                stream.read_u8().await?;
                stream.shutdown().await
            };
            match greeted.await {
                Ok(()) => return true,
                Err(error) if error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()) => {
                    return false;
                }
                // No alert: the member gave up on this attempt before it saw the chain.
                Err(_) => {}
            }
        }
    }
}

/// An empty hello frame of the peer protocol. A member responds to it with a refusal.
pub fn hello() -> Vec<u8> {
    let kind = [1];
    [
        &1u32.to_le_bytes()[..],
        &crc32fast::hash(&kind).to_le_bytes(),
        &kind,
    ]
    .concat()
}

/// Sends `request` under TLS and returns the first byte of the response.
pub async fn exchange(port: u16, connector: &TlsConnector, request: &[u8]) -> io::Result<u8> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.expect("listening");
    let name = ServerName::try_from("127.0.0.1").expect("a valid name");
    let mut stream = connector.connect(name, stream).await?;
    stream.write_all(request).await?;
    stream.read_u8().await
}

async fn check_all_chains(place: Place) -> Member {
    let cases = Cases::all(place);
    let member = Member::start(&cases, place).await;
    let mut wrong = Vec::new();
    for (name, leaf, expected) in &cases.chains {
        let accepted = member.accepts(&member.presenter(leaf)).await;
        if accepted != *expected {
            wrong.push(format!(
                "{name}: {}",
                if accepted { "accepted" } else { "refused" }
            ));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    member
}

#[tokio::test]
async fn chains_of_clients_are_verified() {
    let mut member = check_all_chains(Place::ClientListener).await;
    let line = member.daemon.line("rejected connection on client endpoint").await;
    let error = line["error"].as_str().unwrap();
    assert!(error.contains(r#""CN=expired root" has expired"#), "{error}");
}

#[tokio::test]
async fn chains_of_connecting_peers_are_verified() {
    check_all_chains(Place::PeerListener).await;
}

#[tokio::test]
async fn chains_of_dialled_peers_are_verified() {
    check_all_chains(Place::Dialling).await;
}

#[tokio::test]
async fn revoking_an_intermediate_takes_effect_despite_earlier_sessions() {
    for place in [Place::ClientListener, Place::PeerListener, Place::Dialling] {
        let cases = Cases::none();
        let member = Member::start(&cases, place).await;
        let presenter = member.presenter(&cases.root.intermediate("issuing", serial(9)).leaf(sound));
        for _ in 0..2 {
            assert!(member.accepts(&presenter).await);
        }
        cases.root.revoke(&[9], &member.crl);
        assert!(!member.accepts(&presenter).await);
    }
}

#[tokio::test]
async fn a_root_that_expires_while_the_member_runs_is_refused_from_then_on() {
    let places = [Place::ClientListener, Place::PeerListener, Place::Dialling];
    let checks = places.map(async |place| {
        // On a busy machine a short-lived root may expire before the member has started.
        for seconds in [3, 12, 48] {
            if outlives_root(place, seconds).await {
                return;
            }
        }
        panic!("the root was never accepted");
    });
    futures::future::join_all(checks).await;
}

/// Checks that a root which expires in `seconds` is refused afterwards. Returns whether it was accepted before.
async fn outlives_root(place: Place, seconds: u64) -> bool {
    let last_second = UnixTime::now().as_secs() + seconds;
    let not_after = time::OffsetDateTime::UNIX_EPOCH + Duration::from_secs(last_second);
    let mut cases = Cases::none();
    let root = cases.add_root("short-lived", |params| params.not_after = not_after, true);
    let member = Member::start(&cases, place).await;
    let presenter = member.presenter(&root.leaf(sound));
    let was_accepted = member.accepts(&presenter).await;
    eventually("the expiry", async || UnixTime::now().as_secs() > last_second).await;
    assert!(!member.accepts(&presenter).await);
    assert!(member.accepts(&member.presenter(&cases.root.leaf(sound))).await);
    was_accepted
}
