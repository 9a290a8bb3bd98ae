//! [`Conversion`]: runs `kelson leave` and its relatives on a stopped member, with that member's keys.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use kelson_migration::leave::{Leave, Standing};
use kelson_shared::base::encryption::{KEY_FLAGS, KeySource};
use kelson_shared::data::data_dir::is_bbolt;
use kelson_shared::data::owner::follow_member;
use kelson_storage::member::MemberRecord;

use super::inspection::ask_child;
use super::invocation::ServerInvocation;
use super::paths::ENVIRONMENT_FILE;
use super::process::Process;
use super::protocol::{Directories, Examination, Findings, Listed, Log, Request, Roster};
use super::system;
use crate::setup::settings::variable_of;

pub(super) const QUOTA: &str = "quota-backend-bytes";

/// Whether the member in `directory` has a database in etcd's format.
pub(super) fn has_etcd_database(directory: &Path) -> bool {
    is_bbolt(&directory.join("member/snap/db")).unwrap_or(false)
}

/// The environment and the further arguments of `kelson leave`. The variables stay out of the command line,
/// since they can hold secrets.
pub(super) struct Conversion {
    variables: Vec<(String, String)>,
    arguments: Vec<String>,
    /// Where the member is converted.
    directories: Directories,
}

impl Conversion {
    /// Takes the quota, the keys and what a key command may need from `settings`, unless `arguments` or this
    /// process's variables have them. The keys are left out unless the member `needs_keys`.
    ///
    /// `settings` must come from root's files, because root runs the key command. A process can rewrite its
    /// own settings.
    pub(super) fn new(
        settings: &ServerInvocation,
        needs_keys: bool,
        arguments: Vec<String>,
        directories: Directories,
    ) -> Self {
        let mut conversion = Self { variables: Vec::new(), arguments, directories };
        if own_variable(QUOTA).is_none() {
            conversion.set_quota(settings.setting(QUOTA));
        }
        if needs_keys && !conversion.has_given_keys() {
            let [file_flag, command_flag] = KEY_FLAGS;
            let file = settings.path(file_flag).map(|path| path.to_string_lossy().into_owned());
            let keys = [(file_flag, file), (command_flag, settings.setting(command_flag))];
            let keys = keys.into_iter().filter_map(|(flag, value)| Some((variable_of(flag), value?)));
            let others = settings.variables.iter().filter(|(name, _)| !name.starts_with("ETCD_"));
            conversion.variables.extend(keys.chain(others.cloned()));
        }
        conversion
    }

    /// Sets the quota that etcd will run with; `None` for its default.
    pub(super) fn set_quota(&mut self, quota: Option<String>) {
        self.variables.push((variable_of(QUOTA), quota.unwrap_or_default()));
    }

    /// Whether the operator has chosen the keys.
    fn has_given_keys(&self) -> bool {
        let has_flag = self.arguments.iter().any(|word| word.contains("-encryption-key-"));
        has_flag || KEY_FLAGS.into_iter().any(|flag| own_variable(flag).is_some())
    }

    fn program(&self) -> anyhow::Result<Command> {
        let mut program = Command::new(system::own_path()?);
        program.envs(self.variables.iter().cloned());
        Ok(program)
    }

    /// Returns the command that runs `kelson WORDS` on the member's directories.
    pub(super) fn command(&self, words: &[&str]) -> anyhow::Result<Command> {
        let Directories { data_dir, wal_dir } = &self.directories;
        let mut command = self.program()?;
        command.args(words).arg("--data-dir").arg(data_dir);
        command.arg("--wal-dir").arg(wal_dir.as_deref().unwrap_or(Path::new(""))).args(&self.arguments);
        Ok(command)
    }

    /// Converts the member from `snapshot`.
    pub(super) fn leave_with(&self, snapshot: &mut dyn Read) -> anyhow::Result<()> {
        let mut command = self.command(&["leave", "-"])?;
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        // The command says why it has stopped reading, and refuses a snapshot that is cut off.
        let _ = io::copy(snapshot, &mut child.stdin.take().expect("piped"));
        let result = child.wait_with_output()?;
        if !result.status.success() {
            bail!(system::failure("kelson leave", &result.stderr));
        }
        Ok(())
    }

    /// Writes a snapshot of the member's whole log to `output`.
    pub(super) fn export(&self, output: &mut dyn Write) -> anyhow::Result<()> {
        // The checks have found space for it only on this file system.
        let scratch = self.directories.data_dir.join("export.tmp");
        system::remove(&scratch)?;
        crate::durable::create_directory(&scratch, 0o700, 0o755)?;
        let path = scratch.join("newest.db");
        let words = ["snapshot", "export", &path.to_string_lossy()];
        let file = system::output(&mut self.command(&words)?).and_then(|_| Ok(File::open(&path)?));
        system::remove(&scratch)?;
        io::copy(&mut file?, output).map(drop).context("cannot send the export")
    }

    /// Reads the log of the stopped member. It fails if `kelson leave` would refuse that member.
    pub(super) fn examine(&self) -> anyhow::Result<Examination> {
        ask_child(self.program()?, Request::ReadLog(self.directories.clone()))
    }

    /// Checks that `kelson leave` accepts its arguments, and gets the keys that `kelson` runs with.
    /// `settings` are those of [`Self::new`], and `data_dir` has the member.
    pub(super) fn check(
        &self,
        settings: &ServerInvocation,
        data_dir: &Path,
        kelson: Option<Process>,
        findings: &mut Findings,
    ) {
        let names_keys =
            |settings: &ServerInvocation| KEY_FLAGS.into_iter().any(|flag| settings.setting(flag).is_some());
        let uses_keys = kelson.is_some_and(|process| names_keys(&ServerInvocation::of_process(process)));
        if uses_keys && !has_etcd_database(data_dir) {
            if self.has_given_keys() {
                self.check_given_keys(settings, findings);
            } else if !names_keys(settings) {
                findings.problem(format!("Kelson runs with encryption keys that {ENVIRONMENT_FILE} does not name. Name them there, or give kelson-move their flag after --."));
            }
        }
        let request = Request::CheckLeaveArguments(self.arguments.clone());
        if let Err(cause) = self.program().and_then(|program| ask_child::<()>(program, request)) {
            findings.problem(format!("kelson leave would fail: {cause:#}"));
        }
        if let Some(file) =
            self.arguments.first().filter(|word| !word.starts_with('-') && !Path::new(word).exists())
        {
            findings.problem(format!("{file} does not exist."));
        }
    }

    /// Checks that a key file which the operator has chosen has all keys of the member's own.
    fn check_given_keys(&self, settings: &ServerInvocation, findings: &mut Findings) {
        let [file_flag, _] = KEY_FLAGS;
        let arguments = ServerInvocation { flags: self.arguments.clone(), ..ServerInvocation::default() };
        let given = arguments.path(file_flag).or_else(|| own_variable(file_flag).map(PathBuf::from));
        let key_ids = |path: &PathBuf| {
            fs::metadata(path).ok().filter(|file| file.is_file())?;
            Some(KeySource::File(path.clone()).load().ok()?.ids().collect::<Vec<_>>())
        };
        if let Some((own, given)) = settings.path(file_flag).zip(given)
            && let Some((own_ids, given_ids)) = key_ids(&own).zip(key_ids(&given))
            && !own_ids.iter().all(|id| given_ids.contains(id))
        {
            findings.problem(format!(
                "{} is missing a key that Kelson has in {}. Omit the flag, so that Kelson's keys are used.",
                given.display(),
                own.display()
            ));
        }
    }
}

/// Returns this process's variable for the flag `name`, unless it is empty.
fn own_variable(name: &str) -> Option<String> {
    std::env::var(variable_of(name)).ok().filter(|value| !value.is_empty())
}

/// Reads the log of a stopped member, with the keys that this process's variables name.
pub(super) fn read_log(data_dir: &Path, wal_dir: Option<&Path>) -> anyhow::Result<Examination> {
    follow_member(data_dir);
    let source = KeySource::of(|flag| own_variable(flag).unwrap_or_default());
    let keys = source.and_then(|source| source.load()).map_err(anyhow::Error::msg)?;
    let (log, index, members) = match Leave::claim(data_dir, wal_dir)?.standing(&keys)? {
        Standing::Etcds => (Log::Etcds, 0, Vec::new()),
        Standing::Unused(origin) => (Log::Unused, origin.position.index, origin.members),
        Standing::Logged(origin) => {
            (Log::EndsAt(origin.position.term, origin.position.index), origin.position.index, origin.members)
        }
    };
    Ok(Examination { log, roster: roster(index, &members) })
}

/// Returns the roster of `members`, who are those at the log's `index`.
pub(super) fn roster(index: u64, members: &[MemberRecord]) -> Roster {
    let listed = |member: &MemberRecord| Listed {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        is_learner: member.is_learner,
    };
    Roster { index, members: members.iter().map(listed).collect() }
}
