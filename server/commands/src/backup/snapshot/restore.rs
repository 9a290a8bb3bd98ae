//! `kelson snapshot restore`: creates a member's data directory from a snapshot.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use kelson_archive::route::Target;
use kelson_migration::restore::Restore;
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::config::{Config, Ending};
use kelson_shared::data::owner::follow_restored_member;
use kelson_storage::encoding::Encoding;
use kelson_storage::etcd::{Imported, ROLLED_BACK_LEASE_TTL_SECONDS, Rewrite};
use kelson_storage::revision::LONG_REVISION;

use super::input::{self, Input, InputFlags};
use super::replaced::{Replaced, refuse_encrypted};
use super::revision::{NewRevision, RevisionFlags};
use super::users::{OLD_PASSWORDS_WARNING, PresentUsers, Rules};
use crate::backup::archive::source::{self, Archive};
use crate::common::output::CommandError;
use crate::common::progress;
use crate::common::secrets::Keys;
use crate::common::syntax::{ignored, parse_args};
use crate::common::values::nonempty;

/// Create the data directory of one member of a new cluster.
///
/// FILE is a snapshot of Kelson or of etcd 3.4 to 3.7. Run the command for each member with the same file,
/// cluster flags and revision flags.
///
/// The cluster starts above every revision that clients can have seen, and is compacted there, so that they
/// list again. A single member takes that revision from the clock; several members need --new-revision.
///
/// FILE may be compressed with gzip, zstd or zip, or be - for standard input; it is then unpacked in
/// --data-dir. It may also be the data directory of a stopped member, or a copy of its member/snap/db.
///
/// With --at, FILE is the URL of an archive, and the new cluster has one member. $TMPDIR then needs room for
/// 3 times the database, plus 64 MiB.
///
/// The first encryption key encrypts the new directory, and all of them can decrypt FILE. With a key, no
/// plaintext is written to the disk.
///
/// FILE may be encrypted with age, like a scheduled backup or a base of the archive. A zip file must contain
/// exactly one file, as the backups of k3s do.
///
/// It is safe to interrupt or repeat the command, because a member refuses to start on an unfinished restore.
/// With --to-revision, a lease that ended after that revision comes back with a TTL of 60 s.
#[derive(Args)]
// These flags are for scripts that were written for etcdutl.
#[command(args = [ignored("initial-memory-map-size"), ignored("write-out").short('w')])]
pub struct RestoreFlags {
    file: PathBuf,
    #[command(flatten)]
    member: MemberFlags,
    /// Set the files of a stopped member aside, as member.replaced. The new revision must be above that
    /// member's.
    #[arg(long)]
    replace: bool,
    /// Do not verify the SHA-256 digest. A copy of etcd's member/snap/db has none.
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    revision: RevisionFlags,
    /// Accept a data directory whose WAL is missing or corrupt. It may lack acknowledged writes.
    #[arg(long)]
    allow_stale: bool,
    /// Restore this moment of an archive: a time, or `latest`.
    #[arg(long, value_name = "TIME", value_parser = source::moment)]
    at: Option<Target>,
    /// With --at, the beginning of a timeline's id; required if several have that moment.
    #[arg(long, value_name = "ID")]
    timeline: Option<String>,
    /// Compress the rows.
    #[arg(long, default_value = "true")]
    compression: bool,
    // `kelson cluster restore` has its own check, and sets the variable.
    /// Replace a member even if that turns auth off, or brings back a user, a permission or a password that
    /// the member no longer has.
    #[arg(long, env = "KELSON_ALLOW_WEAKER_AUTH")]
    allow_weaker_auth: bool,
    #[command(flatten)]
    input: InputFlags,
}

/// The flags that this command shares with the server. [`member_config`] reads them with the server's parser.
#[derive(Args)]
struct MemberFlags {
    /// Directory to create; it may exist if it is empty. By default NAME.etcd.
    #[arg(long, value_name = "PATH")]
    data_dir: Option<String>,
    /// Separate directory for the write-ahead log; required if the member runs with one.
    #[arg(long, value_name = "PATH")]
    wal_dir: Option<String>,
    /// Name of this member; by default `default`.
    #[arg(long)]
    name: Option<String>,
    /// All members, as name=peer-URL,...; empty: this member alone.
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,
    /// Makes the member and cluster ids differ from those of other clusters; by default `etcd-cluster`.
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: Option<String>,
    /// Peer URLs of this member; by default `http://localhost:2380`.
    #[arg(long, value_name = "URLS")]
    initial_advertise_peer_urls: Option<String>,
}

/// The flags of [`read_users`].
#[derive(Args)]
struct UsersFlags {
    #[command(flatten)]
    member: MemberFlags,
    #[command(flatten)]
    keys: Keys,
}

pub(super) fn run(arguments: &RestoreFlags, output: &mut dyn Write) -> Result<(), CommandError> {
    let revision_flags = NewRevision::of(&arguments.revision)?;
    let should_verify_digest = !arguments.skip_hash_check;
    let config = member_config(&arguments.member)?;
    let cluster = Bootstrap::new(&config.name, &config.cluster)?;
    check_archive_flags(arguments, &cluster)?;
    let keys = arguments.input.keys.load()?;
    let encoding = Encoding::new(arguments.compression, keys.clone());
    // If root runs the restore, the new files must still belong to the user that runs the member.
    follow_restored_member(&config.data_dir);
    let restore = Restore::claim(&config.data_dir, config.wal_dir.as_deref(), encoding, arguments.replace)?;
    if keys.ids().next().is_none() {
        refuse_encrypted(&config)?;
    }
    let (mut data, archived_revision, rescue_report) = if let Some(target) = arguments.at {
        let archive =
            Archive { url: arguments.file.display().to_string(), timeline: arguments.timeline.clone() };
        let (data, highest_revision) = source::snapshot(&archive, &arguments.input.identity, target, output)?;
        (data, highest_revision, None)
    } else {
        let input =
            Input::open(&arguments.file, &arguments.input, restore.scratch(), keys.active_id().is_some())?;
        if let Some(refusal) = input.staleness.filter(|_| !arguments.allow_stale) {
            return Err(CommandError::Failed(refusal));
        }
        (input.database.into(), 0, input.rescue_report)
    };
    let snapshot = &mut data.head;
    if should_verify_digest && !snapshot.has_digest() {
        return Err(input::missing_digest(&arguments.file));
    }

    let old_member = Replaced::read(&config, keys);
    let rules = Rules {
        may_keep_passwords: cluster.members.len() == 1,
        allows_weaker_auth: arguments.allow_weaker_auth,
    };
    let auth_notices = match &old_member {
        Some(member) => member.users.carry_over(snapshot, rules)?.notices,
        None if arguments.replace && snapshot.header().auth.is_enabled() => {
            vec![OLD_PASSWORDS_WARNING.to_owned()]
        }
        None => Vec::new(),
    };
    // Clients may have seen every revision up to that of the data that is replaced, and those in the archive.
    let old_revision = old_member.as_ref().map_or(0, |member| member.revision).max(archived_revision);
    if let Some(flags) = revision_flags.filter(|_| arguments.at.is_some()) {
        flags.check_above_archive(snapshot, archived_revision, old_revision)?;
    }
    let revision_plan =
        revision_flags.map(|flags| flags.resolve(snapshot, &cluster, old_revision)).transpose()?;
    let rewrite = revision_plan.map(|plan| plan.rewrite);
    let added_revisions = rewrite.map_or(0, |rewrite| rewrite.bump);
    if let Some(old_member) = old_member {
        let (snapshot_revision, _) = snapshot.newest()?;
        let new_revision = snapshot_revision.saturating_add(added_revisions);
        let is_raised = added_revisions > 0;
        old_member.check_replaceable(new_revision, is_raised, &cluster)?;
    }

    let (imported, old_files_dir) = restore.run(
        &data,
        &cluster,
        rewrite,
        should_verify_digest,
        &mut progress::bar("restoring", data.bytes()),
    )?;
    writeln!(
        output,
        "restored member {:x} of cluster {:x} in {}",
        cluster.member_id,
        cluster.cluster_id,
        config.data_dir.display()
    )?;
    report(&imported, rewrite, output)?;
    auth_notices.iter().try_for_each(|notice| writeln!(output, "{notice}"))?;
    if let Some(old_files_dir) = old_files_dir {
        writeln!(output, "the old files are kept in {}", old_files_dir.display())?;
    }
    // The warning is of no use if the revision was long already, because a revision must not decrease.
    let snapshot_revision = imported.revision.saturating_sub(added_revisions);
    let was_revision_short = old_revision.max(snapshot_revision) < LONG_REVISION;
    if was_revision_short && imported.revision >= LONG_REVISION {
        writeln!(
            output,
            "warning: the revision has more than 14 digits, which some JSON libraries round, such as Lua's; see \
             docs/by-hand.md#restore-a-snapshot for a shorter one"
        )?;
    }
    if let Some(id) = keys.active_id() {
        writeln!(output, "encrypted with key {id}")?;
    }
    // A second restore would add the same amount to the same snapshot, and so reuse revisions.
    let is_relative_to_snapshot = revision_plan.is_some_and(|plan| !plan.is_absolute);
    if is_relative_to_snapshot {
        writeln!(
            output,
            "warning: if you restore this snapshot again, pass --new-revision, or clients may keep stale caches. The same \
             applies now if the cluster was recovered after this snapshot"
        )?;
    }
    if let Some(rescue_report) = rescue_report {
        write!(output, "{rescue_report}")?;
        if cluster.members.len() > 1 {
            writeln!(output, "warning: restore every member from these same files, not each from its own")?;
        }
    }
    Ok(())
}

/// Reads the users that a restore with the flags `words` would replace, for `kelson cluster restore`.
pub fn read_users(words: &[String]) -> Result<PresentUsers, CommandError> {
    let arguments = parse_args::<UsersFlags>(words)
        .map_err(|_| CommandError::syntax("this command is only for 'kelson cluster'"))?;
    let member = Replaced::open(&member_config(&arguments.member)?, arguments.keys.load()?)?;
    Ok(member.ok_or_else(|| "its database is missing".to_owned())?.users)
}

/// Refuses the flags that do not fit a restore from an archive, or one from a file.
fn check_archive_flags(arguments: &RestoreFlags, cluster: &Bootstrap) -> Result<(), CommandError> {
    match arguments.at.is_some() {
        false if arguments.timeline.is_some() => Err(CommandError::syntax("--timeline needs --at")),
        true if arguments.input.from_wal_dir.is_some() || arguments.input.max_unpacked_bytes.is_some() => {
            Err(CommandError::syntax("--at excludes --from-wal-dir and --max-unpacked-bytes"))
        }
        // The archive grows and the clock advances between the members' commands.
        true if cluster.members.len() > 1 => Err(CommandError::syntax(
            "--at restores a single member, because several could get different data. Run `kelson archive export` \
             once, and restore that file on every member",
        )),
        _ => Ok(()),
    }
}

/// Returns the configuration that a server would derive from the flags of `member` alone.
fn member_config(member: &MemberFlags) -> Result<Config, CommandError> {
    let flags = [
        ("--data-dir", &member.data_dir),
        ("--wal-dir", &member.wal_dir),
        ("--name", &member.name),
        ("--initial-cluster", &member.initial_cluster),
        ("--initial-cluster-token", &member.initial_cluster_token),
        ("--initial-advertise-peer-urls", &member.initial_advertise_peer_urls),
    ];
    let flags: Vec<_> =
        flags.iter().filter_map(|(flag, value)| Some(format!("{flag}={}", nonempty(value)?))).collect();
    let no_environment = [];
    let no_default_host = || None;
    // An `Ending` is the reason why a server would not start with these flags.
    match Config::load(&flags, &no_environment, no_default_host) {
        Ok((config, _)) => Ok(config),
        Err(Ending::Syntax(cause) | Ending::Invalid(cause)) => Err(CommandError::Syntax(cause)),
        Err(ending) => Err(CommandError::Syntax(format!("{ending:?}"))),
    }
}

fn report(imported: &Imported, rewrite: Option<Rewrite>, output: &mut dyn Write) -> io::Result<()> {
    let Imported { revision, keys, leases, .. } = imported;
    writeln!(output, "revision: {revision}, keys: {keys}, leases: {leases}")?;
    if let Some(revision) = rewrite.and_then(|rewrite| rewrite.to_revision) {
        writeln!(output, "the keys are those of revision {revision}")?;
    }
    let short_lived =
        format!("leases that had ended, and now expire in {ROLLED_BACK_LEASE_TTL_SECONDS} s unless renewed");
    for (count, what) in [
        (imported.rolled_back_leases, short_lived.as_str()),
        (imported.missing_leases, "leases that keys refer to but were missing, and now have the maximum TTL"),
        (imported.alarms, "active alarms, which `kelson alarm disarm` clears"),
    ] {
        if count > 0 {
            writeln!(output, "warning: {what}: {count}")?;
        }
    }
    Ok(())
}
