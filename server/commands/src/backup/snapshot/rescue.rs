//! [`Rescue`]: the state of a stopped member, from as much of its data directory as is intact.
//!
//! One of the database's two newest commits must be intact. The log adds the entries after it, up to the
//! first corrupt one, and may be missing.
//!
//! A database without its log normally lags 1 to 4 s behind, unless the member was shut down gracefully. The
//! WAL of another member or of another restore is refused.

use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use kelson_migration::leave;
use kelson_raft::offline::{Rescued, refuse_diverged_member};
use kelson_shared::base::encryption;
use kelson_shared::data::copies::MemberFiles;
use kelson_shared::data::data_dir;
use kelson_storage::disk::Disk;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::encoding::Keyring;
use kelson_storage::etcd::{DIGEST_BYTES, Export, ExportError};
use kelson_storage::revision::LogPosition;

use super::users::PresentUsers;
use crate::common::output::{CommandError, say};
use crate::common::progress;

/// Size of the writes of a snapshot, in bytes.
const BUFFER_BYTES: usize = 512 * 1024;

/// A state that can be written as a snapshot.
pub(super) struct Rescue {
    rescued: Rescued,
    /// The last log entry that the state includes.
    position: LogPosition,
    /// Whether a log was looked for. A bare copy of a database is known to have none.
    expects_log: bool,
}

impl Rescue {
    /// Opens a data directory or a directory that a command has set aside, with its log, or a copy of
    /// `member/snap/db`. Nothing is modified. If `kelson leave` has converted the member and etcd has not
    /// used the result yet, it opens the files that `leave` kept.
    pub(crate) fn open(path: &Path, wal_dir: Option<&Path>, keys: &Keyring) -> Result<Self, CommandError> {
        if path.is_file() {
            return Self::of_database(ReadOnlyDisk::new(), path, wal_dir, keys);
        }
        if let Some((member, wal)) = leave::kept_copy(path, wal_dir)? {
            let disk = encryption::read_only(ReadOnlyDisk::new(), keys);
            return Self::new(disk, &member.join("snap").join("db"), Some(&wal), None);
        }
        let files = MemberFiles::find(path, wal_dir);
        let database = files.database();
        let MemberFiles { member, wal } = files;
        if !database.exists() {
            let path = path.display();
            let what = format!("{path} is not a member's data directory: it has no member/snap/db");
            return Err(CommandError::Failed(what));
        }
        refuse_diverged_member(Arc::new(ReadOnlyDisk::new()), &member)?;
        // Without the identity, the log's headers supply the ids.
        let identity = data_dir::identity_of(&member).unwrap_or_else(|why| {
            say(&format!("ignoring the member's identity: {why}\n"));
            None
        });
        if identity.is_some() {
            data_dir::check_wal_id(&member, &wal)?;
        }
        let owner = identity.map(|identity| (identity.cluster_id, identity.member_id));
        Self::new(encryption::read_only(ReadOnlyDisk::new(), keys), &database, Some(&wal), owner)
    }

    /// Opens the file `database` of `disk` without a log. A `wal_dir` is refused, because nothing would show
    /// that it belongs to that file.
    pub(crate) fn of_database(
        disk: ReadOnlyDisk,
        database: &Path,
        wal_dir: Option<&Path>,
        keys: &Keyring,
    ) -> Result<Self, CommandError> {
        refuse_wal_dir(database, wal_dir)?;
        Self::new(encryption::read_only(disk, keys), database, None, None)
    }

    fn new(
        disk: Arc<dyn Disk>,
        database: &Path,
        wal: Option<&Path>,
        owner: Option<(u64, u64)>,
    ) -> Result<Self, CommandError> {
        let rescued = Rescued::open(disk, database, wal, owner).map_err(|fault| {
            if data_dir::is_bbolt(database).unwrap_or(false) {
                let database = database.display();
                CommandError::Failed(format!(
                    "{database} is etcd's; restore that file with --skip-hash-check"
                ))
            } else {
                fault.into()
            }
        })?;
        if let Some((path, offset, bytes)) = &rescued.torn_tail {
            say(&format!(
                "{}: {bytes} bytes at offset {offset} are an incomplete write that was never acknowledged\n",
                path.display()
            ));
        }
        let Some(position) = rescued.store.applied() else {
            let why = rescued.loss.map(|loss| format!(" ({loss})")).unwrap_or_default();
            return Err(CommandError::Failed(format!(
                "the member has not received any data yet, or had it only in its log{why}; use another"
            )));
        };
        Ok(Self { rescued, position, expects_log: wal.is_some() })
    }

    /// Whether the state is that of a restore, to which no leader has added an entry.
    pub(crate) fn is_as_restored(&self) -> bool {
        self.position.term == 1
    }

    /// The main revision of the state.
    pub(crate) fn revision(&self) -> u64 {
        self.rescued.store.reader().revision()
    }

    /// The users of the state.
    pub(crate) fn users(&self) -> PresentUsers {
        PresentUsers::of_store(&self.rescued.store, self.rescued.loss.is_some())
    }

    /// The peer URLs of the member itself; none if the state does not list it.
    pub(crate) fn peer_urls(&self) -> Vec<String> {
        let own_id = self.rescued.owner.map(|(_, member)| member);
        let mut members = self.rescued.store.reader().members().into_iter();
        members.find(|member| Some(member.id) == own_id).unwrap_or_default().peer_urls
    }

    /// Returns the refusal of a state whose log is missing or corrupt, which `--allow-stale` overrides.
    pub(crate) fn staleness(&self) -> Option<String> {
        let loss = self.rescued.loss.as_ref().filter(|_| self.expects_log)?;
        Some(format!(
            "the log is incomplete: {loss}. Acknowledged writes after revision {} may be missing. If the member has a separate \
             WAL directory, name that; otherwise prefer another member, or give --allow-stale",
            self.revision()
        ))
    }

    /// Returns the lines that identify the state, and that say what it may lack.
    pub(crate) fn report(&self) -> String {
        let LogPosition { term, index } = self.position;
        let owner = match self.rescued.owner {
            Some((cluster, member)) => format!("member {member:x} of cluster {cluster:x}"),
            None => "unknown member and cluster".to_owned(),
        };
        let mut report = format!("last entry: term {term}, index {index}, {owner}\n");
        if let Some(loss) = &self.rescued.loss {
            report += &format!(
                "warning: the log is incomplete: {loss}\n\
                 warning: acknowledged writes after revision {} may be missing, and so may later changes to leases \
                 and users; if the member's WAL exists elsewhere, use it\n",
                self.revision()
            );
        }
        report
    }

    /// Verifies every row and writes the snapshot to `output`. Returns its size in bytes.
    pub(crate) fn write(&self, output: &mut dyn Write) -> Result<u64, ExportError> {
        let tables = self.rescued.store.reader().tables();
        let mut reading = progress::bar("reading", tables.contents().row_bytes);
        let export = Export::pin(tables)?.measure(&mut move |bytes| {
            reading(bytes);
            Ok(())
        })?;
        let bytes = export.bytes() + DIGEST_BYTES;
        let counting_writer = progress::Counted::new(output, progress::bar("writing", bytes));
        export.write(&mut BufWriter::with_capacity(BUFFER_BYTES, counting_writer))?;
        Ok(bytes)
    }
}

/// Refuses a WAL directory that is given with `file`, which is not a data directory.
pub(super) fn refuse_wal_dir(file: &Path, wal_dir: Option<&Path>) -> Result<(), CommandError> {
    wal_dir.map_or(Ok(()), |wal_dir| {
        Err(CommandError::Syntax(format!(
            "the log in {} can only be read with a data directory, and {} is a file",
            wal_dir.display(),
            file.display()
        )))
    })
}
