//! Completes the `kelson.env` of the members that kubeadm runs. A node that kubeadm has set up has none.

use super::roster::Roster;
use super::source::Installation;
use crate::setup::directory::{Directory, MEMBER_SETTINGS};
use crate::setup::environment::{self, INITIAL_CLUSTER, NOT_INHERITED};
use crate::setup::settings::{self, STATIC_POD};
use crate::setup::static_pod::{IDENTITY, locates_member};

/// Plans the settings that each static pod among the `roster` lacks.
pub(super) fn plan(
    directory: &mut Directory,
    roster: &Roster,
    machines: &[Installation],
) -> anyhow::Result<()> {
    // A member that joins again finds the others by this list. Its manifest has only those that were there
    // before it.
    let entries = roster.iter().map(|(name, url)| format!("{name}={url}"));
    let initial_cluster = entries.collect::<Vec<_>>().join(",");
    let has_whole_file = |machine: &&Installation| {
        let variables = settings::variables_in(&machine.source.files);
        IDENTITY.iter().all(|name| variables.contains_key(*name))
    };
    let model = machines.iter().find(has_whole_file);
    for machine in machines.iter().filter(|machine| !has_whole_file(machine)) {
        let (name, flattened) = (machine.name(), &machine.source.settings);
        if !flattened.contains_key(STATIC_POD)
            || !roster.get(name).is_some_and(|url| machine.is_of(name, url))
        {
            continue;
        }
        let files = model.map(|model| model.source.files.clone()).unwrap_or_default();
        let mut variables = settings::variables_in(&files);
        variables.retain(|name, _| !locates_member(name) && !NOT_INHERITED.contains(&name.as_str()));
        variables.extend(
            IDENTITY.iter().filter_map(|name| Some(((*name).to_owned(), flattened.get(*name)?.clone()))),
        );
        variables.insert(INITIAL_CLUSTER.to_owned(), initial_cluster.clone());
        let own_variables = settings::variables_in(&settings::read_files(directory, name)?);
        for (variable, value) in variables.iter().filter(|(name, _)| !own_variables.contains_key(*name)) {
            environment::set(directory, name, variable, value)?;
        }
        for (file, contents) in files {
            let path = format!("{name}/{file}");
            if file != MEMBER_SETTINGS && file != crate::setup::clients::FILE && !directory.has(&path) {
                directory.put(&path, contents);
            }
        }
    }
    Ok(())
}
