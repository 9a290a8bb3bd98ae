//! `kelson snapshot restore`: creates a member's data directory from a snapshot.

use std::io::{self, Write};

use kelson_storage::etcd::{Imported, ROLLED_BACK_LEASE_TTL_SECONDS, Rewrite};

use super::{Arguments, Command, open, progress};
use crate::config::bootstrap::Bootstrap;
use crate::config::{self, Config, Ending};
use crate::import::restore::Restore;
use crate::offline::ToolError;

pub(super) const COMMAND: Command = Command {
    name: "restore",
    usage: "Usage: kelson snapshot restore FILE [flags]
  Create the data directory of one member of a new cluster from a snapshot of Kelson or of etcd 3.4 to 3.7.
  Run it for each member with the same file, cluster flags and revision flags.

  --data-dir ''                Directory to create; it may exist if it is empty. Empty: '<name>.etcd'.
  --wal-dir ''                 Separate directory for the write-ahead log.
  --name 'default'             Name of this member.
  --initial-cluster ''         All members, as name=peer-URL,...; empty: this member alone.
  --initial-cluster-token 'etcd-cluster'
                               Makes the member and cluster ids differ from those of other clusters.
  --initial-advertise-peer-urls 'http://localhost:2380'
                               Peer URLs of this member.
  --skip-hash-check 'false'    Do not verify the SHA-256 digest. A copy of etcd's member/snap/db has none.
  --bump-revision '0'          Raise the revision by this much. Needs --mark-compacted.
  --mark-compacted 'false'     Compact at the raised revision, so that clients list again.
  --to-revision ''             Drop all changes after this revision. Implies --mark-compacted, and a
                               --bump-revision of 1000000000 unless one is given.
  --initial-memory-map-size '' No effect; accepted as by etcdutl.
",
    valued: &[
        "data-dir",
        "wal-dir",
        "name",
        "initial-cluster",
        "initial-cluster-token",
        "initial-advertise-peer-urls",
        "bump-revision",
        "to-revision",
        "initial-memory-map-size",
    ],
    boolean: &["skip-hash-check", "mark-compacted"],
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

/// The default bump of a rollback. It must exceed the writes that clients saw after the snapshot was taken, and
/// covers a week at 1,600 per second.
const ROLLBACK_BUMP: u64 = 1_000_000_000;

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), ToolError> {
    let rewrite = rewrite(arguments)?;
    let verifies = !arguments.is_set("skip-hash-check")?;
    let config = member_config(arguments)?;
    let cluster = Bootstrap::new(&config.name, &config.cluster).map_err(ToolError::Data)?;
    let source = open(arguments)?;
    if verifies && !source.has_digest() {
        return Err(ToolError::Data(format!(
            "{} has no SHA-256 digest: it is truncated, or is a copy of etcd's member/snap/db, which needs \
             --skip-hash-check",
            arguments.file.display()
        )));
    }
    let restore = Restore::claim(&config.data_dir, config.wal_dir.as_deref())?;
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
    Ok(report(&imported, rewrite, output)?)
}

fn rewrite(arguments: &Arguments) -> Result<Option<Rewrite>, ToolError> {
    let (bump, to_revision) = (
        arguments.number("bump-revision")?,
        arguments.number("to-revision")?,
    );
    let marks = arguments.is_set("mark-compacted")?;
    let refuse = |text: &str| Err(ToolError::Syntax(text.to_owned()));
    match (bump, to_revision) {
        (_, Some(0)) => refuse("--to-revision must be at least 1"),
        (_, Some(_)) if bump == Some(0) || (!marks && arguments.text("mark-compacted").is_some()) => {
            refuse("--to-revision always bumps and compacts the revision, or clients would keep stale caches")
        }
        (_, Some(_)) => Ok(Some(Rewrite {
            bump: bump.unwrap_or(ROLLBACK_BUMP),
            to_revision,
        })),
        (None | Some(0), None) if !marks => Ok(None),
        (Some(bump @ 1..), None) if marks => Ok(Some(Rewrite { bump, to_revision })),
        _ => refuse("--bump-revision and --mark-compacted must be given together"),
    }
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
