//! [`Remote`]: a member's machine, with one method for each operation of `machine.sh`.
//!
//! Every argument is quoted as one word. A method that changes the machine fails unless the run still holds
//! the machine's lock.

use std::fs::File;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_commands::backup::snapshot::users::PresentUsers;
use kelson_commands::common::progress::{self, Counted};
use kelson_shared::base::escape::shell_word;
use kelson_shared::config::archive::Location;
use kelson_shared::config::urls::Url;

use super::facts::Facts;
use super::session::Session;
use super::ssh::{self, Connection};
use crate::cluster::desired::binary::Binary;
use crate::cluster::desired::destinations::Destinations;
use crate::cluster::desired::{ClientUrls, DesiredMember};
use crate::cluster::world::{Data, LogPosition};
use crate::drop_ins;
use crate::host_migration::protocol::Login;
use crate::setup::digest::sha256_hex;
use crate::setup::secrets::CLUSTER_ID_FILE;
use crate::setup::settings::{CONFIG_DIRECTORY, DEFAULT_DATA_DIR, ETCD_USER_FILE, Files};
use crate::setup::{clients, data_keys, env_file, revocation, trust_log};

const LIBRARY: &str = include_str!("machine.sh");
const SYSTEMD: &str = include_str!("systemd.sh");
const STATIC_POD: &str = include_str!("static_pod.sh");
/// A link to `deploy/systemd/kelson.service`, so that the crate's package has the file.
const UNIT: &str = include_str!("kelson.service");
/// A link to `deploy/debian/needrestart.conf`.
const NEEDRESTART_EXEMPTION: &str = include_str!("needrestart.conf");

/// Time limit of an operation that only reads, so that a hanging disk does not hang the run. A step has no
/// limit, because its time grows with the data.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The epilogue of a session that runs nothing after its script.
const NO_EPILOGUE: &str = "";

/// What one delivery puts on a machine.
#[derive(Default)]
pub(crate) struct Delivery {
    /// The paths and the contents of the files that differ.
    pub files: Vec<(String, Vec<u8>)>,
    /// Whether the uploaded binary is installed.
    pub has_binary: bool,
    /// Whether the machine keeps its present settings and binary, to go back to.
    pub keeps_former: bool,
    /// Whether a running member needs a restart that nothing else would show.
    pub marks_stale: bool,
}

/// A machine to which this program has logged in.
pub(crate) struct Remote {
    connection: Connection,
    lock: Option<Session>,
    agent: Option<AgentCopy>,
    /// Whether the member is in kubeadm's static pod, and not under systemd.
    is_static_pod: bool,
}

/// A temporary copy of the `kelson` binary on a machine. The machine deletes it when it has not heard from
/// the workstation for a minute.
struct AgentCopy {
    directory: String,
    holder: Session,
}

impl Drop for Remote {
    fn drop(&mut self) {
        if self.agent.is_some() {
            // If this fails, the machine deletes the copy once the holder's session has ended.
            let removal = self.start_script(r#"rm -rf "$AGENT""#, NO_EPILOGUE);
            let _ = removal.and_then(|session| session.finish(READ_TIMEOUT));
        }
    }
}

/// The outcome of a connection from one machine to another's port.
pub(crate) enum Dial {
    Connected,
    Refused,
    Failed(String),
    /// The machine lacks the program that would dial.
    Untried,
}

/// A listener on a machine's peer port, which is closed when this value is dropped.
pub(crate) struct PortHolder {
    _session: Session,
}

/// Calls `open` for each of `targets`: one at a time if ssh may ask the user, and else concurrently.
pub(crate) fn open_all<T: Send, R: Send>(
    targets: impl IntoIterator<Item = T>,
    open: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    match ssh::may_prompt() {
        true => targets.into_iter().map(open).collect(),
        false => super::concurrently(targets, open),
    }
}

impl Remote {
    /// Logs in at `address`, and opens tunnels to `urls`. An error is the cause alone.
    pub(crate) fn open(user: &str, address: &str, urls: Option<&ClientUrls>) -> anyhow::Result<Self> {
        Ok(Self {
            connection: Connection::open(user, address, urls)?,
            lock: None,
            agent: None,
            is_static_pod: false,
        })
    }

    /// Copies `binary` to the machine, until this value is dropped.
    pub(crate) fn install_agent(&mut self, binary: &Binary) -> anyhow::Result<()> {
        let mut file =
            File::open(&binary.path).with_context(|| format!("cannot read {}", binary.path.display()))?;
        let bytes = file.metadata()?.len().to_string();
        let mut session =
            self.start_script(&call("receive_agent", [&*bytes, binary.digest()?]), "await_silence")?;
        session.send(&mut file)?;
        self.agent = Some(AgentCopy {
            directory: session.await_end(READ_TIMEOUT)?.concat(),
            holder: session.keep_alive()?,
        });
        Ok(())
    }

    /// Whether the machine has the copy of [`Self::install_agent`], and is still connected.
    pub(super) fn has_agent(&mut self) -> bool {
        self.agent.as_mut().is_some_and(|agent| agent.holder.is_alive())
    }

    /// Treats the member as a static pod from now on. The node has no `kelson`, so it gets a copy of `binary`
    /// unless it has one.
    pub(crate) fn use_static_pod(&mut self, binary: &Binary) -> anyhow::Result<()> {
        if self.agent.is_none() {
            self.install_agent(binary)?;
        }
        self.is_static_pod = true;
        Ok(())
    }

    /// Returns the client certificate that kubeadm has issued for the node's health checks, and its CA.
    pub(crate) fn kubeadm_login(&mut self) -> anyhow::Result<Login> {
        let output = self.read_at(DEFAULT_DATA_DIR, "pod login")?.concat();
        serde_json::from_str(&output).context("cannot read kubeadm's client certificate")
    }

    /// Whether the machine has a file at `path`.
    pub(crate) fn has_file(&mut self, member: &DesiredMember, path: &str) -> anyhow::Result<bool> {
        Ok(!self.read(member, &format!("print_needed_file 0 {}", self.on_machine(member, path)))?.is_empty())
    }

    /// Returns the local URLs that lead through ssh to those given to [`Self::open`].
    pub(crate) fn tunnels(&self) -> Option<&ClientUrls> {
        self.connection.tunnels.as_ref()
    }

    /// Keeps other runs off the machine, until this value is dropped.
    pub(crate) fn lock(&mut self) -> anyhow::Result<()> {
        let mut session = self.start_script("take_lock", "await_silence")?;
        self.lock = Some(session.await_end(READ_TIMEOUT).and_then(|_| session.keep_alive())?);
        Ok(())
    }

    pub(crate) fn is_locked(&self) -> bool {
        self.lock.is_some()
    }

    /// Returns the state of the machine that is to run `member`. Its files are compared with those of
    /// `wanted`, which is that member in the directory.
    pub(crate) fn facts(&mut self, member: &DesiredMember, wanted: &DesiredMember) -> anyhow::Result<Facts> {
        let listeners = member.peer_listeners.iter().chain(&member.client_listeners);
        let addresses: Vec<_> = listeners
            .map(|address| address.ip())
            .filter(|ip| !ip.is_unspecified())
            .map(|ip| ip.to_string())
            .collect();
        let addresses = addresses.join(" ");
        let records = [CLUSTER_ID_FILE, trust_log::FILE, clients::FILE];
        let files = wanted.files.keys().map(String::as_str).chain(records);
        let mut calls = vec![call("print_facts", [key_file(wanted), &addresses].into_iter().chain(files))];
        let numbered_files = member.needed_files.iter().enumerate();
        for (number, path) in numbered_files {
            let place = self.on_machine(member, path);
            calls.push(format!("print_needed_file {number} {place}"));
            if wanted.file_at(path).and_then(revocation::issue_time).is_some() {
                calls.push(format!("print_list_head {number} {place}"));
            }
        }
        let mut facts = Facts::parse(&self.read(member, &calls.join("\n"))?, &member.needed_files);
        self.add_configuration(&mut facts)?;
        // A machine that looks empty may hold another cluster's data at another path.
        if facts.data == Data::None && facts.installed_data_dir() != member.data_dir {
            let output = self.read(member, &call("print_database", [facts.installed_data_dir()]))?;
            facts.has_data_elsewhere = !output.is_empty();
        }
        Ok(facts)
    }

    /// Returns the state of a machine whose member is not known yet, by the machine's own settings.
    pub(crate) fn own_facts(&mut self) -> anyhow::Result<Facts> {
        let print_facts = call("print_facts", [data_keys::FILE, "", CLUSTER_ID_FILE]);
        let mut facts = Facts::parse(&self.read_at(DEFAULT_DATA_DIR, &print_facts)?, &[]);
        self.add_configuration(&mut facts)?;
        if facts.installed_data_dir() != DEFAULT_DATA_DIR {
            let state_of_data = Facts::parse(&self.read_at(facts.installed_data_dir(), "print_data")?, &[]);
            facts.data = state_of_data.data;
            facts.was_removed = state_of_data.was_removed;
        }
        Ok(facts)
    }

    /// Adds the configuration file that the machine's settings name, and the settings of all of its sources.
    fn add_configuration(&mut self, facts: &mut Facts) -> anyhow::Result<()> {
        if let Some(path) = facts.with_sources(|sources| sources.config_path()) {
            let output = self.read_at(DEFAULT_DATA_DIR, &call("encoded", ["0", &path]))?;
            facts.unit.config_file = numbered_contents(&output).next().map(|(_, contents)| (path, contents));
        }
        facts.flattened = facts.with_sources(|sources| sources.flattened());
        Ok(())
    }

    /// Returns those of the files at `paths` below `/etc/kelson` that the machine has.
    pub(crate) fn own_files(&mut self, paths: &[String]) -> anyhow::Result<Files> {
        let calls: Vec<_> = paths
            .iter()
            .enumerate()
            .map(|(number, path)| call("print_own_file", [&*number.to_string(), path]))
            .collect();
        let output = self.read_at(DEFAULT_DATA_DIR, &calls.join("\n"))?;
        Ok(numbered_contents(&output)
            .filter_map(|(number, contents)| Some((paths.get(number)?.clone(), contents)))
            .collect())
    }

    /// Returns the name of etcd's unit, if a migration has blocked one.
    pub(crate) fn blocked_unit(&mut self) -> anyhow::Result<Option<String>> {
        Ok(self.read_at(DEFAULT_DATA_DIR, "print_blocked_units")?.pop())
    }

    /// Gives the machine `id` as its [`CLUSTER_ID_FILE`], unless it has one. No step depends on that file's
    /// absence, so this needs no lock.
    pub(crate) fn leave_id(&mut self, id: &str) -> anyhow::Result<()> {
        self.read_at(DEFAULT_DATA_DIR, &call("leave_id", [id])).map(drop)
    }

    /// Makes the machine accept connections on the peer port of `member`. Returns `None` if it cannot.
    pub(crate) fn listen_for_peers(&mut self, member: &DesiredMember) -> anyhow::Result<Option<PortHolder>> {
        let Some(address) = member.peer_listeners.iter().min_by_key(|address| address.ip().is_loopback())
        else {
            return Ok(None);
        };
        let mut session = self.start(member, &call("listen", [&*address.to_string()]), "stop_listening")?;
        let is_listening = !session.await_end(READ_TIMEOUT)?.is_empty();
        Ok(is_listening.then_some(PortHolder { _session: session }))
    }

    /// Has the machine open a TCP connection to `url`.
    pub(crate) fn dial(&mut self, member: &DesiredMember, url: &Url) -> anyhow::Result<Dial> {
        Ok(match self.read(member, &call("dial", [url.host(), url.port()]))?.pop() {
            None => Dial::Untried,
            Some(outcome) if outcome == "connected" => Dial::Connected,
            Some(outcome) if outcome == "Connection refused" => Dial::Refused,
            Some(cause) => Dial::Failed(cause),
        })
    }

    /// Returns why `member` could not write to one of `destinations` from the machine, if that can be found
    /// out before its files are delivered.
    pub(crate) fn check_destinations(
        &mut self,
        member: &DesiredMember,
        destinations: &Destinations,
    ) -> anyhow::Result<Option<String>> {
        let mut calls = Vec::from_iter(
            destinations.directory.iter().map(|path| call("check_directory", [path.as_str()])),
        );
        match &destinations.archive {
            Some((Location::Directory(path), _)) => {
                calls.push(call("check_directory", [&*path.to_string_lossy()]))
            }
            Some((location, variables)) => {
                let files = variables
                    .iter()
                    .filter_map(|(name, path)| Some([name.clone(), STANDARD.encode(member.file_at(path)?)]));
                let words: Vec<_> = [location.to_string()].into_iter().chain(files.flatten()).collect();
                calls.push(
                    self.with_settings(member, &call("check_bucket", words.iter().map(String::as_str))),
                );
            }
            None => {}
        }
        if calls.is_empty() {
            return Ok(None);
        }
        Ok(self.read(member, &format!("inspect\n{}", calls.join("\n")))?.into_iter().next())
    }

    /// Returns the SHA-256 of the file at `path`.
    pub(crate) fn digest(&mut self, member: &DesiredMember, path: &str) -> anyhow::Result<String> {
        let output = self.read(member, &call("sha256sum", [path]))?.concat();
        Ok(output.split(' ').next().unwrap_or_default().to_owned())
    }

    /// Returns the member's last log line, if the journal can be read and has one. The line only adds detail
    /// to the report of a failure, which an error here must not hide.
    pub(crate) fn last_log_line(&mut self, member: &DesiredMember) -> Option<String> {
        self.read(member, "print_last_log_line").ok()?.pop()
    }

    /// Copies the binary at `path`, whose SHA-256 is `digest`, beside the installed one, and checks that it
    /// runs.
    pub(crate) fn upload(&mut self, member: &DesiredMember, path: &Path, digest: &str) -> anyhow::Result<()> {
        self.change_with_file(member, &call("upload", [digest]), path).map(drop)
    }

    /// Installs the service if the machine lacks it, and then `delivery`.
    pub(crate) fn deliver(&mut self, member: &DesiredMember, delivery: &Delivery) -> anyhow::Result<()> {
        let mut calls = Vec::new();
        // The rollback copy and the restart marker come first. Otherwise an interruption could leave changed
        // files without them.
        calls.extend(delivery.keeps_former.then(|| "keep_former".to_owned()));
        calls.extend(delivery.marks_stale.then(|| "mark_stale".to_owned()));
        calls.extend(delivery.has_binary.then(|| "install_binary".to_owned()));
        if let Some(drop_in) = member.files.get(ETCD_USER_FILE).filter(|text| !text.is_empty()) {
            calls.push(call("inherit_user", [UNIT.trim_end(), String::from_utf8_lossy(drop_in).trim_end()]));
        }
        calls.push(call("install_service", [UNIT.trim_end()]));
        calls.push("begin_delivery".to_owned());
        calls.extend(
            delivery
                .files
                .iter()
                .map(|(path, contents)| call("receive", [path.as_str(), &STANDARD.encode(contents)])),
        );
        calls.push(call("put_in_place", delivery.files.iter().map(|(path, _)| path.as_str())));
        self.change(member, &calls.join("\n")).map(drop)
    }

    /// Adds the drop-in and the needrestart exemption that a delivery would, for a member with the data
    /// directory `data_dir`.
    pub(crate) fn keep_removed_member_stopped(&mut self, data_dir: &str) -> anyhow::Result<()> {
        self.read_at(data_dir, "inspect\ninstall_drop_in\nexempt_from_needrestart").map(drop)
    }

    /// Stops the member if it runs, and starts it. It does not wait until the member serves.
    pub(crate) fn start_member(&mut self, member: &DesiredMember) -> anyhow::Result<()> {
        self.change(member, "start").map(drop)
    }

    /// Stops the member, and has its machine reboot. It fails only if the reboot has not been requested.
    pub(crate) fn reboot(&mut self, member: &DesiredMember) -> anyhow::Result<()> {
        self.change(member, "prepare_start")?;
        // A session that breaks off shows that the shutdown has begun.
        let refusal =
            self.start_step(member, "request_reboot")?.finish(READ_TIMEOUT).unwrap_or_default().join(" ");
        match refusal.trim() {
            "" => Ok(()),
            cause => Err(anyhow!("its host refuses to reboot: {cause}")),
        }
    }

    /// Starts the member unless systemd has done so, or is about to.
    pub(crate) fn ensure_started(&mut self, member: &DesiredMember) -> anyhow::Result<()> {
        self.change(member, "launch").map(drop)
    }

    pub(crate) fn drop_former(&mut self, member: &DesiredMember) -> anyhow::Result<()> {
        self.change(member, "drop_former").map(drop)
    }

    /// Starts the member with its former settings and binary. `wanted` is that member in the directory.
    pub(crate) fn roll_back(&mut self, member: &DesiredMember, wanted: &DesiredMember) -> anyhow::Result<()> {
        self.change(member, &call("roll_back", [key_file(wanted)])).map(drop)
    }

    /// Stops and disables the service. A static pod is parked, together with the node's control plane.
    pub(crate) fn halt(&mut self, member: &DesiredMember) -> anyhow::Result<()> {
        self.change(member, "halt").map(drop)
    }

    /// Stops and disables the service, and renames the data.
    pub(crate) fn set_aside(&mut self, member: &DesiredMember) -> anyhow::Result<()> {
        self.change(member, "set_aside").map(drop)
    }

    /// Replaces the machine's `trust.log` with `text`, outside of a delivery.
    pub(crate) fn write_log(&mut self, member: &DesiredMember, text: &str) -> anyhow::Result<()> {
        self.change(member, &call("write_log", [&*STANDARD.encode(text)])).map(drop)
    }

    /// Replaces the machine's record of deployments with `text`.
    pub(crate) fn write_deployments(&mut self, member: &DesiredMember, text: &str) -> anyhow::Result<()> {
        let mut session =
            self.start_step(member, &call("write_deployments", [&*sha256_hex(text.as_bytes())]))?;
        session.send(&mut text.as_bytes())?;
        session.finish(READ_TIMEOUT).map(drop)
    }

    /// Returns the term and the index of a stopped member's last log entry.
    pub(crate) fn log_end(&mut self, member: &DesiredMember) -> anyhow::Result<LogPosition> {
        let summary = self.change(member, &self.with_settings(member, "print_log_summary"))?.join(" ");
        log_end_in(&summary).with_context(|| format!("'kelson wal-dump' printed no log position: {summary}"))
    }

    /// Fails unless the machine can still carry out a step.
    pub(crate) fn check_connection(&mut self, member: &DesiredMember) -> anyhow::Result<()> {
        self.change(member, "true").map(drop)
    }

    /// Returns the users in a stopped member's data. If the machine's own binary is missing or lacks that
    /// operation, the machine gets a temporary copy of `binary`.
    pub(crate) fn users(&mut self, member: &DesiredMember, binary: &Binary) -> anyhow::Result<PresentUsers> {
        let calls = self.with_settings(member, "print_users");
        let output = match self.change(member, &calls) {
            Err(_) if self.agent.is_none() => {
                self.install_agent(binary)?;
                self.change(member, &calls)?
            }
            output => output?,
        };
        // The parser's error is not passed on, because it can quote a hash.
        let reply: Result<_, String> =
            serde_json::from_str(&output.concat()).map_err(|_| anyhow!("the host's reply is invalid"))?;
        reply.map_err(anyhow::Error::msg)
    }

    /// Starts the member once with `settings` in place of its `kelson.env`.
    pub(crate) fn force(&mut self, member: &DesiredMember, settings: &str) -> anyhow::Result<()> {
        self.change(member, &call("force", [&*STANDARD.encode(settings)])).map(drop)
    }

    /// Runs `kelson snapshot restore` with `flags` on the snapshot at `path`, and returns what that prints.
    pub(crate) fn restore(
        &mut self,
        member: &DesiredMember,
        path: &Path,
        flags: &[String],
    ) -> anyhow::Result<Vec<String>> {
        let call = call("restore", flags.iter().map(String::as_str));
        self.change_with_file(member, &self.with_settings(member, &call), path)
    }

    /// Returns a setting of `member` as a word of the shell, with the paths that it has outside of a pod.
    fn on_machine(&self, member: &DesiredMember, text: &str) -> String {
        if self.is_static_pod && member.needed_files.iter().any(|path| path == text) {
            return format!(r#""$(pod host-path {})""#, shell_word(text));
        }
        let separator = format!("{CONFIG_DIRECTORY}/");
        let parts: Vec<_> = text.split(&separator).map(shell_word).collect();
        parts.join(r#""$CONFIG"/"#)
    }

    /// Returns `call`, after a definition of `with_settings`, which runs a program with the member's
    /// variables.
    fn with_settings(&self, member: &DesiredMember, call: &str) -> String {
        let assignments = member
            .flattened
            .iter()
            .filter(|(name, _)| env_file::is_name(name))
            .map(|(name, value)| format!("{name}={} ", self.on_machine(member, value)));
        format!("with_settings() {{ {}\"$@\"; }}\n{call}", assignments.collect::<String>())
    }

    fn read(&mut self, member: &DesiredMember, calls: &str) -> anyhow::Result<Vec<String>> {
        self.start(member, calls, NO_EPILOGUE)?.finish(READ_TIMEOUT)
    }

    fn read_at(&mut self, data_dir: &str, calls: &str) -> anyhow::Result<Vec<String>> {
        let no_wal_dir = "";
        self.start_at([data_dir, no_wal_dir], false, calls, NO_EPILOGUE)?.finish(READ_TIMEOUT)
    }

    fn change(&mut self, member: &DesiredMember, calls: &str) -> anyhow::Result<Vec<String>> {
        self.start_step(member, calls)?.finish(Duration::MAX)
    }

    fn change_with_file(
        &mut self,
        member: &DesiredMember,
        calls: &str,
        path: &Path,
    ) -> anyhow::Result<Vec<String>> {
        let error_context = || format!("cannot read {}", path.display());
        let file = File::open(path).with_context(error_context)?;
        let report = progress::bar("sending", file.metadata().with_context(error_context)?.len());
        let mut session = self.start_step(member, calls)?;
        session.send(&mut Counted::new(file, report)).with_context(error_context)?;
        let _spinner = progress::spinner("waiting for the host");
        session.finish(Duration::MAX)
    }

    fn start_step(&mut self, member: &DesiredMember, calls: &str) -> anyhow::Result<Session> {
        assert!(self.lock.is_some(), "a step needs the lock");
        self.start(member, &format!("begin_step\n{calls}"), NO_EPILOGUE)
    }

    fn start(&mut self, member: &DesiredMember, calls: &str, epilogue: &str) -> anyhow::Result<Session> {
        let directories = [member.data_dir.as_str(), &member.wal_dir];
        self.start_at(directories, member.has_instance, calls, epilogue)
    }

    /// Starts `calls`, which use only `machine.sh` and no member's directories.
    pub(super) fn start_script(&mut self, calls: &str, epilogue: &str) -> anyhow::Result<Session> {
        self.start_after(LIBRARY, calls, epilogue)
    }

    /// Starts `calls` for a member with this data directory and this WAL directory.
    fn start_at(
        &mut self,
        directories: [&str; 2],
        has_instance: bool,
        calls: &str,
        epilogue: &str,
    ) -> anyhow::Result<Session> {
        let [data_dir, wal_dir] = directories.map(shell_word);
        let has_instance = if has_instance { "yes" } else { "" };
        let library = match self.is_static_pod {
            true => format!("{LIBRARY}\n{STATIC_POD}"),
            false => library_for_systemd(),
        };
        let prologue =
            format!("DATA_DIR={data_dir} WAL_DIR={wal_dir} HAS_INSTANCE={has_instance}\n{library}");
        self.start_after(&prologue, calls, epilogue)
    }

    fn start_after(&mut self, prologue: &str, calls: &str, epilogue: &str) -> anyhow::Result<Session> {
        // Another run may have the lock by now, and both could count this member towards their quorums.
        if self.lock.as_mut().is_some_and(|lock| !lock.is_alive()) {
            bail!("the SSH session that held the host's lock has ended");
        }
        let agent = shell_word(self.agent.as_ref().map_or("", |agent| &agent.directory));
        self.connection.start(
            &format!("AGENT={agent}\n{prologue}\n{calls}"),
            epilogue,
            &operations(prologue, calls),
        )
    }
}

/// Returns the names of the functions of `library` that `calls` use, without their arguments.
fn operations<'a>(library: &str, calls: &'a str) -> Vec<&'a str> {
    let first_words = calls.lines().filter_map(|line| line.split(' ').next());
    let mut names: Vec<_> = first_words
        .filter(|word| env_file::is_name(word) && library.contains(&format!("\n{word}() ")))
        .collect();
    names.dedup();
    names
}

/// Returns `machine.sh` and `systemd.sh`, preceded by the constants that they share with the Rust code.
fn library_for_systemd() -> String {
    format!(
        "{} NEEDRESTART_TEXT={}\n{LIBRARY}\n{SYSTEMD}",
        drop_ins::shell_variables(),
        shell_word(NEEDRESTART_EXEMPTION.trim_end())
    )
}

/// Returns the shell command that calls `function` with `arguments`.
pub(super) fn call<'a>(function: &str, arguments: impl IntoIterator<Item = &'a str>) -> String {
    arguments.into_iter().fold(function.to_owned(), |line, argument| line + " " + &shell_word(argument))
}

fn key_file(member: &DesiredMember) -> &str {
    member.key_file.as_deref().unwrap_or(data_keys::FILE)
}

/// Parses lines of the form `NUMBER BASE64`.
fn numbered_contents(lines: &[String]) -> impl Iterator<Item = (usize, Vec<u8>)> {
    lines.iter().filter_map(|line| {
        let (number, contents) = line.split_once(' ').unwrap_or((line, ""));
        Some((number.parse().ok()?, STANDARD.decode(contents).ok()?))
    })
}

/// Finds `last T1-29` in the summary of `kelson wal-dump`.
fn log_end_in(summary: &str) -> Option<LogPosition> {
    let (_, rest) = summary.rsplit_once(", last ")?;
    match rest.split(',').next()? {
        "none" => Some(LogPosition::default()),
        position => {
            let (term, index) = position.strip_prefix('T')?.split_once('-')?;
            Some(LogPosition { term: term.parse().ok()?, index: index.parse().ok()? })
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Runs `calls` after the library, with `root` in place of the directories of a machine.
    fn run_library(root: &Path, calls: &str) -> String {
        let script = format!(
            "DATA_DIR=. WAL_DIR= HAS_INSTANCE=\n{}\n\
             UNITS=$PWD/units CONFIG=$PWD NEEDRESTART=$PWD/conf.d/kelson.conf\nmanage() {{ :; }}\n{calls}",
            library_for_systemd()
        );
        let output = Command::new("sh").args(["-c", &script]).current_dir(root).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// `recover` reads this line from whichever release the host has, so these forms must stay readable.
    #[test]
    fn the_wal_dump_summary_of_every_release_gives_the_end_of_the_log() {
        let position = |term, index| Some(LogPosition { term, index });
        for (summary, expected) in [
            (
                "member 8e9e05c52164694d of cluster cdf818194e3a8c32: entries from 1, last T12-1530, committed T11-1528, vote 12 for 8e9e05c52164694d",
                position(12, 1530),
            ),
            ("member 1 of cluster 2: entries from 0, last none, committed none, vote none", position(0, 0)),
            ("member 1 of cluster 2: entries from 1, last 1530", None),
        ] {
            assert_eq!(log_end_in(summary), expected, "{summary}");
        }
    }

    #[test]
    fn the_script_blocks_etcd_with_the_drop_in_that_the_agent_writes() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().canonicalize().unwrap();
        std::fs::write(root.join("etcd-unit"), "etcd3\n").unwrap();
        assert_eq!(run_library(&root, "block_etcd; print_blocked_units"), "etcd3\n");
        let path = root.join("units/etcd3.service.d").join(drop_ins::BLOCK_OF_ETCD);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), drop_ins::block_text(path.to_str().unwrap()));
    }

    #[test]
    fn only_a_host_with_needrestart_gets_the_exemption_and_an_edited_one_stays() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("conf.d/kelson.conf");
        let after_install = || {
            run_library(scratch.path(), "exempt_from_needrestart");
            std::fs::read_to_string(&path).ok()
        };
        assert_eq!(after_install(), None);
        std::fs::create_dir(scratch.path().join("conf.d")).unwrap();
        assert_eq!(after_install().as_deref(), Some(NEEDRESTART_EXEMPTION));
        std::fs::write(&path, "# edited\n").unwrap();
        assert_eq!(after_install().as_deref(), Some("# edited\n"));
    }

    /// glibc falls back from `clone3`, which the filter of systemd 239 does not list, only after `ENOSYS`.
    #[test]
    fn the_unit_answers_an_unlisted_system_call_as_an_old_kernel_would() {
        assert!(UNIT.lines().any(|line| line == "SystemCallErrorNumber=ENOSYS"));
    }
}
