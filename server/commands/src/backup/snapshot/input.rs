//! [`Input`]: the snapshot that a subcommand reads, in whatever form the operator has it.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use clap::Args;
use kelson_shared::config::flags::quantity;
use kelson_storage::error::Fault;
use kelson_storage::etcd::{Database, ExportError};
use parking_lot::Mutex;

use super::rescue::{Rescue, refuse_wal_dir};
use super::unpack::{Format, Unpacker};
use crate::common::output::{CommandError, say};
use crate::common::progress;
use crate::common::secrets::{Identity, Keys};

/// The flags that say how to read a snapshot.
#[derive(Args, Default)]
pub(crate) struct InputFlags {
    /// WAL directory of FILE, if that is a data directory with a separate one.
    #[arg(long, value_name = "PATH")]
    pub from_wal_dir: Option<PathBuf>,
    /// Limit for compressed or piped input; by default half of the free space, and at most 64 GiB.
    #[arg(long, value_name = "SIZE", value_parser = quantity::size)]
    pub max_unpacked_bytes: Option<u64>,
    #[command(flatten)]
    pub identity: Identity,
    #[command(flatten)]
    pub keys: Keys,
}

/// A snapshot of which a command needs every key, so that a truncated file must be refused.
#[derive(Args)]
pub(super) struct CompleteInput {
    pub file: PathBuf,
    /// Accept a file without a SHA-256 digest, such as a copy of etcd's member/snap/db. A digest that exists
    /// is still verified.
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    flags: InputFlags,
}

const NO_DIGEST: &str = "warning: the file has no SHA-256 digest, so corrupt values cannot be detected\n";

/// An open snapshot.
pub struct Input {
    pub database: Database,
    /// The lines of [`Rescue::report`], if the snapshot was made from a member's own files.
    pub rescue_report: Option<String>,
    /// [`Rescue::staleness`], if the snapshot was made from a data directory.
    pub(crate) staleness: Option<String>,
}

impl Input {
    /// Opens the file, stream or data directory at `path`. All but a plain snapshot file is
    /// first written to a temporary file in `scratch`, encrypted if the caller `encrypts`.
    pub(crate) fn open(
        path: &Path,
        flags: &InputFlags,
        scratch: &Path,
        encrypts: bool,
    ) -> Result<Self, CommandError> {
        let wal_dir = flags.from_wal_dir.as_deref();
        let is_stdin = path == Path::new("-");
        let name = if is_stdin { Path::new("standard input") } else { path };
        let unpacker = Unpacker {
            name,
            scratch,
            encrypts,
            bytes_max: flags.max_unpacked_bytes,
            identities: flags.identity.load()?,
        };
        if !is_stdin && path.is_dir() {
            return Self::export(&Rescue::open(path, wal_dir, flags.keys.load_for_reading()?)?, &unpacker);
        }
        refuse_wal_dir(name, wal_dir)?;
        let file = if is_stdin {
            io::stdin().as_fd().try_clone_to_owned().map(File::from)
        } else {
            File::open(path)
        };
        let file = file.map_err(|error| Fault::io("open", name, error))?;
        if file.is_terminal() {
            return Err(CommandError::Syntax(format!("{} is a terminal", name.display())));
        }
        let (file, format) = unpacker.unpack(file)?;
        let disk = file.into_disk(name)?;
        if format == Format::Checkpoint {
            return Self::export(
                &Rescue::of_database(disk, name, None, flags.keys.load_for_reading()?)?,
                &unpacker,
            );
        }
        Ok(Self { database: Database::open(&disk, name)?, rescue_report: None, staleness: None })
    }

    /// As [`Input::open`] with the temporary directory of the environment, and verifies the digest if there
    /// is one. Warnings go to standard error.
    pub(super) fn open_verified(path: &Path, flags: &InputFlags) -> Result<Database, CommandError> {
        let Self { database, .. } = Self::open_with_warnings(path, flags)?;
        if database.has_digest() {
            database.verify_digest(&mut progress::bar("verifying", database.bytes()))?;
        }
        Ok(database)
    }

    /// As [`Input::open_verified`] for the snapshot at `path`, with the keys that the process's variables
    /// name.
    pub fn open_verified_at(path: &Path) -> Result<Database, CommandError> {
        Self::open_verified(path, &InputFlags::default())
    }

    /// As [`Input::open`] with the temporary directory of the environment. Warnings go to standard error.
    pub(super) fn open_with_warnings(path: &Path, flags: &InputFlags) -> Result<Self, CommandError> {
        let input = Self::open(path, flags, &std::env::temp_dir(), true)?;
        say(input.rescue_report.as_deref().unwrap_or_default());
        if !input.database.has_digest() {
            say(NO_DIGEST);
        }
        Ok(input)
    }

    /// As [`Input::open`] with the temporary directory of the environment. It refuses a file without a
    /// digest, unless `--skip-hash-check` is set. Warnings go to standard error.
    pub(super) fn open_complete(arguments: &CompleteInput) -> Result<Self, CommandError> {
        let CompleteInput { file: path, skip_hash_check, flags } = arguments;
        let input = Self::open(path, flags, &std::env::temp_dir(), true)?;
        say(input.rescue_report.as_deref().unwrap_or_default());
        match input.database.has_digest() {
            true => {}
            false if !skip_hash_check => return Err(missing_digest(path)),
            false => say(NO_DIGEST),
        }
        Ok(input)
    }

    /// Calls `read`, and verifies the digest concurrently if there is one. `read` reports the bytes that it
    /// has read to its second argument. It must neither print nor change anything, because the file may turn
    /// out to be corrupt.
    pub(super) fn read_verified<T>(
        self,
        read: impl FnOnce(&Database, &mut dyn FnMut(u64)) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        const DIGEST_PASS: usize = 0;
        const READ_PASS: usize = 1;
        let database = &self.database;
        // The bar shows the slower of the two passes.
        let passes = Mutex::new(([0; 2], progress::bar("reading", database.bytes())));
        let report = |pass: usize, bytes: u64| {
            let (positions, bar) = &mut *passes.lock();
            positions[pass] = bytes;
            bar(positions[DIGEST_PASS].min(positions[READ_PASS]));
        };
        std::thread::scope(|scope| {
            let digest = scope.spawn(|| {
                if database.has_digest() {
                    database.verify_digest(&mut |bytes| report(DIGEST_PASS, bytes))?;
                }
                report(DIGEST_PASS, database.bytes());
                Ok::<_, Fault>(())
            });
            let result = read(database, &mut |bytes| report(READ_PASS, bytes));
            report(READ_PASS, database.bytes());
            // A wrong digest explains any error of the read.
            digest.join().expect("the check does not panic")?;
            result
        })
    }

    fn export(rescue: &Rescue, unpacker: &Unpacker<'_>) -> Result<Self, CommandError> {
        let _spinner = progress::spinner("exporting");
        let mut file = unpacker.temporary_file()?;
        rescue.write(&mut file).map_err(|error| match error {
            ExportError::Read(fault) => fault.into(),
            ExportError::Write(error) => unpacker.unwritable(error),
        })?;
        Ok(Self {
            database: Database::open(&file.into_disk(unpacker.name)?, unpacker.name)?,
            rescue_report: Some(rescue.report()),
            staleness: rescue.staleness(),
        })
    }
}

/// Returns the error for a file that has no digest.
pub(super) fn missing_digest(path: &Path) -> CommandError {
    CommandError::Failed(format!(
        "{} has no SHA-256 digest: it is truncated, or is a copy of etcd's member/snap/db, which needs --skip-hash-check",
        path.display()
    ))
}
