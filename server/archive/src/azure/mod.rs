//! The client of an archive on Azure Blob Storage.
//!
//! Only the variables that this file names reach `object_store`. Its further ones would run the `az` program
//! on the archive's thread, or get tokens that nothing checks.

mod dialect;

use object_store::azure::{
    AzureAccessKey, AzureConfigKey as Key, MicrosoftAzure, MicrosoftAzureBuilder, split_sas,
};

use self::dialect::Dialect;
use super::client::credentials::CredentialFilter;
use super::client::settings::{Variables, client_options, endpoint_of, scheme_of, value_of, word_of};
use super::client::{Connector, User, retries};

/// The credentials that Azure's own tools or `object_store` read and Kelson does not, each with what takes
/// its place.
#[rustfmt::skip]
const IGNORED: [(&str, &str); 8] = [
    ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
    ("AZURE_STORAGE_ACCESS_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
    ("AZURE_STORAGE_MASTER_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
    ("AZURE_STORAGE_SAS_KEY", "AZURE_STORAGE_SAS_TOKEN"),
    ("AZURE_STORAGE_CLIENT_SECRET", "AZURE_CLIENT_SECRET"),
    ("AZURE_STORAGE_CONNECTION_STRING", "AZURE_STORAGE_ACCOUNT_NAME with AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN"),
    ("AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_CLIENT_SECRET, or a workload or managed identity"),
    ("AZURE_PASSWORD", "AZURE_CLIENT_SECRET, or a workload or managed identity"),
];

/// Returns a remark on the credentials among `variables` that have no effect, if there are any. It has no
/// value of a variable.
pub(super) fn ignored_credentials(variables: &Variables) -> Option<String> {
    let remarks: Vec<_> = IGNORED
        .iter()
        .filter(|(name, _)| value_of(variables, name).is_some())
        .map(|(name, substitute)| format!("{name} is ignored; in its place Kelson reads {substitute}"))
        .collect();
    (!remarks.is_empty()).then(|| remarks.join("; "))
}

/// Prepares the client of `container` from the `AZURE_*` ones among `variables`, and sends no request.
pub(super) fn build(
    container: &str,
    variables: &Variables,
    user: User,
    connector: Connector,
) -> Result<MicrosoftAzure, String> {
    let account = name_of(variables, "AZURE_STORAGE_ACCOUNT_NAME")?;
    let account = account.ok_or("AZURE_STORAGE_ACCOUNT_NAME must name the storage account")?;
    let public_endpoint = format!("https://{account}.blob.core.windows.net");
    if account.contains('.') || scheme_of(&public_endpoint).is_none() {
        return Err("AZURE_STORAGE_ACCOUNT_NAME must be only the name of the storage account".to_owned());
    }
    let endpoint = endpoint_of(variables, "AZURE_STORAGE_ENDPOINT")?.unwrap_or(&public_endpoint);
    let credentials = credentials(variables)?;
    let authority =
        credentials.iter().find(|(key, _)| *key == Key::AuthorityHost).and_then(|(_, value)| *value);
    let prefix = connector.provider.variable_prefix();
    let mut builder = MicrosoftAzureBuilder::new()
        .with_account(account)
        .with_container_name(container)
        .with_endpoint(endpoint.to_owned())
        .with_client_options(client_options(variables, prefix, &[Some(endpoint), authority]))
        .with_retry(retries(user))
        .with_http_connector(connector.wrapped(CredentialFilter).wrapped(Dialect));
    for (key, value) in credentials {
        if let Some(value) = value {
            builder = builder.with_config(key, value);
        }
    }
    builder.build().map_err(|error| error.to_string())
}

/// Returns the library's settings for the first kind of credentials that `variables` have. Those of other
/// kinds are not read.
fn credentials(variables: &Variables) -> Result<Vec<(Key, Option<&str>)>, String> {
    if let Some(token) = word_of(variables, "AZURE_STORAGE_TOKEN")? {
        return Ok(vec![(Key::Token, Some(token))]);
    }
    if let Some(key) = word_of(variables, "AZURE_STORAGE_ACCOUNT_KEY")? {
        AzureAccessKey::try_new(key).map_err(|_| "AZURE_STORAGE_ACCOUNT_KEY must be in base64")?;
        return Ok(vec![(Key::AccessKey, Some(key))]);
    }
    if let Some(file) = value_of(variables, "AZURE_FEDERATED_TOKEN_FILE") {
        return application(variables, "AZURE_FEDERATED_TOKEN_FILE", (Key::FederatedTokenFile, file));
    }
    if let Some(secret) = value_of(variables, "AZURE_CLIENT_SECRET") {
        if secret.contains(char::is_control) {
            return Err("AZURE_CLIENT_SECRET has a line break or another control character".to_owned());
        }
        return application(variables, "AZURE_CLIENT_SECRET", (Key::ClientSecret, secret));
    }
    if let Some(token) = word_of(variables, "AZURE_STORAGE_SAS_TOKEN")? {
        check_sas_token(token)?;
        return Ok(vec![(Key::SasKey, Some(token))]);
    }
    // The library reads this one from the environment itself.
    word_of(variables, "IDENTITY_HEADER")?;
    let endpoint =
        endpoint_of(variables, "IDENTITY_ENDPOINT")?.or(endpoint_of(variables, "AZURE_MSI_ENDPOINT")?);
    Ok(vec![(Key::MsiEndpoint, endpoint), (Key::ClientId, word_of(variables, "AZURE_CLIENT_ID")?)])
}

/// Checks the form of a shared access signature. Azure's portal shows that token next to the whole URL, which
/// is easily copied instead.
pub fn check_sas_token(token: &str) -> Result<(), String> {
    let pairs = split_sas(token).unwrap_or_default();
    if token.contains("://") || !pairs.iter().any(|(name, _)| name == "sig") {
        return Err(
            "AZURE_STORAGE_SAS_TOKEN must be the query of a signed URL, such as sv=...&sig=...".to_owned()
        );
    }
    Ok(())
}

/// Returns the settings of an application in Microsoft Entra ID, whose `proof` of identity is from the
/// variable `name`.
fn application<'v>(
    variables: &'v Variables,
    name: &str,
    (key, proof): (Key, &'v str),
) -> Result<Vec<(Key, Option<&'v str>)>, String> {
    let (client, tenant) = (word_of(variables, "AZURE_CLIENT_ID")?, name_of(variables, "AZURE_TENANT_ID")?);
    // The library would silently use the machine's identity instead.
    if client.is_none() || tenant.is_none() {
        return Err(format!("{name} needs AZURE_CLIENT_ID and AZURE_TENANT_ID"));
    }
    Ok(vec![
        (key, Some(proof)),
        (Key::ClientId, client),
        (Key::AuthorityId, tenant),
        (Key::AuthorityHost, endpoint_of(variables, "AZURE_AUTHORITY_HOST")?),
    ])
}

/// Returns the value of the variable `name`, which goes into a URL without escaping.
fn name_of<'v>(variables: &'v Variables, name: &str) -> Result<Option<&'v str>, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    match word_of(variables, name)? {
        Some(value) if !value.bytes().all(is_plain) => {
            Err(format!("{name} must be a name of letters and digits"))
        }
        value => Ok(value),
    }
}
