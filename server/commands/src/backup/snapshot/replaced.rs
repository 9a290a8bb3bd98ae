//! [`Replaced`]: the data that `kelson snapshot restore --replace` is about to set aside.
//!
//! The revision of that data is the only record of what clients have seen. A restore must not start below it.
//! Otherwise, repeating the command after the cluster has run would drop that cluster's writes. That protects
//! a repeat with the same `--new-revision`, but not one whose revision comes from the clock. If the data is
//! unreadable, as when its key is lost, the restore only warns.

use std::sync::Arc;

use anyhow::bail;
use kelson_migration::adoption::{Source, etcd_paths};
use kelson_raft::offline::has_records;
use kelson_shared::config::Config;
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::data::copies::MemberFiles;
use kelson_shared::data::data_dir;
use kelson_shared::data::data_dir::is_bbolt;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::encoding::Keyring;
use kelson_storage::error::Fault;
use kelson_storage::etcd::Database;
use kelson_storage::tables::Tables;
use kelson_storage::wal::Wal;

use super::rescue::Rescue;
use super::revision::higher_revision_hint;
use super::users::PresentUsers;
use crate::common::output::{CommandError, say};

/// What can be read of a stopped member of Kelson or of etcd.
pub(super) struct Replaced {
    pub revision: u64,
    pub users: PresentUsers,
    /// The id of its cluster, if it is Kelson's and names one.
    cluster_id: Option<u64>,
    /// The member's peer URLs; empty if its files do not name them.
    peer_urls: Vec<String>,
    /// Whether the data is the result of a restore, and no member has started on it.
    is_unused: bool,
}

impl Replaced {
    /// Reads the member that `config` names. Returns `None` if the member has no data. If its data is
    /// unreadable, prints a warning and returns `None`.
    pub(super) fn read(config: &Config, keys: &Keyring) -> Option<Self> {
        let warn =
            |why: &CommandError| say(&format!("warning: the revision of the old data is unknown: {why}\n"));
        Self::open(config, keys).inspect_err(warn).ok()?
    }

    /// As [`Self::read`], but fails if the data is unreadable.
    pub(super) fn open(config: &Config, keys: &Keyring) -> Result<Option<Self>, CommandError> {
        let member = config.data_dir.join("member");
        let database = member.join("snap").join("db");
        if !database.exists() {
            return Ok(None);
        }
        let state = if is_bbolt(&database).unwrap_or(false) {
            Database::open(&ReadOnlyDisk::new(), &database)
                .and_then(|database| {
                    let (revision, _) = database.newest()?;
                    Ok((
                        revision,
                        PresentUsers::of_etcd(database.header(), revision),
                        peer_urls_of_etcd(config),
                        false,
                    ))
                })
                .map_err(CommandError::from)
        } else {
            Rescue::open(&config.data_dir, config.wal_dir.as_deref(), keys)
                .or_else(|_| Rescue::open(&database, None, keys))
                .map(|rescue| {
                    (rescue.revision(), rescue.users(), rescue.peer_urls(), rescue.is_as_restored())
                })
        };
        let identity = data_dir::identity_in(&config.data_dir).unwrap_or_default();
        // A start that is refused leaves no records, and only an import writes `wal-id`.
        let is_unstarted_import = member.join(data_dir::WAL_ID).exists()
            && !has_records(&(Arc::new(ReadOnlyDisk::new()) as _), &config.data_dir).unwrap_or(true);
        let (revision, users, peer_urls, is_as_restored) = state?;
        Ok(Some(Self {
            revision,
            users,
            peer_urls,
            cluster_id: identity.map(|identity| identity.cluster_id),
            is_unused: is_unstarted_import && is_as_restored,
        }))
    }

    /// Refuses to start `cluster` at `revision`, if clients may have seen that revision with other data, or
    /// if the flags are those of another member. `is_raised` says that the revision is not the snapshot's
    /// own.
    pub(super) fn check_replaceable(
        &self,
        revision: u64,
        is_raised: bool,
        cluster: &Bootstrap,
    ) -> anyhow::Result<()> {
        let mut others = cluster.members.iter().filter(|member| member.id != cluster.member_id);
        let belongs_to_other_member = others.any(|other| other.peer_urls == self.peer_urls);
        if belongs_to_other_member && !self.is_unused {
            bail!(
                "the data directory is another member's, that of {}; check --name and --initial-advertise-peer-urls. If \
                 it was restored with those flags by mistake, restore to an empty directory",
                self.peer_urls.join(",")
            );
        }
        // A snapshot of this very state can start another cluster with its history.
        let starts_other_cluster = !is_raised && self.cluster_id != Some(cluster.cluster_id);
        // No client has seen the revision of unused data.
        let may_reuse_revision = self.is_unused || starts_other_cluster;
        if revision > self.revision || (revision == self.revision && may_reuse_revision) {
            return Ok(());
        }
        bail!(
            "the member is at revision {}, and the restore would start it at {revision}. If it has been restored already, \
             nothing is left to do. Otherwise pass a higher --new-revision{}",
            self.revision,
            higher_revision_hint(self.revision)
        )
    }
}

/// Fails if the member that `config` names has encrypted data. A restore without a key would put the same
/// values on its disk in plaintext.
pub(super) fn refuse_encrypted(config: &Config) -> anyhow::Result<()> {
    let database = config.data_dir.join("member").join("snap").join("db");
    // The database may be what was lost, and the log then still shows the key.
    let wal = MemberFiles::find(&config.data_dir, config.wal_dir.as_deref()).wal;
    let faults = [
        Tables::open(Arc::new(ReadOnlyDisk::new()), &database, 0).err(),
        Wal::check_keys(&ReadOnlyDisk::new(), &wal).err(),
    ];
    if faults.iter().any(|fault| matches!(fault, Some(Fault::MissingKey { .. }))) {
        bail!(
            "the data that would be replaced is encrypted, and the restored data would not be. Give the member's \
             --encryption-key-file or --encryption-key-command. If that key is lost, give a new one"
        );
    }
    Ok(())
}

/// Returns the peer URLs of the etcd member that `config` names; none if its files do not say.
fn peer_urls_of_etcd(config: &Config) -> Vec<String> {
    let (database, wal) = etcd_paths(config);
    let own_member = Source::inspect(&database, &wal).ok().and_then(|source| {
        let mut members = source.members.list().into_iter();
        members.find(|member| member.id == source.summary().member_id)
    });
    own_member.unwrap_or_default().peer_urls
}
