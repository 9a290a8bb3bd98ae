//! Computes the settings and files that a machine should have after a command. No I/O.
//!
//! A command changes only what it names. So the result starts from the machine's installed settings, and
//! takes from the cluster directory only what the command's [`Scope`] covers. For example,
//! `kelson cluster add` updates `ETCD_INITIAL_CLUSTER` on the existing members, but does not deploy a quota
//! that someone has edited in the directory. An unrelated mistake therefore cannot break a repair.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use kelson_shared::base::key_text::bounded;

use crate::cluster::desired::{DesiredMember, Scope};
use crate::cluster::remote::facts::Facts;
use crate::setup::clients::{self, Issued};
use crate::setup::directory::MEMBER_SETTINGS;
use crate::setup::env_file::{changed_names, parse_leniently};
use crate::setup::environment::{CLUSTER_STATE, with_setting};
use crate::setup::secrets::CLUSTER_ID_FILE;
use crate::setup::settings::{Files, delivered_path};
use crate::setup::trust_log::{self, Change};
use crate::setup::{peer_list, revocation};

/// The variable with which `recover` starts its survivor once.
pub(crate) const FORCE: &str = "ETCD_FORCE_NEW_CLUSTER";

/// Returns the member for a machine that has the settings of `wanted` from an earlier run. Its files are
/// those that the machine should get or has already. `named_variables` are delivered beyond `scope`, and
/// `held_files` are not restored.
pub(super) fn of(
    wanted: &DesiredMember,
    facts: &Facts,
    scope: Scope,
    named_variables: &[&str],
    held_files: &BTreeSet<String>,
) -> anyhow::Result<DesiredMember> {
    if scope == Scope::Everything {
        return wanted.with_files(&wanted.files, &facts.unit);
    }
    let mut files: Files = wanted.files.clone();
    let has_revocations = gets_revocations(wanted, facts);
    files.retain(|path, _| {
        scope.has_file(wanted, path)
            || path == CLUSTER_ID_FILE
            || (path == peer_list::FILE && peer_list::is_in_use(&facts.flattened, &facts.peer_list))
            || (has_revocations && path == revocation::FILE)
    });
    files.insert(MEMBER_SETTINGS.to_owned(), settings(wanted, facts, scope, named_variables)?);
    files.insert(
        trust_log::FILE.to_owned(),
        wanted
            .log()
            .only(|change| {
                scope.has_change(wanted, change)
                    || (has_revocations && matches!(change, Change::Revoked { .. }))
            })
            .text()
            .into(),
    );
    let context = "the settings on its host are invalid. 'kelson cluster apply' replaces them with the settings in the \
         cluster directory";
    let member = wanted.with_files(&files, &facts.unit).context(context)?;
    // Whatever the scope is, restore each file that the settings name and the machine has lost. That includes
    // a file without which the member would still start, such as the credentials of its bucket.
    let needed_paths = member
        .needed_files
        .iter()
        .chain(member.variables.values())
        .filter_map(|path| delivered_path(Path::new(path)));
    let lost_files: Files = needed_paths
        .filter(|file| !wanted.contradictions.iter().any(|contradiction| contradiction.file == file))
        .filter(|path| {
            !facts.digests.contains_key(path) && !files.contains_key(path) && !held_files.contains(path)
        })
        .filter_map(|path| Some((path.clone(), wanted.files.get(&path)?.clone())))
        .collect();
    if lost_files.is_empty() {
        return Ok(member);
    }
    files.extend(lost_files);
    wanted.with_files(&files, &facts.unit).context(context)
}

/// Whether the machine gets the cluster directory's revocation list, whatever the scope is. Otherwise a
/// command could start a member that was down during a revocation, and let the revoked client back in.
fn gets_revocations(wanted: &DesiredMember, facts: &Facts) -> bool {
    let (variable, path) = revocation::SETTING;
    let mut contradictions = wanted.contradictions.iter();
    wanted.log().extends_revocations_of(&facts.trust_log)
        && [
            facts.setting(variable),
            wanted.flattened.get(variable).map(String::as_str),
        ] == [Some(path); 2]
        && !contradictions.any(|contradiction| contradiction.file == revocation::FILE)
        // Such a list would not lock the client out. The commands that name the list refuse it, and say why.
        && incompletely_revoked_client(wanted, facts).is_none()
}

/// Returns a client whose revocation the machine should get, although it has a certificate that the cluster
/// directory does not know.
pub(super) fn incompletely_revoked_client(wanted: &DesiredMember, facts: &Facts) -> Option<String> {
    let known = wanted.files.get(clients::FILE).and_then(|record| Issued::parse(record));
    let unknown = Issued::parse(&facts.issued)?.without(&known.unwrap_or_default());
    let undelivered = wanted.log().without(&facts.trust_log);
    let mut clients = unknown.common_names().map(bounded);
    clients.find(|client| undelivered.changes().any(|change| change == Change::Revocation { client }))
}

/// Whether the machine's unit passes the flag of the variable `name`. A member refuses a setting that is
/// both.
pub(super) fn is_flag_of_unit(facts: &Facts, name: &str) -> bool {
    let flag = name.trim_start_matches("ETCD_").to_lowercase().replace('_', "-");
    let mut given_flags =
        facts.unit.arguments.iter().filter_map(|word| word.split('=').next()?.strip_prefix('-'));
    !facts.unit.is_static_pod() && given_flags.any(|given| given.strip_prefix('-').unwrap_or(given) == flag)
}

/// Returns the machine's `kelson.env` with the variables of `wanted` that are delivered.
fn settings(
    wanted: &DesiredMember,
    facts: &Facts,
    scope: Scope,
    named_variables: &[&str],
) -> anyhow::Result<Vec<u8>> {
    let installed_text = String::from_utf8_lossy(&facts.settings_file).into_owned();
    let installed = parse_leniently(&installed_text);
    // No machine may keep a setting with which it would start a second cluster.
    let is_safeguard = |name: &str| name == FORCE || (name == CLUSTER_STATE && !wanted.bootstraps);
    let mut text = installed_text.clone();
    for name in changed_names(&installed, &wanted.variables) {
        let is_delivered =
            scope.has_variable(name) || named_variables.contains(&name.as_str()) || is_safeguard(name);
        // A member rejects a setting that is both a flag and a variable. So a variable that the unit passes
        // as a flag is left out, instead of making a recovery fail.
        if is_delivered && (scope == Scope::Address || !is_flag_of_unit(facts, name)) {
            text = with_setting(&text, name, wanted.variables.get(name).map_or("", String::as_str))?;
        }
    }
    Ok(if text == installed_text { facts.settings_file.clone() } else { text.into() })
}
