//! Which certificate chains a member accepts: from clients, from peers, and from the peers that it dials.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use kelson_launcher::{PATIENCE, eventually};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, DnValue, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls_pki_types::{ServerName, UnixTime};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::daemon::pki::{Certificate, Change, LEAF_NAME, pem_bundle, sound, tls_flags, use_https};
use crate::daemon::process::{Daemon, Ports, healthy, replace};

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

fn ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

/// Adds the critical extension 2.5.29.`number`.
fn critical(number: u64, value: &[u8]) -> impl Change + use<> {
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, number], value.to_vec());
    extension.set_criticality(true);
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
        Self { bundle: vec![root.clone()], root, chains: Vec::new() }
    }

    fn all(place: Place) -> Self {
        let mut cases = Self::none();
        cases.add_roots(place);
        cases.add_intermediates();
        cases.add_leaves(place);
        cases.add_version_1(place);
        cases.add_cas_as_leaves();
        cases.add_extensions(place);
        cases.add_uri_constraints();
        cases.add_early_dates();
        cases.add_string_types(place);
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
        self.bundle.push(old.reissued(|params| params.not_after = date_time_ymd(4000, 1, 1)));
        let new = self.add_root("renewed root, then its expired copy", sound, true);
        self.bundle.push(new.reissued(expired));
        let name = "expired root whose name a valid root has";
        self.add_root(name, expired, false);
        self.bundle.push(Certificate::root(name, sound));

        self.add_root("root with CA:FALSE", |params| params.is_ca = IsCa::ExplicitNoCa, false);
        self.add_root("root without basic constraints", |params| params.is_ca = IsCa::NoCa, false);
        self.add_root("root without keyCertSign", no_cert_sign, false);
        self.add_root("root without key usage", |params| params.key_usages.clear(), true);
        self.add_root("root for any purpose", purpose(Any), true);
        self.add_root("root for clients", purpose(ClientAuth), place != Place::Dialling);
        self.add_root("root for servers", purpose(ServerAuth), place == Place::Dialling);
        self.add_root("root with an unknown extension", unknown_extension(false), true);
        self.add_root("root with an unknown critical extension", unknown_extension(true), false);
        self.add_root("root with a serial number that another CA revoked", serial(REVOKED[1]), true);

        let one = self.add_root("root with path length 1", path_length(1), true);
        let first = one.intermediate("first", sound);
        let second = first.intermediate("second", sound);
        self.chains.push(("within the path length", first.leaf(sound), true));
        self.chains.push(("beyond the path length", second.leaf(sound), false));
    }

    fn add_intermediates(&mut self) {
        let root = &self.root;
        let revoked = root.intermediate("revoked", serial(REVOKED[0]));
        let trusted = root.intermediate("trusted", sound);
        let trusted_revoked = root.intermediate("trusted and revoked", serial(REVOKED[1]));
        let issuers = [
            ("sound intermediate", root.intermediate("sound", sound), true),
            ("expired intermediate", root.intermediate("expired", expired), false),
            ("intermediate without keyCertSign", root.intermediate("no signing", no_cert_sign), false),
            ("intermediate below a revoked one", revoked.intermediate("below", sound), false),
            ("revoked intermediate", revoked, false),
        ];
        self.chains.extend(issuers.map(|(name, issuer, accepted)| (name, issuer.leaf(sound), accepted)));
        self.chains.extend([
            ("intermediate in the bundle", trusted.leaf(sound).alone(), true),
            ("revoked intermediate in the bundle", trusted_revoked.leaf(sound).alone(), false),
        ]);
        self.bundle.extend([trusted, trusted_revoked]);
    }

    fn add_leaves(&mut self, place: Place) {
        let root = &self.root;
        let pinned = Certificate::self_signed_leaf(sound);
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
            ("unknown root", Certificate::root("unknown", sound).leaf(sound), false),
            ("self-signed leaf in the bundle", pinned.clone(), true),
            ("common name not allowed", other_name, is_client),
            ("last common name not allowed", two_names, is_client),
            ("leaf for another address", elsewhere, is_client),
        ]);
        self.bundle.push(pinned);
    }

    fn add_version_1(&mut self, place: Place) {
        let (root, impostor) = (&self.root, Certificate::root("root", sound));
        let v1 = |leaf: Certificate| leaf.as_v1(Some(root));
        self.chains.extend([
            // It names no host, so it cannot be a server's.
            ("v1 leaf", v1(root.leaf(sound)), place != Place::Dialling),
            ("expired v1 leaf", v1(root.leaf(expired)), false),
            ("revoked v1 leaf", v1(root.leaf(serial(REVOKED[2]))), false),
            ("v1 leaf without its key", v1(root.leaf(sound)).stolen(), false),
            ("v1 leaf signed by another key", root.leaf(sound).as_v1(Some(&impostor)), false),
            ("v1 leaf with its v3 signature", root.leaf(sound).as_v1(None), false),
            ("v1 leaf as an issuer", v1(root.intermediate("v1", sound)).leaf(sound), false),
        ]);
    }

    fn add_cas_as_leaves(&mut self) {
        let (root, impostor) = (&self.root, Certificate::root("root", sound));
        let all_in_one = Certificate::self_signed_leaf(ca);
        let outdated = Certificate::self_signed_leaf(|params| {
            ca(params);
            expired(params);
        });
        let pinned = Certificate::root("absent", sound).leaf(sound);
        let no_ca = |is_ca| root.intermediate("no CA", |params| params.is_ca = is_ca).leaf(sound);
        self.chains.extend([
            ("CA as a leaf", root.leaf(ca), true),
            ("CA as a leaf, signed by another key", impostor.leaf(ca), false),
            ("self-signed CA in the bundle", all_in_one.clone(), true),
            ("that CA without its key", all_in_one.clone().stolen(), false),
            ("self-signed CA of the same name", Certificate::self_signed_leaf(ca), false),
            ("expired self-signed CA in the bundle", outdated.clone(), false),
            ("leaf in the bundle without its CA", pinned.clone(), true),
            ("issued by a leaf in the bundle", pinned.leaf(sound), false),
            ("issued by a leaf", no_ca(IsCa::NoCa), false),
            ("issued by a leaf with CA:FALSE", no_ca(IsCa::ExplicitNoCa), false),
        ]);
        self.bundle.extend([all_in_one, outdated, pinned]);
    }

    fn add_early_dates(&mut self) {
        // Years before 1950 are encoded as GeneralizedTime, and later ones as UTCTime.
        let since =
            |year| move |params: &mut CertificateParams| params.not_before = date_time_ymd(year, 1, 1);
        let root = self.add_root("root since 1950", since(1950), true);
        let ended = root.leaf(|params| {
            since(1950)(params);
            params.not_after = date_time_ymd(1969, 1, 1);
        });
        self.chains.extend([
            ("leaf since 1969", root.leaf(since(1969)), true),
            ("leaf since the year 1", root.leaf(since(1)), true),
            ("intermediate since 1900", root.intermediate("old", since(1900)).leaf(sound), true),
            ("leaf until 1969", ended, false),
        ]);
    }

    fn add_string_types(&mut self, place: Place) {
        let with = |kind, value| self.root.leaf(|params| params.distinguished_name.push(kind, value));
        let bmp = |name: &str| with(DnType::CommonName, DnValue::BmpString(name.try_into().expect("UCS-2")));
        let teletex = DnValue::TeletexString(LEAF_NAME.try_into().expect("ASCII"));
        let universal = DnValue::UniversalString("unit".try_into().expect("UCS-4"));
        let chains = [
            ("allowed name as a BMPString", bmp(LEAF_NAME), true),
            ("allowed name as a T61String", with(DnType::CommonName, teletex), true),
            (
                "BMPString with the bytes of the allowed name",
                bmp("\u{6d65}\u{6d62}\u{6572}"),
                place == Place::ClientListener,
            ),
            ("UniversalString", with(DnType::OrganizationalUnitName, universal), false),
        ];
        self.chains.extend(chains);
    }

    fn add_uri_constraints(&mut self) {
        let permitting = || critical(30, b"\x30\x0c\xa0\x0a\x30\x08\x86\x06a.test");
        let excluding = critical(30, b"\x30\x0c\xa1\x0a\x30\x08\x86\x06a.test");
        let root = self.add_root("root for URIs in a.test", permitting(), true);
        let only = self.root.intermediate("only a.test", permitting());
        let except = self.root.intermediate("except a.test", excluding);
        let leaf = |issuer: &Certificate, uri: &str| {
            let uri = rcgen::SanType::URI(uri.try_into().expect("a URI"));
            issuer.leaf(|params| params.subject_alt_names.push(uri))
        };
        self.chains.extend([
            ("URI that the root permits", leaf(&root, "spiffe://a.test/x"), true),
            ("URI outside the root's", leaf(&root.intermediate("free", sound), "spiffe://b.test/x"), false),
            ("URI that the intermediate permits", leaf(&only, "spiffe://a.test/x"), true),
            ("URI outside the intermediate's", leaf(&only, "spiffe://b.test/x"), false),
            ("URI that is not excluded", leaf(&except, "spiffe://b.test/x"), true),
            ("URI that is excluded", leaf(&except, "spiffe://a.test/x"), false),
            ("URI without a host", leaf(&except, "urn:x"), false),
        ]);
    }

    fn add_extensions(&mut self, place: Place) {
        use ExtendedKeyUsagePurpose::{Any, ClientAuth, CodeSigning};
        let root = &self.root;
        let any_policy = || critical(32, b"\x30\x08\x30\x06\x06\x04\x55\x1d\x20\x00");
        let inhibit_any_policy = critical(54, b"\x02\x01\x00");
        let explicit_policy = critical(36, b"\x30\x03\x80\x01\x00");
        let constrained = root.intermediate("constrained", |params| {
            params.name_constraints = Some(NameConstraints {
                permitted_subtrees: vec![GeneralSubtree::DnsName("inside.test".to_owned())],
                excluded_subtrees: Vec::new(),
            });
        });
        let named = |name: &'static str| {
            constrained.leaf(|params| {
                ca(params);
                params.subject_alt_names.push(rcgen::SanType::DnsName(name.try_into().expect("a name")));
            })
        };
        self.chains.extend([
            ("leaf for any purpose", root.leaf(purpose(Any)), true),
            ("leaf for clients", root.leaf(purpose(ClientAuth)), place != Place::Dialling),
            ("leaf for signing code", root.leaf(purpose(CodeSigning)), false),
            ("intermediate for any purpose", root.intermediate("any", purpose(Any)).leaf(sound), true),
            (
                "any purpose below a narrow one",
                root.intermediate("code", purpose(CodeSigning)).leaf(purpose(Any)),
                false,
            ),
            ("critical policies", root.intermediate("policies", any_policy()).leaf(any_policy()), true),
            ("inhibitAnyPolicy", root.intermediate("inhibiting", inhibit_any_policy).leaf(sound), true),
            (
                "a required policy is missing",
                root.intermediate("requiring", explicit_policy).leaf(sound),
                false,
            ),
            ("leaf with an unknown critical extension", root.leaf(unknown_extension(true)), false),
            ("within the name constraints", named("a.inside.test"), true),
            ("outside the name constraints", named("outside.test"), false),
        ]);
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
    scratch: TempDir,
}

/// Both ends of TLS for one chain. They keep their sessions.
struct Presenter(TlsConnector, TlsAcceptor);

impl Member {
    async fn start(cases: &Cases, place: Place) -> Self {
        Self::start_without(cases, place, None).await
    }

    /// Starts without the flag that begins with `omitted`. The system's root CAs are those of `cases`.
    async fn start_without(cases: &Cases, place: Place, omitted: Option<&str>) -> Self {
        let scratch = tempfile::tempdir().expect("a scratch directory");
        let ports = Ports::free();
        let crl = scratch.path().join("crl");
        cases.root.revoke(&REVOKED, &crl);
        let mut flags = ports.flags(&scratch.path().join("data"));
        use_https(&mut flags, "client-urls=");
        use_https(&mut flags, "peer-urls=");
        for prefix in ["", "peer-"] {
            flags.extend(tls_flags(scratch.path(), prefix, &cases.root.leaf(sound), &cases.bundle));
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
        flags.retain(|flag| omitted.is_none_or(|omitted| !flag.starts_with(omitted)));
        let system_roots = scratch.path().join("system-roots");
        replace(&system_roots, pem_bundle(&cases.bundle));
        let daemon = Daemon::start(&flags, &[("SSL_CERT_FILE", system_roots)]);
        if place != Place::Dialling {
            healthy(ports.metrics).await;
        }
        Self { daemon, ports, place, root: cases.root.clone(), crl, peer, scratch }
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
    [&1u32.to_le_bytes()[..], &crc32fast::hash(&kind).to_le_bytes(), &kind].concat()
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
            wrong.push(format!("{name}: {}", if accepted { "accepted" } else { "refused" }));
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
async fn every_list_of_a_pem_file_revokes_the_certificates_of_its_issuer() {
    for place in [Place::ClientListener, Place::PeerListener, Place::Dialling] {
        let mut cases = Cases::none();
        let other = cases.add_root("other", sound, true);
        let unlisted = cases.add_root("without a list", sound, true);
        let (member, root) = (Member::start(&cases, place).await, &cases.root);
        let lists = [root.list(&[7]), other.list(&[8]), root.list(&[9])].map(|list| list.pem().unwrap());
        replace(&member.crl, lists.join("text between the lists\n"));
        for (issuer, number, expected) in [
            (root, 7, false),
            (root, 8, true),
            (root, 9, false),
            (&other, 7, true),
            (&other, 8, false),
            (&unlisted, 8, false),
            (&unlisted, 6, true),
        ] {
            let presenter = member.presenter(&issuer.leaf(serial(number)));
            assert_eq!(member.accepts(&presenter).await, expected, "serial {number}");
        }
        replace(&member.crl, [&lists[0], &lists[1][..100]].concat());
        let presenter = member.presenter(&root.leaf(serial(6)));
        assert!(!member.accepts(&presenter).await, "the second list is truncated");
    }
}

#[tokio::test]
async fn a_ca_is_replaced_without_a_restart() {
    for place in [Place::ClientListener, Place::PeerListener, Place::Dialling] {
        let (cases, next) = (Cases::none(), Certificate::root("next", sound));
        let mut member = Member::start(&cases, place).await;
        let [old, new] = [&cases.root, &next].map(|root| member.presenter(&root.leaf(sound)));
        let prefix = if place == Place::ClientListener { "" } else { "peer-" };
        let bundle = member.scratch.path().join(format!("{prefix}trusted-ca-file"));
        assert!(!member.accepts(&new).await);

        // A connection that the member has dialed already still has the former bundle.
        replace(&bundle, pem_bundle(&[cases.root.clone(), next.clone()]));
        eventually("trust in the new CA", async || member.accepts(&new).await).await;
        assert!(member.accepts(&old).await);
        replace(&bundle, pem_bundle(&[next]));
        eventually("no trust in the old CA", async || !member.accepts(&old).await).await;

        replace(&bundle, "-----BEGIN CERTIFICATE-----\nAAAA");
        eventually("trust in the previous bundle", async || member.accepts(&new).await).await;
        let failure = "failed to reload the CA bundle; the previous one stays in use";
        // The bundle is read at a handshake, and a member dials again only when its connections have ended.
        let Member { daemon, peer, .. } = &mut member;
        let closing = async {
            loop {
                drop(peer.accept().await);
            }
        };
        tokio::select! {
            _ = daemon.line(failure) => {}
            () = closing => {}
        }
    }
}

#[tokio::test]
async fn without_a_ca_bundle_dialled_peers_are_verified_with_the_systems_roots() {
    let cases = Cases::none();
    let member = Member::start_without(&cases, Place::Dialling, Some("--peer-trusted-ca-file")).await;
    assert!(member.accepts(&member.presenter(&cases.root.leaf(sound))).await);
    let stranger = Certificate::root("root", sound).leaf(sound);
    assert!(!member.accepts(&member.presenter(&stranger)).await);
}

/// etcd did not check the list on its gRPC port when `--listen-client-http-urls` was set.
#[tokio::test]
async fn ghsa_3wh4_j44w_pg92_the_revocation_list_applies_on_every_tls_listener() {
    let scratch = tempfile::tempdir().unwrap();
    let (root, crl) = (Certificate::root("root", sound), scratch.path().join("crl"));
    root.revoke(&[1], &crl);
    let (ports, more) = (Ports::free(), Ports::free());
    let mut flags = ports.flags(&scratch.path().join("data"));
    use_https(&mut flags, "-urls=");
    for prefix in ["", "peer-"] {
        flags.extend(tls_flags(scratch.path(), prefix, &root.leaf(sound), std::slice::from_ref(&root)));
    }
    let (grpc, http, mixed) = (ports.client, more.client, more.metrics);
    flags.extend([
        format!(
            "--listen-client-urls=https://127.0.0.1:{grpc},http://127.0.0.1:{mixed},https://127.0.0.1:{mixed}"
        ),
        format!("--listen-client-http-urls=https://127.0.0.1:{http}"),
        format!("--client-crl-file={}", crl.display()),
        format!("--peer-crl-file={}", crl.display()),
    ]);
    let mut daemon = Daemon::start(&flags, &[]);
    daemon.line("ready to serve client requests").await;

    let http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    let http1 = b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec();
    let listeners = [
        ("client", grpc, &http2),
        ("client", mixed, &http2),
        ("client", http, &http1),
        ("client", ports.metrics, &http1),
        ("peer", ports.peer, &hello()),
    ];
    let [revoked, other] = [7, 8].map(|number| root.leaf(serial(number)).connector(&root));
    for (_, port, request) in listeners {
        exchange(port, &revoked, request).await.expect("not revoked yet");
    }
    root.revoke(&[1, 7], &crl);
    for (at, (endpoint, port, request)) in listeners.into_iter().enumerate() {
        exchange(port, &other, request).await.expect("not revoked");
        assert!(exchange(port, &revoked, request).await.is_err(), "listener {at}");
        let line = daemon.line(&format!("rejected connection on {endpoint} endpoint")).await;
        assert_eq!(line["error"], "transport: certificate serial 07 revoked", "listener {at}");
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

/// Checks that a root which expires in `seconds` is refused afterwards. Returns whether it was accepted
/// before.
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
