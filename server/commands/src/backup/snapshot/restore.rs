//! `kelson snapshot restore`: creates a member's data directory from a snapshot.

use std::io::{self, Write};

use kelson_migration::restore::Restore;
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::config::{Config, Ending};
use kelson_shared::data::owner::follow_restored_member;
use kelson_storage::encoding::Encoding;
use kelson_storage::etcd::{Imported, ROLLED_BACK_LEASE_TTL_SECONDS, Rewrite};
use kelson_storage::revision::LONG_REVISION;

use super::input::{self, Input};
use super::replaced::{Replaced, refuse_encrypted};
use super::rescue::ALLOW_STALE;
use super::revision::RevisionFlags;
use super::users::{OLD_PASSWORDS_WARNING, PresentUsers, Rules};
use crate::backup::archive::source;
use crate::common::arguments::{Arguments, environment};
use crate::common::command::{Command, Takes};
use crate::common::flag::{Flag, KEYS, WRITE_OUT};
use crate::common::output::CommandError;
use crate::common::progress;

#[rustfmt::skip]
pub(super) const COMMAND: Command = Command {
    name: "snapshot restore",
    synopsis: "FILE [flags]",
    summary: "Create a member's data directory from a snapshot.",
    about: "Create the data directory of one member of a new cluster from a snapshot of Kelson or of etcd 3.4 to 3.7. \
            Run it for each member with the same file, cluster flags and revision flags.\n\
            The cluster starts above every revision that clients can have seen, and is compacted there, so that they \
            list again. A single member takes that revision from the clock; several members need --new-revision.\n\
            FILE may be compressed with gzip, zstd or zip, or be - for standard input; it is then unpacked in \
            --data-dir. It may also be the data directory of a stopped member, or a copy of its member/snap/db.\n\
            With --at, FILE is the URL of an archive, and the new cluster has one member. $TMPDIR then needs room for 3 \
            times the database, plus 64 MiB.\n\
            The first encryption key encrypts the new directory, and all of them can decrypt FILE. With a key, no plaintext is \
            written to the disk.\n\
         FILE may be encrypted with age, like a scheduled backup or a base of the archive. A zip file must \
         contain exactly one file, as the backups of k3s do.\n\
         It is safe to interrupt or repeat the command, because a member refuses to start on an unfinished \
         restore. With --to-revision, a lease that ended after that revision comes back with a TTL of 60 \
         s.",
    takes: Takes::Operands(&["file"]),
    flags: &[&[
        Flag::value("data-dir", "", "Directory to create; it may exist if it is empty. Empty: '<name>.etcd'."),
        Flag::switch("replace", "false", "Set the files of a stopped member aside, as member.replaced. The new revision must \
            be above that member's."),
        Flag::value("wal-dir", "", "Separate directory for the write-ahead log; required if the member runs with one."),
        Flag::value("name", "default", "Name of this member."),
        Flag::value("initial-cluster", "", "All members, as name=peer-URL,...; empty: this member alone."),
        Flag::value("initial-cluster-token", "etcd-cluster", "Makes the member and cluster ids differ from those of other clusters."),
        Flag::value("initial-advertise-peer-urls", "http://localhost:2380", "Peer URLs of this member."),
        Flag::switch("skip-hash-check", "false", "Do not verify the SHA-256 digest. A copy of etcd's member/snap/db has none."),
        // The formula is that of `clock_revision`: 100,000 revisions per second since the start
        // of 2026.
        Flag::value("new-revision", "", "Start at this revision and compact there, so that clients list again. Compute it \
            once for all members: $(( ($(date +%s) - 1767225600) * 100000 ))."),
        Flag::value("bump-revision", "", "Raise the revision by this much instead, as etcdutl does. Needs --mark-compacted."),
        Flag::switch("mark-compacted", "false", "Compact at the raised revision."),
        Flag::value("to-revision", "", "Drop all changes after this revision. Always raises the revision and compacts."),
        Flag::switch("keep-revision", "false", "Keep the snapshot's revision and history, as etcdutl does. Safe only if no \
            client has seen a change that the snapshot lacks."),
        ALLOW_STALE,
        Flag::value("at", "", "Restore this moment of an archive: a time, or `latest`."),
        Flag::value("timeline", "", "With --at, the beginning of a timeline's id; required if several have that moment."),
        Flag::switch("compression", "true", "Compress the rows."),
        // For scripts that were written for etcdutl.
        Flag::ignored_value("initial-memory-map-size"),
        WRITE_OUT.ignored(),
    ], WEAKER_AUTH, input::FLAGS, KEYS],
    run,
};

/// `kelson cluster restore` has its own check, and sets the variable.
#[rustfmt::skip]
const WEAKER_AUTH: &[Flag] = &Flag::with_variables("KELSON_", [
    Flag::switch("allow-weaker-auth", "false", "Replace a member even if that turns auth off, or brings back a user, a permission or a \
        password that the member no longer has."),
]);

/// The flags that this command shares with the server. [`member_config`] reads them with the server's parser.
const MEMBER_FLAGS: [&str; 6] = [
    "data-dir",
    "wal-dir",
    "name",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
];

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let revision_flags = RevisionFlags::parse(arguments)?;
    let should_verify_digest = !arguments.is_set("skip-hash-check")?;
    let config = member_config(arguments)?;
    let cluster = Bootstrap::new(&config.name, &config.cluster)?;
    let is_archive = is_from_archive(arguments, &cluster)?;
    let encoding = Encoding::new(arguments.is_set("compression")?, arguments.keys()?.clone());
    let should_replace = arguments.is_set("replace")?;
    let allows_stale = arguments.is_set(ALLOW_STALE.name)?;
    let has_key = arguments.keys()?.active_id().is_some();
    // If root runs the restore, the new files must still belong to the user that runs the member.
    follow_restored_member(&config.data_dir);
    let restore = Restore::claim(&config.data_dir, config.wal_dir.as_deref(), encoding, should_replace)?;
    if arguments.keys()?.ids().next().is_none() {
        refuse_encrypted(&config)?;
    }
    let (input, archived_revision) = if is_archive {
        let (database, highest_revision) = source::snapshot(arguments, output)?;
        (database.into(), highest_revision)
    } else {
        (Input::open(arguments, restore.scratch(), has_key)?, 0)
    };
    let Input { database: mut snapshot, rescue_report, staleness } = input;
    if let Some(refusal) = staleness.filter(|_| !allows_stale) {
        return Err(CommandError::Failed(refusal));
    }
    if should_verify_digest && !snapshot.has_digest() {
        return Err(input::missing_digest(arguments));
    }

    let old_member = Replaced::read(&config, arguments.keys()?);
    let rules = Rules {
        may_keep_passwords: cluster.members.len() == 1,
        allows_weaker_auth: arguments.is_set("allow-weaker-auth")?,
    };
    let auth_notices = match &old_member {
        Some(member) => member.users.carry_over(&mut snapshot, rules)?.notices,
        None if should_replace && snapshot.header().auth.is_enabled() => {
            vec![OLD_PASSWORDS_WARNING.to_owned()]
        }
        None => Vec::new(),
    };
    // Clients may have seen every revision up to that of the data that is replaced, and those in the archive.
    let old_revision = old_member.as_ref().map_or(0, |member| member.revision).max(archived_revision);
    if let Some(flags) = revision_flags.filter(|_| is_archive) {
        flags.check_above_archive(&snapshot, archived_revision, old_revision)?;
    }
    let revision_plan =
        revision_flags.map(|flags| flags.resolve(&snapshot, &cluster, old_revision)).transpose()?;
    let rewrite = revision_plan.map(|plan| plan.rewrite);
    let added_revisions = rewrite.map_or(0, |rewrite| rewrite.bump);
    if let Some(old_member) = old_member {
        let (snapshot_revision, _) = snapshot.newest()?;
        let new_revision = snapshot_revision.saturating_add(added_revisions);
        let is_raised = added_revisions > 0;
        old_member.check_replaceable(new_revision, is_raised, &cluster)?;
    }

    let (imported, old_files_dir) = restore.run(
        &snapshot,
        &cluster,
        rewrite,
        should_verify_digest,
        &mut progress::bar("restoring", snapshot.bytes()),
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
    if let Some(id) = arguments.keys()?.active_id() {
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
    let arguments = Arguments::parse(COMMAND.flags.concat(), words, &environment())
        .map_err(|_| CommandError::syntax("this command is only for 'kelson cluster'"))?;
    let member = Replaced::open(&member_config(&arguments)?, arguments.keys()?)?;
    Ok(member.ok_or_else(|| "its database is missing".to_owned())?.users)
}

/// Whether the operand is the URL of an archive.
fn is_from_archive(arguments: &Arguments, cluster: &Bootstrap) -> Result<bool, CommandError> {
    match arguments.text("at").is_some() {
        false if arguments.is_given("timeline") => Err(CommandError::syntax("--timeline needs --at")),
        true if arguments.is_given("from-wal-dir") || arguments.is_given("max-unpacked-bytes") => {
            Err(CommandError::syntax("--at excludes --from-wal-dir and --max-unpacked-bytes"))
        }
        // The archive grows and the clock advances between the members' commands.
        true if cluster.members.len() > 1 => Err(CommandError::syntax(
            "--at restores a single member, because several could get different data. Run `kelson archive export` \
             once, and restore that file on every member",
        )),
        is_archive => Ok(is_archive),
    }
}

/// Returns the configuration that a server would derive from the [`MEMBER_FLAGS`] alone.
fn member_config(arguments: &Arguments) -> Result<Config, CommandError> {
    let server_flag = |name| {
        let value = arguments.given(name).filter(|text| !text.is_empty())?;
        Some(format!("--{name}={value}"))
    };
    let flags: Vec<String> = MEMBER_FLAGS.into_iter().filter_map(server_flag).collect();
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
