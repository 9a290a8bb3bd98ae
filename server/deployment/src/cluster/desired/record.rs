//! [`Record`]: what the machines cannot show about an unfinished `restore`, `recover`, `adopt` or `leave`. It
//! is a file in the cluster's directory.
//!
//! The machines overrule it, because another copy of the directory may have finished the recovery since.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use kelson_commands::migration::check_adoption::Hash;
use kelson_shared::config::ids;
use kelson_shared::config::urls::Url;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::cluster::world::{HostState, Identity, Intent, Machine, RunState, World};
use crate::durable;
use crate::host_migration::protocol::Server;
use crate::setup::environment::{INITIAL_CLUSTER, listed_peers};
use crate::setup::gitignore;

const FILE: &str = "unfinished.json";

/// The snapshot that a restore has exported, decrypted or given the present passwords. It is not encrypted,
/// so it is deleted once the members have it.
pub(crate) const SNAPSHOT_COPY: &str = "unfinished.db";

/// The name of that snapshot while it is being written.
const SNAPSHOT_PART: &str = ".snapshot.db";

/// What `kelson archive export` leaves behind if it is killed while it writes [`SNAPSHOT_PART`].
const EXPORT_PART: &str = ".snapshot.db.part";

/// An unfinished recovery, which passes through three states:
///
/// 1. Neither flag is set. All machines still have their old data.
/// 2. Only `has_changed_data` is set. The machines may have a mix of old and new data.
/// 3. `has_switched` is set. The old data is out of use, and members only remain to be started and added.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Record {
    /// `None` for `recover`.
    pub restore: Option<Restore>,
    /// The member that `recover` has chosen to force.
    pub survivor: Option<String>,
    /// The members whose data is a copy from an earlier time.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub copies: BTreeSet<String>,
    /// The `--new-revision` of `recover`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_revision: Option<u64>,
    /// Whether a step may have replaced, renamed or forced the data of a machine. Until then, any command may
    /// start the old cluster.
    #[serde(default)]
    pub has_changed_data: bool,
    /// Whether no machine has the old cluster's data in place any more.
    pub has_switched: bool,
    /// The ids in the data of each machine that had responded when the recovery began, by the member's name;
    /// empty for a machine without data. Release 0.8.0 does not write it.
    #[serde(default)]
    pub former_data: BTreeMap<String, String>,
    /// Set for `adopt` and `leave`, which use no other field. Earlier releases read and write it as
    /// `transfer`.
    #[serde(rename = "transfer", default, skip_serializing_if = "Option::is_none")]
    pub migration: Option<MigrationRecord>,
}

/// An unfinished migration between etcd and Kelson.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct MigrationRecord {
    /// The server that the run has last been going to.
    pub goal: Server,
    /// The cluster id and the hash that etcd had before the migration.
    pub etcd_hash: Option<(u64, Hash)>,
}

impl MigrationRecord {
    /// Refuses another command while no member serves, because that could start Kelson on converted data, or
    /// replace data that is intact.
    pub(crate) fn check_finished(self, world: &World) -> anyhow::Result<()> {
        let command = if self.goal == Server::Kelson { "adopt" } else { "leave" };
        match world.serving_views().next() {
            Some(_) => Ok(()),
            None => Err(anyhow!(
                "'kelson cluster {command} {}' is unfinished. Run that command again. If it cannot succeed, see \
                 docs/migration-by-hand.md#a-host-is-lost",
                world.directory
            )),
        }
    }
}

/// The parameters of a restore, which must be the same on all members.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Restore {
    /// What the command line has named. Only the same source continues the restore.
    pub source: String,
    pub snapshot: PathBuf,
    pub token: String,
    pub revision: u64,
    /// `--initial-cluster`.
    pub members: String,
    /// Whether the snapshot has no digest.
    #[serde(default)]
    pub skips_hash_check: bool,
    /// Whether the snapshot's users have yet to get their present passwords. No data is replaced until then.
    #[serde(default)]
    pub awaits_passwords: bool,
}

impl Restore {
    /// Returns the id of the restored cluster, by which a restored machine is recognized.
    pub(crate) fn cluster_id(&self) -> String {
        let variables = [(INITIAL_CLUSTER.to_owned(), self.members.clone())].into();
        let mut peer_urls = BTreeMap::<_, Vec<_>>::new();
        for (name, url) in listed_peers(&variables) {
            peer_urls.entry(name).or_default().extend(Url::parse(url));
        }
        let member_ids: Vec<_> = peer_urls.values().map(|urls| ids::member_id(urls, &self.token)).collect();
        format!("{:x}", ids::cluster_id(&member_ids))
    }
}

impl Record {
    /// Reads the record in the directory `root`, if there is one.
    pub(crate) fn read(root: &Path) -> anyhow::Result<Option<Self>> {
        let path = root.join(FILE);
        let record = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            contents => contents.and_then(|contents| Ok(serde_json::from_slice(&contents)?)),
        };
        record.map(Some).with_context(|| format!("cannot read {}", path.display()))
    }

    /// Replaces the record in the directory `root` durably.
    pub(crate) fn write(&self, root: &Path) -> anyhow::Result<()> {
        durable::replace(&root.join(FILE), 0o600, &serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("cannot write {}", root.join(FILE).display()))
    }

    /// Deletes the record in the directory `root`, and the copy of its snapshot.
    pub(crate) fn delete(root: &Path) -> anyhow::Result<()> {
        Self::delete_snapshot(root).and_then(|()| delete(&root.join(FILE)))
    }

    /// Deletes the copy of a snapshot in the directory `root`, if there is one.
    pub(crate) fn delete_snapshot(root: &Path) -> anyhow::Result<()> {
        [EXPORT_PART, SNAPSHOT_PART, SNAPSHOT_COPY].iter().try_for_each(|name| delete(&root.join(name)))
    }

    /// Creates the file for a copy of a snapshot in `root`. Its name is fixed, so that it replaces any file
    /// that an interrupted run has left.
    pub(crate) fn scratch_file(root: &Path) -> io::Result<NamedTempFile> {
        gitignore::hide_snapshots(root)?;
        // Usually the file does not exist. Any other failure shows in the next call.
        let _ = std::fs::remove_file(root.join(SNAPSHOT_PART));
        tempfile::Builder::new().prefix(SNAPSHOT_PART).rand_bytes(0).tempfile_in(root)
    }

    /// Stores the snapshot that `write` writes as the copy in the directory `root`, and returns its path.
    pub(crate) fn keep_snapshot(
        root: &Path,
        write: impl FnOnce(&mut File) -> anyhow::Result<()>,
    ) -> anyhow::Result<PathBuf> {
        let (mut part, path) = (Self::scratch_file(root)?, std::path::absolute(root.join(SNAPSHOT_COPY))?);
        write(part.as_file_mut())?;
        part.as_file().sync_all()?;
        part.persist(&path)?;
        Ok(path)
    }

    /// Whether the record is that of a restore which a command with the same parameters can finish in
    /// `world`.
    pub(crate) fn can_resume_restore(&self, world: &World) -> bool {
        let Some(restore) = &self.restore else {
            return false;
        };
        let cluster_id = restore.cluster_id();
        // If the old cluster serves again, it may have passed the recorded revision.
        let is_given_up = world.serving_views().any(|view| view.identity.cluster_id != cluster_id);
        // The snapshot is needed only until the data of all machines is replaced.
        let has_data = match self.has_switched {
            true => world
                .hosts()
                .filter_map(HostState::identity)
                .any(|identity| identity.cluster_id == cluster_id),
            false => restore.snapshot.exists(),
        };
        // A resumed restore would start the members at the old path again, although the operator has changed
        // that path, probably because they cannot use it.
        let is_misplaced = |host: &HostState| {
            host.changes_data_directory
                && host.identity().is_some_and(|identity| identity.cluster_id == cluster_id)
        };
        let needs_other_path = world.serving_views().next().is_none() && world.hosts().any(is_misplaced);
        has_data && !is_given_up && !needs_other_path
    }

    /// Returns the state in which a run in `world` continues this recovery.
    pub(crate) fn run_state(&self, world: &World) -> RunState {
        let index_of = |name: &String| world.machines.iter().position(|machine| machine.name == *name);
        RunState {
            survivor: self.survivor.as_ref().and_then(index_of),
            copies: self.copies.iter().filter_map(index_of).collect(),
            has_switched: self.has_switched,
            ..RunState::default()
        }
    }

    /// Whether the machines may hold the data of two clusters.
    pub(crate) fn may_have_mixed_data(&self) -> bool {
        self.has_changed_data && !self.has_switched
    }

    /// Notes the data that the machines of `world` have, unless an earlier run has done so.
    pub(crate) fn note_former_data(&mut self, world: &World) {
        if self.former_data.is_empty() {
            let present_machines = world.machines.iter().filter(|machine| machine.intent != Intent::Leave);
            self.former_data = present_machines
                .filter_map(|machine| {
                    Some((machine.name.clone(), machine.host()?.identity().map(ids_of).unwrap_or_default()))
                })
                .collect();
        }
    }

    /// Whether another run has replaced the data since this recovery was interrupted. To go on would discard
    /// that run's cluster with its writes.
    pub(crate) fn is_superseded(&self, world: &World) -> bool {
        let own_cluster = self.restore.as_ref().map(Restore::cluster_id);
        let is_own = |identity: &Identity| Some(&identity.cluster_id) == own_cluster.as_ref();
        let has_new_data = |machine: &Machine| {
            let ids = machine.identity().filter(|identity| !is_own(identity)).map(ids_of);
            let both_ids = ids.zip(self.former_data.get(&machine.name));
            machine.intent != Intent::Leave && both_ids.is_some_and(|(ids, former_ids)| ids != *former_ids)
        };
        match &self.restore {
            // The members that `recover` has added since its switch have new ids.
            None if self.has_switched => false,
            // A record of release 0.8.0 shows only that another cluster serves.
            Some(_) if self.former_data.is_empty() => {
                self.has_changed_data && world.serving_views().any(|view| !is_own(&view.identity))
            }
            _ => world.machines.iter().any(has_new_data),
        }
    }

    /// Refuses another command while `recover` may have forced a survivor that does not serve. That survivor
    /// and a quorum of the old cluster have the same cluster id, so no other check could tell them apart.
    pub(crate) fn check_no_hidden_survivor(&self, world: &World) -> anyhow::Result<()> {
        let is_pending = self.may_have_mixed_data() && !self.is_superseded(world);
        let (Some(survivor), true) = (&self.survivor, is_pending) else {
            return Ok(());
        };
        let mut own_machines = world.machines.iter().filter(|machine| machine.name == *survivor);
        let is_given_up =
            own_machines.clone().any(|machine| matches!(machine.intent, Intent::Replace | Intent::Leave));
        let directory = &world.directory;
        match world.serving_views().next() {
            Some(_) if is_given_up || own_machines.any(|machine| machine.serving_view().is_some()) => Ok(()),
            Some(_) => Err(anyhow!(
                "an interrupted 'kelson cluster recover' may have forced a cluster on {survivor}, and the \
                 old cluster has a quorum again. First run 'kelson cluster replace {directory} {survivor}'"
            )),
            None => Err(anyhow!(
                "a 'kelson cluster recover' is unfinished. Run that command again. To roll back to the old \
                 data instead, see docs/by-hand.md#abandon-a-recovery"
            )),
        }
    }
}

fn ids_of(identity: &Identity) -> String {
    format!("{}/{}", identity.cluster_id, identity.member_id)
}

fn delete(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(path) {
        // A read-only file system refuses to delete even a file that does not exist.
        Err(error) if !matches!(path.try_exists(), Ok(false)) => {
            Err(anyhow!("cannot delete {}: {error}", path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn git_adds_no_snapshot_and_keeps_the_users_rules() {
        for own_rules in [None, Some("notes"), Some("notes\r\n"), Some("notes\n!*.db\n")] {
            let root = tempfile::tempdir().unwrap();
            let path = root.path().join(".gitignore");
            own_rules.inspect(|rules| std::fs::write(&path, rules).unwrap());
            gitignore::hide_snapshots(root.path()).unwrap();
            let written = std::fs::read(&path).unwrap();
            gitignore::hide_snapshots(root.path()).unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), written);

            for name in
                [FILE, SNAPSHOT_COPY, SNAPSHOT_PART, EXPORT_PART, "before-kelson.db", "notes", "cluster.env"]
            {
                File::create(root.path().join(name)).unwrap();
            }
            let git = |words: &[&str]| Command::new("git").args(words).current_dir(&root).output().unwrap();
            git(&["init"]);
            let added = git(&["ls-files", "--others", "--exclude-per-directory=.gitignore"]).stdout;
            let notes = if own_rules.is_some() { "" } else { "notes\n" };
            assert_eq!(String::from_utf8_lossy(&added), format!(".gitignore\ncluster.env\n{notes}"));

            Record::delete(root.path()).unwrap();
            let left = git(&["ls-files", "--others"]).stdout;
            assert_eq!(String::from_utf8_lossy(&left), ".gitignore\nbefore-kelson.db\ncluster.env\nnotes\n");
        }
    }
}
