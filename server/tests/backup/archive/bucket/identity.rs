//! The mock's identity services, and the [`Identity`] of each kind with which a client can ask them.
//!
//! Every credential contains [`SECRET`], unless it is a signature. The mock does not verify those of Azure;
//! Azurite does.

use std::path::Path;
use std::sync::LazyLock;

use aws_lc_rs::signature::{RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::message::{Request, Response};
use super::{Archive, Bucket, Provider};

pub const SECRET: &str = "hunter2";
pub const ACCOUNT_KEY: &str = "hunter2hunter2AA";
pub const STATIC_TOKEN: &str = "hunter2-static";

/// The file in the scratch directory that holds the proof of a workload's identity.
pub const FEDERATED_TOKEN_FILE: &str = "federated-token";

static GOOGLE_KEY: LazyLock<rcgen::KeyPair> =
    LazyLock::new(|| rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).expect("a key"));

/// A kind of credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    AzureKey,
    AzureSas,
    AzureToken,
    AzureWorkload,
    AzureSecret,
    AzureMachine,
    GoogleToken,
    GoogleKeyFile,
    GoogleKeyVariable,
    GoogleLogin,
    GoogleMachine,
}

impl Identity {
    /// Those that get their tokens from a service.
    pub const RENEWED: [Self; 5] =
        [Self::AzureWorkload, Self::AzureSecret, Self::AzureMachine, Self::GoogleLogin, Self::GoogleMachine];

    /// All others.
    pub const STATIC: [Self; 6] = [
        Self::AzureKey,
        Self::AzureSas,
        Self::AzureToken,
        Self::GoogleToken,
        Self::GoogleKeyFile,
        Self::GoogleKeyVariable,
    ];

    pub fn provider(self) -> Provider {
        match self {
            Self::AzureKey | Self::AzureSas | Self::AzureToken => Provider::Azure,
            Self::AzureWorkload | Self::AzureSecret | Self::AzureMachine => Provider::Azure,
            _ => Provider::Google,
        }
    }

    /// Starts a server, and returns it with an archive whose clients have this identity.
    pub(in crate::backup::archive) fn start(self, scratch: &Path) -> (Bucket, Archive) {
        let bucket = Bucket::start(self.provider());
        let mut archive = bucket.archive_without_credentials(scratch);
        let file = |name: &str, contents: &str| {
            let path = scratch.join(name);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            std::fs::write(&path, contents).expect("a file");
            path.display().to_string()
        };
        archive.set(&[(&self.provider().variable("CA_BUNDLE"), &file("ca.pem", &bucket.certificate))]);
        // Reading the system's CAs would take most of each command's time.
        archive.set(&[("SSL_CERT_FILE", &file("no-cas.pem", "")), ("SSL_CERT_DIR", "")]);
        if matches!(self, Self::AzureWorkload | Self::AzureSecret) {
            archive.set(&[("AZURE_CLIENT_ID", "client"), ("AZURE_TENANT_ID", "tenant")]);
        }
        let (name, value) = match self {
            Self::AzureKey => ("AZURE_STORAGE_ACCOUNT_KEY", ACCOUNT_KEY.to_owned()),
            Self::AzureSas => {
                ("AZURE_STORAGE_SAS_TOKEN", format!("?sv=2022-11-02&sp=racwdl&sig={SECRET}%2B%3D"))
            }
            Self::AzureToken => ("AZURE_STORAGE_TOKEN", STATIC_TOKEN.to_owned()),
            Self::AzureWorkload => ("AZURE_FEDERATED_TOKEN_FILE", file(FEDERATED_TOKEN_FILE, &assertion(0))),
            Self::AzureSecret => ("AZURE_CLIENT_SECRET", format!("{SECRET}~&")),
            Self::AzureMachine => ("IDENTITY_HEADER", SECRET.to_owned()),
            Self::GoogleToken => ("GOOGLE_BEARER_TOKEN", STATIC_TOKEN.to_owned()),
            Self::GoogleKeyFile => {
                ("GOOGLE_APPLICATION_CREDENTIALS", file("key.json", &service_account().to_string()))
            }
            Self::GoogleKeyVariable => ("GOOGLE_SERVICE_ACCOUNT_KEY", format!("{:#}\n", service_account())),
            Self::GoogleLogin => {
                file(".config/gcloud/application_default_credentials.json", &login().to_string());
                return (bucket, archive);
            }
            Self::GoogleMachine => return (bucket, archive),
        };
        archive.set(&[(name, &value)]);
        (bucket, archive)
    }
}

/// Returns the key file of a Google service account.
pub fn service_account() -> Value {
    json!({
        "type": "service_account",
        "client_email": "kelson@project.example",
        "private_key_id": SECRET,
        "private_key": GOOGLE_KEY.serialize_pem(),
    })
}

/// Returns the file that the login of `gcloud` leaves.
pub fn login() -> Value {
    let refresh_token = format!("1//{SECRET}");
    json!({"type": "authorized_user", "client_id": "client", "client_secret": format!("{SECRET}~&"), "refresh_token": refresh_token})
}

/// Returns the contents of [`FEDERATED_TOKEN_FILE`] that are valid in `epoch`.
pub fn assertion(epoch: u32) -> String {
    format!("{SECRET}.assertion.{epoch}")
}

/// The state of the identity services.
#[derive(Default)]
pub struct Identities {
    /// Only the tokens and assertions of the present epoch are valid.
    pub epoch: u32,
    /// The number of requests for a token.
    pub requests: usize,
    /// What the services return in place of a valid token.
    pub wrong_response: Option<String>,
    /// The credentials that refusals have quoted.
    pub quoted: Vec<String>,
}

impl Identities {
    fn token(&self) -> String {
        format!("{SECRET}-issued-{}", self.epoch)
    }

    /// Responds to a request for a token.
    pub(super) fn issue(&mut self, request: &Request) -> Response {
        self.requests += 1;
        let has_secret = request.field("client_secret") == Some(format!("{SECRET}~&"));
        let is_proven = match &*request.path {
            "/tenant/oauth2/v2.0/token" => {
                has_secret || request.field("client_assertion") == Some(assertion(self.epoch))
            }
            "/metadata/identity/oauth2/token" => request.header("metadata") == "true",
            "/o/oauth2/token" => has_secret && request.field("refresh_token") == Some(format!("1//{SECRET}")),
            "/computeMetadata/v1/instance/service-accounts/default/token" => {
                request.header("metadata-flavor") == "Google"
            }
            _ => false,
        };
        if !is_proven {
            return self.refuse(request, 401);
        }
        // The token is about to expire, so that the client asks again after the next change of the epoch.
        let valid = json!({"access_token": self.token(), "expires_in": 1, "expires_on": "1"});
        Response::new(200, self.wrong_response.clone().unwrap_or(valid.to_string()))
    }

    /// Whether `request` has valid credentials for the bucket.
    pub(super) fn admits(&self, request: &Request) -> bool {
        match request.header("authorization").split_once(' ') {
            Some(("Bearer", token)) => {
                token == self.token() || token == STATIC_TOKEN || is_signed_by_google_key(token)
            }
            Some(("SharedKey", signature)) => signature.starts_with("account:"),
            _ => request.parameter("sig") == Some(format!("{SECRET}+=")),
        }
    }

    /// Returns a refusal that quotes the credentials of `request`, as a careless server or proxy does.
    pub(super) fn refuse(&mut self, request: &Request, status: u16) -> Response {
        let authorization = request.header("authorization");
        self.quoted
            .extend(authorization.rsplit([' ', ':']).next().filter(|it| !it.is_empty()).map(str::to_owned));
        let mut quotes =
            vec![authorization, request.header("x-identity-header"), &request.query, &request.line];
        let form = String::from_utf8_lossy(&request.body);
        quotes.extend(request.path.ends_with("/token").then_some(&*form));
        let quotes = quotes.join(" ");
        let elements = ["Message", "Details", "AuthenticationErrorDetail"]
            .map(|name| format!("<{name}>The cause in {name}: {quotes}</{name}>"));
        let error = format!("<Error><Code>Refused</Code>{}</Error>", elements.concat());
        let response = Response::new(status, error);
        match status {
            302 => response.with_header("location", "/outage"),
            _ => response,
        }
    }
}

fn is_signed_by_google_key(token: &str) -> bool {
    token.rsplit_once('.').is_some_and(|(message, signature)| {
        let key = UnparsedPublicKey::new(
            &RSA_PKCS1_2048_8192_SHA256,
            rcgen::PublicKeyData::der_bytes(&*GOOGLE_KEY),
        );
        key.verify(message.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).unwrap_or_default()).is_ok()
    })
}
