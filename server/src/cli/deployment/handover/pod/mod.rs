//! [`Pod`]: a member that kubeadm runs as a static pod. A handover exchanges the image in its manifest.
//!
//! The manifest is edited line by line, so that all else stays as kubeadm has written it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::Signal;

use super::conversion::has_etcd_database;
use super::invocation::Invocation;
use super::paths::{self, is_same};
use super::process::{GRACE_TIME, Process};
use super::protocol::{Findings, Server};
use super::system::{self, run};
use crate::config::flags;
use crate::import::shadow_dir::BESIDE_MEMBER;

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
/// The manifest of a halted member.
const PARKED_MANIFEST: &str = "/etc/kelson/etcd.parked.yaml";
/// A copy of etcd's manifest, for the operator.
const ORIGINAL_MANIFEST: &str = "/etc/kelson/etcd.original.yaml";
/// Holds the name of etcd's image. `machine.sh` recognizes a static pod by this file.
const ETCD_IMAGE_FILE: &str = "/etc/kelson/etcd-image";
/// Holds the name of the image that the way back is to use, until Kelson starts again.
const NEXT_IMAGE_FILE: &str = "/etc/kelson/etcd-image.next";
/// Kelson's manifest from before the way back, with the flags that etcd would refuse.
const KELSONS_MANIFEST: &str = "/etc/kelson/etcd.kelson.yaml";
/// Holds the name of Kelson's image.
const KELSON_IMAGE_FILE: &str = "/etc/kelson/kelson-image";

/// How long a server may take to exit after SIGKILL. A disk that hangs can keep it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long Kelson gets between SIGTERM and SIGKILL. A checkpoint shortens its conversion.
const KELSON_GRACE_TIME: Duration = Duration::from_secs(2);

/// The static pod of a member.
pub(super) struct Pod {
    manifest: String,
    is_parked: bool,
    /// The flags in the manifest.
    pub settings: Invocation,
}

/// Returns the word of a line that is an item of a list, without its quotes.
fn item_in(line: &str) -> Option<&str> {
    Some(line.trim().strip_prefix("- ")?.trim().trim_matches(['"', '\'']))
}

/// Returns the name of the flag that is the item in `line`.
fn flag_in(line: &str) -> Option<&str> {
    item_in(line)?.strip_prefix("--")?.split('=').next()
}

/// Returns the image that `line` names.
fn image_in(line: &str) -> Option<&str> {
    let value = line.trim().trim_start_matches("- ").strip_prefix("image:")?;
    Some(value.trim().trim_matches(['"', '\'']))
}

/// Returns `manifest` with `image`. It gets `--shadow-dir` if `shadow_dir` is given.
fn with_image(manifest: &str, image: &str, shadow_dir: Option<&Path>) -> String {
    let edit = |line: &str| match (
        image_in(line),
        flag_in(line).zip(shadow_dir),
        line.split_once("- "),
    ) {
        (Some(former), ..) => line.replacen(former, image, 1),
        (_, Some(("data-dir", directory)), Some((indent, _))) => {
            format!("{line}{indent}- --shadow-dir={}\n", directory.display())
        }
        _ => line.to_owned(),
    };
    manifest.split_inclusive('\n').map(edit).collect()
}

/// Returns `manifest` without the flags that etcd would refuse.
fn without_kelsons_flags(manifest: &str) -> String {
    let lines = manifest.split_inclusive('\n');
    lines
        .filter(|line| !flag_in(line).is_some_and(flags::is_only_kelsons))
        .collect()
}

impl Pod {
    /// Reads the machine's manifest, if it has one.
    pub(super) fn find() -> Option<Self> {
        let installed = fs::read_to_string(MANIFEST).ok();
        let is_parked = installed.is_none();
        let manifest = installed.or_else(|| fs::read_to_string(PARKED_MANIFEST).ok())?;
        let flags = manifest
            .lines()
            .filter_map(item_in)
            .filter(|word| word.starts_with("--"));
        let settings = Invocation {
            flags: flags.map(str::to_owned).collect(),
            variables: Vec::new(),
            directory: "/".into(),
        };
        Some(Self {
            manifest,
            is_parked,
            settings,
        })
    }

    fn image(&self) -> &str {
        self.manifest.lines().find_map(image_in).unwrap_or_default()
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
        let is_kelsons =
            self.has_kelsons_image() || self.settings.data_dir().join("member/identity").exists();
        (!self.is_parked).then_some(if is_kelsons { Server::Kelson } else { Server::Etcd })
    }

    /// Returns the server that runs with the manifest's data directory.
    pub(super) fn process(&self) -> Option<(Server, Process)> {
        let flag = format!("--data-dir={}", self.settings.setting("data-dir")?);
        let is_server = |process: &Process| {
            let words = process.command_line();
            let is_program = words
                .first()
                .is_some_and(|program| ["etcd", "kelson"].contains(&paths::name_of(Path::new(program))));
            is_program && words.contains(&flag) && words[1].starts_with('-')
        };
        let process = Process::all().find(is_server)?;
        let is_kelson = paths::name_of(&process.program()?).contains("kelson");
        Some((if is_kelson { Server::Kelson } else { Server::Etcd }, process))
    }

    /// Checks that the kubelet will run an edited manifest, on directories that the machine has at the same
    /// paths.
    pub(super) fn check(&self, findings: &mut Findings) {
        if !Process::all().any(|process| process.name() == "kubelet") {
            findings
                .problem("the kubelet is not running, so nothing would start the member again. Start it.");
        }
        if let Err(cause) = run("crictl", &["version"]) {
            findings.problem(format!("crictl, which pulls the image, fails: {cause:#}."));
        }
        let is_backup = |path: &&PathBuf| {
            let is_read = !paths::name_of(path).starts_with('.') && *path != Path::new(MANIFEST);
            is_read
                && fs::read_to_string(path)
                    .is_ok_and(|text| text.lines().any(|line| line.trim() == "component: etcd"))
        };
        for path in paths::entries(Path::new(MANIFEST).parent().expect("it has one"))
            .iter()
            .filter(is_backup)
        {
            findings.problem(format!(
                "the kubelet also reads {}, and could run that pod instead. Move the file elsewhere.",
                path.display()
            ));
        }
        let process = self.process().map(|(_, process)| process);
        let has_other_flags =
            process.is_some_and(|process| Invocation::of_process(process).flags != self.settings.flags);
        if self.manifest.lines().filter_map(image_in).count() != 1
            || has_other_flags
            || self.settings.setting("data-dir").is_none()
        {
            findings.problem(format!(
                "{MANIFEST} must have one container, with the flags of the running member, one on each line."
            ));
        }
        for directory in self
            .settings
            .path("data-dir")
            .iter()
            .chain(&self.settings.separate_wal_dir())
        {
            let in_pod = process.map(|process| process.path(&format!("root{}", directory.display())));
            if in_pod.is_some_and(|in_pod| !is_same(&in_pod, directory)) {
                findings.problem(format!(
                    "the pod's {} is not the machine's. Mount that volume at its own path.",
                    directory.display()
                ));
            }
        }
    }

    /// Returns the flags in the manifest that the way back removes.
    pub(super) fn kelsons_flags(&self) -> Vec<String> {
        let names = self
            .manifest
            .lines()
            .filter_map(flag_in)
            .filter(|name| flags::is_only_kelsons(name) && *name != "shadow-dir");
        names.map(|name| format!("--{name}")).collect()
    }

    /// Pulls Kelson's `image` while etcd is in charge, and records both images.
    pub(super) fn prepare(&self, image: &str) -> anyhow::Result<()> {
        if image == self.image() {
            bail!("--image names the image that etcd runs from");
        }
        pull(image)?;
        system::remove(KELSONS_MANIFEST)?;
        system::write_file(ORIGINAL_MANIFEST, 0o600, &self.manifest)?;
        system::write_file(ETCD_IMAGE_FILE, 0o644, format!("{}\n", self.image()))?;
        system::write_file(KELSON_IMAGE_FILE, 0o644, format!("{image}\n"))
    }

    /// Pulls etcd's `image` for the way back, since the kubelet deletes unused images.
    pub(super) fn prepare_leave(&self, image: &str) -> anyhow::Result<()> {
        if self.has_kelsons_image() && image == self.image() {
            bail!("--image names Kelson's image, and must name etcd's");
        }
        if self.in_charge() == Some(Server::Kelson) && image != self.image() {
            system::write_file(KELSON_IMAGE_FILE, 0o644, format!("{}\n", self.image()))?;
        }
        pull(image)?;
        system::write_file(NEXT_IMAGE_FILE, 0o644, format!("{image}\n"))
    }

    /// Installs the manifest with Kelson's image, and kills etcd.
    pub(super) fn switch_to_kelson(&self) -> anyhow::Result<()> {
        let data_dir = self.settings.data_dir();
        if !paths::has_member(&data_dir) {
            bail!("{} holds no member", data_dir.display());
        }
        let former_process = self.process();
        if self.has_kelsons_image() {
            self.install(&self.manifest)?;
        } else if let Ok(manifest) = fs::read_to_string(KELSONS_MANIFEST) {
            self.install(&manifest)?;
        } else {
            let image = system::read_line(KELSON_IMAGE_FILE).context("Kelson's image is not known")?;
            let shadow_dir = Some(data_dir.join(BESIDE_MEMBER)).filter(|directory| directory.exists());
            self.install(&with_image(&self.manifest, &image, shadow_dir.as_deref()))?;
        }
        system::remove(NEXT_IMAGE_FILE)?;
        match former_process {
            Some((Server::Etcd, process)) => stop(process, GRACE_TIME),
            _ => Ok(()),
        }
    }

    /// Takes the manifest away from the kubelet, and stops the server.
    pub(super) fn halt(&self) -> anyhow::Result<()> {
        system::write_file(PARKED_MANIFEST, 0o600, &self.manifest)?;
        system::remove(MANIFEST)?;
        match self.process() {
            Some((Server::Etcd, process)) => stop(process, GRACE_TIME),
            Some((Server::Kelson, process)) => stop(process, KELSON_GRACE_TIME),
            None => Ok(()),
        }
    }

    /// Installs the manifest with etcd's image.
    pub(super) fn start_etcd(&self) -> anyhow::Result<()> {
        if !has_etcd_database(&self.settings.data_dir()) {
            bail!(
                "{} holds no member in etcd's format",
                self.settings.data_dir().display()
            );
        }
        let image = system::read_line(NEXT_IMAGE_FILE).or_else(|| self.etcd_image());
        let image = image.context("etcd's image is not known")?;
        if self.has_kelsons_image() {
            system::write_file(KELSONS_MANIFEST, 0o600, &self.manifest)?;
        }
        self.install(&with_image(&without_kelsons_flags(&self.manifest), &image, None))
    }

    fn install(&self, manifest: &str) -> anyhow::Result<()> {
        system::write_file(MANIFEST, 0o600, manifest)?;
        system::remove(PARKED_MANIFEST)
    }

    /// Returns the last line that a container of the pod has logged.
    pub(super) fn last_log_line() -> anyhow::Result<String> {
        let pods = paths::entries(Path::new("/var/log/pods")).into_iter();
        let own_pods = pods.filter(|pod| paths::name_of(pod).starts_with("kube-system_etcd-"));
        let logs = own_pods.flat_map(|pod| paths::entries(&pod.join("etcd")));
        let newest = logs.max_by_key(|log| log.metadata().and_then(|file| file.modified()).ok());
        let line = run(
            "tail",
            &[
                "-n",
                "1",
                &newest.context("the pod has no log")?.to_string_lossy(),
            ],
        )?;
        // The runtime puts the time, the stream and a mark in front.
        Ok(line.splitn(4, ' ').last().unwrap_or_default().to_owned())
    }
}

/// Has the container runtime pull `image`, unless it has it. A machine without a registry can import it.
fn pull(image: &str) -> anyhow::Result<()> {
    let result = run("crictl", &["inspecti", image]).or_else(|_| run("crictl", &["pull", image]));
    result.map(drop).with_context(|| format!("cannot pull {image}"))
}

/// Ends a server whose manifest has changed. The kubelet sends SIGTERM, but would let it drain for 30 s.
fn stop(process: Process, grace_time: Duration) -> anyhow::Result<()> {
    // If the server exited before the kubelet had read the change, the kubelet would start it again.
    if !process.await_exit(grace_time) {
        process.signal(Signal::KILL);
    }
    if !process.await_exit(EXIT_TIMEOUT) {
        bail!("the process {} does not exit", process.pid);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ETCDS: &str = "spec:\n  containers:\n  - command:\n    - etcd\n    - --data-dir=/var/lib/etcd\n    - \"--name=a\"\n    \
                         image: registry.example/etcd:3.6.4-0\n    imagePullPolicy: IfNotPresent\n";

    #[test]
    fn a_round_trip_leaves_the_manifest_as_it_was() {
        let kelsons = with_image(ETCDS, "kelson:1", Some(Path::new("/var/lib/etcd/shadow")));
        assert!(kelsons.contains(
            "etcd\n    - --shadow-dir=/var/lib/etcd/shadow\n    - \"--name=a\"\n    image: kelson:1\n"
        ));
        let tuned = kelsons.replace("    - etcd\n", "    - etcd\n    - --compact-near-quota=true\n");
        assert_eq!(
            with_image(
                &without_kelsons_flags(&tuned),
                "registry.example/etcd:3.6.4-0",
                None
            ),
            ETCDS
        );
    }
}
