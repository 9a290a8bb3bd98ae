//! The rules for the `kelson.env` of a member in kubeadm's static pod.
//!
//! kubeadm regenerates the pod's manifest, and the Kubernetes API publishes it. So Kelson's own settings and
//! secrets are in a directory beside the member's certificates, which the pod already mounts. The data
//! directory would not do: `kubeadm upgrade` copies it, and the file must outlast its loss.
//!
//! A variable in the file takes precedence over the manifest's flag, because a later kubeadm may add any
//! flag. The exception is what kubeadm owns: the member's name, directories, URLs and certificates.

use std::path::{Path, PathBuf};

use super::env_file::Variables;
use super::environment::{CLUSTER_STATE, INITIAL_CLUSTER, NOT_INHERITED};
use super::settings::{CONFIG_DIRECTORY, CONFIG_FILE, Unit};

/// The variables by which the file names its member. Another pod may use the same certificates.
pub(crate) const IDENTITY: [&str; 2] = ["ETCD_NAME", "ETCD_DATA_DIR"];

/// Returns the directory of the file within the pod, if the `manifest` has kubeadm's server certificate.
pub(crate) fn directory(manifest: &Unit) -> Option<PathBuf> {
    let certificate = PathBuf::from(manifest.setting("ETCD_CERT_FILE")?);
    (certificate.is_absolute() && certificate.ends_with("etcd/server.crt"))
        .then(|| certificate.with_file_name("kelson"))
}

/// Returns `value` with `directory` in place of `/etc/kelson`, which the pod does not have.
pub(crate) fn relocated(value: &str, directory: &Path) -> String {
    value.replace(&format!("{CONFIG_DIRECTORY}/"), &format!("{}/", directory.display()))
}

/// Whether `variable` says which member this is, where its data is, or how it is reached.
pub(crate) fn locates_member(variable: &str) -> bool {
    const ENDINGS: [&str; 4] = ["_URLS", "_CERT_FILE", "_KEY_FILE", "_TRUSTED_CA_FILE"];
    IDENTITY.contains(&variable)
        || ["ETCD_WAL_DIR", CONFIG_FILE].contains(&variable)
        || (variable.starts_with("ETCD_")
            && variable != "ETCD_ENCRYPTION_KEY_FILE"
            && ENDINGS.iter().any(|ending| variable.ends_with(ending)))
}

/// Returns those of one node's `variables` that another node takes over.
pub(crate) fn inherited(variables: &Variables) -> Variables {
    let mut variables = variables.clone();
    variables.retain(|name, _| {
        !locates_member(name)
            && !NOT_INHERITED.contains(&name.as_str())
            && ![INITIAL_CLUSTER, CLUSTER_STATE].contains(&name.as_str())
    });
    variables
}

/// Returns those of the file's `variables` that kubeadm owns, and that contradict the `manifest`.
pub(crate) fn conflicts<'a>(variables: &'a Variables, manifest: &Unit) -> Vec<&'a str> {
    differing(variables, manifest).filter(|name| locates_member(name)).collect()
}

/// Returns those of the file's `variables` that replace another value of the `manifest`. The settings for a
/// member's first start always do, and are left out.
pub(crate) fn overrides<'a>(variables: &'a Variables, manifest: &Unit) -> Vec<&'a str> {
    differing(variables, manifest)
        .filter(|name| !locates_member(name) && !name.starts_with("ETCD_INITIAL_CLUSTER"))
        .filter(|name| manifest.setting(name).is_some())
        .collect()
}

fn differing<'a>(variables: &'a Variables, manifest: &Unit) -> impl Iterator<Item = &'a str> {
    variables
        .iter()
        .filter(|(name, value)| !value.is_empty() && manifest.setting(name).as_ref() != Some(value))
        .map(|(name, _)| name.as_str())
}

/// Whether the file names another member than the `manifest`, as after a copy of a node's certificates.
pub(crate) fn is_anothers(variables: &Variables, manifest: &Unit) -> bool {
    differing(variables, manifest).any(|name| IDENTITY.contains(&name))
}

/// Returns those of the file's `variables` that the member of `manifest` uses.
pub(crate) fn effective(variables: &Variables, manifest: &Unit) -> Variables {
    let is_own = !is_anothers(variables, manifest);
    let mut variables = variables.clone();
    variables.retain(|name, value| is_own && !value.is_empty() && !locates_member(name));
    variables
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::env_file::parse;

    fn manifest(flags: &str) -> Unit {
        Unit::of_static_pod(flags.split(' ').map(str::to_owned).collect(), Variables::new())
    }

    #[test]
    fn only_kubeadms_certificate_leads_to_a_file() {
        let directory_for = |path: &str| directory(&manifest(&format!("--cert-file={path}")));
        assert_eq!(
            directory_for("/etc/kubernetes/pki/etcd/server.crt"),
            Some("/etc/kubernetes/pki/etcd/kelson".into())
        );
        // The first would lead to the file of a member under systemd.
        for other in ["/etc/server.crt", "etcd/server.crt", "/etc/etcd/member.crt"] {
            assert_eq!(directory_for(other), None, "{other}");
        }
    }

    #[test]
    fn the_file_replaces_flags_but_not_what_kubeadm_owns() {
        let manifest = manifest("--name=cp1 --snapshot-count=10000 --initial-cluster=cp1=a --cert-file=/a");
        let file = "ETCD_NAME=cp1\nETCD_SNAPSHOT_COUNT=5\nETCD_INITIAL_CLUSTER=cp1=a,cp2=b\nETCD_CERT_FILE=/b\n\
                    ETCD_WAL_DIR=\nETCD_ENCRYPTION_KEY_FILE=/k\n";
        let variables = parse(file).unwrap();
        assert_eq!(conflicts(&variables, &manifest), ["ETCD_CERT_FILE"]);
        assert_eq!(overrides(&variables, &manifest), ["ETCD_SNAPSHOT_COUNT"]);
        assert_eq!(
            Vec::from_iter(effective(&variables, &manifest).into_keys()),
            ["ETCD_ENCRYPTION_KEY_FILE", "ETCD_INITIAL_CLUSTER", "ETCD_SNAPSHOT_COUNT"]
        );
    }

    #[test]
    fn another_pod_with_the_same_certificates_gets_nothing_from_the_file() {
        let variables = parse("ETCD_DATA_DIR=/var/lib/etcd\nETCD_FORCE_NEW_CLUSTER=true\n").unwrap();
        assert!(effective(&variables, &manifest("--data-dir=/var/lib/events")).is_empty());
        assert_eq!(effective(&variables, &manifest("--data-dir=/var/lib/etcd")).len(), 1);
    }
}
