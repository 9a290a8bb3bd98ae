//! Chooses the variables with which the workstation reaches the archive's bucket.

use std::ffi::OsString;
use std::path::Path;

use crate::cluster::desired::DesiredMember;
use crate::setup::settings::CONFIG_DIRECTORY;
use kelson_member::archive::google::credential_file::{KEY_VARIABLE, PATH_VARIABLE};
use kelson_member::config::archive::{Location, Provider};

/// Returns the variables of `member` that an export from `url` needs besides those that
/// `workstation_variable` looks up. `root` is the cluster's directory.
///
/// If the workstation has credentials of its own, it keeps them and every other variable that it has set. A
/// path of one of the member's files becomes that of the file's original in `root`.
pub(super) fn variables(
    url: &str,
    member: &DesiredMember,
    root: &Path,
    workstation_variable: impl Fn(&str) -> Option<OsString>,
) -> Vec<(String, OsString)> {
    // The export reports a URL that is invalid.
    let Some(provider) = Location::parse(url).ok().and_then(|location| location.provider()) else {
        return Vec::new();
    };
    let credentials = credential_names(provider);
    let has_credentials = credentials
        .iter()
        .any(|name| workstation_variable(name).is_some());
    // One kind of the member's credentials could take precedence over another kind of the workstation's.
    let is_overridden =
        |name: &str| has_credentials && (workstation_variable(name).is_some() || credentials.contains(&name));
    let workstation_path = |value: &str| {
        let file = value.strip_prefix(CONFIG_DIRECTORY)?.strip_prefix('/')?;
        let original = root.join(&member.name).join(file);
        original.exists().then(|| original.into())
    };
    let variables = member.flattened.iter();
    variables
        .filter(|(name, _)| name.starts_with(provider.variable_prefix()) && !is_overridden(name))
        .map(|(name, value)| {
            (
                name.clone(),
                workstation_path(value).unwrap_or_else(|| value.into()),
            )
        })
        .collect()
}

/// Returns the variables of which each selects a kind of credentials.
fn credential_names(provider: Provider) -> &'static [&'static str] {
    match provider {
        Provider::S3 => &["AWS_ACCESS_KEY_ID"],
        Provider::Azure => &[
            "AZURE_STORAGE_TOKEN",
            "AZURE_STORAGE_ACCOUNT_KEY",
            "AZURE_FEDERATED_TOKEN_FILE",
            "AZURE_CLIENT_SECRET",
            "AZURE_STORAGE_SAS_TOKEN",
        ],
        Provider::Google => &["GOOGLE_BEARER_TOKEN", KEY_VARIABLE, PATH_VARIABLE],
    }
}
