//! [`Input`]: the snapshot that a subcommand reads, in whatever form the operator has it.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::Path;

use kelson_shared::config::flags::quantity;
use kelson_storage::error::Fault;
use kelson_storage::etcd::{Database, ExportError};
use parking_lot::Mutex;

use super::rescue::{Rescue, refuse_wal_dir};
use super::unpack::{Format, Unpacker};
use crate::common::arguments::{Arguments, environment};
use crate::common::flag::{Flag, IDENTITY, KEYS};
use crate::common::output::{CommandError, say};
use crate::common::progress;

/// The flags that say how to read the snapshot.
#[rustfmt::skip]
pub const FLAGS: &[Flag] = &[
    Flag::value("from-wal-dir", "", "WAL directory of FILE, if that is a data directory with a separate one."),
    Flag::value("max-unpacked-bytes", "", "Limit for compressed or piped input; by default half of the free space, and at most 64 GiB."),
    IDENTITY,
];

/// The flag of [`Input::open_complete`].
#[rustfmt::skip]
pub(super) const SKIP_HASH_CHECK: Flag = Flag::switch("skip-hash-check", "false",
    "Accept a file without a SHA-256 digest, such as a copy of etcd's member/snap/db. A digest that exists is still verified.");

const NO_DIGEST: &str = "warning: the file has no SHA-256 digest, so corrupt values cannot be detected\n";

/// An open snapshot.
pub struct Input {
    pub database: Database,
    /// The lines of [`Rescue::report`], if the snapshot was made from a member's own files.
    pub rescue_report: Option<String>,
    /// [`Rescue::staleness`], if the snapshot was made from a data directory.
    pub(crate) staleness: Option<String>,
}

impl From<Database> for Input {
    fn from(database: Database) -> Self {
        Self { database, rescue_report: None, staleness: None }
    }
}

impl Input {
    /// Opens the file, stream or data directory that `arguments` names. All but a plain snapshot file is
    /// first written to a temporary file in `scratch`, encrypted if the caller `encrypts`.
    pub(crate) fn open(arguments: &Arguments, scratch: &Path, encrypts: bool) -> Result<Self, CommandError> {
        let path: &Path = &arguments.file();
        let wal_dir = arguments.path("from-wal-dir");
        let is_stdin = path == Path::new("-");
        let name = if is_stdin { Path::new("standard input") } else { path };
        let unpacker = Unpacker {
            name,
            scratch,
            encrypts,
            bytes_max: arguments.typed("max-unpacked-bytes", quantity::size)?,
            identities: arguments.identities()?,
        };
        if !is_stdin && path.is_dir() {
            return Self::export(
                &Rescue::open(path, wal_dir.as_deref(), arguments.keys_for_reading()?)?,
                &unpacker,
            );
        }
        refuse_wal_dir(name, wal_dir.as_deref())?;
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
                &Rescue::of_database(disk, name, None, arguments.keys_for_reading()?)?,
                &unpacker,
            );
        }
        Ok(Database::open(&disk, name)?.into())
    }

    /// As [`Input::open`] with the temporary directory of the environment, and verifies the digest if there
    /// is one. Warnings go to standard error.
    pub fn open_verified(arguments: &Arguments) -> Result<Database, CommandError> {
        let Self { database, .. } = Self::open_with_warnings(arguments)?;
        if database.has_digest() {
            database.verify_digest(&mut progress::bar("verifying", database.bytes()))?;
        }
        Ok(database)
    }

    /// As [`Input::open_verified`] for the snapshot at `path`, with the keys that the process's variables
    /// name.
    pub fn open_verified_at(path: &Path) -> Result<Database, CommandError> {
        let words = ["--".to_owned(), path.display().to_string()];
        let arguments = Arguments::parse([FLAGS, KEYS].concat(), &words, &environment());
        Self::open_verified(&arguments.expect("the words have no flag"))
    }

    /// As [`Input::open`] with the temporary directory of the environment. Warnings go to standard error.
    pub(super) fn open_with_warnings(arguments: &Arguments) -> Result<Self, CommandError> {
        let input = Self::open(arguments, &std::env::temp_dir(), true)?;
        say(input.rescue_report.as_deref().unwrap_or_default());
        if !input.database.has_digest() {
            say(NO_DIGEST);
        }
        Ok(input)
    }

    /// As [`Input::open`] with the temporary directory of the environment. It refuses a file without a
    /// digest, unless [`SKIP_HASH_CHECK`] is set. Warnings go to standard error.
    pub(super) fn open_complete(arguments: &Arguments) -> Result<Self, CommandError> {
        let requires_digest = !arguments.is_set("skip-hash-check")?;
        let input = Self::open(arguments, &std::env::temp_dir(), true)?;
        say(input.rescue_report.as_deref().unwrap_or_default());
        match input.database.has_digest() {
            true => {}
            false if requires_digest => return Err(missing_digest(arguments)),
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
pub(super) fn missing_digest(arguments: &Arguments) -> CommandError {
    CommandError::Failed(format!(
        "{} has no SHA-256 digest: it is truncated, or is a copy of etcd's member/snap/db, which needs --skip-hash-check",
        arguments.file().display()
    ))
}
