//! `kelson snapshot save`: fetches a snapshot from a running member.

use std::io::Write;
use std::time::Duration;

use kelson_proto::etcdserverpb::SnapshotRequest;
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::etcd::Database;

use super::{Arguments, Command};
use crate::api::client::{Client, cause};
use crate::cli::offline::{ToolError, say};
use crate::cli::progress;
use crate::data::backup::file::SnapshotFile;

/// Time within which the first block must come. The member reads its whole database before that.
const FIRST_BLOCK_TIMEOUT: Duration = Duration::from_secs(1800);

/// Least time within which each further block must come.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) const COMMAND: Command = Command {
    name: "save",
    usage: "Usage: kelson snapshot save FILE [flags]
  Fetch a snapshot from a running member of Kelson or etcd. FILE is replaced once the new one is durable and has been
  read back and verified. With auth enabled, this needs the root role.

  --endpoints '127.0.0.1:2379'        Client URLs, separated by commas. The first that knows a leader is used.
  --allow-stale 'false'               If none does, use the first that responds. It may lack acknowledged writes.
  --cacert ''                         CA bundle that verifies the member; by default the system's.
  --cert '', --key ''                 Client certificate and its key.
  --insecure-skip-tls-verify 'false'  Accept any certificate from the member.
  --user ''                           NAME or NAME:PASSWORD. A missing password is read from standard input.
  --password ''                       Password; --user is then only a name.
  --command-timeout '10s'             Time limit for reaching each endpoint.

  A connection flag that is not given is read from etcdctl's variable for it, such as ETCDCTL_ENDPOINTS.
",
    operands: &["file"],
    valued: &[],
    boolean: &["allow-stale"],
    connects: true,
    run,
};

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), ToolError> {
    let (allows_stale, flags) = (arguments.is_set("allow-stale")?, arguments.connection()?);
    // A rename would replace a device or a pipe.
    if arguments.file.as_os_str() == "-"
        || arguments
            .file
            .metadata()
            .is_ok_and(|metadata| !metadata.is_file())
    {
        return Err(ToolError::Syntax("FILE must be a regular file".to_owned()));
    }
    let mut file = SnapshotFile::create(&arguments.file)?;
    let client = Client::connect(&flags).map_err(ToolError::Data)?;
    if !client.has_leader {
        let why = "no endpoint knows a leader, so the snapshot may lack acknowledged writes";
        if !allows_stale {
            return Err(ToolError::Data(format!("{why}; --allow-stale saves it anyway")));
        }
        say(&format!("warning: {why}\n"));
    }
    let failed = |status| ToolError::Data(format!("{}: {}", client.url, cause(&status)));
    let mut maintenance = MaintenanceClient::new(client.channel.clone());
    let call = maintenance.snapshot(client.request(SnapshotRequest {}));
    let mut blocks = client
        .call(FIRST_BLOCK_TIMEOUT, call)
        .map_err(failed)?
        .into_inner();
    let (mut bytes, mut bar, mut limit) = (0, None, FIRST_BLOCK_TIMEOUT);
    while let Some(block) = client.call(limit, blocks.message()).map_err(failed)? {
        file.write_all(&block.blob)
            .map_err(|error| file.write_failed(error))?;
        bytes += block.blob.len() as u64;
        bar.get_or_insert_with(|| progress::bar("saving", bytes.saturating_add(block.remaining_bytes)))(
            bytes,
        );
        limit = BLOCK_TIMEOUT.max(client.timeout);
    }
    drop(bar);
    file.commit(&mut progress::bar("verifying", 2 * bytes))?;
    let (revision, _) = Database::open(&ReadOnlyDisk::new(), &arguments.file)?.newest()?;
    let (url, file) = (&client.url, arguments.file.display());
    Ok(writeln!(
        output,
        "saved revision {revision} from {url} to {file} ({bytes} bytes)"
    )?)
}
