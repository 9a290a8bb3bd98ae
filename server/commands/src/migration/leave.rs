//! `kelson leave`: turns the directory of a stopped member into one that etcd starts on.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use kelson_migration::leave::{Leave, Left, Loss, Options, Outcome, QUOTA_BYTES_DEFAULT};
use kelson_shared::base::escape::shell_word;
use kelson_shared::config::flags::quantity;
use kelson_shared::data::data_dir::Identity;
use kelson_shared::data::owner::follow_member;
use kelson_storage::etcd::Database;

use crate::backup::snapshot::input::{Input, InputFlags};
use crate::common::output::{CommandError, say};
use crate::common::progress;
use crate::common::syntax::parse_args;
use crate::common::values::{Sourced, WithSource};

/// Turn the directory of a stopped member into one that etcd 3.4 to 3.7 starts on, with the current data.
///
/// Stop all members, and run it on each. Kelson's files are kept, and the command is safe to repeat.
///
/// It prints a cluster id that depends on the data. If the members print different ones, do not start etcd
/// yet: run `kelson snapshot export` on the member with the highest term, and then the highest index, and
/// give that FILE to this command on every member.
#[derive(Args)]
pub struct LeaveFlags {
    file: Option<PathBuf>,
    /// Data directory of the member.
    #[arg(long, value_name = "PATH")]
    data_dir: PathBuf,
    /// WAL directory, if it is outside the data directory.
    #[arg(long, value_name = "PATH")]
    wal_dir: Option<PathBuf>,
    /// Put back the files that the adoption has kept instead. This loses every later write.
    #[arg(long)]
    undo: bool,
    /// The quota that etcd will run with; 0: 2 GiB, negative: none.
    #[arg(long, default_value = "0", env = "ETCD_QUOTA_BACKEND_BYTES", value_name = "SIZE")]
    #[arg(value_parser = WithSource(quantity::signed_size))]
    quota_backend_bytes: Sourced<i64>,
    #[command(flatten)]
    input: InputFlags,
}

/// Checks that the command accepts `words` besides `--data-dir`, and can load the keys that they or this
/// process's variables name.
pub fn check_arguments(words: &[String]) -> Result<(), CommandError> {
    let arguments: LeaveFlags = parse_args(&[&["--data-dir=.".to_owned()], words].concat())?;
    arguments.input.keys.load()?;
    read_options(&arguments).map(drop)
}

fn read_options(arguments: &LeaveFlags) -> Result<Options<'_>, CommandError> {
    if arguments.undo && arguments.file.is_some() {
        return Err(CommandError::syntax("--undo takes no file"));
    }
    Ok(Options {
        quota_bytes: match arguments.quota_backend_bytes.value {
            0 => Some(QUOTA_BYTES_DEFAULT),
            bytes => u64::try_from(bytes).ok(),
        },
        keys: arguments.input.keys.load_for_reading()?,
        command: command_line(arguments),
    })
}

pub fn run(arguments: &LeaveFlags, output: &mut dyn Write) -> Result<(), CommandError> {
    follow_member(&arguments.data_dir);
    let options = read_options(arguments)?;
    let leave = Leave::claim(&arguments.data_dir, arguments.wal_dir.as_deref())?;
    let file = arguments.file.as_deref().map(|path| open_file(path, arguments)).transpose()?;
    let spinner = progress::spinner("leaving");
    let outcome = match arguments.undo {
        true => leave.undo(&options)?,
        false => leave.convert(file.as_ref(), &options)?,
    };
    drop(spinner);
    report(&outcome, output)?;
    if options.keys.ids().next().is_some() {
        writeln!(output, "warning: etcd has no encryption at rest, so its files are plaintext")?;
    }
    Ok(())
}

fn open_file(path: &Path, arguments: &LeaveFlags) -> Result<Database, CommandError> {
    let Input { database, rescue_report, staleness, .. } =
        Input::open(path, &arguments.input, &arguments.data_dir, false)?;
    if let Some(refusal) = staleness {
        return Err(anyhow::anyhow!(
            "{refusal}. That flag belongs to 'kelson snapshot export', whose file this command accepts"
        )
        .into());
    }
    say(&rescue_report.unwrap_or_default());
    database.verify_digest(&mut progress::bar("verifying", database.bytes()))?;
    Ok(database)
}

/// Returns the command as a shell reads it, in any working directory. It leaves out
/// `--encryption-key-command`, whose value can hold a secret.
fn command_line(arguments: &LeaveFlags) -> String {
    let absolute = |path: &Path| match std::path::absolute(path) {
        Ok(absolute) if path != "-" => shell_word(&absolute.to_string_lossy()),
        _ => shell_word(&path.to_string_lossy()),
    };
    let LeaveFlags { input, quota_backend_bytes: quota, .. } = arguments;
    let mut words = vec!["kelson leave".to_owned()];
    words.extend(arguments.file.as_deref().map(absolute));
    words.extend(arguments.undo.then(|| "--undo".to_owned()));
    for (flag, path) in [
        ("--data-dir", Some(&arguments.data_dir)),
        ("--wal-dir", arguments.wal_dir.as_ref()),
        ("--from-wal-dir", input.from_wal_dir.as_ref()),
        ("--identity", input.identity.identity.as_ref()),
        ("--encryption-key-file", input.keys.file().as_ref()),
    ] {
        words.extend(path.map(|path| format!("{flag} {}", absolute(path))));
    }
    words.extend((!quota.is_default()).then(|| format!("--quota-backend-bytes={}", quota.value)));
    words.extend(input.max_unpacked_bytes.map(|bytes| format!("--max-unpacked-bytes={bytes}")));
    words.join(" ")
}

fn report(outcome: &Outcome, output: &mut dyn Write) -> io::Result<()> {
    let describe_member = |identity: &Option<Identity>| match identity {
        Some(ids) => format!("member {:x} of etcd cluster {:x}", ids.member_id, ids.cluster_id),
        None => "a member of etcd whose WAL cannot be read".to_owned(),
    };
    let kept_dir = match outcome {
        Outcome::Unchanged(identity) => {
            return writeln!(
                output,
                "{}: the files are etcd's already, and nothing was changed",
                describe_member(identity)
            );
        }
        Outcome::Converted(left, kept) => {
            let Left { member_id, cluster_id, revision, bytes, learners, .. } = *left;
            let member = describe_member(&Some(Identity { member_id, cluster_id }));
            let (term, index) = left.position;
            writeln!(output, "{member}: revision {revision}, {bytes} bytes")?;
            writeln!(output, "last entry: term {term}, index {index}")?;
            if learners > 1 {
                writeln!(output, "warning: etcd 3.6 and later start only with --max-learners={learners}")?;
            }
            Some(kept)
        }
        Outcome::PutBack { identity, kept, loss } => {
            writeln!(output, "{}: put back the files from before the adoption", describe_member(identity))?;
            if let Some(Loss { etcd, kelson }) = loss {
                let [etcd, kelson] = [etcd, kelson]
                    .map(|revision| revision.map_or("unknown".to_owned(), |revision| revision.to_string()));
                writeln!(
                    output,
                    "warning: the writes since the adoption are lost: etcd's database has revision {etcd}, and Kelson \
                     had revision {kelson}"
                )?;
            }
            kept.as_ref()
        }
    };
    kept_dir
        .map_or(Ok(()), |directory| writeln!(output, "Kelson's files are kept in {}", directory.display()))
}
