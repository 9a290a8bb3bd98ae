//! Chooses the variables with which the workstation reaches the archive's bucket.

use std::ffi::OsString;
use std::path::Path;

use kelson_archive::variables::Role;
use kelson_shared::config::archive::Location;

use crate::cluster::desired::DesiredMember;
use crate::setup::settings::CONFIG_DIRECTORY;

/// Returns the variables of `member` that an export from `url` needs besides the
/// workstation's own, which are `workstation_names`. `root` is the cluster's directory.
///
/// If the workstation has credentials of its own, it keeps them and every other variable that it has set. A
/// path of one of the member's files becomes that of the file's original in `root`.
pub(super) fn variables(
    url: &str,
    member: &DesiredMember,
    root: &Path,
    workstation_names: &[String],
) -> Vec<(String, OsString)> {
    // The export reports a URL that is invalid.
    let Some(provider) = Location::parse(url).ok().and_then(|location| location.provider()) else {
        return Vec::new();
    };
    let is_credential = |name: &str| Role::of(provider, name).is_some_and(Role::is_credential);
    let has_credentials = workstation_names.iter().any(|name| is_credential(name));
    // One kind of the member's credentials could take precedence over another kind of the workstation's.
    let is_overridden =
        |name: &String| has_credentials && (workstation_names.contains(name) || is_credential(name));
    let workstation_path = |value: &str| {
        let file = value.strip_prefix(CONFIG_DIRECTORY)?.strip_prefix('/')?;
        let original = root.join(&member.name).join(file);
        original.exists().then(|| original.into())
    };
    let variables = member.flattened.iter();
    variables
        .filter(|(name, _)| name.starts_with(provider.variable_prefix()) && !is_overridden(name))
        .map(|(name, value)| (name.clone(), workstation_path(value).unwrap_or_else(|| value.into())))
        .collect()
}
