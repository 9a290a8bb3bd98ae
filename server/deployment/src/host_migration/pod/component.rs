//! [`Component`]: parks and restores the manifest of another static pod of the control plane. The parent
//! module explains why.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;

use super::manifest::Manifest;
use crate::host_migration::process::Process;
use crate::host_migration::protocol::{API_SERVER_MANIFEST, PARKED_API_SERVER_MANIFEST};
use crate::host_migration::system;

/// The two places of a manifest.
#[derive(Clone, Copy)]
pub(super) struct Component {
    pub installed: &'static str,
    parked: &'static str,
}

pub(super) const API_SERVER: Component =
    Component { installed: API_SERVER_MANIFEST, parked: PARKED_API_SERVER_MANIFEST };

/// kube-apiserver, and the programs that keep a cache of its objects.
pub(super) const CONTROL_PLANE: [Component; 3] = [
    API_SERVER,
    Component {
        installed: "/etc/kubernetes/manifests/kube-controller-manager.yaml",
        parked: "/etc/kelson/kube-controller-manager.parked.yaml",
    },
    Component {
        installed: "/etc/kubernetes/manifests/kube-scheduler.yaml",
        parked: "/etc/kelson/kube-scheduler.parked.yaml",
    },
];

impl Component {
    pub(super) fn is_installed(self) -> bool {
        Path::new(self.installed).exists()
    }

    pub(super) fn is_parked(self) -> bool {
        Path::new(self.parked).exists() && !self.is_installed()
    }

    /// Returns the manifest, whether it is installed or parked.
    pub(super) fn manifest(self) -> Option<Manifest> {
        Manifest::read(self.installed).or_else(|| Manifest::read(self.parked))
    }

    /// Takes the manifest away from the kubelet, if the node has one.
    pub(super) fn park(self) -> anyhow::Result<()> {
        if self.is_installed() {
            copy(self.installed, self.parked)?;
        }
        system::remove(self.installed)
    }
}

/// Returns the manifests that are parked.
pub(super) fn parked() -> impl Iterator<Item = Manifest> {
    let components = CONTROL_PLANE.into_iter();
    components.filter(|component| component.is_parked()).filter_map(Component::manifest)
}

/// Whether a program of the control plane runs.
pub(super) fn has_process() -> bool {
    Process::all().any(|process| process.command_line().first().is_some_and(|program| is_component(program)))
}

/// Whether `program`, the first word of a command line, belongs to the control plane. A process's name cannot
/// tell, because the kernel keeps only its first 15 bytes, and Calico's kube-controllers has the same ones.
fn is_component(program: &str) -> bool {
    let names = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];
    names.iter().any(|name| Path::new(program).ends_with(name))
}

/// Puts all parked manifests back. A manifest that somebody has installed meanwhile is newer, and stays.
pub(crate) fn restore() -> anyhow::Result<()> {
    for component in CONTROL_PLANE {
        if component.is_parked() {
            copy(component.parked, component.installed)?;
        }
        system::remove(component.parked)?;
    }
    Ok(())
}

/// Copies a file durably, with its mode. The two directories can be on different file systems.
fn copy(from: &str, to: &str) -> anyhow::Result<()> {
    let context = || format!("cannot read {from}");
    let mode = fs::metadata(from).with_context(context)?.mode() & 0o777;
    system::write_file(to, mode, fs::read(from).with_context(context)?)
}

#[cfg(test)]
mod tests {
    use super::is_component;

    #[test]
    fn calicos_controller_is_no_part_of_the_control_plane() {
        assert!(is_component("kube-controller-manager") && is_component("/usr/local/bin/kube-apiserver"));
        assert!(!is_component("/usr/bin/kube-controllers"));
    }
}
