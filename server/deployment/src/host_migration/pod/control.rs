//! Locates, starts and stops the member of a static pod for `cluster/remote/static_pod.sh`, which calls
//! `kelson move-agent pod VERB`.
//!
//! `KELSON_STATIC_POD` in a member's `.unit.env` selects that script, so a node that has lost its manifest
//! never gets a systemd service.
//!
//! * To restart a running member, the agent writes the id of the member's start to `.restart`, and sends
//!   SIGTERM. The member's `KELSON_POD_START` has that id and the variables that it has read.
//! * To start any other member, it parks the manifests of the member and of kube-apiserver, removes their
//!   sandboxes, and installs all parked manifests. That avoids the kubelet's back-off.
//! * To halt a member, it also parks the controller manager and the scheduler.
//!
//! A kubelet that has not reached kube-apiserver since its start stops no pod. If the parked pods stay, the
//! agent therefore restarts the kubelet, and stops them with `crictl`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use http::Request;
use kelson_commands::diagnosis::status::client::{NoReport, exchange};
use kelson_shared::base::runtime::Runtime;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Access, Dialer};
use rustix::process::Signal;
use time::OffsetDateTime;

use super::component::{self, API_SERVER, CONTROL_PLANE};
use super::runtime::Sandboxes;
use super::{EXIT_TIMEOUT, MANIFEST, PARKED_MANIFEST, POLL_INTERVAL, Pod, STOPPING_FILE, kubelet};
use crate::host_migration::client::kubeadm_login;
use crate::host_migration::process::Process;
use crate::host_migration::protocol::{Findings, KUBELET_TIMEOUT, PodFacts, Readiness, Server};
use crate::host_migration::system;
use crate::pod_launch::{RESTART_REQUEST, Start};
use crate::setup::settings::CONFIG_DIRECTORY;
use crate::setup::static_pod;

/// How long a new process may take to read its settings.
const LAUNCH_TIME: Duration = Duration::from_secs(3);
/// Time limit of kube-apiserver's readiness check, which can hang while it has no store.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long that check may pass after the loss of the store. kube-apiserver asks its store once a second,
/// waits 2 s for it, and repeats the previous result in between.
const STALE_READINESS_SECONDS: i64 = 4;

/// Carries out the verb in `words`, and returns the text to print.
pub(crate) fn run(words: &[String]) -> anyhow::Result<String> {
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let pod = Pod::find().filter(|pod| !pod.is_left_by_reset());
    let present = || pod.as_ref().with_context(|| format!("{MANIFEST} does not exist"));
    Ok(match words[..] {
        ["locate"] => pod.as_ref().map_or_else(|| format!("{CONFIG_DIRECTORY}\n0 0"), Pod::locate),
        ["describe"] => serde_json::to_string(&pod.as_ref().map(Pod::facts).unwrap_or_default())?,
        ["login"] => serde_json::to_string(&kubeadm_login(&present()?.settings).unwrap_or_default())?,
        ["last-log-line"] => present()?.last_log_line()?,
        ["check-directory", path] if present()?.manifest.host_path(Path::new(path)).is_none() => format!(
            "{path} is in no hostPath volume of the pod, so the backups would be lost with the container. Use a bucket"
        ),
        ["check-directory", _] => String::new(),
        ["host-path", path] => pod.as_ref().map_or_else(|| path.to_owned(), |pod| pod.on_host(path)),
        ["start"] => present()?.start().map(|()| String::new())?,
        ["halt"] => present()?.halt_control_plane().map(|()| String::new())?,
        _ => bail!("this command is only for 'kelson cluster'"),
    })
}

fn start_of(process: Process) -> Start {
    Start::of(&process.environment())
}

impl Pod {
    /// Whether the manifest was parked when `kubeadm reset` deleted the certificates. kubeadm does not know
    /// that place.
    fn is_left_by_reset(&self) -> bool {
        let certificate = self.settings.path("cert-file").and_then(|path| self.manifest.host_path(&path));
        self.is_parked && certificate.is_some_and(|path| !path.exists())
    }

    fn settings_directory_or_default(&self) -> PathBuf {
        self.settings_directory().unwrap_or_else(|| CONFIG_DIRECTORY.into())
    }

    /// Returns where the host has the file that a setting names by `path`.
    fn on_host(&self, path: &str) -> String {
        if let Some(mounted) = self.manifest.host_path(Path::new(path)) {
            return mounted.display().to_string();
        }
        let relocated = static_pod::relocated(path, &self.settings_directory_or_default());
        match self.process() {
            Some((_, process)) if relocated == path => format!("/proc/{}/root{path}", process.pid),
            _ => relocated,
        }
    }

    /// Returns a line with the directory of the member's files. A second line has the ids of its user and its
    /// group and, if it runs, its pid and a text that identifies this start.
    fn locate(&self) -> String {
        let (user, group) =
            fs::metadata(self.settings.data_dir()).map_or((0, 0), |data| (data.uid(), data.gid()));
        let process = self
            .process()
            .map(|(_, process)| format!("{} {}:{}", process.pid, process.identity(), start_of(process).id));
        format!(
            "{}\n{user} {group} {}",
            self.settings_directory_or_default().display(),
            process.unwrap_or_default()
        )
    }

    fn facts(&self) -> PodFacts {
        let process = self.process();
        let mut findings = Findings::default();
        self.check_node(&CONTROL_PLANE, &mut findings);
        findings.problems.extend(self.check_settings_directory());
        findings.problems.extend(self.check_volumes().err().map(|cause| cause.to_string()));
        PodFacts {
            has_manifest: true,
            is_parked: self.is_parked,
            is_etcds: !self.is_kelsons() || matches!(process, Some((Server::Etcd, _))),
            flags: self.settings.flags.clone(),
            variables: self.settings.variables.iter().cloned().collect(),
            applied_variables: process.map(|(_, process)| start_of(process).variables),
            obstacle: findings.problems.into_iter().next(),
            api_server: API_SERVER
                .manifest()
                .map(|_| api_server_readiness(process.map(|(_, process)| process))),
        }
    }

    /// Stops the member and the node's control plane, so that nothing keeps a cache of the present data.
    fn halt_control_plane(&self) -> anyhow::Result<()> {
        // A dead kubelet or runtime may be the reason for a recovery. It finds no manifest when it returns.
        let is_dead = kubelet::process().is_none() || Sandboxes::list().is_err();
        if is_dead && self.process().is_none() && !component::has_process() {
            return self.park(&CONTROL_PLANE);
        }
        let mut findings = Findings::default();
        self.check_node(&CONTROL_PLANE, &mut findings);
        if let Some(problem) = findings.problems.first() {
            bail!("{}", problem.trim_end_matches('.'));
        }
        self.park(&CONTROL_PLANE)?;
        self.await_removal(KUBELET_TIMEOUT)
    }

    /// Starts the member with its present settings, and the parked components with it. Returns once its
    /// process has read those settings, or has failed.
    fn start(&self) -> anyhow::Result<()> {
        // A kube-apiserver that is not ready may be in the kubelet's back-off, which only a new pod ends.
        if !self.is_parked && is_api_server_ready() != Some(false) && self.restart_in_container()? {
            return component::restore();
        }
        // The node's kube-apiserver does not serve at this point, so its restart costs nothing.
        self.clear_the_way()?;
        // The member's manifest comes last. After an interruption, the next run then finds the member
        // stopped.
        component::restore()?;
        Self::install(&self.manifest)?;
        system::remove(PARKED_MANIFEST)?;
        system::remove(STOPPING_FILE)?;
        let pod = Self::find().context("the manifest was removed")?;
        system::wait_until(KUBELET_TIMEOUT, || {
            system::pause(POLL_INTERVAL);
            pod.process().is_some() || pod.has_exited()
        });
        system::wait_until(LAUNCH_TIME, || {
            pod.process().is_none_or(|(_, process)| start_of(process).id != 0)
        });
        Ok(())
    }

    /// Has a running member stop and start again within its container. Returns whether it has done so.
    fn restart_in_container(&self) -> anyhow::Result<bool> {
        let Some((_, process)) = self.process() else {
            return Ok(false);
        };
        let former_id = start_of(process).id;
        let request = self.settings_directory_or_default().join(RESTART_REQUEST);
        system::write_file(&request, 0o644, former_id.to_string())?;
        process.signal(Signal::TERM);
        let has_restarted = || ![0, former_id].contains(&start_of(process).id);
        system::wait_until(EXIT_TIMEOUT, || has_restarted() || process.await_exit(Duration::ZERO));
        let has_restarted = has_restarted();
        system::remove(&request)?;
        Ok(has_restarted)
    }
}

/// Returns the state of the node's kube-apiserver, whose store is `member`.
fn api_server_readiness(member: Option<Process>) -> Readiness {
    let Some(member) = member else {
        return Readiness::Down;
    };
    let started_at = (start_of(member).id / 1_000_000).max(member.start_time().unwrap_or_default() as i64);
    let age = OffsetDateTime::now_utc().unix_timestamp() - started_at;
    match is_api_server_ready() {
        Some(false) if age < KUBELET_TIMEOUT.as_secs() as i64 && API_SERVER.is_installed() => {
            Readiness::Starting
        }
        Some(false) => Readiness::Down,
        Some(true) if age < STALE_READINESS_SECONDS => Readiness::Starting,
        Some(true) | None => Readiness::Ready,
    }
}

/// Asks kube-apiserver as the kubelet's probe does. Returns `None` if its manifest or its settings rule that
/// out.
fn is_api_server_ready() -> Option<bool> {
    let manifest = API_SERVER.manifest()?;
    let url = Url::parse(&format!("https://{}", manifest.advertised_endpoint()?)).ok()?;
    let mut access = Access::default();
    // The request has no secret, and the serving certificate may be from any CA.
    access.tls.self_signed = true;
    let (dialer, runtime) = (Dialer::for_http(&access).ok()?, Runtime::new().ok()?);
    let probe = async {
        let response = exchange(&dialer, &url, Request::get("/readyz"), Vec::new());
        tokio::time::timeout(PROBE_TIMEOUT, response).await
    };
    match runtime.block_on(probe) {
        Ok(Ok(_)) => Some(true),
        // Anonymous requests are refused.
        Ok(Err(error)) if matches!(error.downcast_ref(), Some(NoReport::Rejected(_))) => None,
        Ok(Err(_)) | Err(_) => Some(false),
    }
}
