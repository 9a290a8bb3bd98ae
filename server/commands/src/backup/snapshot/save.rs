//! `kelson snapshot save`: fetches a snapshot from a running member.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::Args;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::{RangeRequest, SnapshotRequest};
use kelson_shared::base::encryption::KEY_FLAGS;
use kelson_shared::data::snapshot_file::SnapshotFile;
use kelson_shared::rpc::client::ALLOW_STALE;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::etcd::Database;
use tonic::Code;
use tonic::metadata::MetadataValue;

use crate::backup::destination;
use crate::common::blocking::Blocking;
use crate::common::choice::Preference;
use crate::common::connection::Connection;
use crate::common::output::{CommandError, say};
use crate::common::progress;
use crate::common::syntax::ignored;

/// Time within which the first block must come. The member reads its whole database before that.
const FIRST_BLOCK_TIMEOUT: Duration = Duration::from_secs(1800);

/// Least time within which each further block must come.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Fetch a snapshot from the first endpoint that knows a leader, which may be Kelson or etcd.
///
/// FILE is replaced once the new one is durable and has been read back and verified. With auth enabled, this
/// needs the root role.
///
/// FILE must be a regular file, and a symbolic link to one is replaced. During an election, the member first
/// waits for the new leader.
#[derive(Args)]
#[command(arg = ignored("identity"), args = KEY_FLAGS.map(ignored))]
pub struct Save {
    file: PathBuf,
    /// Save also from a member that has no leader or cannot catch up. It may lack acknowledged writes.
    #[arg(long)]
    allow_stale: bool,
    #[command(flatten)]
    connection: Connection,
}

pub(super) fn run(arguments: &Save, output: &mut dyn Write) -> Result<(), CommandError> {
    let allows_stale = arguments.allow_stale;
    let path = &arguments.file;
    destination::check_replaceable(path)?;
    let access = arguments.connection.access()?;
    let mut file = SnapshotFile::create(path)?;
    // An operator may list a learner first to keep the load of a snapshot off the voters.
    let client = Blocking::connect_preferring(&access, Preference::FirstListed)?;
    if let Err(cause) = check_freshness(&client) {
        let why = format!("{cause:#}, so the snapshot may lack acknowledged writes");
        if !allows_stale {
            return Err(CommandError::Failed(format!("{why}; --allow-stale saves it anyway")));
        }
        say(&format!("warning: {why}\n"));
    }
    let describe_failure = |status| client.failure(&status);
    let mut maintenance = MaintenanceClient::new(client.channel());
    let mut request = client.request(SnapshotRequest {});
    if allows_stale {
        request.metadata_mut().insert(ALLOW_STALE, MetadataValue::from_static("true"));
    }
    let call = maintenance.snapshot(request);
    let mut blocks = client.within(FIRST_BLOCK_TIMEOUT, call).map_err(describe_failure)?.into_inner();
    let mut bytes = 0;
    let mut bar = None;
    let mut block_timeout = FIRST_BLOCK_TIMEOUT;
    while let Some(block) = client.within(block_timeout, blocks.message()).map_err(describe_failure)? {
        // The member is still measuring the snapshot.
        if block.blob.is_empty() {
            continue;
        }
        file.write_all(&block.blob).map_err(|error| file.write_failed(error))?;
        bytes += block.blob.len() as u64;
        // The total size is unknown until the first block arrives.
        let total_bytes = bytes.saturating_add(block.remaining_bytes);
        let show_progress = bar.get_or_insert_with(|| progress::bar("saving", total_bytes));
        show_progress(bytes);
        block_timeout = BLOCK_TIMEOUT.max(access.timeout);
    }
    drop(bar);
    file.commit(&mut progress::bar("verifying", 2 * bytes))?;
    let (revision, _) = Database::open(&ReadOnlyDisk::new(), path)?.newest()?;
    let url = &client.url;
    let file = path.display();
    Ok(writeln!(output, "saved revision {revision} from {url} to {file} ({bytes} bytes)")?)
}

/// Makes the member apply all acknowledged writes, by a linearizable read. A member can lag although it
/// knows a leader.
fn check_freshness(client: &Blocking) -> anyhow::Result<()> {
    if !client.has_leader() {
        bail!("no endpoint knows a leader");
    }
    let read = RangeRequest { key: "\0".into(), count_only: true, ..Default::default() };
    let mut kv = KvClient::new(client.channel());
    let mut attempt = || client.within(BLOCK_TIMEOUT, kv.range(client.request(read.clone())));
    // One attempt can meet a change of the leader.
    match attempt().or_else(|_| attempt()) {
        // The member will refuse the snapshot to this user too, and that error is clearer.
        Err(status) if [Code::PermissionDenied, Code::InvalidArgument].contains(&status.code()) => Ok(()),
        Err(status) if status.message().contains("not supported for learner") => {
            say(
                "warning: the member is a learner. If it runs etcd, its snapshot may lack acknowledged writes\n",
            );
            Ok(())
        }
        Err(status) => {
            Err(anyhow!("the member has not caught up with a leader ({})", client.failure(&status)))
        }
        Ok(_) => Ok(()),
    }
}
