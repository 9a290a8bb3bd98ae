//! [`Pod`]: a member that kubeadm runs as a static pod. A migration replaces the image in its manifest.
//!
//! Editing the manifest in place is too slow. The kubelet delays the new pod by 10 to 15 s if the old one is
//! still terminating. It then updates the mirror pod before it starts the container, and that request blocks
//! for 34 s on a kube-apiserver that has no store. If kube-apiserver is not running, the request fails at
//! once. So both directions, and their rollbacks, take these steps:
//!
//! 1. Park the manifests of the store and of kube-apiserver in `/etc/kelson`, and stop both processes.
//! 2. Wait until the container runtime has stopped both pods, and then for [`SETTLING_TIME`]. The kubelet can
//!    still start a container after its manifest was removed, so the absence of a process proves nothing.
//!    Only now may the data be converted.
//! 3. Remove the stopped pods, so that the kubelet does not treat the next start as a crash loop.
//! 4. Install the store's new manifest, and restore that of kube-apiserver unchanged.
//!
//! A kube-apiserver on another host cannot be parked. While the store's manifest is missing, the kubelet then
//! tries again and again to delete the mirror pod, and each attempt blocks the whole kubelet for 34 s. So
//! such a node gets its new manifest in place if it can, and otherwise a restart of its kubelet.
//!
//! `manifest.rs` reads and edits a manifest, `runtime.rs` calls the container runtime, `kubelet.rs` finds the
//! kubelet, `component.rs` parks the other pods, and `checks.rs` has the checks that come first. `control.rs`
//! uses the same steps for the commands that follow a migration.

mod checks;
mod component;
pub(super) mod control;
mod kubelet;
mod manifest;
mod runtime;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow, bail};
use kelson_migration::shadow_dir::BESIDE_MEMBER;
use rustix::process::Signal;
use tokio::time::Instant;

pub(super) use self::component::restore as restore_components;
use self::component::{API_SERVER, Component};
use self::manifest::Manifest;
use self::runtime::Sandboxes;
use super::conversion::has_etcd_database;
use super::invocation::ServerInvocation;
use super::paths::{self, is_same};
use super::process::{GRACE_TIME, Process};
use super::protocol::{ApiServer, KUBELET_TIMEOUT, Server};
use super::system::{self, run};
use crate::setup::directory::MEMBER_SETTINGS;
use crate::setup::settings::Unit;
use crate::setup::{env_file, static_pod};

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
/// The manifest of a halted member.
const PARKED_MANIFEST: &str = "/etc/kelson/etcd.parked.yaml";
/// A copy of etcd's manifest, for the operator.
const ORIGINAL_MANIFEST: &str = "/etc/kelson/etcd.original.yaml";
/// Holds the name of etcd's image. `systemd.sh` recognizes a static pod by this file.
const ETCD_IMAGE_FILE: &str = "/etc/kelson/etcd-image";
/// Holds the name of the image that the rollback is to use, until Kelson starts again.
const NEXT_IMAGE_FILE: &str = "/etc/kelson/etcd-image.next";
/// Kelson's manifest from before the rollback, with the flags that etcd would refuse.
const KELSONS_MANIFEST: &str = "/etc/kelson/etcd.kelson.yaml";
/// Holds the name of Kelson's image.
const KELSON_IMAGE_FILE: &str = "/etc/kelson/kelson-image";

/// Exists from the parking of the manifest until the pod is known to be gone. It makes the run after an
/// interrupted one finish that wait.
const STOPPING_FILE: &str = "/etc/kelson/etcd.stopping";

/// How long a server may take to exit after SIGKILL. A disk that hangs can keep it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long Kelson gets between SIGTERM and SIGKILL. A checkpoint shortens its conversion.
const KELSON_GRACE_TIME: Duration = Duration::from_secs(2);
/// How long the kubelet needs to forget a pod after the runtime has stopped it.
const SETTLING_TIME: Duration = Duration::from_secs(1);
/// How long the kubelet gets to stop the parked pods by itself. It usually needs a second or two.
const TAKEOVER_TIME: Duration = Duration::from_secs(10);
/// How long a sandbox may be without a running container. The kubelet needs a second or two for an image that
/// the node has. If the runtime cannot create the container, it may list none.
const CREATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The same if the kubelet first contacts a registry.
const PULL_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two calls to the runtime.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The static pod of a member.
pub(super) struct Pod {
    manifest: Manifest,
    is_parked: bool,
    /// The flags and the variables in the manifest.
    pub settings: ServerInvocation,
}

/// Returns when the manifest was written.
fn installed_at() -> Option<SystemTime> {
    std::fs::metadata(MANIFEST).and_then(|file| file.modified()).ok()
}

/// Kills the `process` of `server` unless it exits in time. It has got SIGTERM `elapsed` ago.
fn kill_after_grace_time(server: Server, process: Process, elapsed: Duration) {
    let grace_time = match server {
        Server::Etcd => GRACE_TIME,
        Server::Kelson => KELSON_GRACE_TIME,
    };
    if !process.await_exit(grace_time.saturating_sub(elapsed)) {
        process.signal(Signal::KILL);
        process.await_exit(EXIT_TIMEOUT);
    }
}

impl Pod {
    /// Reads the machine's manifest, if it has one.
    pub(super) fn find() -> Option<Self> {
        let installed = Manifest::read(MANIFEST);
        let is_parked = installed.is_none();
        let manifest = installed.or_else(|| Manifest::read(PARKED_MANIFEST))?;
        Some(Self { settings: manifest.settings(), manifest, is_parked })
    }

    fn image(&self) -> &str {
        self.manifest.image()
    }

    fn has_kelsons_image(&self) -> bool {
        let is_recorded = |file| system::read_line(file).is_some_and(|image| image == self.image());
        is_recorded(KELSON_IMAGE_FILE)
            || (!is_recorded(ETCD_IMAGE_FILE)
                && !is_recorded(NEXT_IMAGE_FILE)
                && self.image().contains("kelson"))
    }

    /// Returns etcd's image, unless the machine has never run etcd.
    pub(super) fn etcd_image(&self) -> Option<String> {
        match self.in_charge() {
            Some(Server::Etcd) => Some(self.image().to_owned()),
            _ => system::read_line(ETCD_IMAGE_FILE),
        }
    }

    /// Returns the server that the kubelet runs. Only Kelson can run on Kelson's data, whatever the image is.
    pub(super) fn in_charge(&self) -> Option<Server> {
        (!self.is_parked).then_some(if self.is_kelsons() { Server::Kelson } else { Server::Etcd })
    }

    fn is_kelsons(&self) -> bool {
        self.has_kelsons_image() || self.settings.data_dir().join("member/identity").exists()
    }

    fn unit(&self) -> Unit {
        let ServerInvocation { flags, variables, .. } = self.settings.clone();
        Unit::of_static_pod(flags, variables.into_iter().collect())
    }

    /// Returns the host's path of the directory with the member's `kelson.env`, if the pod can read one.
    fn settings_directory(&self) -> Option<PathBuf> {
        self.manifest.host_path(&static_pod::directory(&self.unit())?)
    }

    /// Returns the variables that Kelson takes from its `kelson.env`, with the host's paths.
    fn own_variables(&self) -> env_file::Variables {
        let directory = self.settings_directory().unwrap_or_default();
        let text = std::fs::read_to_string(directory.join(MEMBER_SETTINGS)).unwrap_or_default();
        let mut variables = static_pod::effective(&env_file::parse_leniently(&text), &self.unit());
        for value in variables.values_mut() {
            *value = static_pod::relocated(value, &directory);
        }
        variables
    }

    /// Returns the settings that Kelson starts with.
    pub(super) fn kelsons_settings(&self) -> ServerInvocation {
        let own_variables = self.own_variables();
        let mut settings = self.settings.clone();
        settings.flags = self.unit().flags_beside(&own_variables);
        settings.variables.extend(own_variables);
        settings
    }

    /// Returns the server that runs on the manifest's data directory.
    ///
    /// The directory is compared by its inode. Another pod's etcd, such as that of a hosted control plane,
    /// can have the same flags and a volume of its own at the same path.
    pub(super) fn process(&self) -> Option<(Server, Process)> {
        let data_dir = self.settings.path("data-dir")?;
        let is_server = |process: &Process| {
            let words = process.command_line();
            let is_program = words
                .first()
                .is_some_and(|program| ["etcd", "kelson"].contains(&paths::name_of(Path::new(program))));
            let is_subcommand = words.get(1).is_some_and(|word| !word.starts_with('-'));
            let has_data_dir = || {
                let own_dir = ServerInvocation::of_process(*process).data_dir();
                is_same(&process.path(&format!("root{}", own_dir.display())), &data_dir)
            };
            is_program && !is_subcommand && has_data_dir()
        };
        let process = Process::all().find(is_server)?;
        let is_kelson = paths::name_of(&process.program()?).contains("kelson");
        Some((if is_kelson { Server::Kelson } else { Server::Etcd }, process))
    }

    /// Whether the runtime shows that the pod's container has exited, or could not be created. The program of
    /// a broken image exits too quickly to be seen as a process.
    pub(super) fn has_exited(&self) -> bool {
        let pod = self.manifest.pod_name();
        let limit = if self.manifest.always_pulls() { PULL_TIMEOUT } else { CREATION_TIMEOUT };
        // Where the manifest is replaced in place, the previous pod's sandbox outlasts its container.
        let replaced_at = installed_at().filter(|_| Self::api_server() == ApiServer::Remote);
        !self.is_parked
            && Sandboxes::list().is_ok_and(|sandboxes| sandboxes.has_failed(&pod, limit, replaced_at))
    }

    /// Returns where the kubelet's kube-apiserver runs.
    pub(super) fn api_server() -> ApiServer {
        if API_SERVER.is_installed() {
            ApiServer::Installed
        } else if API_SERVER.is_parked() {
            ApiServer::Parked
        } else if kubelet::is_registered() {
            ApiServer::Remote
        } else {
            ApiServer::None
        }
    }

    /// Pulls Kelson's `image` while etcd is in charge, and records both images.
    pub(super) fn prepare(&self, image: &str) -> anyhow::Result<()> {
        if image == self.image() {
            bail!("--image names the image that etcd runs from");
        }
        runtime::pull(image, self.manifest.always_pulls())?;
        system::remove(KELSONS_MANIFEST)?;
        system::write_file(ORIGINAL_MANIFEST, 0o600, &self.manifest.text)?;
        system::write_file(ETCD_IMAGE_FILE, 0o644, format!("{}\n", self.image()))?;
        system::remove(NEXT_IMAGE_FILE)?;
        system::write_file(KELSON_IMAGE_FILE, 0o644, format!("{image}\n"))
    }

    /// Pulls etcd's `image` for the rollback, since the kubelet deletes unused images.
    pub(super) fn prepare_leave(&self, image: &str) -> anyhow::Result<()> {
        if self.has_kelsons_image() && image == self.image() {
            bail!("--image names Kelson's image, but must name etcd's");
        }
        if self.in_charge() == Some(Server::Kelson) && image != self.image() {
            system::write_file(KELSON_IMAGE_FILE, 0o644, format!("{}\n", self.image()))?;
        }
        runtime::pull(image, self.manifest.always_pulls())?;
        system::write_file(NEXT_IMAGE_FILE, 0o644, format!("{image}\n"))
    }

    /// Replaces the pod by one with Kelson's image.
    pub(super) fn switch_to_kelson(&self) -> anyhow::Result<()> {
        let data_dir = self.settings.data_dir();
        if !paths::has_member(&data_dir) {
            bail!("{} has no member data", data_dir.display());
        }
        if self.has_kelsons_image() {
            self.replace_by(&self.manifest)?;
        } else if let Some(manifest) = Manifest::read(KELSONS_MANIFEST) {
            self.replace_by(&manifest)?;
        } else {
            let image = system::read_line(KELSON_IMAGE_FILE).context("Kelson's image is not known")?;
            let shadow_dir = Some(data_dir.join(BESIDE_MEMBER)).filter(|directory| directory.exists());
            self.replace_by(&self.manifest.with_image(&image, shadow_dir.as_deref()))?;
        }
        system::remove(NEXT_IMAGE_FILE)
    }

    /// Replaces the pod by one with etcd's image.
    pub(super) fn start_etcd(&self) -> anyhow::Result<()> {
        if !has_etcd_database(&self.settings.data_dir()) {
            bail!("{} has no member data in etcd's format", self.settings.data_dir().display());
        }
        let image = system::read_line(NEXT_IMAGE_FILE).or_else(|| self.etcd_image());
        let image = image.context("etcd's image is not known")?;
        if self.has_kelsons_image() {
            system::write_file(KELSONS_MANIFEST, 0o600, &self.manifest.text)?;
        }
        self.replace_by(&self.manifest.without_kelsons_flags().with_image(&image, None))
    }

    /// Stops the pod and kube-apiserver, and waits until the data may be converted.
    pub(super) fn halt(&self) -> anyhow::Result<()> {
        self.park(&[API_SERVER])?;
        self.await_removal(KUBELET_TIMEOUT)
    }

    /// Finishes a [`Self::halt`] that was interrupted, or that has timed out.
    pub(super) fn finish_halt(&self) -> anyhow::Result<()> {
        match self.is_parked && Path::new(STOPPING_FILE).exists() {
            true => self.halt(),
            false => Ok(()),
        }
    }

    /// Makes the kubelet run `manifest` in place of the present pod.
    fn replace_by(&self, manifest: &Manifest) -> anyhow::Result<()> {
        let is_changed = manifest.text != self.manifest.text;
        let process = self.process().filter(|_| !self.is_parked);
        let is_in_place = !self.is_parked && is_changed && Self::api_server() == ApiServer::Remote;
        if !is_in_place && (is_changed || process.is_none()) {
            self.clear_the_way()?;
        }
        if is_in_place {
            system::write_file(MANIFEST, 0o600, &manifest.text)?;
            if let Some((server, process)) = process {
                process.signal(Signal::TERM);
                kill_after_grace_time(server, process, Duration::ZERO);
            }
        } else {
            Self::install(manifest)?;
        }
        component::restore()?;
        system::remove(PARKED_MANIFEST)?;
        system::remove(STOPPING_FILE)
    }

    /// Parks the pod and kube-apiserver unless they are halted already, so that the next start is not
    /// delayed.
    fn clear_the_way(&self) -> anyhow::Result<()> {
        let is_halted = self.is_parked && !Path::new(STOPPING_FILE).exists() && !API_SERVER.is_installed();
        if !is_halted {
            self.park(&[API_SERVER])?;
            // Here the wait only saves time, because the kubelet never runs two pods of one name. So a
            // timeout is no reason to leave the node without its pods.
            let _ = self.await_removal(EXIT_TIMEOUT);
        }
        Ok(())
    }

    fn install(manifest: &Manifest) -> anyhow::Result<()> {
        let was_missing = !Path::new(MANIFEST).exists();
        system::write_file(MANIFEST, 0o600, &manifest.text)?;
        if was_missing && Self::api_server() == ApiServer::Remote {
            kubelet::restart();
        }
        Ok(())
    }

    fn park(&self, components: &[Component]) -> anyhow::Result<()> {
        system::write_file(STOPPING_FILE, 0o644, "")?;
        system::write_file(PARKED_MANIFEST, 0o600, &self.manifest.text)?;
        system::remove(MANIFEST)?;
        components.iter().try_for_each(|component| component.park())
    }

    /// Waits until the parked pods have been gone for [`SETTLING_TIME`], for at most `limit`.
    fn await_removal(&self, limit: Duration) -> anyhow::Result<()> {
        let began = Instant::now();
        let (mut gone_since, mut has_taken_over) = (None, false);
        loop {
            match self.stop_pods(began.elapsed()) {
                Ok(()) if gone_since.get_or_insert_with(Instant::now).elapsed() >= SETTLING_TIME => {
                    self.remove_stopped_pods();
                    return system::remove(STOPPING_FILE);
                }
                Ok(()) => {}
                Err(cause) if began.elapsed() >= limit => return Err(cause),
                Err(_) if began.elapsed() < TAKEOVER_TIME => gone_since = None,
                // A kubelet stops no pod until it has listed the node's pods once. So after a boot without a
                // quorum it waits forever. Its restart makes sure that it does not start the pods again.
                Err(_) => {
                    if !std::mem::replace(&mut has_taken_over, true) {
                        kubelet::restart();
                    }
                    self.for_each_sandbox(Sandboxes::list(), runtime::stop);
                    gone_since = None;
                }
            }
            system::pause(POLL_INTERVAL);
        }
    }

    /// Removes the stopped sandboxes of the parked pods.
    ///
    /// An unchanged manifest gives the same pod again. If the kubelet still finds that pod's exited
    /// container, it counts the next start as a restart after a crash, and delays it by 10 s. The delay
    /// doubles with each further switch, up to 5 minutes. Errors are ignored, because that delay is their
    /// only consequence.
    fn remove_stopped_pods(&self) {
        self.for_each_sandbox(Sandboxes::stopped(), runtime::remove);
    }

    /// Tries `action` on those of `sandboxes` that belong to the parked pods.
    fn for_each_sandbox(&self, sandboxes: anyhow::Result<Sandboxes>, action: fn(&str) -> anyhow::Result<()>) {
        let Ok(sandboxes) = sandboxes else {
            return;
        };
        let components = component::parked().map(|manifest| manifest.pod_name());
        for pod in components.chain([self.manifest.pod_name()]) {
            for sandbox in sandboxes.of(&pod) {
                let _ = action(sandbox);
            }
        }
    }

    /// Kills what is left of the pods that were parked `elapsed` ago, and fails unless all are gone. The
    /// kubelet sends SIGTERM by itself, but would let each server drain for 30 s.
    fn stop_pods(&self, elapsed: Duration) -> anyhow::Result<()> {
        let remaining_pods = Sandboxes::list().map(|sandboxes| {
            let of_components: Vec<_> =
                component::parked().flat_map(|manifest| sandboxes.of(&manifest.pod_name())).collect();
            for sandbox in &of_components {
                // This fails if the container has exited meanwhile. Otherwise the next round tries again.
                let _ = runtime::kill_containers(sandbox);
            }
            of_components.len() + sandboxes.of(&self.manifest.pod_name()).len()
        });
        if let Some((server, process)) = self.process() {
            kill_after_grace_time(server, process, elapsed);
            bail!("the process {} does not exit", process.pid);
        }
        match remaining_pods? {
            0 => Ok(()),
            _ => Err(anyhow!("the kubelet has not stopped the pods whose manifests were removed")),
        }
    }

    /// Returns the last line that a container of the pod has logged, or why the pod has no container.
    pub(super) fn last_log_line(&self) -> anyhow::Result<String> {
        if Sandboxes::list().is_ok_and(|sandboxes| sandboxes.lacks_container(&self.manifest.pod_name())) {
            return Ok(kubelet::last_error(installed_at()).unwrap_or_else(|| {
                "none, because the runtime has started no container; see the kubelet's log".to_owned()
            }));
        }
        let pods = paths::entries(Path::new("/var/log/pods")).into_iter();
        let own_pods = pods.filter(|pod| paths::name_of(pod).starts_with("kube-system_etcd-"));
        let logs = own_pods.flat_map(|pod| paths::entries(&pod.join("etcd")));
        let newest = logs.max_by_key(|log| log.metadata().and_then(|file| file.modified()).ok());
        let line = run("tail", &["-n", "1", &newest.context("the pod has no log")?.to_string_lossy()])?;
        // The runtime puts the time, the stream and a mark in front.
        Ok(line.splitn(4, ' ').last().unwrap_or_default().to_owned())
    }
}
