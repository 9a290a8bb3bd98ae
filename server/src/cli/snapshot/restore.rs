//! `kelson snapshot restore`: creates a member's data directory from a snapshot.

use std::io::{self, Write};

use kelson_storage::encoding::Encoding;
use kelson_storage::etcd::{Imported, ROLLED_BACK_LEASE_TTL_SECONDS, Rewrite};

use super::input::Input;
use super::revision::Raise;
use super::{Arguments, Command};
use crate::cli::offline::ToolError;
use crate::cli::progress;
use crate::config::bootstrap::Bootstrap;
use crate::config::{self, Config, Ending};
use crate::data::import::restore::Restore;

pub(super) const COMMAND: Command = Command {
    name: "restore",
    usage: "Usage: kelson snapshot restore FILE [flags]
  Create the data directory of one member of a new cluster from a snapshot of Kelson or of etcd 3.4 to 3.7.
  Run it for each member with the same file, cluster flags and revision flags.
  FILE may be compressed with gzip, zstd or zip, or be - for standard input. It may also be the data directory of
  a stopped member, or a copy of its member/snap/db.

  --data-dir ''                Directory to create; it may exist if it is empty. Empty: '<name>.etcd'.
  --wal-dir ''                 Separate directory for the write-ahead log; required if the member runs with one.
  --name 'default'             Name of this member.
  --initial-cluster ''         All members, as name=peer-URL,...; empty: this member alone.
  --initial-cluster-token 'etcd-cluster'
                               Makes the member and cluster ids differ from those of other clusters.
  --initial-advertise-peer-urls 'http://localhost:2380'
                               Peer URLs of this member.
  --skip-hash-check 'false'    Do not verify the SHA-256 digest. A copy of etcd's member/snap/db has none.
  --new-revision ''            Start at this revision and compact there, so that clients list again. Use the Unix
                               time in microseconds, read once for all members.
  --bump-revision '0'          Raise the revision by this much instead, as etcdutl does. Needs --mark-compacted.
  --mark-compacted 'false'     Compact at the raised revision.
  --to-revision ''             Drop all changes after this revision. Always raises the revision and compacts; give
                               --new-revision too if the cluster has several members.
  --from-wal-dir ''            WAL directory of FILE, if that is a data directory with a separate one.
  --max-unpacked-bytes ''      Limit for compressed or piped input, which is unpacked in --data-dir. Empty: half of
                               the free space, and at most 64 GiB.
  --compression 'true'         Compress the rows.
  --encryption-key-file '', --encryption-key-command ''
                               Encrypt the new directory with the first key. All keys can decrypt FILE.
  --identity ''                File with the private age key, if FILE is an encrypted backup or base.
  --initial-memory-map-size '' No effect; accepted as by etcdutl.
",
    operands: &["file"],
    valued: &[
        "data-dir",
        "wal-dir",
        "name",
        "initial-cluster",
        "initial-cluster-token",
        "initial-advertise-peer-urls",
        "bump-revision",
        "new-revision",
        "to-revision",
        "from-wal-dir",
        "max-unpacked-bytes",
        "initial-memory-map-size",
    ],
    boolean: &["skip-hash-check", "mark-compacted", "compression"],
    connects: false,
    run,
};

/// The flags that mean the same to the server, which therefore parses them.
const MEMBER_FLAGS: [&str; 6] = [
    "data-dir",
    "wal-dir",
    "name",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
];

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), ToolError> {
    let raise = Raise::parse(arguments)?;
    let verifies = !arguments.is_set("skip-hash-check")?;
    let encoding = Encoding::new(arguments.is_on("compression")?, arguments.keys.clone());
    let config = member_config(arguments)?;
    let cluster = Bootstrap::new(&config.name, &config.cluster).map_err(ToolError::Data)?;
    let restore = Restore::claim(&config.data_dir, config.wal_dir.as_deref(), encoding)?;
    let Input {
        database: source,
        rescued,
    } = Input::open(arguments, restore.scratch())?;
    if verifies && !source.has_digest() {
        return Err(ToolError::Data(format!(
            "{} has no SHA-256 digest: it is truncated, or is a copy of etcd's member/snap/db, which needs \
             --skip-hash-check",
            arguments.file.display()
        )));
    }
    let raised = raise.map(|raise| raise.resolve(&source, &cluster)).transpose()?;
    let rewrite = raised.map(|(rewrite, _)| rewrite);
    let imported = restore.run(
        &source,
        &cluster,
        rewrite,
        verifies,
        &mut progress::bar("restoring", source.bytes()),
    )?;
    writeln!(
        output,
        "restored member {:x} of cluster {:x} in {}",
        cluster.member_id,
        cluster.cluster_id,
        config.data_dir.display()
    )?;
    report(&imported, rewrite, output)?;
    if raised.is_some_and(|(_, is_absolute)| !is_absolute) {
        writeln!(
            output,
            "warning: if you restore this snapshot again, pass --new-revision, or clients may keep stale caches"
        )?;
    }
    if let Some(rescued) = rescued {
        write!(output, "{rescued}")?;
        if cluster.members.len() > 1 {
            writeln!(
                output,
                "warning: restore every member from these same files, not each from its own"
            )?;
        }
    }
    Ok(())
}

fn member_config(arguments: &Arguments) -> Result<Config, ToolError> {
    let given = |name| {
        Some(format!(
            "--{name}={}",
            arguments.text(name).filter(|text| !text.is_empty())?
        ))
    };
    let flags: Vec<String> = MEMBER_FLAGS.into_iter().filter_map(given).collect();
    match config::load(&flags, &[], || None) {
        Ok(loaded) => Ok(loaded.config),
        Err(Ending::Syntax(cause) | Ending::Invalid(cause)) => Err(ToolError::Syntax(cause)),
        Err(ending) => Err(ToolError::Syntax(format!("{ending:?}"))),
    }
}

fn report(imported: &Imported, rewrite: Option<Rewrite>, output: &mut dyn Write) -> io::Result<()> {
    let Imported {
        revision,
        keys,
        leases,
        ..
    } = imported;
    writeln!(output, "revision: {revision}, keys: {keys}, leases: {leases}")?;
    if let Some(revision) = rewrite.and_then(|rewrite| rewrite.to_revision) {
        writeln!(output, "the keys are those of revision {revision}")?;
    }
    let short_lived =
        format!("leases that had ended, and now expire in {ROLLED_BACK_LEASE_TTL_SECONDS} s unless renewed");
    for (count, what) in [
        (imported.rolled_back_leases, short_lived.as_str()),
        (
            imported.missing_leases,
            "leases that keys refer to but were missing, and now have the maximum TTL",
        ),
        (
            imported.alarms,
            "active alarms, which `etcdctl alarm disarm` clears",
        ),
    ] {
        if count > 0 {
            writeln!(output, "warning: {what}: {count}")?;
        }
    }
    Ok(())
}
