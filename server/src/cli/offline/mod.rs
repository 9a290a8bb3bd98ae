//! The offline tools: `kelson wal-dump` and `kelson db-hash`, which inspect a stopped member's log and state,
//! `kelson snapshot`, `kelson archive` and `kelson reset-root-password`. Only `snapshot save` and `archive put-back` call a
//! running cluster.
//!
//! They are subcommands of the server, so the tools in a container always match the version that wrote the
//! data. They read a member through a [`ReadOnlyDisk`]: they run the same recovery as startup, refuse the same data,
//! and modify neither log nor database. They refuse a running member, which holds its file locks.

mod db_hash;
mod raft_request;
mod reset_root;
mod wal_dump;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use kelson_raft::offline::Log;
use kelson_storage::disk::Disk;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::error::Fault;

use super::{archive, snapshot};
use crate::base::encryption::{self, KEY_FLAGS, KeySource};
use crate::config::flags::parse::{self, Arity, GrammarError};
use crate::data::data_dir::{self, Identity};

/// Exit code of a command line that cannot be read, as the server's.
const EXIT_SYNTAX: u8 = 2;

const WAL_DUMP_USAGE: &str = "Usage: kelson wal-dump --data-dir D [flags]
  Print the committed entries of a stopped member's log as JSON lines, oldest first.

  --data-dir ''     Data directory of the member.
  --wal-dir ''      WAL directory, if it is outside the data directory.
  --from-index '0'  First index to print.
  --to-index ''     Last index to print.
  --all 'false'     Also print entries after the last one that the member knew to be committed.
  --encryption-key-file '', --encryption-key-command ''
                    Keys of an encrypted member, as for the server.
";

const DB_HASH_USAGE: &str = "Usage: kelson db-hash --data-dir D [flags]
  Print the hashes of a stopped member's state as one line of JSON: its database after replaying the committed
  entries of its log.

  --data-dir ''     Data directory of the member.
  --wal-dir ''      WAL directory, if it is outside the data directory.
  --to-index ''     Last log index to apply.
  --rev '0'         Revision at which \"hash\" is computed, as in HashKV; 0: the newest.
  --encryption-key-file '', --encryption-key-command ''
                    Keys of an encrypted member, as for the server.
";

/// Why a tool printed nothing more.
#[derive(Debug, thiserror::Error)]
pub(super) enum ToolError {
    /// The command line cannot be read; the text says why.
    #[error("{0}")]
    Syntax(String),
    /// The data cannot be used; the text says which file and why.
    #[error("{0}")]
    Data(String),
    /// Damaged or foreign files.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The output could not be written.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

/// What the flags of a tool say.
#[derive(Debug, Default)]
struct Flags {
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    from_index: u64,
    to_index: Option<u64>,
    revision: i64,
    all: bool,
    bcrypt_cost: Option<u32>,
    keys: KeySource,
}

/// The data of one member, opened for looking.
struct Member {
    identity: Identity,
    disk: Arc<dyn Disk>,
    log: Log,
    database: PathBuf,
}

/// Runs the tool that the first argument names; none if it names no tool.
pub fn run(arguments: &[String]) -> Option<ExitCode> {
    let (usage, names, tool): (_, &[&str], Tool) = match arguments.first().map(String::as_str)? {
        "wal-dump" => (
            WAL_DUMP_USAGE,
            &["data-dir", "wal-dir", "from-index", "to-index", "all"],
            wal_dump::print,
        ),
        "db-hash" => (
            DB_HASH_USAGE,
            &["data-dir", "wal-dir", "to-index", "rev"],
            db_hash::print,
        ),
        "reset-root-password" => (
            reset_root::USAGE,
            &["data-dir", "wal-dir", "bcrypt-cost"],
            reset_root::request,
        ),
        "snapshot" => return Some(snapshot::GROUP.run(&arguments[1..])),
        "archive" => return Some(archive::GROUP.run(&arguments[1..])),
        _ => return None,
    };
    Some(exit_code(
        &arguments[0],
        usage,
        run_tool(&arguments[1..], names, tool),
    ))
}

/// Prints the usage or the error that the tool `name` has ended with, and returns its exit code.
pub(super) fn exit_code(name: &str, usage: &str, result: Result<Ran, ToolError>) -> ExitCode {
    match result {
        Ok(Ran::Done) => ExitCode::SUCCESS,
        Ok(Ran::HelpWanted) => {
            // A reader that has gone away has read enough.
            let _ = io::stdout().write_all(usage.as_bytes());
            ExitCode::SUCCESS
        }
        Err(ToolError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(ToolError::Syntax(cause)) => {
            say(&format!("{cause}; see 'kelson help {name}'\n"));
            ExitCode::from(EXIT_SYNTAX)
        }
        Err(cause) => {
            say(&format!("kelson {name}: {cause}\n"));
            ExitCode::FAILURE
        }
    }
}

type Tool = fn(&Flags, &Member, &mut dyn Write) -> Result<(), ToolError>;

pub(super) enum Ran {
    Done,
    HelpWanted,
}

fn run_tool(arguments: &[String], names: &[&str], tool: Tool) -> Result<Ran, ToolError> {
    let names = &[names, &KEY_FLAGS].concat();
    let flags = match read_flags(arguments, names) {
        Err(GrammarError::Help) => return Ok(Ran::HelpWanted),
        Err(error) => return Err(ToolError::Syntax(error.explain(names))),
        Ok(flags) => flags?,
    };
    let member = Member::open(&flags)?;
    let mut output = io::BufWriter::new(io::stdout().lock());
    tool(&flags, &member, &mut output)?;
    output.flush()?;
    Ok(Ran::Done)
}

fn read_flags(arguments: &[String], names: &[&str]) -> Result<Result<Flags, ToolError>, GrammarError> {
    let arity = |name: &str| {
        let known = names.contains(&name);
        known.then_some(if name == "all" {
            Arity::Boolean
        } else {
            Arity::Valued
        })
    };
    let check = |name: &str, value: &str| match name {
        "from-index" | "to-index" => value.parse::<u64>().map(drop).map_err(|error| error.to_string()),
        "rev" => value.parse::<i64>().map(drop).map_err(|error| error.to_string()),
        "all" => value.parse::<bool>().map(drop).map_err(|error| error.to_string()),
        "bcrypt-cost" if !matches!(value.parse::<u32>(), Ok(4..=31)) => {
            Err("not a number from 4 to 31".to_owned())
        }
        _ => Ok(()),
    };
    let line = parse::parse(arguments, arity, check)?;
    if let Some(stray) = line.stray {
        return Ok(Err(ToolError::Syntax(format!("'{stray}' is not a valid flag"))));
    }
    let text = |name: &str| {
        line.flags
            .iter()
            .rfind(|given| given.name == name)
            .map_or("", |given| &given.value)
    };
    let mut flags = match KeySource::of(text) {
        Ok(keys) => Flags {
            keys,
            ..Flags::default()
        },
        Err(why) => return Ok(Err(ToolError::Syntax(why))),
    };
    for given in line.flags {
        let value = given.value;
        match given.name.as_str() {
            "data-dir" => flags.data_dir = value.into(),
            "wal-dir" => flags.wal_dir = Some(value.into()),
            "from-index" => flags.from_index = value.parse().unwrap_or_default(),
            "to-index" => flags.to_index = value.parse().ok(),
            "rev" => flags.revision = value.parse().unwrap_or_default(),
            "bcrypt-cost" => flags.bcrypt_cost = value.parse().ok(),
            "all" => flags.all = value == "true",
            _ => {}
        }
    }
    if flags.data_dir.as_os_str().is_empty() {
        return Ok(Err(ToolError::Syntax("--data-dir is required".to_owned())));
    }
    Ok(Ok(flags))
}

impl Member {
    fn open(flags: &Flags) -> Result<Self, ToolError> {
        let member = flags.data_dir.join("member");
        let identity = data_dir::identity_in(&flags.data_dir).map_err(ToolError::Data)?;
        let identity = identity.ok_or_else(|| {
            ToolError::Data(format!(
                "{} is not a member's data directory",
                flags.data_dir.display()
            ))
        })?;
        let disk = encryption::read_only(ReadOnlyDisk::new(), &flags.keys.load().map_err(ToolError::Data)?);
        let wal = flags.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        data_dir::check_wal_id(&member, &wal).map_err(ToolError::Data)?;
        let log = Log::open(disk.clone(), &wal, identity.cluster_id, identity.member_id)?;
        if let Some((path, offset, bytes)) = log.torn_tail() {
            say(&format!(
                "{}: {bytes} bytes at offset {offset} are an incomplete write that was never acknowledged\n",
                path.display()
            ));
        }
        Ok(Self {
            identity,
            disk,
            log,
            database: member.join("snap").join("db"),
        })
    }
}

/// Tells the user what is no part of the output.
pub(super) fn say(text: &str) {
    // Nobody is left to be told that this failed.
    let _ = io::stderr().write_all(text.as_bytes());
}
