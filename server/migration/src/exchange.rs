//! [`Exchange`]: replaces the files of a stopped member by staged ones, so that a crash at any step is safe
//! to repeat. All calls block.
//!
//! etcd bootstraps an empty cluster where it finds no `member`, so that directory stays, and its files are
//! moved one by one. Meanwhile `member/snap/db` is a placeholder that no server opens. The rename of the new
//! database over it is the commit point. A plan in the staging directory lets the next run continue, whatever
//! that run was asked to do.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use kelson_shared::data::data_dir::{is_wal_file, replace_file};
use kelson_storage::disk::os::RealDisk;
use kelson_storage::disk::owner;
use kelson_storage::error::Fault;
use kelson_storage::fail_point;
use serde::{Deserialize, Serialize};

use super::staging::{Staging, create_directory, entries, rename, sync_directory};
use super::{exists, stopped, unusable};

/// The file in the staging directory that has the [`Plan`].
const PLAN: &str = "exchange.json";

/// The file in the staging directory that has the command line to repeat.
const COMMAND: &str = "exchange.command";

/// The content of `member/snap/db` during an exchange.
const PLACEHOLDER: &str =
    "Kelson is replacing the files of this member. If it was interrupted, repeat the command.\n";

/// What an exchange does with the files that it finds and with the new ones.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Moves {
    /// The suffix of the directories that keep the old files. With `None`, those stay or are overwritten.
    pub keep_as: Option<String>,
    /// The suffix of the directories that the new files come from, if they are not staged.
    pub take_from: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Plan {
    phase: Phase,
    moves: Moves,
    has_separate_wal: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
enum Phase {
    /// The member is unchanged, unless the placeholder is in place.
    Planned,
    /// The old files are being moved out.
    Vacating,
    /// The new files are being moved in.
    Installing,
}

/// The locked directories of a stopped member. Dropped before [`Exchange::commit`] has changed the member, it
/// removes what was staged.
pub(super) struct Exchange {
    pub staging: Staging,
    /// The paths of the member itself.
    pub own: Staging,
    /// The user and group that new files are given to.
    owner: (u32, u32),
    /// The command line and the moves of an interrupted exchange that the claim has finished.
    pub finished: Option<(String, Moves)>,
    _locks: Vec<File>,
}

impl Exchange {
    /// Locks the directories of `staging`, and finishes an exchange that was interrupted there.
    pub(super) fn claim(staging: Staging) -> Result<Self, Fault> {
        let own = staging.installed();
        let locks = stopped::lock(&own)?;
        stopped::check_movable(&own)?;
        // An interrupted exchange can have created `member` without giving it to the owner.
        let has_database = own.database().exists() && !is_placeholder(&own.database())?;
        let owner = own.member.metadata().ok().filter(|member| has_database || member.uid() != 0);
        let owner = match owner {
            Some(member) => (member.uid(), member.gid()),
            None => owner::followed().map_or_else(|| user_of_empty(&own.data_dir), Ok)?,
        };
        let exchange = Self { owner, staging, own, finished: None, _locks: locks };
        let Some(plan) = read_plan(&exchange.staging.member)? else {
            return Ok(exchange);
        };
        let command = saved_command(&exchange.staging.member).unwrap_or_default();
        let finished = (command, plan.moves.clone());
        let is_finished = exchange.resume(plan)?;
        // The locks are those of the old files, and a server may have started on the new ones.
        let staging = exchange.staging.clone();
        drop(exchange);
        let mut exchange = Self::claim(staging)?;
        exchange.finished = is_finished.then_some(finished);
        Ok(exchange)
    }

    /// Creates the staging directories. If the command is interrupted after it has changed the member, Kelson
    /// refuses to start, and names `command` as the remedy.
    pub(super) fn begin(&self, command: &str) -> Result<(), Fault> {
        self.staging.begin()?;
        write(&self.staging.member, COMMAND, command)?;
        self.give_staged()
    }

    /// Returns the first of `reason`, `reason.1`, `reason.2` and so on that no copy has as its suffix.
    pub(super) fn free_suffix(&self, reason: &str) -> String {
        let numbered = (1u64..).map(|number| format!("{reason}.{number}"));
        let is_free = |suffix: &String| {
            let Staging { member, wal, .. } = self.staging.with_suffix(suffix);
            [member, wal].iter().all(|path| path.symlink_metadata().is_err())
        };
        let mut suffixes = std::iter::once(reason.to_owned()).chain(numbered);
        suffixes.find(is_free).expect("a directory has finitely many entries")
    }

    /// Whether the member has any file.
    pub(super) fn has_files(&self) -> Result<bool, Fault> {
        let separate = self.own.separate_wal.as_deref().map(entries).transpose()?;
        Ok(!entries(&self.own.member)?.is_empty() || separate.iter().flatten().any(|path| is_log(path)))
    }

    /// Puts the new files, which must be durable, in the place of the member's.
    pub(super) fn commit(self, moves: Moves) -> Result<(), Fault> {
        self.give_staged()?;
        fail_point!("exchangeBeforePlan");
        let mut plan =
            Plan { phase: Phase::Planned, moves, has_separate_wal: self.own.separate_wal.is_some() };
        self.save(&mut plan, Phase::Planned)?;
        self.block(&plan)?;
        self.complete(plan)
    }

    /// Gives `path` to the member's owner, who could not open what was created through `sudo`.
    pub(super) fn give(&self, path: &Path) -> Result<(), Fault> {
        let (user, group) = self.owner;
        let give = || match path.symlink_metadata()?.uid() == user {
            true => Ok(()),
            false => lchown(path, Some(user), Some(group)),
        };
        match give() {
            // The caller is not privileged, so it writes here as the member does: by the permissions of its
            // group.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            given => given.map_err(|error| Fault::io("change the owner of", path, error)),
        }
    }

    /// Gives the staging directories and their files to the member's owner.
    pub(super) fn give_staged(&self) -> Result<(), Fault> {
        let mut pending = vec![self.staging.member.clone(), self.staging.wal.clone()];
        while let Some(path) = pending.pop() {
            self.give(&path)?;
            if is_directory(&path) {
                pending.extend(entries(&path)?);
            }
        }
        Ok(())
    }

    /// Creates the directory `path`, whose parent exists, for the member's owner.
    fn create(&self, path: &Path) -> Result<(), Fault> {
        create_directory(path)?;
        self.give(path)
    }

    /// Finishes the exchange of `plan`, or drops it if it has changed nothing. Returns whether this call has
    /// committed it. Servers may have run since an earlier commit.
    fn resume(&self, plan: Plan) -> Result<bool, Fault> {
        if is_committed(&plan, &self.staging.member)? {
            return self.staging.discard().map(|()| false);
        }
        let database = self.own.database();
        let has_begun = is_placeholder(&database)?;
        if plan.has_separate_wal != self.own.separate_wal.is_some() || has_begun && !self.has_staged_wal()? {
            let what = "the command was interrupted; repeat it with the same --wal-dir as before";
            return Err(unusable(&self.staging.member, what));
        }
        if has_begun {
            return self.complete(plan).map(|()| true);
        }
        if plan.phase != Phase::Planned {
            let what =
                "it has changed since the command was interrupted; restore the member to empty directories";
            return Err(unusable(&database, what));
        }
        // A server may have run since, so the staged files are void. The copy has only the database's second
        // name.
        if let Some(kept) = self.kept(&plan)
            && database.exists()
        {
            drop(fs::remove_file(kept.database()));
            drop(fs::remove_dir(kept.member.join("snap")).and_then(|()| fs::remove_dir(kept.member)));
        }
        self.staging.discard().map(|()| false)
    }

    fn has_staged_wal(&self) -> Result<bool, Fault> {
        Ok(self.own.separate_wal.is_none() || exists(&self.staging.wal)?)
    }

    fn kept(&self, plan: &Plan) -> Option<Staging> {
        Some(self.staging.with_suffix(plan.moves.keep_as.as_ref()?))
    }

    fn save(&self, plan: &mut Plan, phase: Phase) -> Result<(), Fault> {
        plan.phase = phase;
        let text = serde_json::to_string(plan).expect("a plan is JSON");
        write(&self.staging.member, PLAN, &text)?;
        self.give(&self.staging.member.join(PLAN))?;
        fail_point!("exchangeAfterPhase");
        Ok(())
    }

    /// Replaces the database by the placeholder, after giving it a name in the copy that is kept.
    fn block(&self, plan: &Plan) -> Result<(), Fault> {
        let (database, snap) = (self.own.database(), self.own.member.join("snap"));
        if let Some(kept) = self.kept(plan) {
            let (link, directory) = (kept.database(), kept.member.join("snap"));
            self.create(&kept.member)?;
            self.create(&directory)?;
            if exists(&database)? {
                // Some network file systems have no hard links.
                let copy = |_| fs::copy(&database, &link).and_then(|_| File::open(&link)?.sync_all());
                let linked = fs::hard_link(&database, &link).or_else(copy);
                linked.map_err(|error| Fault::io("link", &link, error))?;
                owner::give_created(&link);
                sync_directory(&directory)?;
            }
        }
        fail_point!("exchangeAfterLink");
        self.create(&self.own.member)?;
        self.create(&snap)?;
        write(&snap, "db", PLACEHOLDER)?;
        self.give(&database)?;
        fail_point!("exchangeAfterPlaceholder");
        Ok(())
    }

    /// Does all that follows the placeholder. It can be repeated after a crash.
    fn complete(&self, mut plan: Plan) -> Result<(), Fault> {
        let (staging, own) = (&self.staging, &self.own);
        if plan.phase == Phase::Planned {
            self.save(&mut plan, Phase::Vacating)?;
        }
        if plan.phase == Phase::Vacating {
            self.vacate(&plan)?;
            self.save(&mut plan, Phase::Installing)?;
        }
        let staged = [staging.database(), staging.member.join(PLAN), staging.member.join(COMMAND)];
        move_entries(&staging.member, &own.member, &|path| !staged.iter().any(|staged| staged == path))?;
        if own.separate_wal.is_some() {
            move_entries(&staging.wal, &own.wal, &|_| true)?;
        }
        fail_point!("exchangeBeforeCommit");
        rename(&staging.database(), &own.database())?;
        sync_directory(&own.member.join("snap"))?;
        sync_directory(&staging.member.join("snap"))?;
        fail_point!("exchangeAfterCommit");
        staging.discard()
    }

    /// Moves the old files out of the member, and new ones that are not staged yet into the staging
    /// directories.
    fn vacate(&self, plan: &Plan) -> Result<(), Fault> {
        let (staging, own) = (&self.staging, &self.own);
        if let Some(kept) = self.kept(plan) {
            move_entries(&own.member, &kept.member, &|path| path != own.database())?;
            if own.separate_wal.is_some() {
                self.create(&kept.wal)?;
                move_entries(&own.wal, &kept.wal, &is_log)?;
            }
        }
        let Some(source) = plan.moves.take_from.as_ref().map(|suffix| staging.with_suffix(suffix)) else {
            return Ok(());
        };
        let separate = own.separate_wal.as_ref().map(|_| (&source.wal, &staging.wal));
        for (from, to) in separate.into_iter().chain([(&source.member, &staging.member)]) {
            if exists(from)? {
                move_entries(from, to, &|_| true)?;
                fs::remove_dir(from).map_err(|error| Fault::io("remove", from, error))?;
                from.parent().map_or(Ok(()), sync_directory)?;
            }
        }
        Ok(())
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        // Best effort: the next run removes what is left.
        if matches!(read_plan(&self.staging.member), Ok(None)) {
            drop(self.staging.discard());
        }
    }
}

/// Whether the staging directory `staged` is that of a command that is running, or was interrupted before its
/// commit point. One that ended before it had changed the member does not count.
pub(super) fn is_unfinished(staged: &Path) -> bool {
    let is_done = |plan: Plan| is_committed(&plan, staged).unwrap_or(false);
    staged.is_dir() && !read_plan(staged).ok().flatten().is_some_and(is_done) && !is_abandoned(staged)
}

/// Whether the command that has created `staged` has ended without a plan, beside a member that has its
/// database. A command changes the member only after it has saved a plan.
fn is_abandoned(staged: &Path) -> bool {
    let database = staged.with_file_name("member").join("snap").join("db");
    let is_intact = database.exists() && matches!(is_placeholder(&database), Ok(false));
    // A running command holds the lock of the data directory.
    let has_ended = || {
        let data_dir = staged.parent().and_then(|data_dir| File::open(data_dir).ok());
        data_dir.is_some_and(|data_dir| data_dir.try_lock_shared().is_ok())
    };
    is_intact && matches!(read_plan(staged), Ok(None)) && has_ended()
}

/// Returns the command line that [`Exchange::begin`] has saved in the staging directory `staged`.
pub(super) fn saved_command(staged: &Path) -> Option<String> {
    fs::read_to_string(staged.join(COMMAND)).ok()
}

fn is_committed(plan: &Plan, staged: &Path) -> Result<bool, Fault> {
    Ok(plan.phase == Phase::Installing && !exists(&staged.join("snap").join("db"))?)
}

fn read_plan(staged: &Path) -> Result<Option<Plan>, Fault> {
    let path = staged.join(PLAN);
    match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map_err(|_| Fault::damaged(&path, 0, "it is corrupt, or of a newer release")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Fault::io("read", &path, error)),
    }
}

fn is_placeholder(database: &Path) -> Result<bool, Fault> {
    let (mut head, limit) = (Vec::new(), PLACEHOLDER.len() as u64 + 1);
    match File::open(database).and_then(|file| file.take(limit).read_to_end(&mut head)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Fault::io("read", database, error)),
        _ => Ok(head == PLACEHOLDER.as_bytes()),
    }
}

/// Whether `path`, in a separate WAL directory, is a file of Kelson's or of etcd's log. Others may share the
/// directory.
fn is_log(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.ends_with(".wal") || name == "lock" || is_wal_file(name))
        && !is_directory(path)
}

fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|file| file.is_dir())
}

fn write(directory: &Path, name: &str, text: &str) -> Result<(), Fault> {
    replace_file(&RealDisk::new(), directory, name, text)
        .map_err(|error| Fault::io("write", &directory.join(name), error))
}

/// Durably moves the entries of `from` that `select` accepts to `to`, and merges the directories that both
/// have.
fn move_entries(from: &Path, to: &Path, select: &dyn Fn(&Path) -> bool) -> Result<(), Fault> {
    for path in entries(from)?.into_iter().filter(|path| select(path)) {
        let target: PathBuf = to.join(path.file_name().expect("it is a directory's entry"));
        if is_directory(&path) && is_directory(&target) {
            move_entries(&path, &target, select)?;
            // It stays if it has an entry that was not selected.
            drop(fs::remove_dir(&path));
        } else {
            rename(&path, &target)?;
            fail_point!("exchangeAfterMove");
        }
    }
    sync_directory(to)?;
    sync_directory(from)
}

/// Returns the user and the group that will run a member in `data_dir`, whose former member has left no
/// files. That is the directory's owner, unless root can write there without its capabilities, as in a
/// container's new volume.
fn user_of_empty(data_dir: &Path) -> Result<(u32, u32), Fault> {
    let directory = data_dir.metadata().map_err(|error| Fault::io("look up", data_dir, error))?;
    let roots_bits = if directory.gid() == 0 { 0o070 } else { 0o007 };
    Ok(match directory.mode() & roots_bits == roots_bits {
        true => (0, 0),
        false => (directory.uid(), directory.gid()),
    })
}
