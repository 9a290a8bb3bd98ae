//! [`CredentialFile`]: Google's JSON credentials, checked before `object_store` reads them, because its
//! errors quote them.
//!
//! No error here quotes the contents, or even the path: a common slip is to put the key itself into the
//! variable for its path.

use std::fs::File;
use std::io::Read;

use object_store::gcp::ServiceAccountKey;
use serde_json::Value;

use crate::client::settings::scheme_of;

/// The variable with the path of the file.
pub const PATH_VARIABLE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

/// The variable with the contents of a service account's file.
pub const KEY_VARIABLE: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";

/// The most that is read of a file, in bytes. A key has less than 4 KiB.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// Credentials in one of Google's formats. It has no `Debug`, because it holds a key.
pub struct CredentialFile {
    pub kind: Kind,
    pub text: String,
    /// What messages call it.
    pub origin: String,
    /// The field `gcs_base_url`, by which the key for an emulator names its server.
    pub endpoint: Option<String>,
}

/// The type of a [`CredentialFile`].
pub enum Kind {
    /// The private key of a service account.
    ServiceAccount,
    /// A person's refresh token, which the library reads only from a file.
    Login { path: String },
    /// A type that the library cannot use, such as `external_account`.
    Unsupported,
}

impl CredentialFile {
    /// Returns the credentials that the environment holds or names, if any. `variable` returns the value of a
    /// variable.
    pub fn named_by<'v>(variable: impl Fn(&str) -> Option<&'v str>) -> Result<Option<Self>, String> {
        if let Some(text) = variable(KEY_VARIABLE) {
            return Self::parse(text.to_owned(), None, KEY_VARIABLE.to_owned()).map(Some);
        }
        let read = |path| Self::read(path, format!("the file in {PATH_VARIABLE}"));
        variable(PATH_VARIABLE).map(read).transpose()
    }

    /// Reads the file at `path`, which messages call `origin`.
    pub(super) fn read(path: &str, origin: String) -> Result<Self, String> {
        let mut text = String::new();
        let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
        read.map_err(|error| format!("cannot read {origin}: {error}"))?;
        Self::parse(text, Some(path), origin)
    }

    fn parse(text: String, path: Option<&str>, origin: String) -> Result<Self, String> {
        let json = serde_json::from_str(&text).ok().filter(Value::is_object);
        let json = json.ok_or_else(|| format!("{origin} is not a JSON object"))?;
        let field = |name: &str| json[name].as_str().ok_or_else(|| format!("{origin} has no {name}"));
        let kind = match (field("type")?, path) {
            ("service_account", _) => {
                field("private_key_id").and(field("client_email"))?;
                ServiceAccountKey::from_pem(field("private_key")?.as_bytes())
                    .map_err(|_| format!("the private_key of {origin} is not an RSA key in PEM"))?;
                Kind::ServiceAccount
            }
            ("authorized_user", Some(path)) => {
                field("client_id").and(field("client_secret")).and(field("refresh_token"))?;
                Kind::Login { path: path.to_owned() }
            }
            ("authorized_user", None) => return Err(format!("{origin} must be a service account's key")),
            _ => Kind::Unsupported,
        };
        let endpoint = json["gcs_base_url"].as_str().map(|url| url.trim_end_matches('/').to_owned());
        if endpoint.as_deref().is_some_and(|url| scheme_of(url).is_none()) {
            return Err(format!("the gcs_base_url of {origin} must be an http or https URL"));
        }
        Ok(Self { kind, text, origin, endpoint })
    }
}
