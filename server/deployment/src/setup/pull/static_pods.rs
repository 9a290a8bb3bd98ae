//! Completes the `kelson.env` of the members that kubeadm runs. A node that kubeadm has set up has none, or a
//! copy of a peer's. Such a copy has no member list, and no secrets if the peers do not use TLS.

use std::collections::BTreeSet;

use super::roster::Roster;
use super::source::Installation;
use crate::setup::directory::{Directory, MEMBER_SETTINGS};
use crate::setup::env_file::Variables;
use crate::setup::environment::{self, INITIAL_CLUSTER};
use crate::setup::settings::{self, STATIC_POD};
use crate::setup::static_pod::{self, IDENTITY};

/// Plans the settings that each static pod among the `roster` lacks.
pub(super) fn plan(
    directory: &mut Directory,
    roster: &Roster,
    machines: &[Installation],
) -> anyhow::Result<()> {
    let pods = machines.iter().filter(|machine| machine.source.settings.contains_key(STATIC_POD));
    // The first of those whose files are the most complete. A former member counts if no other has settings.
    let model = pods.clone().rev().max_by_key(|machine| {
        let variables = settings::variables_in(&machine.source.files);
        let count = static_pod::inherited(&variables).len();
        (count > 0, is_member(machine, roster), is_whole(&variables), machine.source.log.len(), count)
    });
    let Some(model) = model else {
        return Ok(());
    };
    for machine in pods.filter(|machine| is_member(machine, roster)) {
        if !is_whole(&settings::variables_in(&machine.source.files)) {
            complete(directory, machine, model)?;
        }
        // A member that joins again finds the others by this list, and kubeadm does not update it.
        let variables = settings::variables_in(&settings::read_files(directory, machine.name())?);
        let listed: BTreeSet<_> = environment::listed_peers(&variables).collect();
        if !roster.iter().all(|(name, url)| listed.contains(&(name.as_str(), url.as_str()))) {
            let entries: Vec<_> = roster.iter().map(|(name, url)| format!("{name}={url}")).collect();
            environment::set(directory, machine.name(), INITIAL_CLUSTER, &entries.join(","))?;
        }
    }
    Ok(())
}

fn is_member(machine: &Installation, roster: &Roster) -> bool {
    roster.get(machine.name()).is_some_and(|url| machine.is_of(machine.name(), url))
}

/// Whether a node's file has been completed before.
fn is_whole(variables: &Variables) -> bool {
    IDENTITY.iter().chain([&INITIAL_CLUSTER]).all(|name| variables.contains_key(*name))
}

/// Plans the variables and the files of `model` that the directory of `machine` lacks.
fn complete(directory: &mut Directory, machine: &Installation, model: &Installation) -> anyhow::Result<()> {
    let name = machine.name();
    let mut variables = static_pod::inherited(&settings::variables_in(&model.source.files));
    for variable in IDENTITY {
        variables
            .extend(machine.source.settings.get(variable).map(|value| (variable.to_owned(), value.clone())));
    }
    let own_variables = settings::variables_in(&settings::read_files(directory, name)?);
    for (variable, value) in variables.iter().filter(|(name, _)| !own_variables.contains_key(*name)) {
        environment::set(directory, name, variable, value)?;
    }
    for (file, contents) in &model.source.files {
        let path = format!("{name}/{file}");
        if file != MEMBER_SETTINGS && file != crate::setup::clients::FILE && !directory.has(&path) {
            directory.put(&path, contents.clone());
        }
    }
    Ok(())
}
