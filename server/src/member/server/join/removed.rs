//! [`Removed`]: the durable record that a member with `--self-add-instance` has learned of its removal.
//!
//! A leader does not replicate a removal to the removed member, so only its peers could tell it again. Its volume can outlive
//! them. A later pod on it would then take the founders of a new cluster for members that have lost their data, and stop them.

use std::sync::Arc;

use kelson_storage::disk::SmallFile;
use tracing::warn;

use crate::config::Settings;

/// The file `member/removed`. It is empty, and only its existence counts. Every call blocks.
pub(in crate::member::server) struct Removed {
    file: SmallFile,
    /// Whether this run writes and obeys the record.
    applies: bool,
}

impl Removed {
    /// Names the file in the member's data directory.
    pub(in crate::member::server) fn of(settings: &Settings) -> Self {
        let config = &settings.config;
        let has_instance = (settings.self_add.as_ref()).is_some_and(|self_add| !self_add.instance.is_empty());
        Self {
            file: SmallFile::new(
                Arc::new(config.disk()),
                config.data_dir.join("member").join("removed"),
            ),
            applies: has_instance && !config.membership.force_new_cluster,
        }
    }

    /// Records the removal. A failure is only logged, because the peers still know of it.
    pub(in crate::member::server) fn record(&self) {
        if self.applies
            && let Err(error) = self.file.replace(b"")
        {
            warn!(%error, "cannot record this member's removal");
        }
    }

    /// Whether the record keeps this run from starting its node. A run that it does not apply to deletes it, because that
    /// run may make the directory a member again, as `--force-new-cluster` does.
    pub(in crate::member::server) fn forbids_start(&self) -> Result<bool, String> {
        let exists = self.file.read().map_err(|fault| fault.to_string())?.is_some();
        if exists && !self.applies {
            self.file.remove().map_err(|fault| fault.to_string())?;
        }
        Ok(exists && self.applies)
    }
}
