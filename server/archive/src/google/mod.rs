//! The client of an archive on Google Cloud Storage. `object_store` uses its XML API, which has S3's listings
//! and uploads.

pub mod credential_file;

use std::path::Path;
use std::sync::Arc;

use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder};

use self::credential_file::{CredentialFile, Kind};
use super::client::credentials::CredentialFilter;
use super::client::settings::{Variables, client_options, endpoint_of, scheme_of, value_of, word_of};
use super::client::{Connector, User, retries};
use super::s3::dialect::{Addressing, Dialect};

/// Where `gcloud auth application-default login` saves its credentials, below the home directory.
const LOGIN_FILE: &str = ".config/gcloud/application_default_credentials.json";

/// The variables with the address of the metadata service. The library reads them from the environment
/// itself.
const METADATA_VARIABLES: [&str; 3] = ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"];

/// Prepares the client of `bucket` from the `GOOGLE_*` ones among `variables`, and sends no request.
pub(super) fn build(
    bucket: &str,
    variables: &Variables,
    user: User,
    connector: Connector,
) -> Result<GoogleCloudStorage, String> {
    // A batch of deletions would go through the JSON API, which not every endpoint serves.
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_disable_bulk_delete(true)
        .with_bucket_name(bucket)
        .with_retry(retries(user));
    let mut endpoint = endpoint_of(variables, "GOOGLE_BASE_URL")?.map(str::to_owned);
    if let Some(token) = word_of(variables, "GOOGLE_BEARER_TOKEN")? {
        builder = builder.with_bearer_token(token);
    } else if let Some(file) = credential_file(variables)? {
        endpoint = endpoint.or(file.endpoint);
        builder = match file.kind {
            Kind::ServiceAccount => builder.with_service_account_key(file.text),
            Kind::Login { path } => builder.with_application_credentials(path),
            Kind::Unsupported => {
                return Err(format!(
                    "{} is neither a service account's key nor a user's login; other types, such as external_account, are not supported",
                    file.origin
                ));
            }
        };
    } else {
        check_metadata_addresses(variables)?;
    }
    if let Some(endpoint) = &endpoint {
        builder = builder.with_base_url(endpoint);
    }
    let options = client_options(variables, connector.provider.variable_prefix(), &[endpoint.as_deref()]);
    // Without AWS credentials, the dialect signs nothing.
    let addressing = Arc::new(Addressing { is_path_only: true, ..Addressing::default() });
    let connector = connector
        .wrapped(CredentialFilter)
        .wrapped(move |inner| Dialect { inner, addressing: addressing.clone() });
    let builder = builder.with_client_options(options).with_http_connector(connector);
    builder.build().map_err(|error| error.to_string())
}

/// Returns the credentials that `variables` name, or else the login of `gcloud` if there is one.
fn credential_file(variables: &Variables) -> Result<Option<CredentialFile>, String> {
    if let Some(named) = CredentialFile::named_by(|name| value_of(variables, name))? {
        return Ok(Some(named));
    }
    let login = value_of(variables, "HOME").map(|home| Path::new(home).join(LOGIN_FILE));
    let login = login.filter(|path| path.exists());
    login.map(|path| CredentialFile::read(&path.to_string_lossy(), format!("~/{LOGIN_FILE}"))).transpose()
}

/// Refuses an address of the metadata service over which the library would panic. That includes an empty one.
fn check_metadata_addresses(variables: &Variables) -> Result<(), String> {
    for (name, address) in variables.iter().filter(|(name, _)| METADATA_VARIABLES.contains(&name.as_str())) {
        word_of(variables, name)?;
        if address.contains('/') || scheme_of(&format!("http://{address}/")).is_none() {
            return Err(format!("{name} must be a host, with or without a port"));
        }
    }
    Ok(())
}
