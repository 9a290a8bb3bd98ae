//! Merges the copies of one member's files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;

use super::source::{Installation, Source, newest};
use crate::setup::certificate::Certificate;
use crate::setup::directory::{Directory, MEMBER_SETTINGS};
use crate::setup::environment::{CLUSTER_STATE, NOT_INHERITED, set_in};
use crate::setup::members::{KEY_PAIRS, OWN_FILES};
use crate::setup::revocation::Revoked;
use crate::setup::secrets::CLUSTER_ID_FILE;
use crate::setup::settings::{self, Files, Sources, UNIT_SETTINGS, Unit, delivered_path};
use crate::setup::trust_log::{self, Change, Log};
use crate::setup::{clients, data_keys, env_file};

/// The bundles of `kelson init`.
pub(super) const BUNDLES: [&str; 2] = ["peer-ca.crt", "client-ca.crt"];

/// Stands for every line about a rotation.
pub(super) const ANY_ROTATION: Change<'static> = Change::Rotation { ca: "", stage: "" };

/// Plans the subdirectory of the member `name`, from its `machine` if that was read, and else from the
/// directory's copy `former`. `members_before_pull` are the directory's copies of all members. Returns a
/// note if the machine has damaged files.
pub(super) fn plan(
    directory: &mut Directory,
    name: &str,
    machine: Option<&Installation>,
    former: Option<&Source>,
    members_before_pull: &BTreeMap<String, Source>,
    machines: &[Installation],
) -> anyhow::Result<Option<String>> {
    let base = machine.map(|machine| &machine.source).or(former).expect("the caller has one of both");
    let mut files = base.files.clone();
    files.remove(clients::FILE);
    let mut log = base.log.clone();
    let damaged_files =
        former.map_or_else(Vec::new, |former| keep_usable_tls_files(&mut files, base, former));
    if machine.is_none() {
        follow_other_members(&mut files, members_before_pull, machines)?;
    }
    take_missed_changes(&mut files, base, former, machines)?;
    if let Some(former) = former {
        log.merge(&keep_undelivered_certificates(&mut files, base, former, machines));
    }
    take_newest_bundles(&mut files, &mut log, machines);
    merge_data_keys(&mut files, base, former, machines);
    for other in machines {
        log.merge(
            &other
                .source
                .log
                .only(|change| !change.is_of_one_member() && !change.has_subject_of(ANY_ROTATION)),
        );
        files.extend(other.file(CLUSTER_ID_FILE).map(|id| (CLUSTER_ID_FILE.to_owned(), id.to_vec())));
    }
    // With `new`, this directory could bootstrap an empty cluster after the loss of all disks.
    if machines.iter().any(|machine| machine.cluster_id.is_some()) {
        set_in(&mut files, CLUSTER_STATE, Some("existing"))?;
    }
    files.remove(trust_log::FILE);
    for (file, contents) in files {
        directory.put(&format!("{name}/{file}"), contents);
    }
    log.write(directory, name);
    if machine.is_some() {
        plan_unit_settings(directory, name, base);
    }
    Ok((!damaged_files.is_empty()).then(|| {
        format!(
            "These files are damaged on the host of {name}, so the cluster directory keeps its own copies: {}.",
            damaged_files.join(", ")
        )
    }))
}

/// Keeps each certificate, bundle, list or key of the cluster directory's copy `former` that is damaged in
/// `base`, and returns their names. Every command reads these files for all members, so one damaged file from
/// a failed host would block the recovery of the others.
fn keep_usable_tls_files(files: &mut Files, base: &Source, former: &Source) -> Vec<String> {
    let is_usable = |contents: &[u8]| {
        Certificate::first_in(contents).is_some()
            || PrivateKeyDer::from_pem_slice(contents).is_ok()
            || Revoked::parse(contents).is_some()
    };
    let is_damaged = |file: &&String| {
        is_usable(&former.files[*file]) && base.files.get(*file).is_some_and(|contents| !is_usable(contents))
    };
    let damaged_files: Vec<_> = former.files.keys().filter(is_damaged).cloned().collect();
    let mut kept_files = damaged_files.clone();
    // A certificate works only with its own key, which may have changed on the host.
    for (certificate, key) in KEY_PAIRS {
        let file_of = |variable: &str| delivered_path(Path::new(base.settings.get(variable)?));
        let pair: Vec<_> = [certificate, key].into_iter().filter_map(file_of).collect();
        if pair.iter().any(|file| damaged_files.contains(file)) {
            kept_files.extend(pair);
        }
    }
    files.extend(kept_files.iter().filter_map(|file| Some((file.clone(), former.files.get(file)?.clone()))));
    damaged_files
}

/// Gives the `files` of a member whose machine was not read each change that all other members have had. This
/// also covers the changes that no log has, such as those of release 0.8.0.
fn follow_other_members(
    files: &mut Files,
    members_before_pull: &BTreeMap<String, Source>,
    machines: &[Installation],
) -> anyhow::Result<()> {
    let mut current_machines: Vec<_> =
        machines.iter().filter(|machine| machine.cluster_id.is_some()).collect();
    // A machine without data updates its own member's files too, after which no later pull sees the change.
    if current_machines.is_empty() {
        current_machines.extend(machines.iter().filter(|machine| {
            let copy = members_before_pull.get(machine.name());
            copy.is_some_and(|copy| copy.peer_url() == machine.peer_url())
        }));
    }
    let pair = current_machines
        .iter()
        .find_map(|machine| Some((members_before_pull.get(machine.name())?, &machine.source)));
    let Some((before, after)) = pair else {
        return Ok(());
    };
    let [own_variables, variables_before, variables_after] =
        [&*files, &before.files, &after.files].map(settings::variables_in);
    for name in env_file::changed_names(&variables_before, &variables_after) {
        let value = variables_after.get(name);
        let all_agree = current_machines
            .iter()
            .all(|machine| settings::variables_in(&machine.source.files).get(name) == value);
        if all_agree
            && own_variables.get(name) == variables_before.get(name)
            && !NOT_INHERITED.contains(&name.as_str())
        {
            set_in(files, name, value.map(String::as_str))?;
        }
    }
    for (file, contents) in &after.files {
        let all_agree = current_machines.iter().all(|machine| machine.file(file) == Some(contents));
        let is_shared =
            !OWN_FILES.contains(&file.as_str()) && ![MEMBER_SETTINGS, clients::FILE].contains(&file.as_str());
        if all_agree && is_shared && files.get(file) == before.files.get(file) {
            files.insert(file.clone(), contents.clone());
        }
    }
    Ok(())
}

/// Gives `files`, which are those of `base`, each logged setting and file that `base` has missed.
fn take_missed_changes(
    files: &mut Files,
    base: &Source,
    former: Option<&Source>,
    machines: &[Installation],
) -> anyhow::Result<()> {
    let sources = machines.iter().map(|machine| &machine.source).chain(former);
    for change in sources.flat_map(|source| source.log.changes()) {
        let has_missed = |source: &&Source| !source.lines_about(change).without(&base.log).is_empty();
        match (change, newest(change, former, machines).filter(has_missed)) {
            (Change::Set { variable }, Some(source)) => {
                set_in(
                    files,
                    variable,
                    settings::variables_in(&source.files).get(variable).map(String::as_str),
                )?;
            }
            (Change::Replaced { file }, Some(source)) => {
                files.extend(source.files.get(file).map(|contents| (file.to_owned(), contents.clone())));
            }
            // The machine has lost the file, and the directory's may be the one that was replaced.
            (Change::Replaced { file }, None) if !files.contains_key(file) => {
                let holders = machines.iter().filter(|machine| machine.file(file).is_some());
                let holder = holders.max_by_key(|machine| machine.source.lines_about(change).len());
                let contents = holder.and_then(|machine| machine.file(file));
                files.extend(contents.map(|contents| (file.to_owned(), contents.to_vec())));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Keeps the certificates of the directory's copy `former` that are newer than those of `base`. Returns the
/// lines of its log that still hold.
fn keep_undelivered_certificates(
    files: &mut Files,
    base: &Source,
    former: &Source,
    machines: &[Installation],
) -> Log {
    let undelivered = former.log.without(&base.log).only(|change| change != Change::Derived);
    let has_every_stage = machines
        .iter()
        .all(|machine| machine.source.lines_about(ANY_ROTATION).without(&former.log).is_empty());
    let is_rotation = |change: Change<'_>| change.has_subject_of(ANY_ROTATION);
    if has_every_stage && undelivered.changes().any(is_rotation) {
        for file in OWN_FILES.iter().chain(&BUNDLES) {
            files.extend(former.files.get(*file).map(|contents| ((*file).to_owned(), contents.clone())));
        }
        return undelivered;
    }
    for change in undelivered.changes() {
        if let Change::Renewed { file, .. } = change
            && let [Some(own), Some(installed)] =
                [former, base].map(|source| Certificate::first_in(source.files.get(file)?))
            && own.has_key_of(&installed)
            && own.expiry() >= installed.expiry()
            && installed.names().iter().all(|name| own.names().contains(name))
        {
            files.insert(file.to_owned(), former.files[file].clone());
        }
    }
    undelivered.only(|change| !is_rotation(change))
}

/// Gives a member that has missed a stage of a rotation the bundles of the machine that has come furthest.
fn take_newest_bundles(files: &mut Files, log: &mut Log, machines: &[Installation]) {
    let no_former_copy = None;
    let Some(furthest) = newest(ANY_ROTATION, no_former_copy, machines) else {
        return;
    };
    let missed_stages = furthest.lines_about(ANY_ROTATION).without(log);
    if !missed_stages.is_empty() {
        log.merge(&missed_stages);
        files.extend(
            BUNDLES.iter().filter_map(|file| Some(((*file).to_owned(), furthest.files.get(*file)?.clone()))),
        );
    }
}

/// Puts the newest data key in front of the member's keys, and keeps every key that the member's copies have.
fn merge_data_keys(files: &mut Files, base: &Source, former: Option<&Source>, machines: &[Installation]) {
    let path = base.settings.get("ETCD_ENCRYPTION_KEY_FILE").and_then(|path| delivered_path(Path::new(path)));
    let Some((path, keys)) = path.and_then(|path| Some((path.clone(), files.get_mut(&path)?))) else {
        return;
    };
    let sources = machines.iter().map(|machine| &machine.source).chain(former);
    for other in sources.filter_map(|source| source.files.get(&path)) {
        if data_keys::is_superseded_by(keys, other) && !data_keys::is_superseded_by(other, keys) {
            *keys = data_keys::merged(other, keys);
        }
    }
    if let Some(former_keys) = former.and_then(|former| former.files.get(&path)) {
        *keys = data_keys::merged(keys, former_keys);
    }
}

/// Plans [`UNIT_SETTINGS`]: those settings of the machine `installed` that its files alone do not give.
fn plan_unit_settings(directory: &mut Directory, name: &str, installed: &Source) {
    let variables = settings::variables_in(&installed.files);
    let alone =
        Sources { variables: &variables, files: &installed.files, unit: &Unit::default() }.flattened();
    let outside_names: BTreeSet<_> = env_file::changed_names(&alone, &installed.settings).collect();
    let mut text = String::new();
    for (variable, value) in
        installed.settings.iter().filter(|(variable, _)| outside_names.contains(variable))
    {
        // The machine keeps the value that an environment file cannot hold.
        if let Ok(value) = env_file::quoted(variable, value) {
            text += &format!("{variable}={value}\n");
        }
    }
    let path = format!("{name}/{UNIT_SETTINGS}");
    if !text.is_empty() || directory.has(&path) {
        directory.put(&path, text);
    }
}
