//! The checks of a static pod before a command stops it.

use std::path::Path;

use anyhow::bail;
use kelson_shared::config::flags::releases::Release;

use super::component::{API_SERVER, Component};
use super::manifest::{self, Manifest};
use super::runtime::{self, Sandboxes};
use super::{ETCD_IMAGE_FILE, MANIFEST, ORIGINAL_MANIFEST, Pod, kubelet};
use crate::host_migration::paths::{self, is_same};
use crate::host_migration::protocol::Findings;
use crate::host_migration::runnable::{check_settings, check_writable};
use crate::host_migration::system;
use crate::pod_launch::Start;
use crate::setup::settings::CONFIG_DIRECTORY;

impl Pod {
    /// Fails unless the host has the pod's directories at the same paths. All other code relies on that.
    pub(crate) fn check_volumes(&self) -> anyhow::Result<()> {
        for directory in self.settings.path("data-dir").iter().chain(&self.settings.separate_wal_dir()) {
            let on_host = self.manifest.host_path(directory);
            if !on_host.is_some_and(|on_host| on_host == *directory || is_same(&on_host, directory)) {
                bail!(
                    "{} in the pod is not the same directory on the host. Mount that volume at its host path",
                    directory.display()
                );
            }
        }
        Ok(())
    }

    /// Returns why the member cannot get a `kelson.env`.
    pub(crate) fn check_settings_directory(&self) -> Option<String> {
        self.settings_directory().is_none().then(|| {
            format!(
                "Kelson's settings belong beside kubeadm's etcd/server.crt, but the --cert-file in {MANIFEST} is \
                 another file, or is in no hostPath volume."
            )
        })
    }

    /// Checks that the pod and the `components` can be parked, and that the kubelet will start them again.
    pub(super) fn check_node(&self, components: &[Component], findings: &mut Findings) {
        if kubelet::process().is_none() {
            findings
                .problem("the kubelet is not running, so nothing would start the member again. Start it.");
        }
        if let Err(cause) = Sandboxes::list() {
            findings
                .problem(format!("crictl, which pulls the image and watches the pods, fails: {cause:#}."));
        }
        // The second look rules out a pod that has stopped meanwhile.
        let is_running = || !self.is_parked && self.process().is_some();
        if is_running() && runtime::lacks(&self.manifest.pod_name()) && is_running() {
            findings.problem(
                "crictl does not list the running member's pod, so it asks another container runtime than the \
                 kubelet's. Set runtime-endpoint in /etc/crictl.yaml to the kubelet's containerRuntimeEndpoint.",
            );
        }
        check_writable(&[manifest::DIRECTORY, CONFIG_DIRECTORY], findings);
        let manifests = components.iter().filter_map(|component| component.manifest());
        let mut parked_pods: Vec<_> = manifests.map(|own| own.pod_name()).collect();
        parked_pods.push(self.manifest.pod_name());
        for (path, other) in Manifest::all_installed() {
            let mut known_paths = components.iter().map(|component| component.installed).chain([MANIFEST]);
            if !known_paths.any(|known| path == Path::new(known)) && parked_pods.contains(&other.pod_name()) {
                findings.problem(format!(
                    "the kubelet also reads {}, and could run that pod instead. Move the file elsewhere.",
                    path.display()
                ));
            }
        }
    }

    /// Checks that the manifests can be parked and edited, and that the kubelet will run the result.
    pub(crate) fn check(&self, findings: &mut Findings) {
        self.check_node(&[API_SERVER], findings);
        let has_other_settings = self.process().is_some_and(|(_, process)| {
            let environment = process.environment();
            let environment = Start::of(&environment).original(&environment);
            let flags = self.settings.flags.iter().map(|word| manifest::expand(word, &environment));
            let has_variable = |(name, value): &(String, String)| {
                environment.contains(&(name.clone(), manifest::expand(value, &environment)))
            };
            !flags.eq(process.command_line().into_iter().skip(1))
                || !self.settings.variables.iter().all(has_variable)
        });
        if !self.manifest.is_editable() || has_other_settings || self.settings.setting("data-dir").is_none() {
            findings.problem(format!(
                "{MANIFEST} must have one container, with the flags and the variables of the running member, and one flag on each line."
            ));
        }
    }

    /// Lists the settings that the member's `kelson.env` adds to the manifest, if there are any.
    pub(crate) fn own_setting_names(&self) -> Option<String> {
        let mut names = Vec::from_iter(self.own_variables().into_keys());
        names.retain(|name| name.starts_with("ETCD_") && !name.starts_with("ETCD_INITIAL_CLUSTER"));
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// Checks that the etcd in `image` accepts the manifest that [`Self::start_etcd`] would install.
    pub(crate) fn check_for_etcd(&self, image: &str, findings: &mut Findings) {
        let removed_flags = self.manifest.kelsons_flags();
        if !removed_flags.is_empty() {
            findings.warnings.push(format!(
                "The rollback removes {} from the manifest, because etcd would not start otherwise.",
                removed_flags.join(", ")
            ));
        }
        if let Some(names) = self.own_setting_names() {
            findings.warnings.push(format!(
                "etcd does not read kelson.env, so it runs without {names}. Add what etcd needs to {MANIFEST} first. \
                 The file stays in {}, with any secret in it.",
                self.settings_directory().unwrap_or_default().display()
            ));
        }
        let mut settings = self.manifest.without_kelsons_flags().settings();
        if let Some(release) = Release::of_image(image) {
            let remedy = format!(
                "Pass a release of etcd that accepts this with --image. Or edit {MANIFEST} on one \
                 node at a time. After each edit, wait until the member and the node's kube-apiserver are \
                 both ready again, which can take two minutes."
            );
            return check_settings(&settings, release, &remedy, findings);
        }
        // Whatever its release is, the image accepts what it ran with before the migration.
        if system::read_line(ETCD_IMAGE_FILE).as_deref() == Some(image)
            && let Some(original) = Manifest::read(ORIGINAL_MANIFEST).map(|original| original.settings())
        {
            settings.flags.retain(|flag| !original.flags.contains(flag));
            settings.variables.retain(|variable| !original.variables.contains(variable));
        }
        if !settings.flags.is_empty() || !settings.variables.is_empty() {
            findings.warnings.push(format!(
                "Not checked: whether {image} accepts the settings in {}, because its tag names no known release of etcd.",
                paths::name_of(Path::new(MANIFEST))
            ));
        }
    }
}
