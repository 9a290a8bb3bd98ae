//! [`Backup`]: the data that `kelson dev --from` serves.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use kelson_archive::route::Target;
use kelson_migration::restore::Restore;
use kelson_shared::config::Config;
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_storage::encoding::Encoding;
use kelson_storage::etcd::Restorable;

use super::input::{Input, InputFlags};
use crate::backup::archive::source::{self, Archive};
use crate::common::output::CommandError;
use crate::common::progress;

/// The flags that name the data.
#[derive(Args)]
pub struct BackupFlags {
    /// Serve this snapshot, or the archive with this URL, on one member.
    #[arg(long, value_name = "SOURCE")]
    from: Option<String>,
    /// The moment of the archive: a time, or `latest`, which is the default.
    #[arg(long, value_name = "TIME", value_parser = source::moment)]
    at: Option<Target>,
    /// The beginning of a timeline's id; required if several have that moment.
    #[arg(long, value_name = "ID")]
    timeline: Option<String>,
    #[command(flatten)]
    input: InputFlags,
}

/// A verified snapshot. Its temporary files have no names, and are encrypted.
pub struct Backup(Restorable);

impl BackupFlags {
    pub fn is_given(&self) -> bool {
        self.from.is_some()
    }

    /// Reads the data, if the flags name any. `output` is told which moment that is.
    pub fn open(&self, output: &mut dyn Write) -> Result<Option<Backup>, CommandError> {
        match &self.from {
            Some(url) if url.contains("://") => {
                let archive = Archive { url: url.clone(), timeline: self.timeline.clone() };
                let (database, _) = source::snapshot(
                    &archive,
                    &self.input.identity,
                    self.at.unwrap_or(Target::Latest),
                    output,
                )?;
                Ok(Some(Backup(database)))
            }
            _ if self.at.is_some() || self.timeline.is_some() => {
                Err(CommandError::syntax("--at and --timeline need the URL of an archive in --from"))
            }
            Some(path) => Ok(Some(Backup(Input::open_verified(&PathBuf::from(path), &self.input)?.into()))),
            None => Ok(None),
        }
    }
}

impl Backup {
    pub fn has_auth(&self) -> bool {
        self.0.head.header().auth.is_enabled()
    }

    /// Creates the data directory of the member `config`, with the revisions of the backup.
    pub fn restore(&self, config: &Config) -> Result<(), CommandError> {
        let cluster = Bootstrap::new(&config.name, &config.cluster)?;
        let encoding = Encoding::new(true, config.storage.keys.load()?);
        let restore = Restore::claim(&config.data_dir, None, encoding, false)?;
        restore.run(&self.0, &cluster, None, false, &mut progress::bar("restoring", self.0.bytes()))?;
        Ok(())
    }
}
