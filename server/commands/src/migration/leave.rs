//! `kelson leave`: turns the directory of a stopped member into one that etcd starts on.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use kelson_migration::leave::{Leave, Left, Loss, Options, Outcome, QUOTA_BYTES_DEFAULT};
use kelson_shared::base::encryption::KEY_FLAGS;
use kelson_shared::base::escape::shell_word;
use kelson_shared::config::flags::quantity;
use kelson_shared::data::data_dir::Identity;
use kelson_shared::data::owner::follow_member;
use kelson_storage::etcd::Database;

use crate::backup::snapshot::input::{self, Input};
use crate::common::arguments::{Arguments, plain};
use crate::common::command::{Command, Takes};
use crate::common::flag::{Flag, KEYS};
use crate::common::output::{CommandError, say};
use crate::common::progress;

#[rustfmt::skip]
pub const COMMAND: Command = Command {
    name: "leave",
    synopsis: "[FILE] --data-dir D [flags]",
    summary: "Convert a stopped member's directory back to etcd's format.",
    about: "Turn the directory of a stopped member into one that etcd 3.4 to 3.7 starts on, with the current data. Stop all \
            members, and run it on each. Kelson's files are kept, and the command is safe to repeat.\n\
            It prints a cluster id that depends on the data. If the members print different ones, do not start etcd yet: \
            run `kelson snapshot export` on the member with the highest term, and then the highest index, and give that \
            FILE to this command on every member.",
    takes: Takes::OptionalOperand("file"),
    flags: &[&[
        Flag::value("data-dir", "", "Data directory of the member."),
        Flag::value("wal-dir", "", "WAL directory, if it is outside the data directory."),
        Flag::switch("undo", "false", "Put back the files that the adoption has kept instead. This loses every later write."),
    ], &Flag::with_variables("ETCD_", [
        Flag::value("quota-backend-bytes", "0", "The quota that etcd will run with; 0: 2 GiB, negative: none."),
    ]), input::FLAGS, KEYS],
    run,
};

/// Checks that the command accepts `words`, and can load the keys that they or this process's variables name.
pub fn check_arguments(words: &[String]) -> anyhow::Result<()> {
    let check = || {
        let arguments = COMMAND.parse(words, &crate::common::arguments::environment())?;
        let arguments = arguments.ok_or_else(|| CommandError::syntax("it would only print its help"))?;
        arguments.keys()?;
        read_options(&arguments).map(drop)
    };
    check().map_err(|cause: CommandError| anyhow::anyhow!(cause.to_string()))
}

fn read_options(arguments: &Arguments) -> Result<Options<'_>, CommandError> {
    let is_undo = arguments.is_set("undo")?;
    if is_undo && !arguments.operands.is_empty() {
        return Err(CommandError::syntax("--undo takes no file"));
    }
    Ok(Options {
        quota_bytes: match arguments.required("quota-backend-bytes", quantity::signed_size)? {
            0 => Some(QUOTA_BYTES_DEFAULT),
            bytes => u64::try_from(bytes).ok(),
        },
        keys: arguments.keys_for_reading()?,
        command: command_line(arguments, is_undo),
    })
}

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let data_dir: PathBuf = arguments.required("data-dir", plain)?;
    follow_member(&data_dir);
    let is_undo = arguments.is_set("undo")?;
    let has_file = !arguments.operands.is_empty();
    let options = read_options(arguments)?;
    let leave = Leave::claim(&data_dir, arguments.path("wal-dir").as_deref())?;
    let file = has_file.then(|| open_file(arguments, &data_dir)).transpose()?;
    let spinner = progress::spinner("leaving");
    let outcome = match is_undo {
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

fn open_file(arguments: &Arguments, scratch: &Path) -> Result<Database, CommandError> {
    let Input { database, rescue_report, staleness, .. } = Input::open(arguments, scratch, false)?;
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
fn command_line(arguments: &Arguments, is_undo: bool) -> String {
    let absolute = |path: &str| match std::path::absolute(path) {
        Ok(absolute) if path != "-" => shell_word(&absolute.to_string_lossy()),
        _ => shell_word(path),
    };
    let mut words = vec!["kelson leave".to_owned()];
    words.extend(arguments.operands.iter().map(|file| absolute(file)));
    words.extend(is_undo.then(|| "--undo".to_owned()));
    for name in ["data-dir", "wal-dir", "from-wal-dir", "identity", KEY_FLAGS[0]] {
        words.extend(arguments.supplied(name).map(|path| format!("--{name} {}", absolute(path))));
    }
    for name in ["quota-backend-bytes", "max-unpacked-bytes"] {
        words.extend(arguments.supplied(name).map(|bytes| format!("--{name}={}", shell_word(bytes))));
    }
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
