//! [`Instance`]: keeps a member with `--self-add` from undoing its own removal.
//!
//! A pod that is removed before a scale-down restarts until it is deleted, and must stay out. A later pod on the same volume
//! must come back. The file `member/instance` tells the two apart: it holds the `--self-add-instance` with which this
//! directory was last a member.

use std::sync::Arc;

use kelson_storage::disk::SmallFile;
use tracing::warn;

use crate::config::Settings;
use crate::data::data_dir::DataDir;

/// This run's `--self-add-instance`, and the file that records it. Every call blocks.
pub(in crate::member::server) struct Instance<'s> {
    settings: &'s Settings,
    value: &'s str,
    file: SmallFile,
}

impl<'s> Instance<'s> {
    /// Returns `None` without `--self-add`.
    pub(in crate::member::server) fn of(settings: &'s Settings) -> Option<Self> {
        let path = settings.config.data_dir.join("member").join("instance");
        Some(Self {
            settings,
            value: &settings.self_add.as_ref()?.instance,
            file: SmallFile::new(Arc::new(settings.config.disk()), path),
        })
    }

    /// Whether this instance has been a member, so that a cluster which lacks it has removed it.
    pub(super) fn was_member(&self) -> Result<bool, String> {
        let recorded = self.file.read().map_err(|fault| fault.to_string())?;
        Ok(recorded.is_some_and(|recorded| recorded[..] == *self.value.as_bytes()))
    }

    /// Records that this instance is a member.
    pub(in crate::member::server) fn record(&self) -> Result<(), String> {
        if self.was_member()? {
            return Ok(());
        }
        self.file
            .replace(self.value.as_bytes())
            .map_err(|fault| fault.to_string())
    }

    /// Sets the data of a removed member aside, if it was another instance. Returns whether this one should start over.
    pub(in crate::member::server) fn succeed_removed(&self) -> Result<bool, String> {
        if self.value.is_empty() || self.was_member()? {
            return Ok(false);
        }
        let kept = DataDir::claim(&self.settings.config)?.set_aside()?;
        warn!(path = %kept.display(), "moved the data of a removed member aside; joining as a new member");
        Ok(true)
    }
}
