//! [`Leave`]: turns the directory of a stopped member into one that etcd starts on. All calls block.
//!
//! Each member converts its own data, without a word to the others. etcd never compares its members' data, so
//! the cluster id is derived from it (`seed.rs`), and members with other data cannot meet. A majority with
//! one id has every acknowledged write, because one of them has logged it, and converts no state that is
//! older than its log.
//!
//! Kelson's files are kept. Until etcd has logged an entry, the member can be converted again from a newer
//! snapshot (`left.rs`).
//!
//! An interrupted conversion continues, and a finished one prints the same ids again. A member that still has
//! etcd's files needs no conversion, and one that has logged nothing since its adoption gets etcd's files
//! back. A member is refused if it runs, has no data or an incomplete log, was removed, has diverged, or is
//! an old copy.

mod file;
mod left;
mod seed;

use std::path::{Path, PathBuf};

use kelson_raft::offline::{self, Rescued};
use kelson_shared::base::encryption;
use kelson_shared::base::escape::shell_word;
use kelson_shared::data::data_dir::{Identity, is_bbolt};
use kelson_shared::data::{data_dir, marks};
use kelson_storage::disk::os::RealDisk;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::encoding::Keyring;
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::is_segment;
use kelson_storage::etcd::{Database, Export, Origin};

pub use self::left::{Left, kept_copy, record_in};
use self::seed::Data;
use super::adoption::{adopted, swap};
use super::exchange::{self, Exchange, Moves};
use super::staging::{LEAVING, RESTORING, Staging, entries};
use super::{exists, unusable};

/// The suffix of the directories that keep Kelson's files.
const KELSONS: &str = "kelson";

/// The suffix of the directories in which an adoption has kept etcd's files.
const ETCDS: &str = "etcd";

/// etcd's quota if its flag is 0. Source: etcd's `DefaultQuotaBytes`.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;

/// The remedy for a member that cannot leave.
const LEAVE_IT_OUT: &str = "leave with the other members, and then replace this one in the etcd cluster";

/// What a leave needs besides the directories.
pub struct Options<'a> {
    /// The keys of encryption at rest.
    pub keys: &'a Keyring,
    /// etcd's quota; `None` if it has none.
    pub quota_bytes: Option<u64>,
    /// The command line, which Kelson names if it finds the leave unfinished.
    pub command: String,
}

/// What a member's directory holds after a leave.
pub enum Outcome {
    /// The files of etcd that it held before, with their ids if the WAL is readable.
    Unchanged(Option<Identity>),
    /// A member of a new etcd cluster, and the directory with Kelson's files.
    Converted(Left, PathBuf),
    /// The files that the adoption had kept.
    PutBack {
        /// Their ids, if the WAL is readable.
        identity: Option<Identity>,
        /// The directory with Kelson's files, if there were any.
        kept: Option<PathBuf>,
        /// What the member has lost, unless it had logged nothing since the adoption.
        loss: Option<Loss>,
    },
}

/// What a leave would find in a member's directory.
pub enum Standing {
    /// etcd's own files, which it does not change.
    Etcds,
    /// A member that has logged nothing since its adoption, and gets etcd's files back.
    Unused(Origin),
    /// A member whose log it converts, or has converted for an etcd that has not used the result yet.
    Logged(Origin),
}

/// The revisions between which an undo has dropped the writes. Either is `None` if its files are unreadable.
pub struct Loss {
    /// That of etcd's database, which can lack the last writes of etcd's WAL.
    pub etcd: Option<u64>,
    /// That of the member's whole log.
    pub kelson: Option<u64>,
}

/// The locked directories of a member that is about to leave.
pub struct Leave {
    exchange: Exchange,
}

impl Leave {
    /// Locks the directories, and finishes a leave that was interrupted there.
    pub fn claim(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Fault> {
        let staging = Staging::new(data_dir, wal_dir, LEAVING)?;
        let restoring = staging.with_suffix(RESTORING).member;
        if exchange::is_unfinished(&restoring) {
            return Err(unusable(&restoring, "a restore is running or was interrupted; finish it first"));
        }
        if !staging.data_dir.is_dir() {
            return Err(unusable(data_dir, "there is no such directory"));
        }
        // A member that is half installed has its WAL in two places.
        if !exists(&staging.member)? {
            swap::finish_interrupted(data_dir, wal_dir)?;
        }
        Exchange::claim(staging).map(|exchange| Self { exchange })
    }

    /// Converts the member's whole log, or the verified snapshot `file`.
    pub fn convert(self, file: Option<&Database>, options: &Options<'_>) -> Result<Outcome, Fault> {
        let own = self.exchange.own.clone();
        if let Some(kept) = self.finished_undo() {
            let what = format!(
                "an interrupted `leave --undo` had to be finished first, so etcd's files lack the writes since the adoption; \
                 Kelson's files are kept in {}. To keep those writes, {LEAVE_IT_OUT}, or restore an export of those files",
                kept.display()
            );
            return Err(unusable(&own.data_dir, what));
        }
        let left = Left::read_if_unused(&own)?;
        let (source, identity) = match (&left, file) {
            (Some(left), None) => return Ok(self.converted(left.clone())),
            (Some(left), Some(_)) => (own.with_suffix(&left.kept), None),
            (None, Some(_)) if self.is_etcds()? => {
                let what = format!(
                    "the member has etcd's own files, which no snapshot replaces. If it has left with this \
                     one already, nothing is left to do. Otherwise {LEAVE_IT_OUT}"
                );
                return Err(unusable(&own.data_dir, what));
            }
            (None, None) if self.is_etcds()? => return Ok(Outcome::Unchanged(left::etcd_identity(&own))),
            (None, _) => (own.clone(), Some(self.check_member()?)),
        };
        let rescued = self.open_whole(&source, identity, options.keys)?;
        if file.is_none() && self.can_put_back(&rescued)? {
            drop(rescued);
            return self.put_back(None, options);
        }
        let (cluster_id, member_id) = self.owner_of_data(&rescued)?;
        let export = Export::pin(rescued.store.reader().tables())?;
        let (origin, data) = match file {
            None => (export.origin(), Data::Own(Box::new(export))),
            Some(file) => {
                let origin = file::check(file, &export.origin(), &rescued.store.reader(), &own.data_dir)?;
                (origin, Data::File(file))
            }
        };
        if origin.members.iter().all(|member| member.id != member_id) {
            let what = format!(
                "the data does not list this member ({member_id:x}): it was removed, or the data is another cluster's"
            );
            return Err(unusable(&own.data_dir, what));
        }
        let kept = left.as_ref().map(|left| left.kept.clone());
        let kept = kept.unwrap_or_else(|| self.exchange.free_suffix(KELSONS));
        let identity = Identity { member_id, cluster_id };
        self.exchange.begin(&options.command)?;
        let staged = seed::stage(&self.exchange.staging, data, &origin, identity, kept.clone())?;
        drop(rescued);
        if let Some(quota) = options.quota_bytes.filter(|quota| staged.bytes > *quota) {
            let what = format!(
                "etcd's database would have {} bytes, and etcd accepts no writes above its quota of {quota}; give this \
                 command and etcd a larger --quota-backend-bytes",
                staged.bytes
            );
            return Err(unusable(&own.data_dir, what));
        }
        let outcome = self.converted(staged.clone());
        match left {
            // etcd may have voted with these files, and must not forget that.
            Some(left) if left.cluster_id == staged.cluster_id => return Ok(self.converted(left)),
            Some(_) => self.exchange.commit(Moves::default())?,
            None => self.exchange.commit(Moves { keep_as: Some(kept), take_from: None })?,
        }
        Ok(outcome)
    }

    /// Returns what [`Self::convert`] would find, and refuses the members that it would refuse.
    pub fn standing(self, keys: &Keyring) -> Result<Standing, Fault> {
        let own = &self.exchange.own;
        let rescued = match Left::read_if_unused(own)? {
            Some(left) => self.open_whole(&own.with_suffix(&left.kept), None, keys)?,
            None if self.is_etcds()? => return Ok(Standing::Etcds),
            None => self.open_whole(own, Some(self.check_member()?), keys)?,
        };
        let origin = || Ok::<_, Fault>(Export::pin(rescued.store.reader().tables())?.origin());
        if self.can_put_back(&rescued)? {
            return origin().map(Standing::Unused);
        }
        self.owner_of_data(&rescued)?;
        origin().map(Standing::Logged)
    }

    /// Reads the database at `files` with its log, unless that is incomplete.
    fn open_whole(
        &self,
        files: &Staging,
        identity: Option<Identity>,
        keys: &Keyring,
    ) -> Result<Rescued, Fault> {
        let rescued = open(files, identity, keys)?;
        if let Some(loss) = &rescued.loss {
            let what = format!(
                "the log is incomplete ({loss}), so acknowledged writes may be missing; check --wal-dir, or {LEAVE_IT_OUT}"
            );
            return Err(unusable(&self.exchange.own.data_dir, what));
        }
        Ok(rescued)
    }

    /// Whether the member has logged nothing since its adoption, and still has etcd's files.
    fn can_put_back(&self, rescued: &Rescued) -> Result<bool, Fault> {
        let adopted = adopted(&self.exchange.own.data_dir)?;
        Ok(adopted.is_some_and(|adopted| rescued.store.applied() <= Some(adopted.end))
            && self.check_kept().is_ok())
    }

    /// Returns the cluster id and the member id in `rescued`, unless it is empty.
    fn owner_of_data(&self, rescued: &Rescued) -> Result<(u64, u64), Fault> {
        rescued.store.applied().and(rescued.owner).ok_or_else(|| {
            let what = format!("the member has not received any data yet; {LEAVE_IT_OUT}");
            unusable(&self.exchange.own.data_dir, what)
        })
    }

    /// Puts back the files that the adoption has kept, whatever the member has logged since.
    pub fn undo(self, options: &Options<'_>) -> Result<Outcome, Fault> {
        let own = &self.exchange.own;
        if let Some(kept) = self.finished_undo() {
            return Ok(Outcome::PutBack {
                identity: left::etcd_identity(own),
                kept: Some(kept),
                loss: Some(Loss { etcd: revision_of(own), kelson: None }),
            });
        }
        if self.is_etcds()? {
            if exists(&own.with_suffix(ETCDS).member)? && Left::read_if_unused(own)?.is_some() {
                let what = "the member has already left with its current data, which --undo does not take back; start \
                            etcd on it, or Kelson once all members have left";
                return Err(unusable(&own.data_dir, what));
            }
            return Ok(Outcome::Unchanged(left::etcd_identity(own)));
        }
        self.check_kept()?;
        // Damaged files are a reason to undo, and no obstacle.
        let identity = data_dir::identity_in(&own.data_dir).unwrap_or_default();
        if identity.is_some() {
            data_dir::check_wal_id(&own.member, &own.wal).map_err(|what| unusable(&own.data_dir, what))?;
        }
        let rescued = open(own, identity, options.keys).ok();
        let state = rescued.map(|member| (member.store.applied(), member.store.reader().revision()));
        let end = adopted(&own.data_dir).unwrap_or_default();
        let is_unused = state.zip(end).is_some_and(|((applied, _), adopted)| applied <= Some(adopted.end));
        let loss =
            Loss { etcd: revision_of(&own.with_suffix(ETCDS)), kelson: state.map(|(_, revision)| revision) };
        self.put_back(if is_unused { None } else { Some(loss) }, options)
    }

    /// Returns the directory with Kelson's files, if the claim has finished an interrupted undo.
    fn finished_undo(&self) -> Option<PathBuf> {
        let (command, moves) = self.exchange.finished.as_ref()?;
        if !command.starts_with("kelson leave --undo ") {
            return None;
        }
        let kept = moves.keep_as.as_ref()?;
        Some(self.exchange.own.with_suffix(kept).member)
    }

    fn converted(&self, left: Left) -> Outcome {
        let kept = self.exchange.own.with_suffix(&left.kept).member;
        Outcome::Converted(left, kept)
    }

    fn put_back(self, loss: Option<Loss>, options: &Options<'_>) -> Result<Outcome, Fault> {
        let Self { exchange } = self;
        let identity = left::etcd_identity(&exchange.own.with_suffix(ETCDS));
        let keep_as = exchange.has_files()?.then(|| exchange.free_suffix(KELSONS));
        let kept = keep_as.as_ref().map(|suffix| exchange.own.with_suffix(suffix).member);
        exchange.begin(&options.command)?;
        let take_from = Some(ETCDS.to_owned());
        exchange.commit(Moves { keep_as, take_from })?;
        Ok(Outcome::PutBack { identity, kept, loss })
    }

    fn is_etcds(&self) -> Result<bool, Fault> {
        let database = self.exchange.own.database();
        is_bbolt(&database).map_err(|error| Fault::io("read", &database, error))
    }

    /// Returns the member's ids, unless its files say that its data cannot be trusted.
    fn check_member(&self) -> Result<Identity, Fault> {
        let Staging { data_dir, member, wal, .. } = &self.exchange.own;
        let refuse = |what: String| unusable(data_dir, what);
        let identity = data_dir::identity_in(data_dir).map_err(refuse)?;
        let identity = identity.ok_or_else(|| refuse("it holds no member; check --data-dir".to_owned()))?;
        let disk = std::sync::Arc::new(RealDisk::new());
        offline::refuse_diverged(disk.clone(), data_dir)?;
        if exists(&member.join(marks::REMOVED))? {
            let what = "the member was removed from its cluster, so it may lack acknowledged writes; leave without it";
            return Err(unusable(&member.join(marks::REMOVED), what));
        }
        if exists(&member.join(marks::WAS_REMOVED))? {
            let what = "the member was removed by --force-new-cluster and has served again without the forced member, so it may lack \
                        acknowledged writes; leave without it, or delete this file if the forced member was given up";
            return Err(unusable(&member.join(marks::WAS_REMOVED), what));
        }
        if offline::was_refused_empty(disk.clone(), data_dir)? {
            return Err(refuse(format!("the member has lost its data; {LEAVE_IT_OUT}")));
        }
        if let Some(why) = offline::refusal(disk, data_dir)? {
            return Err(refuse(format!("a peer has refused this directory ({why}); {LEAVE_IT_OUT}")));
        }
        data_dir::check_wal_id(member, wal).map_err(refuse)?;
        Ok(identity)
    }

    /// Refuses kept files of etcd that are incomplete. Without its WAL, etcd would bootstrap a new cluster.
    fn check_kept(&self) -> Result<(), Fault> {
        let kept = self.exchange.own.with_suffix(ETCDS);
        if !is_bbolt(&kept.database()).map_err(|error| Fault::io("read", &kept.database(), error))? {
            let what =
                "no adoption has kept etcd's database here; leave without --undo to keep the current data";
            return Err(unusable(&kept.member, what));
        }
        let is_log = |path: &PathBuf| path.file_name().and_then(|name| name.to_str()).is_some_and(is_segment);
        if !entries(&kept.wal)?.iter().any(is_log) {
            return Err(unusable(
                &kept.wal,
                "etcd's WAL is not here; pass the member's --wal-dir, if it has one",
            ));
        }
        Ok(())
    }
}

/// Refuses a data directory whose leave has not reached its commit point, and names the command that finishes
/// it.
pub fn refuse_unfinished(data_dir: &Path) -> Result<(), Fault> {
    let staged = data_dir.join(format!("member.{LEAVING}"));
    if !exchange::is_unfinished(&staged) {
        return Ok(());
    }
    let command = exchange::saved_command(&staged)
        .unwrap_or_else(|| format!("kelson leave --data-dir {}", shell_word(&data_dir.to_string_lossy())));
    let what = format!("a leave is running or was interrupted; run `{command}` again");
    Err(unusable(&staged, what))
}

/// Returns the revision of etcd's database at `files`, if that is readable.
fn revision_of(files: &Staging) -> Option<u64> {
    let database = Database::open(&ReadOnlyDisk::new(), &files.database()).ok()?;
    database.newest().ok().map(|(revision, _)| revision)
}

/// Reads the database at `files` with its whole log. Without `identity`, the log supplies the ids.
fn open(files: &Staging, identity: Option<Identity>, keys: &Keyring) -> Result<Rescued, Fault> {
    let disk = encryption::read_only(ReadOnlyDisk::new(), keys);
    let owner = identity.map(|identity| (identity.cluster_id, identity.member_id));
    Rescued::open(disk, &files.database(), Some(&files.wal), owner)
}
