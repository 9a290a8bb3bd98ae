//! Refuses a run that would put releases into one cluster that are not adjacent. The newer member would
//! refuse the older ones, and the next restart would cost the quorum.

use kelson_shared::base::version::{KELSON_VERSION, PREVIOUS_RELEASE, is_too_old, skips_a_release};

use super::situation::Situation;
use crate::cluster::world::{Difference, World, version_numbers};

/// Returns why the releases rule the run out, if they do.
pub(super) fn refusal(situation: &Situation<'_>) -> Option<String> {
    let world = situation.world;
    if situation.goal.recovery.is_some() {
        return recovery_refusal(world);
    }
    let installs = world.hosts().any(|host| host.outdated.contains(&Difference::Binary));
    let binary = world.binary_version.as_deref().filter(|_| installs);
    if let Some(binary) = binary.filter(|binary| is_too_old(binary)) {
        return Some(format!(
            "this would install Kelson {binary}, but the commands of {KELSON_VERSION} manage only {PREVIOUS_RELEASE} and \
             later. Run the command with the binary of {binary} itself. See docs/changes.md#upgrade"
        ));
    }
    // A quorum that serves without such a member has already refused it, and the run may repair it.
    let is_cut_off =
        |version: &str| world.serving_views().any(|view| skips_a_release(&view.version, version));
    let mut members = world.running_versions.iter().filter(|(_, version)| !is_cut_off(version));
    members.find_map(|(name, version)| {
        let (other, remedy) = match binary {
            _ if is_too_old(version) => (
                KELSON_VERSION,
                format!("First run 'kelson cluster upgrade' with the binary of {PREVIOUS_RELEASE}"),
            ),
            Some(binary) if skips_a_release(binary, version) => (binary, "Change all members by one release at a time".to_owned()),
            _ => return None,
        };
        Some(format!(
            "{name} runs Kelson {version}, which cannot share a cluster with {other}. {remedy}. To skip releases in an \
             upgrade, stop all members, and run this command again. See docs/changes.md#upgrade"
        ))
    })
}

/// Refuses a recovery, which keeps the hosts' binaries and images, of members that are too old for it.
fn recovery_refusal(world: &World) -> Option<String> {
    let series = |version: &str| version_numbers(version).into_iter().take(2).collect::<Vec<_>>();
    world.running_versions.iter().find_map(|(name, version)| {
        let cause = if is_too_old(version) {
            format!("but the commands of {KELSON_VERSION} manage only {PREVIOUS_RELEASE} and later")
        } else if world.has_static_pods && series(version) < series(KELSON_VERSION) {
            // On kubeadm's nodes, a copy of this program restores the data.
            format!("which may not open the files of {KELSON_VERSION}")
        } else {
            return None;
        };
        Some(format!(
            "{name} runs Kelson {version}, {cause}. Run the command with the binary of {version} itself"
        ))
    })
}
