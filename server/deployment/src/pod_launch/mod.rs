//! [`Launch`]: gives a member in kubeadm's static pod the variables of its `kelson.env`, as systemd does
//! elsewhere. `setup/static_pod.rs` has the rules for that file.
//!
//! The program executes itself again with those variables, so that the libraries which read the environment
//! see them too. `kelson cluster` has a member restart in the same way, within its container. A restart by
//! the kubelet would count as a crash, and each further one would be delayed by 10 s to 5 minutes.
//! A member that joins restarts like that too, once it has copied its peers' settings (`copy.rs`).

mod copy;

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, fmt, fs, io};

use anyhow::{Context, bail};
use kelson_shared::config::inheritance::{Offer, SettingsDirectory};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::setup::directory::MEMBER_SETTINGS;
use crate::setup::env_file::{self, Variables};
use crate::setup::settings::Unit;
use crate::setup::static_pod;

/// Holds the [`Start`] of a process that has read the file.
const START_VARIABLE: &str = "KELSON_POD_START";

/// The file beside `kelson.env` with the [`Start::id`] of a process that is to start again once it has
/// stopped.
pub(crate) const RESTART_REQUEST: &str = ".restart";

/// One start of a member with the file. A newer `kelson cluster` reads it from an older member's environment.
/// It has no `Debug`, because it holds secrets.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Start {
    /// The Unix time in microseconds, which tells the starts of one process apart. It is 0 without a file.
    pub id: i64,
    /// The file's variables, as they were written.
    pub variables: Variables,
    /// The container's own value of each variable that the file has set.
    replaced: BTreeMap<String, Option<String>>,
}

impl Start {
    /// Returns the start of the process with `environment`.
    pub(crate) fn of(environment: &[(String, String)]) -> Self {
        let text = environment.iter().find(|(name, _)| name == START_VARIABLE);
        text.and_then(|(_, text)| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Returns the process's `environment` as the container has given it.
    pub(crate) fn original(&self, environment: &[(String, String)]) -> Vec<(String, String)> {
        let kept = environment
            .iter()
            .filter(|(name, _)| name != START_VARIABLE && !self.replaced.contains_key(name));
        let replaced = self.replaced.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
        kept.cloned().chain(replaced).collect()
    }
}

/// How a member with kubeadm's flags was started.
pub struct Launch {
    manifest: Unit,
    directory: PathBuf,
    start: Start,
    /// Whether the member has stopped because the directory has got other settings.
    has_new_settings: AtomicBool,
}

impl Launch {
    /// Returns `None` unless `arguments` are those of kubeadm's member. If its file exists and has not been
    /// read yet, this executes the program again, and returns only an error.
    ///
    /// # Errors
    /// If the file cannot be read, or has a mistake.
    pub fn begin(arguments: &[String], environment: &[(String, String)]) -> anyhow::Result<Option<Self>> {
        let start = Start::of(environment);
        let manifest =
            Unit::of_static_pod(arguments.to_vec(), start.original(environment).into_iter().collect());
        let Some(directory) = static_pod::directory(&manifest) else {
            return Ok(None);
        };
        let launch = Self { manifest, directory, start, has_new_settings: AtomicBool::new(false) };
        if launch.start.id == 0
            && let Some(variables) = read_variables(&launch.directory)?
        {
            return Err(launch.execute_with(variables)).with_context(|| cannot_use(&launch.file()));
        }
        Ok(Some(launch))
    }

    fn file(&self) -> PathBuf {
        self.directory.join(MEMBER_SETTINGS)
    }

    fn execute_with(&self, variables: Variables) -> io::Error {
        let effective = static_pod::effective(&variables, &self.manifest);
        let original = |name: &String| (name.clone(), self.manifest.variables.get(name).cloned());
        let start = Start {
            id: (OffsetDateTime::now_utc().unix_timestamp_nanos() / 1000) as i64,
            replaced: effective.keys().map(original).collect(),
            variables,
        };
        let mut command = own_command();
        for (name, value) in &effective {
            command.env(name, static_pod::relocated(value, &self.directory));
        }
        match serde_json::to_string(&start) {
            Ok(text) => command.env(START_VARIABLE, text).exec(),
            Err(error) => error.into(),
        }
    }

    /// Returns the command line without the flags that the file replaces.
    pub fn arguments(&self) -> Vec<String> {
        self.manifest.flags_beside(&static_pod::effective(&self.start.variables, &self.manifest))
    }

    /// Logs what the file changes, and what it cannot change.
    pub fn log(&self) {
        if self.start.id == 0 {
            return;
        }
        let (path, variables) = (self.file(), &self.start.variables);
        let path = Path::display(&path);
        if static_pod::is_anothers(variables, &self.manifest) {
            return tracing::warn!(%path, "ignored a settings file that names another member or data directory");
        }
        tracing::info!(%path, "loaded the settings file of a static pod");
        for variable in static_pod::conflicts(variables, &self.manifest) {
            tracing::warn!(%path, variable, "ignored a variable in the settings file, because kubeadm owns that setting");
        }
        for variable in static_pod::overrides(variables, &self.manifest) {
            tracing::warn!(%path, variable, "a variable in the settings file replaces the manifest's value");
        }
    }

    /// Starts the stopped member again with the file's present contents, if `kelson cluster` has asked for
    /// that, or if the member has copied them from a peer. If it cannot, the process exits, and the kubelet
    /// starts the member.
    pub fn restart_if_requested(&self) {
        let request = fs::read_to_string(self.directory.join(RESTART_REQUEST));
        if self.has_new_settings.load(Ordering::Relaxed)
            || request.is_ok_and(|id| id == self.start.id.to_string())
        {
            let mut command = own_command();
            command.env_remove(START_VARIABLE);
            for (name, original) in &self.start.replaced {
                match original {
                    Some(value) => command.env(name, value),
                    None => command.env_remove(name),
                };
            }
            let _ = command.exec();
        }
    }

    /// Whether the member runs with variables of its file.
    fn uses_file(&self) -> bool {
        !self.start.variables.is_empty() && !static_pod::is_anothers(&self.start.variables, &self.manifest)
    }

    fn offer_settings(&self, with_secrets: bool) -> anyhow::Result<Option<Offer>> {
        let variables = copy::own_variables(&self.directory, &self.manifest)?;
        if !variables.is_empty() {
            let is_running = variables == self.start.variables;
            return copy::offer(&self.directory, &variables, is_running, with_secrets).map(Some);
        }
        if self.uses_file() {
            bail!("it runs with a {} that has been deleted since. Put that back", self.file().display());
        }
        Ok(None)
    }

    fn accept_settings(&self, offer: &Offer) -> anyhow::Result<bool> {
        // The operator may have written the file since the start.
        let variables = copy::own_variables(&self.directory, &self.manifest)?;
        if variables.is_empty() || copy::is_outdated(&self.directory, &variables, offer) {
            copy::install(&self.directory, &self.manifest, offer)?;
        } else if variables == self.start.variables {
            return Ok(false);
        }
        self.has_new_settings.store(true, Ordering::Relaxed);
        Ok(true)
    }
}

impl SettingsDirectory for Launch {
    fn is_empty(&self) -> bool {
        !self.uses_file()
    }

    fn offer(&self, with_secrets: bool) -> Result<Option<Offer>, String> {
        self.offer_settings(with_secrets).map_err(|cause| format!("{cause:#}"))
    }

    fn accept(&self, offer: &Offer) -> Result<bool, String> {
        self.accept_settings(offer).map_err(|cause| format!("{cause:#}"))
    }
}

/// Leaves out the variables, which hold secrets.
impl fmt::Debug for Launch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Launch").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// Returns the variables of the `kelson.env` in `directory`, or `None` if there is no such file.
fn read_variables(directory: &Path) -> anyhow::Result<Option<Variables>> {
    let path = directory.join(MEMBER_SETTINGS);
    match fs::read_to_string(&path) {
        // Outside of a pod, `kelson` beside the certificate may be this program.
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(None)
        }
        // Only root can read the directory, and a pod's member is the first process of its container.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && std::process::id() != 1 => Ok(None),
        text => {
            let text = text.with_context(|| cannot_use(&path))?;
            env_file::parse(&text).map(Some).with_context(|| cannot_use(&path))
        }
    }
}

fn cannot_use(path: &Path) -> String {
    format!("cannot use {}", path.display())
}

/// Returns this process's own command line. The process keeps its name, which is `etcd` in the pod, and for
/// which `PATH` may have another program or none.
fn own_command() -> Command {
    let mut words = env::args_os();
    let name = words.next().unwrap_or_default();
    #[cfg(target_os = "linux")]
    let program = <std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(
        rustix::param::linux_execfn().to_bytes(),
    );
    #[cfg(not(target_os = "linux"))]
    let program = &name;
    let mut command = Command::new(program);
    command.arg0(&name);
    command.args(words);
    command
}
