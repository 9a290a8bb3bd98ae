//! [`Bucket`]: a server in memory, on loopback, with the faults of real stores and links. It has the
//! documented interface of S3, of Azure Blob Storage or of Google Cloud Storage, and the identity services of
//! the latter two.
//!
//! The clients of Azure and Google Cloud fall back on real addresses. So each of their variables for an
//! endpoint names this server, it is their proxy for all other hosts but the metadata services, and their
//! tests must be [`isolated`](super::isolation::isolated).

mod azure;
pub mod identity;
mod message;
mod store;

use std::io::{self, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use self::message::Request;
pub use self::store::{ListingFault, Store};
use super::{Archive, isolation};

/// What a slow link passes at a time, in bytes.
const STEP_BYTES: usize = 16 * 1024;

/// The hosts that the server stands in for as a proxy, and its own address.
const HOSTS: [&str; 5] = [
    "127.0.0.1",
    "account.blob.core.windows.net",
    "login.microsoftonline.com",
    "accounts.google.com",
    "storage.googleapis.com",
];

/// Whose interface a server has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Provider {
    #[default]
    S3,
    Azure,
    Google,
}

impl Provider {
    /// Returns the name of its variable that ends with `end`.
    pub fn variable(self, end: &str) -> String {
        let prefix = match self {
            Self::S3 => "AWS",
            Self::Azure => "AZURE",
            Self::Google => "GOOGLE",
        };
        format!("{prefix}_{end}")
    }

    /// Returns a text that only its requests for a listing have.
    pub fn listing(self) -> &'static str {
        match self {
            Self::Azure => "comp=list",
            Self::S3 | Self::Google => "list-type",
        }
    }
}

/// The running server.
pub struct Bucket {
    pub store: Arc<Mutex<Store>>,
    /// Its self-signed certificate, in PEM.
    pub certificate: String,
    /// Its host and port.
    pub address: String,
    is_secure: bool,
    has_stopped: Arc<AtomicBool>,
}

impl Bucket {
    pub fn start(provider: Provider) -> Self {
        Self::listen(provider, false)
    }

    pub fn start_with_tls(provider: Provider) -> Self {
        Self::listen(provider, true)
    }

    fn listen(provider: Provider, is_secure: bool) -> Self {
        assert!(provider == Provider::S3 || isolation::is_isolated());
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (certificate, tls) = self_signed();
        let bucket = Self {
            store: Arc::new(Mutex::new(Store::of(provider))),
            certificate,
            address: listener.local_addr().expect("an address").to_string(),
            is_secure,
            has_stopped: Arc::default(),
        };
        let (store, has_stopped) = (bucket.store.clone(), bucket.has_stopped.clone());
        // Threads, because the tests wait for commands without yielding.
        spawn(move || {
            for mut socket in
                listener.incoming().flatten().take_while(|_| !has_stopped.load(Ordering::Relaxed))
            {
                let (store, tls) = (store.clone(), tls.clone());
                spawn(move || {
                    // Without TLS, a success means that the client has asked for a tunnel.
                    if is_secure || serve(&mut socket, &store).is_ok() {
                        let connection = ServerConnection::new(tls).expect("valid settings");
                        drop(serve(StreamOwned::new(connection, socket), &store));
                    }
                });
            }
        });
        bucket
    }

    /// Returns an archive in it, with static credentials.
    pub fn archive(&self, scratch: &Path) -> Archive {
        let mut archive = self.archive_without_credentials(scratch);
        archive.set(match self.store.lock().provider {
            Provider::S3 => &[("AWS_ACCESS_KEY_ID", "mock-id"), ("AWS_SECRET_ACCESS_KEY", "mock-secret")],
            Provider::Azure => &[("AZURE_STORAGE_ACCOUNT_KEY", identity::ACCOUNT_KEY)],
            Provider::Google => &[("GOOGLE_BEARER_TOKEN", identity::STATIC_TOKEN)],
        });
        archive
    }

    /// Returns an archive in it, whose clients ask its metadata service unless they get other credentials.
    pub(super) fn archive_without_credentials(&self, scratch: &Path) -> Archive {
        let (provider, address) = (self.store.lock().provider, &*self.address);
        let url = &*format!("{}://{address}", if self.is_secure { "https" } else { "http" });
        let mut archive = Archive::in_directory(scratch);
        archive.url = match provider {
            Provider::S3 => "s3://bucket/cluster",
            Provider::Azure => "az://bucket/cluster",
            Provider::Google => "gs://bucket/cluster",
        }
        .to_owned();
        archive.set(&[("NO_PROXY", "127.0.0.1"), ("HTTP_PROXY", url), ("HTTPS_PROXY", url)]);
        archive.set(&[("AWS_ENDPOINT_URL", url), ("AWS_METADATA_ENDPOINT", url), ("GOOGLE_BASE_URL", url)]);
        archive
            .set(&["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"].map(|name| (name, address)));
        archive.set(&[
            ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
            ("AZURE_STORAGE_ENDPOINT", url),
            ("AZURE_AUTHORITY_HOST", &format!("{url}/")),
            ("AZURE_MSI_ENDPOINT", &format!("{url}/metadata/identity/oauth2/token")),
        ]);
        archive
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.has_stopped.store(true, Ordering::Relaxed);
        self.store.lock().hangs_on = None;
        drop(TcpStream::connect(&self.address));
    }
}

/// Returns a certificate for [`HOSTS`] that is its own CA, and the settings of a server with it.
fn self_signed() -> (String, Arc<ServerConfig>) {
    let mut params = rcgen::CertificateParams::new(HOSTS.map(str::to_owned)).expect("valid names");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let certificate = params.self_signed(&key).expect("a certificate");
    let tls = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the default versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key.serialize_der().try_into().expect("PKCS #8"));
    (certificate.pem(), Arc::new(tls.expect("a matching key")))
}

fn spawn(work: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().spawn(work).expect("a thread");
}

#[expect(
    clippy::disallowed_methods,
    reason = "it is the speed of the link or the server, on a thread of its own"
)]
fn pause(time: Duration) {
    std::thread::sleep(time);
}

fn pace(store: &Mutex<Store>) {
    let time = store.lock().step_time;
    pause(time);
}

/// Responds to requests until the connection fails, or until it has granted one for a tunnel.
fn serve(socket: impl Read + Write, store: &Mutex<Store>) -> io::Result<()> {
    let mut socket = BufReader::new(socket);
    loop {
        let mut request = Request::read_head(&mut socket)?;
        for step in request.body.chunks_mut(STEP_BYTES) {
            socket.read_exact(step)?;
            pace(store);
        }
        let socket = socket.get_mut();
        if request.method == "CONNECT" {
            return socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n");
        }
        while store.lock().hangs_on.is_some_and(|text| request.line.contains(text)) {
            pause(Duration::from_millis(100));
        }
        let response = store.lock().respond(&request);
        socket.write_all(response.head().as_bytes())?;
        let content = if request.method == "HEAD" { &[] } else { &response.content[..] };
        let end = store.lock().breaks_after.unwrap_or(usize::MAX).min(content.len());
        for step in content[..end].chunks(STEP_BYTES) {
            socket.write_all(step)?;
            store.lock().bytes_sent += step.len();
            pace(store);
        }
        socket.flush()?;
        if end < content.len() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
    }
}
