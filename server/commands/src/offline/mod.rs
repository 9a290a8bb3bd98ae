//! The commands that open a stopped member: `kelson wal-dump`, `kelson db-hash` and
//! `kelson reset-root-password`.
//!
//! They are subcommands of the server, so the tools in a container always match the version that wrote the
//! data. They read a member through a [`ReadOnlyDisk`]: they run the same recovery as startup, refuse the
//! same data, and modify neither log nor database. They refuse a running member, which holds its file locks.

pub mod db_hash;
mod raft_request;
pub mod reset_root;
pub mod wal_dump;

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use kelson_raft::offline::Log;
use kelson_shared::base::encryption;
use kelson_shared::data::copies::MemberFiles;
use kelson_shared::data::data_dir;
use kelson_shared::data::data_dir::Identity;
use kelson_storage::disk::Disk;
use kelson_storage::disk::read_only::ReadOnlyDisk;

use crate::common::output::{CommandError, say};
use crate::common::secrets::Keys;

/// The flags that name a stopped member.
#[derive(Args)]
struct MemberFlags {
    /// Data directory of the member.
    #[arg(long, value_name = "PATH")]
    data_dir: PathBuf,
    /// WAL directory, if it is outside the data directory.
    #[arg(long, value_name = "PATH")]
    wal_dir: Option<PathBuf>,
    #[command(flatten)]
    keys: Keys,
}

/// The data of one member, opened for reading.
struct Member {
    data_dir: PathBuf,
    identity: Identity,
    disk: Arc<dyn Disk>,
    log: Log,
    database: PathBuf,
}

impl Member {
    fn open(flags: &MemberFlags) -> Result<Self, CommandError> {
        let data_dir = flags.data_dir.clone();
        let MemberFiles { member, wal } = MemberFiles::find(&data_dir, flags.wal_dir.as_deref());
        let identity = data_dir::identity_of(&member)?;
        let identity =
            identity.ok_or_else(|| format!("{} is not a member's data directory", data_dir.display()))?;
        let disk = encryption::read_only(ReadOnlyDisk::new(), flags.keys.load_for_reading()?);
        data_dir::check_wal_id(&member, &wal)?;
        let database = member.join("snap").join("db");
        let owner = (identity.cluster_id, identity.member_id);
        let log = Log::open_for(disk.clone(), &wal, &database, owner)?;
        if let Some((path, offset, bytes)) = log.torn_tail() {
            say(&format!(
                "{}: {bytes} bytes at offset {offset} are an incomplete write that was never acknowledged\n",
                path.display()
            ));
        }
        Ok(Self { data_dir, identity, disk, log, database })
    }
}
